//! Rooms, blocks, and deleting single messages. All of these calls are safe to repeat.

use tokio::time::Instant;
use wiber_protocol::{
    chat::{
        calls::{Declined, Deletion, Request, Response},
        rooms::{GrantChange, Participant, ParticipantPage, RoomPage},
    },
    line::LineError,
};

use crate::{Client, DEFAULT_PUBLISH_DEADLINE, calls::CallError};

/// Why a call about a room, a block or a message has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoomError {
    /// A name is invalid.
    #[error("{}", .0.to_string().trim_start_matches("ERR usage: "))]
    Invalid(LineError),
    /// The cluster has declined the call, which has changed nothing.
    #[error(transparent)]
    Declined(Declined),
    /// A right is missing, or an operator must act first.
    #[error("{}", .0.trim_start_matches("ERR ").trim_start_matches("not_stored ").trim_start_matches("memory "))]
    Rejected(String),
    /// No node has confirmed the call. A change might still have taken effect.
    #[error("no node has confirmed the call, so try again: {0}")]
    Unconfirmed(String),
}

impl Client {
    /// Makes any request in the way of this client's other methods, for the routes of a gateway.
    #[doc(hidden)]
    pub async fn make_request(&self, request: Request) -> Result<Response, RoomError> {
        match request {
            Request::Amend(amendment) => self.amend(amendment).await.map(Response::Stored),
            Request::Report(report) => self.report_message(report).await.map(Response::Reported),
            request => self.request_as_backend(request, Some).await,
        }
    }

    pub(crate) async fn request_as_backend<T>(
        &self,
        request: Request,
        pick: impl FnOnce(Response) -> Option<T>,
    ) -> Result<T, RoomError> {
        request.check().map_err(RoomError::Invalid)?;
        let time = if request.is_change() {
            DEFAULT_PUBLISH_DEADLINE
        } else {
            self.inner.options.read_timeout
        };
        let result = Box::pin(self.call(request, Instant::now() + time, &mut 0, pick)).await;
        result.map_err(|error| match error {
            CallError::Declined(cause @ Declined::Overloaded) => RoomError::Unconfirmed(cause.to_string()),
            CallError::Declined(cause) => RoomError::Declined(cause),
            CallError::OldNodes => RoomError::Declined(Declined::NeedsFormat),
            CallError::Rejected(failure) => RoomError::Rejected(failure.line),
            CallError::Unavailable(reasons) | CallError::Unknown(reasons) => RoomError::Unconfirmed(reasons),
        })
    }

    /// Adds a participant to a room, or changes their options. A [`GrantChange`] can leave options as they are. The first
    /// participant makes the topic a room, in which tokens grant nothing.
    pub async fn add_participant(
        &self,
        room: &str,
        user: &str,
        change: impl Into<GrantChange>,
    ) -> Result<Participant, RoomError> {
        let request = Request::Add {
            room: room.to_owned(),
            person: user.to_owned(),
            change: change.into(),
        };
        self.request_as_backend(request, Response::joined).await
    }

    /// Removes a participant, who gets no later message. Returns false if the user was not in the room.
    pub async fn remove_participant(&self, room: &str, user: &str) -> Result<bool, RoomError> {
        let (room, person) = (room.to_owned(), user.to_owned());
        self.request_as_backend(
            Request::Leave {
                room,
                person,
                is_own: false,
            },
            Response::changed,
        )
        .await
    }

    /// Returns up to `limit` participants whose names sort after `after`. A page has at most 1,000.
    pub async fn participants(
        &self,
        room: &str,
        after: Option<&str>,
        limit: u64,
    ) -> Result<ParticipantPage, RoomError> {
        let (room, after) = (room.to_owned(), after.map(str::to_owned));
        self.request_as_backend(
            Request::Participants {
                room,
                after,
                limit,
                user: None,
            },
            Response::participants,
        )
        .await
    }

    /// Returns up to `limit` rooms whose names sort after `after`. A page has at most 1,000.
    pub async fn rooms(&self, after: Option<&str>, limit: u64) -> Result<RoomPage, RoomError> {
        self.request_as_backend(
            Request::Rooms {
                after: after.map(str::to_owned),
                limit,
            },
            Response::rooms,
        )
        .await
    }

    /// Keeps `other` from writing to `user` in their conversation. Returns false if the block existed.
    pub async fn block(&self, user: &str, other: &str) -> Result<bool, RoomError> {
        self.set_block(user, other, true).await
    }

    /// Undoes [`Self::block`]. Returns false if there was no block.
    pub async fn unblock(&self, user: &str, other: &str) -> Result<bool, RoomError> {
        self.set_block(user, other, false).await
    }

    async fn set_block(&self, user: &str, other: &str, holds: bool) -> Result<bool, RoomError> {
        self.request_as_backend(
            Request::Block {
                blocker: user.to_owned(),
                blocked: other.to_owned(),
                holds,
                is_own: false,
            },
            Response::changed,
        )
        .await
    }

    /// Deletes one message of a conversation or a room, and appends a notice of that. Returns false if the message was
    /// deleted already.
    pub async fn delete_message(&self, topic: &str, offset: u64) -> Result<bool, RoomError> {
        self.request_as_backend(
            Request::Delete(Deletion {
                topic: topic.to_owned(),
                offset,
                epoch: String::new(),
                caller: None,
            }),
            Response::changed,
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::RoomError;

    #[test]
    fn a_refusal_reads_as_a_sentence_without_its_code() {
        for code in ["not_stored", "memory"] {
            let error = RoomError::Rejected(format!("ERR {code} the cluster refuses this"));
            assert_eq!(error.to_string(), "the cluster refuses this");
        }
    }
}
