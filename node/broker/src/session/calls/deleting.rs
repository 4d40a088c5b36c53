//! Deletes single messages of conversations and rooms, and erases a person's rows.
//!
//! One record deletes a message and tells of it: the *notice*. Its id is a hash of the message's id, by which the search
//! for a late repeat recognises it.

use std::{ops::ControlFlow, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{
    calls::{Caller, Declined},
    chat_op::{
        self, ChatChange, ChatOp, ChatOutcome, HEADER_DELETED, HEADER_QUIET, NOTICE_ID_HEX_DIGITS,
        NOTICE_ID_PREFIX, PARTICIPANTS_FORMAT,
    },
    conversation::people_of,
    record::Record,
    rooms::{Access, Erased},
    rpc::PublishOutcome,
};
use wiber_state::{Committed, Query, Start, mutant};

use super::{CallError, Calls, rooms::refusal};
use crate::{
    replica::Replica,
    rights::ClusterRight,
    session::{
        NotStored,
        conversations::summaries::{cost_of, sender_of},
    },
};

/// One request of an erasure begins no further step after this time.
const ERASURE_TIME: Duration = Duration::from_millis(500);
/// One step of an erasure deletes at most this many messages, and reads records of at most this cost.
const DELETIONS_PER_STEP: usize = 256;
const COST_PER_STEP: u64 = 8_192;

pub(super) fn notice_id(message_id: &str) -> String {
    let hash = blake3::hash(message_id.as_bytes()).to_hex();
    format!("{NOTICE_ID_PREFIX}{}", &hash[..NOTICE_ID_HEX_DIGITS])
}

/// Returns the offset of the deleted message, if `record` is a notice.
pub(super) fn deleted_offset(record: &Record) -> Option<u64> {
    chat_op::deleted_offset(&record.id, record.header(HEADER_DELETED))
}

impl Calls {
    fn notice(&self, message: &Committed, created: u64) -> Record {
        let (stamper, target) = (self.session.broker.stamper(), message.offset);
        Record {
            id: notice_id(&message.record.id),
            headers: vec![
                (HEADER_QUIET.to_owned(), "true".to_owned()),
                (HEADER_DELETED.to_owned(), target.to_string()),
            ],
            binary_safe: true,
            body: format!(r#"{{"deleted":{target}}}"#).into(),
            ..stamper.chat_op(&message.record.topic, ChatOp::Delete { target, created })
        }
    }

    /// Commits notices, and returns how many messages they have deleted.
    async fn commit_notices(&self, replica: &Replica, notices: Vec<Record>) -> Result<u64, CallError> {
        let outcomes = self.session.commit_change(replica, notices).await?;
        let deleted = outcomes.into_iter().map(|outcome| match outcome {
            PublishOutcome::Published { .. } => Ok(1),
            PublishOutcome::Chat(ChatOutcome::Changed(_)) => Ok(0),
            outcome => Err(refusal(outcome)),
        });
        deleted.sum()
    }

    /// Returns false if the message was deleted already.
    pub(super) async fn delete(
        &self,
        topic: &str,
        offset: u64,
        caller: Option<&Caller>,
        cost: &mut u64,
    ) -> Result<bool, CallError> {
        let deleting = async {
            self.replica_with_rooms().await?;
            let replica = self.session.strong_replica().await?;
            let created = {
                let state = replica.state.read();
                let is_chat =
                    state.rooms.is_room(topic) || people_of(topic).is_some() && !state.is_queue(topic);
                let may_ask = caller.is_none_or(|caller| match state.rooms.access(topic, &caller.person) {
                    Access::ByToken { .. } => caller.is_granted && is_chat,
                    Access::Participant { .. } => true,
                    Access::Outsider => false,
                });
                if !may_ask {
                    return Err(Declined::Denied.into());
                }
                let found = state
                    .topics
                    .get(topic)
                    .filter(|topic| is_chat && (1..=topic.high_watermark).contains(&offset));
                found.ok_or(Declined::NoSuchMessage)?.created_index
            };
            let Some(message) = replica.load_all(topic, vec![offset]).await?.remove(&offset) else {
                return Ok(false);
            };
            *cost += cost_of(&message);
            if caller.is_some_and(|caller| sender_of(&message.record) != Some(&caller.person)) {
                return Err(Declined::Denied.into());
            } else if deleted_offset(&message.record).is_some() {
                return Err(Declined::NoSuchMessage.into());
            }
            Ok(self
                .commit_notices(&replica, vec![self.notice(&message, created)])
                .await?
                > 0)
        };
        self.authorized(
            topic,
            caller.is_some(),
            ("delete message", &format!("offset={offset}")),
            deleting,
        )
        .await
    }

    pub(super) async fn erase(&self, person: &str, messages: bool) -> Result<Erased, CallError> {
        let erasing = async {
            if let Err(denied) = self.session.rights.check_cluster(ClusterRight::Operate) {
                // A login that may erase conversations needs no further right for a person who has nothing else.
                let has_more = messages
                    || self.session.rights.check_follow(">").is_err()
                    || self
                        .session
                        .strong_replica()
                        .await?
                        .state
                        .read()
                        .rooms
                        .names(person);
                return if has_more {
                    Err(denied.into())
                } else {
                    Ok(Erased::default())
                };
            }
            let (until, mut erased) = (Instant::now() + ERASURE_TIME, Erased::default());
            loop {
                let replica = self.session.strong_replica().await?;
                erased.more = replica.log_format.current() >= PARTICIPANTS_FORMAT
                    && (self.erase_some_rows(&replica, person, &mut erased).await?
                        || messages && self.erase_some_messages(&replica, person, &mut erased).await?);
                if !erased.more || Instant::now() >= until {
                    return Ok(erased);
                }
            }
        };
        self.audited(
            ("erase user", person, if messages { "messages" } else { "" }),
            erasing,
        )
        .await
    }

    /// Returns false if the person is in no room and no block.
    async fn erase_some_rows(
        &self,
        replica: &Replica,
        person: &str,
        erased: &mut Erased,
    ) -> Result<bool, CallError> {
        if !replica.state.read().rooms.names(person) {
            return Ok(false);
        }
        let records = vec![self.change_record(
            "",
            ChatChange::Erase {
                person: person.into(),
            },
        )];
        match self.session.commit_change(replica, records).await?[0] {
            PublishOutcome::Chat(ChatOutcome::Erased { rooms, blocks }) => {
                erased.rooms += rooms;
                erased.blocks += blocks;
                Ok(true)
            }
            outcome => Err(refusal(outcome)),
        }
    }

    /// Returns false if no room is left in which the person may have written. The state remembers the progress.
    async fn erase_some_messages(
        &self,
        replica: &Replica,
        person: &str,
        erased: &mut Erased,
    ) -> Result<bool, CallError> {
        let (room, offsets, created) = {
            let state = replica.state.read();
            let mut rooms = state.rooms.left_behind(person).peekable();
            let Some(first) = rooms.peek().map(|(room, _)| *room) else {
                return Ok(false);
            };
            let found = rooms.find_map(|(room, offsets)| {
                Some((room.clone(), offsets, state.topics.deletable(room)?.created_index))
            });
            found
                .ok_or_else(|| NotStored::Refused(format!("the room {first} has the setting deny_delete")))?
        };
        let query = Query {
            end: offsets.end,
            created_index: Some(created),
            ..Query::new(&room, Start::AtLeast(offsets.start))
        };
        let (mut notices, mut below, mut cost) = (Vec::new(), offsets.end, 0);
        let most = if mutant::has_tiny_steps() {
            2
        } else {
            DELETIONS_PER_STEP
        };
        let mut visit = |message: Committed| {
            cost += cost_of(&message);
            if sender_of(&message.record) == Some(person) {
                notices.push(self.notice(&message, created));
            }
            if notices.len() < most && cost < COST_PER_STEP {
                return ControlFlow::Continue(());
            }
            below = message.offset + 1;
            ControlFlow::Break(())
        };
        replica.visit_forwards(query, &mut visit).await?;
        if !notices.is_empty() {
            erased.messages += self.commit_notices(replica, notices).await?;
        }
        self.change(
            &room,
            ChatChange::Wiped {
                person: person.into(),
                below,
                created,
            },
            |_| false,
        )
        .await?;
        Ok(true)
    }
}
