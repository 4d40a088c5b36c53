//! Creates the audit lines of a session, which record who changed what. Also converts the result of a request into the
//! outcome that its audit line shows.

use std::sync::Arc;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    rpc::PublishOutcome,
    settings::Values,
    topic_op::TopicAction,
};
use wiber_state::Key;
use wiber_telemetry::audit::{self, Actor, Entry, Outcome};

use super::Session;
use crate::{refusal::GroupRefusal, write::PublishResult};

/// The audit line of a change that a writer has accepted.
pub(super) struct PendingAudit {
    /// The index of the change's record among the records that the writer submits.
    pub at: usize,
    pub entry: Entry,
    /// A clone of [`super::SessionState::open_changes`]. While it exists, the session counts this change as unanswered.
    pub _open: Option<Arc<()>>,
}

impl Session {
    /// Begins the audit line of a request. Callers can skip this for changes to topics, groups, streams and consumers,
    /// because the session audits those changes itself.
    pub fn audit(&self, action: &'static str, object: &str) -> Entry {
        let actor = Actor {
            user: Some(self.user().unwrap_or("-").to_owned()),
            from: self.from,
            ..Actor::default()
        };
        self.broker.audit.begin(actor, action, object)
    }

    pub(super) fn audit_group(&self, action: &'static str, key: &Key) -> Entry {
        self.audit(action, &format!("{} {}", key.topic, key.listed_name()))
    }

    pub(super) fn audit_topic_change(&self, topic: &str, op: &TopicAction) -> Entry {
        let (action, details) = match op {
            TopicAction::Create { settings, .. } => ("create topic", format_values(&settings.chosen())),
            TopicAction::Set(values) => ("set topic", format_values(values)),
            TopicAction::Delete => ("delete topic", String::new()),
            TopicAction::Purge { before, key } => {
                let before = before.map(|offset| format!("before={offset}"));
                let parts = before.into_iter().chain(key.as_ref().map(|_| "key=…".to_owned()));
                ("purge topic", parts.collect::<Vec<_>>().join(" "))
            }
            TopicAction::Cancel { .. } => ("cancel delayed message", String::new()),
        };
        let mut entry = self.audit(action, topic);
        entry.describe(&details);
        entry
    }

    /// Begins the audit line of a change to a group. Returns `None` for routine operations, such as acknowledgements.
    pub(super) fn audit_group_change(&self, topic: &str, op: &GroupOp) -> Option<Entry> {
        let (action, details) = match op.action {
            GroupAction::Skip { .. }
            | GroupAction::Ack { .. }
            | GroupAction::Deliver { .. }
            | GroupAction::DeadLetter { .. } => {
                return None;
            }
            GroupAction::Create { .. } | GroupAction::Configure { .. } => ("set group", String::new()),
            GroupAction::Delete => ("delete group", String::new()),
            GroupAction::Seek { next_offset } => ("move group", format!("offset={next_offset}")),
        };
        let mut entry = self.audit(action, &format!("{topic} {}", op.group));
        entry.describe(&details);
        Some(entry)
    }

    /// Returns whether the topic exists with the settings that `op` declares.
    pub(super) async fn is_declared(&self, topic: &str, op: &TopicAction) -> bool {
        let TopicAction::Create { settings, .. } = op else {
            return false;
        };
        let exists = || {
            self.broker.replica().is_some_and(|replica| {
                let state = replica.state.read();
                let topic = state.topics.get(topic).filter(|topic| topic.exists());
                topic.is_some_and(|topic| topic.settings() == Some(settings))
            })
        };
        // This session may have just deleted the topic, without this node knowing yet. So trust `exists` only if all of
        // the session's changes are answered, and this node has applied them.
        Arc::strong_count(&self.memory.open_changes) == 1
            && exists()
            && self.local_replica().await.is_ok()
            && exists()
    }
}

pub(super) fn format_values(values: &Values) -> String {
    audit::format_fields(values.0.iter().map(|(field, value)| (field.name, value)))
}

/// Returns the outcome of the record at the position `at` of a submission.
pub(super) fn record_audit_outcome(result: &PublishResult, at: usize) -> Outcome {
    match result {
        PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => outcomes
            .get(at)
            .map_or(Outcome::Unknown, |outcome| applied_audit_outcome(*outcome)),
        PublishResult::NotLeader | PublishResult::Unreachable(_) => Outcome::refused(NO_LEADER),
        PublishResult::NoRoom => Outcome::refused(DISK_FULL_REASON),
        PublishResult::Unknown => Outcome::Unknown,
    }
}

const NO_LEADER: &str = "this node reaches no leader";
const DISK_FULL_REASON: &str = "a disk is full";

fn applied_audit_outcome(outcome: PublishOutcome) -> Outcome {
    match outcome {
        PublishOutcome::TopicChanged { removed } | PublishOutcome::Sweeping { removed, .. } => {
            Outcome::Done(Some(removed).filter(|removed| *removed > 0))
        }
        PublishOutcome::GroupChanged | PublishOutcome::Published { .. } => Outcome::Done(None),
        PublishOutcome::Stream(refusal) => Outcome::refused(variant_as_words(&refusal)),
        refusal => Outcome::refused(variant_as_words(&refusal)),
    }
}

/// Returns the name of a variant in lower case, such as `no such topic`.
fn variant_as_words(variant: &dyn std::fmt::Debug) -> String {
    let mut words = String::new();
    for c in format!("{variant:?}").chars() {
        if c.is_uppercase() && words.ends_with(char::is_alphabetic) {
            words.push(' ');
        }
        words.push(c.to_ascii_lowercase());
    }
    words
}

/// Returns the audit outcome of a request about a group. `messages` returns the number of messages that the request has
/// affected.
pub(super) fn group_audit_outcome<T>(
    result: &Result<T, GroupRefusal>,
    messages: impl FnOnce(&T) -> Option<u64>,
) -> Outcome {
    match result {
        Ok(done) => Outcome::Done(messages(done)),
        Err(GroupRefusal::Access(error)) => Outcome::refused(error),
        Err(GroupRefusal::Elsewhere(_) | GroupRefusal::NotLeader) => Outcome::refused(NO_LEADER),
        Err(GroupRefusal::NoRoom) => Outcome::refused(DISK_FULL_REASON),
        Err(GroupRefusal::Unknown) => Outcome::Unknown,
        Err(GroupRefusal::Start(error)) => Outcome::refused(error),
        Err(GroupRefusal::Refused(refusal)) => Outcome::refused(variant_as_words(refusal)),
        Err(GroupRefusal::NoDeadLetter(offset) | GroupRefusal::OutdatedLetter(offset)) => Outcome::refused(
            format_args!("offset {offset} has no current dead letter of this group"),
        ),
    }
}
