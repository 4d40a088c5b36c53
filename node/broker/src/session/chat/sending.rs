//! Stores a person's message as one record, which also moves the sender's marker.

use wiber_protocol::{
    chat::{
        calls::{Declined, NewMessage, Stored},
        conversation::{people_of, side_of},
        op::{ChatOp, ChatOutcome, HEADER_QUIET, HEADER_SENDER},
        rooms::{Access, Right},
    },
    jobs::Whereabouts,
    rpc::PublishOutcome,
};

use super::{
    CallError, Calls,
    repeats::{Checked, Repeat},
};
use crate::{
    replica::{Replica, leader::Leader},
    session::{AccessError, Message},
    write::PublishResult,
};

/// How often a record is checked against a newer state. It is then declined for now.
const MAX_ATTEMPTS: usize = 4;

/// What `apply` has made of a record.
pub(super) enum Submitted {
    Stored(Stored),
    Refused(ChatOutcome),
}

pub(super) fn headers_of(new: &NewMessage) -> Vec<(String, String)> {
    let mut headers = vec![(HEADER_SENDER.to_owned(), new.person.clone())];
    headers.extend(new.is_quiet.then(|| (HEADER_QUIET.to_owned(), "true".to_owned())));
    headers
}

impl Calls {
    pub(super) async fn send(&self, new: &NewMessage, cost: &mut u64) -> Result<Stored, CallError> {
        let replica = self.replica()?;
        let headers = headers_of(new);
        let is_reader = self.is_reader(new)?;
        for attempt in 0..MAX_ATTEMPTS {
            let mut message = self.checked_message(new, &headers).await?;
            // `apply` does not check the sender of a message that moves no marker.
            let is_current = attempt > 0 || !is_reader;
            if is_current {
                self.session.strong_replica().await?;
            }
            let seen = match self.check(&replica, new, Repeat::Message, cost).await {
                Ok(Checked::New(seen)) => seen,
                Ok(Checked::Repeated(first)) => return first.answer(new, &headers),
                Err(CallError::Declined(cause)) if !is_current && may_be_outdated(&replica, cause) => {
                    continue;
                }
                Err(error) => return Err(error),
            };
            message.chat_op = is_reader.then(|| {
                Box::new(ChatOp::Send {
                    is_user: new.user.is_some(),
                    seen,
                })
            });
            match self.submit(message).await? {
                Submitted::Stored(stored) => return Ok(stored),
                Submitted::Refused(ChatOutcome::Outdated) => {}
                // The next check looks for an earlier copy.
                Submitted::Refused(_) if new.seen.is_some() => {}
                Submitted::Refused(_) => return Err(Declined::Denied.into()),
            }
        }
        Err(Declined::Overloaded.into())
    }

    /// Returns whether the login may read the topic. One that may only publish stores the message, and moves no marker.
    pub(super) fn is_reader(&self, new: &NewMessage) -> Result<bool, CallError> {
        match self.session.check_reader(&new.topic) {
            Err(error) if new.seen.is_some() || new.user.is_some() => Err(error.into()),
            allowed => Ok(allowed.is_ok()),
        }
    }

    /// Checks the login's right to publish, and the size.
    pub(super) async fn checked_message(
        &self,
        new: &NewMessage,
        headers: &[(String, String)],
    ) -> Result<Message, CallError> {
        let writer = self.session.writer();
        Ok(writer
            .check_chat_message(&new.topic, &new.id, headers.to_vec(), new.body.clone())
            .await?)
    }

    pub(super) async fn submit(&self, message: Message) -> Result<Submitted, CallError> {
        let mut writer = self.session.writer();
        writer.publish(message);
        let submitted = writer.submit().await.ok_or(AccessError::NotLeader)?;
        let (named, result) = self.session.result(submitted).await;
        if let PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) = &result {
            match outcomes[0] {
                PublishOutcome::Published { offset, lamport } => {
                    return Ok(Submitted::Stored(Stored::new(offset, lamport)));
                }
                PublishOutcome::Duplicate { offset } => {
                    return Ok(Submitted::Stored(Stored::duplicate(
                        Some(offset).filter(|offset| *offset > 0),
                    )));
                }
                PublishOutcome::Chat(outcome) => return Ok(Submitted::Refused(outcome)),
                _ => {}
            }
        }
        Err(CallError::Unstored(Box::new((named, result))))
    }

    /// Checks a message against this node's state and log.
    pub(super) async fn check(
        &self,
        replica: &Replica,
        new: &NewMessage,
        kind: Repeat,
        cost: &mut u64,
    ) -> Result<Checked, CallError> {
        if !may_write(replica, new)? {
            return Box::pin(self.recognise_or_deny(replica, new, cost)).await;
        }
        {
            let state = replica.state.read();
            match new.user {
                Some(allowance) if !allowance.may_create && state.topics.existing(&new.topic).is_none() => {
                    return Err(Declined::NeedsTopic.into());
                }
                None if side_of(&new.topic, &new.person).is_none() && !state.rooms.is_room(&new.topic) => {
                    let is_of_others = people_of(&new.topic).is_some();
                    return Err(if is_of_others {
                        Declined::Denied
                    } else {
                        Declined::NotARoom
                    }
                    .into());
                }
                _ => {}
            }
            // `apply` would find the duplicate, too. But the log would then have the deleted text again.
            if let Some(topic) = state
                .topics
                .get(&new.topic)
                .filter(|topic| kind == Repeat::Message && topic.has_gaps())
                && let Some(Whereabouts::Stored { offset }) =
                    state.message_status(&new.topic.as_str().into(), &new.id)
                && offset >= topic.log_start_offset
                && topic.next_stored(offset) != Some(offset)
            {
                return Ok(Checked::deleted(offset));
            }
        }
        self.search(replica, new, kind, cost).await
    }
}

/// Returns false if the person may not write now, but may have done so earlier.
pub(super) fn may_write(replica: &Replica, new: &NewMessage) -> Result<bool, Declined> {
    let state = replica.state.read();
    let is_granted = new.user.is_none_or(|allowance| allowance.is_granted);
    let access = state.rooms.access(&new.topic, &new.person);
    if new.user.is_some() && state.is_queue(&new.topic)
        || matches!(access, Access::ByToken { .. }) && !is_granted
    {
        return Err(Declined::Denied);
    }
    Ok(access.permits(Right::Publish, is_granted))
}

/// Returns whether a node should make sure that it is current before it declines a record for this cause.
pub(super) fn may_be_outdated(replica: &Replica, cause: Declined) -> bool {
    match cause {
        // Every first message comes this way. A deposed leader can at worst make its sender pay for a new conversation.
        Declined::NeedsTopic => !matches!(replica.leader(), Leader::Own { .. }),
        cause => matches!(
            cause,
            Declined::Denied
                | Declined::LostPosition
                | Declined::NotARoom
                | Declined::NoSuchMessage
                | Declined::TooManyReactions
        ),
    }
}
