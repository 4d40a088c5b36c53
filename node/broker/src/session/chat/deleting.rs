//! Deletes single messages of conversations and rooms.
//!
//! One record deletes a message and tells of it: the *notice*. Its id is a hash of the message's id, by which the search
//! for a late repeat recognises it.

use wiber_protocol::{
    chat::{
        calls::{Declined, Deletion},
        message::{Envelope, Event, EventKind},
        op::{ChatOp, ChatOutcome, HEADER_QUIET, NOTICE_ID_HEX_DIGITS, NOTICE_ID_PREFIX, Notice},
        rooms::Access,
        update::ChatRole,
    },
    record::Record,
    rpc::PublishOutcome,
};
use wiber_state::Committed;

use super::{CallError, Calls, extent::Extent, rooms::refusal, summaries::cost_of};

pub(super) fn notice_id(message_id: &str) -> String {
    let hash = blake3::hash(message_id.as_bytes()).to_hex();
    format!("{NOTICE_ID_PREFIX}{}", &hash[..NOTICE_ID_HEX_DIGITS])
}

/// Returns how many notices were stored. The others were for messages that are deleted already.
pub(super) fn count_notices(outcomes: impl IntoIterator<Item = PublishOutcome>) -> Result<u64, CallError> {
    let deleted = outcomes.into_iter().map(|outcome| match outcome {
        PublishOutcome::Published { .. } => Ok(1),
        PublishOutcome::Chat(ChatOutcome::Changed(_)) => Ok(0),
        outcome => Err(refusal(outcome)),
    });
    deleted.sum()
}

impl Calls {
    pub(super) fn notice(&self, message: &Committed, created: u64) -> Record {
        let (stamper, target) = (self.session.broker.stamper(), message.offset);
        Record {
            id: notice_id(&message.record.id),
            headers: Event {
                kind: EventKind::Deleted,
                target,
            }
            .headers(),
            binary_safe: true,
            body: format!(r#"{{"deleted":{target}}}"#).into(),
            ..stamper.chat_op(
                &message.record.topic,
                ChatOp::Delete(Notice {
                    target,
                    created,
                    erasure: None,
                }),
            )
        }
    }

    /// Returns false if the message was deleted already.
    pub(super) async fn delete(&self, asked: &Deletion, cost: &mut u64) -> Result<bool, CallError> {
        let topic = &*asked.topic;
        let offset = asked.offset;
        let caller = asked.caller.as_ref();
        let deleting = async {
            let replica = self.session.strong_replica().await?;
            let (created, extent) = {
                let state = replica.state.read();
                let is_chat = state.is_chat(topic);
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
                (
                    found.map(|topic| topic.created_index),
                    Extent::new(&replica, &state, topic, Access::PLAIN),
                )
            };
            if !asked.epoch.is_empty() && !extent.has_epoch(&replica, &asked.epoch).await? {
                return Err(Declined::LostPosition.into());
            }
            let created = created.ok_or(Declined::NoSuchMessage)?;
            let Some(message) = replica.load_offset(topic, offset).await? else {
                return Ok(false);
            };
            *cost += cost_of(&message);
            if caller.is_some_and(|caller| Envelope::from(&message.record).person() != Some(&caller.person)) {
                return Err(Declined::Denied.into());
            } else if Event::of(&message.record).is_some() {
                return Err(Declined::NoSuchMessage.into());
            }
            let mut notice = self.notice(&message, created);
            if message.record.header(HEADER_QUIET).is_none() {
                notice.extras.get_or_insert_default().chat_role = Some(Box::new(ChatRole::DeletesLine));
            }
            Ok(count_notices(self.session.commit_change(&replica, vec![notice]).await?)? > 0)
        };
        self.authorized(
            topic,
            caller.is_some(),
            ("delete message", &format!("offset={offset}")),
            deleting,
        )
        .await
    }
}
