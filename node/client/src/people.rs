//! Removes an application's users, erases their conversations, and follows the changes of all conversations.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use wiber_protocol::{
    chat::{
        calls::{Request, Response},
        list_lines::ConversationQuery,
        people::{PeopleCommand, PeopleReply, Removal},
    },
    gateway::Refusing,
    line::{Consistency, LineError},
};

use crate::{
    Client, DEFAULT_PUBLISH_DEADLINE, ReadError, RoomError, TopicError,
    attempts::{GaveUp, Idempotency, Outcome},
    gathered::Batchable,
    link::Answer,
    own_connection::judge_reply,
};

/// Why a user was not removed, or why conversations were not erased. It is safe to call again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UserError {
    /// The name is invalid, a right is missing, or an operator must act first.
    #[error("{}", .0.trim_start_matches("ERR ").trim_start_matches("not_removed ").trim_start_matches("not_stored "))]
    Rejected(String),
    /// No node confirmed the change. It might still have taken effect.
    #[error("no node has confirmed the change, so try again: {0}")]
    Unconfirmed(String),
}

impl From<ReadError> for UserError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Unavailable(reasons) => Self::Unconfirmed(reasons),
            error => Self::Rejected(error.to_string()),
        }
    }
}

/// What [`Client::erase_user`] has deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasedUser {
    /// The number of deleted conversations.
    pub conversations: u64,
    /// The number of rooms that the person has left.
    pub rooms: u64,
    /// The number of dropped blocks by and against the person.
    pub blocks: u64,
    /// The number of deleted messages in rooms.
    pub messages: u64,
}

/// A request for the most recent removal of the user with this name.
#[derive(Debug)]
pub(crate) struct RemovalQuery(String);

impl Batchable for RemovalQuery {
    type Answer = Removal;

    fn line(requests: &[Self]) -> Result<Vec<u8>, LineError> {
        PeopleCommand::Removed(requests.iter().map(|user| user.0.clone()).collect()).line()
    }

    fn answers(line: &str) -> Option<Vec<Removal>> {
        match PeopleReply::parse(line)? {
            PeopleReply::Removed(removals) => Some(removals),
            _ => None,
        }
    }
}

impl Client {
    /// Removes an application's user. All gateways close the user's sockets, and refuse the tokens issued to the user
    /// so far. Returns the time of the removal in Unix milliseconds.
    ///
    /// A token's `iat` (issue time) has only whole seconds. So the call waits until the next second has begun. This
    /// ensures that a token signed after the call returns is valid.
    pub async fn remove_user(&self, user: &str) -> Result<i64, UserError> {
        let line = PeopleCommand::Remove(user.to_owned())
            .line()
            .map_err(ReadError::from)?;
        let outcome = |Answer { reply, .. }: &Answer, _| match judge_reply(reply, |line| {
            RemovalQuery::answers(line)?.pop()
        }) {
            Ok(Ok(removal)) => Outcome::Done(Ok(removal.at_ms)),
            Ok(Err(_)) => self.inner.judge_failure(reply),
            Err(error) => Outcome::Done(Err(error)),
        };
        let until = Instant::now() + DEFAULT_PUBLISH_DEADLINE;
        let at_ms = match self
            .inner
            .retry_until(&line.into(), Idempotency::Idempotent, until, outcome)
            .await
        {
            Ok(removed) => removed?,
            Err(GaveUp::Denied(reason)) => return Err(UserError::Rejected(reason)),
            Err(GaveUp::Unknown(reasons) | GaveUp::Unavailable(reasons)) => {
                return Err(UserError::Unconfirmed(reasons));
            }
        };
        sleep(Duration::from_millis(1_000 - at_ms.unsigned_abs() % 1_000)).await;
        Ok(at_ms)
    }

    /// Returns the last removal of a user. Uses a strong read. Concurrent calls are combined into one request.
    pub async fn removal_of(&self, user: &str) -> Result<Removal, ReadError> {
        self.inner
            .removals
            .ask(&self.inner, RemovalQuery(user.to_owned()))
            .await
    }

    /// Like [`Self::erase_user`] without the messages in rooms. Returns the number of deleted conversations.
    pub async fn erase_conversations(&self, person: &str) -> Result<u64, UserError> {
        Ok(self.erase_user(person, false).await?.conversations)
    }

    /// Takes a person out of all rooms, drops the blocks by and against them, and deletes all their conversations with the
    /// messages of both sides. With `in_rooms`, also deletes what they wrote in rooms. If a topic is protected against
    /// deletion, the call deletes all the rest, and then fails with an error that names that topic.
    pub async fn erase_user(&self, person: &str, in_rooms: bool) -> Result<ErasedUser, UserError> {
        // Call `removal_of` only to check the caller's rights: it fails unless the caller has the right to read
        // everything. Without that right, the listing of conversations would silently omit some.
        self.removal_of(person).await?;
        let mut erased = ErasedUser::default();
        let conversations = self.delete_conversations(person).await;
        loop {
            let call = Request::Erase {
                person: person.to_owned(),
                messages: in_rooms,
            };
            let step = match self.request_as_backend(call, Response::erased).await {
                Ok(step) => step,
                Err(RoomError::Unconfirmed(reasons)) => return Err(UserError::Unconfirmed(reasons)),
                Err(RoomError::Rejected(line)) => return Err(UserError::Rejected(line)),
                Err(error) => return Err(UserError::Rejected(error.to_string())),
            };
            erased.rooms += step.rooms;
            erased.blocks += step.blocks;
            erased.messages += step.messages;
            if !step.more {
                break;
            }
        }
        erased.conversations = conversations?;
        Ok(erased)
    }

    async fn delete_conversations(&self, person: &str) -> Result<u64, UserError> {
        let (mut query, mut erased, mut protected) = (ConversationQuery::new(person), 0, None);
        // Make two passes, because a new message moves its conversation to the top of the list, where the first pass
        // can miss it.
        for _ in 0..2 {
            loop {
                let page = self.conversations(&query).await?;
                let deletions: Vec<_> = page
                    .conversations
                    .iter()
                    .map(|each| self.delete_topic(&each.topic))
                    .collect();
                for (deleted, each) in join_all(deletions).await.into_iter().zip(&page.conversations) {
                    match deleted {
                        Ok(_) => erased += 1,
                        Err(TopicError::Rejected(reason)) => return Err(UserError::Rejected(reason)),
                        Err(error @ TopicError::DeleteDenied) => {
                            protected = Some(format!("{error}: {}", each.topic));
                        }
                        Err(error) => return Err(UserError::Unconfirmed(error.to_string())),
                    }
                }
                query.after = page.next_after;
                if query.after.is_none() {
                    break;
                }
            }
        }
        protected.map_or(Ok(erased), |reason| Err(UserError::Rejected(reason)))
    }

    /// Tells one node why a gateway refuses all users.
    #[doc(hidden)]
    pub async fn report_refusing(&self, command: Refusing) -> Result<(), ReadError> {
        let parse = |line: &str| (line == Refusing::NOTED).then_some(());
        let judge = |Answer { reply, .. }| judge_reply(&reply, parse);
        self.inner
            .ask_in_turn(&command.line().into(), Consistency::Local, judge)
            .await
    }
}
