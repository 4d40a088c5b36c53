//! Writes to the hidden topics that store read markers and removed users, one record per key. Each write is a
//! compare-and-set: it names the record that it replaces, and fails if that is no longer the key's current record. So a
//! late or repeated write cannot undo a newer write.

use wiber_protocol::{
    record::{Extras, Record},
    rpc::PublishOutcome,
    settings::TopicSettings,
    topic_op::{Discard, TopicAction},
};
use wiber_state::{
    State,
    mutant::{self, Mutant},
};

use crate::{
    broker::Route,
    replica::Replica,
    session::{AccessError, ReadError, Session},
    write::PublishResult,
};

/// Maximum number of attempts for a write that conflicts with other writes of the same key. After the last attempt, the
/// client is told to try again.
pub(super) const MAX_WRITE_ATTEMPTS: usize = 16;

/// Why a change that concerns people was not stored.
#[derive(Debug, thiserror::Error)]
pub enum NotStored {
    #[error(transparent)]
    Read(ReadError),
    /// The write is refused until an operator acts. The text says what the operator must do.
    #[error("{0}")]
    Refused(String),
    #[error("the leader's disk is full, or those of its followers: free some space")]
    NoRoom,
    /// A limit of the cluster is reached. The text names it.
    #[error("{0}")]
    AtLimit(String),
    /// A member is short of memory. The text names it.
    #[error("{0}")]
    NoMemory(String),
    #[error("the person is not in the conversation or room")]
    NoParticipant,
    /// The outcome is unknown: the change might have been stored. It is safe to try again.
    #[error("the change was not committed in time")]
    Unconfirmed,
}

impl<E: Into<ReadError>> From<E> for NotStored {
    fn from(error: E) -> Self {
        Self::Read(error.into())
    }
}

/// A hidden topic with one record for each key.
pub(super) struct HiddenTopic {
    pub name: &'static str,
    /// The topic may have at most 1/n of the records that the cluster can track individually, counting one record per
    /// key. This field is n.
    pub share_of_tracked: u64,
    /// Which key is discarded when the topic has reached its limit of keys.
    pub discard: Discard,
}

pub(super) struct KeyWrite {
    pub key: String,
    /// The offset of the key's current record, if it has one.
    pub replaces: Option<u64>,
    pub body: String,
}

impl HiddenTopic {
    /// Returns the change that creates or updates the topic with its limit of keys. Returns `None` if the topic already has
    /// the right settings.
    fn key_limit_change(&self, state: &State) -> Option<TopicAction> {
        let mut settings = TopicSettings::DEFAULT;
        (settings.keep_per_key, settings.discard) = (Some(1), self.discard);
        settings.max_records = Some(
            state
                .cluster_limits()
                .tracked_records
                .div_ceil(self.share_of_tracked)
                .max(1),
        );
        match state.topics.existing(self.name) {
            None => Some(TopicAction::Create {
                settings,
                from_one: false,
            }),
            Some(topic) => (topic.settings() != Some(&settings)).then(|| TopicAction::Set(settings.chosen())),
        }
    }

    fn is_stored(&self, outcome: PublishOutcome) -> Result<bool, NotStored> {
        use PublishOutcome as Outcome;
        let reason = match outcome {
            Outcome::Published { .. } => return Ok(true),
            Outcome::KeyMismatch { .. }
            | Outcome::TopicChanged { .. }
            | Outcome::TopicExists
            | Outcome::NoSuchTopic => return Ok(false),
            Outcome::TooManyTopics => "need a topic: raise limits.max_topics",
            Outcome::TooManyTracked | Outcome::TopicFull => {
                "are tracked records: raise limits.max_tracked_records"
            }
            _ => return Err(NotStored::Unconfirmed),
        };
        Err(NotStored::AtLimit(format!("{} {reason}", self.name)))
    }
}

impl Session {
    /// Commits `writes` together, and returns whether all of them were stored. `false` means that a concurrent change
    /// got in between, so the caller should retry.
    pub(super) async fn write_hidden(
        &self,
        replica: &Replica,
        topic: &HiddenTopic,
        writes: Vec<KeyWrite>,
    ) -> Result<bool, NotStored> {
        let stamper = self.broker.stamper();
        let (change, moment) = (topic.key_limit_change(&replica.state.read()), stamper.moment());
        let record = |write: KeyWrite| {
            let extras = Extras {
                key: Some(write.key),
                expect_key: (!mutant::is_broken(Mutant::RemovalUnconditional))
                    .then_some(write.replaces.unwrap_or(0)),
                ..Extras::default()
            };
            Record {
                extras: extras.boxed(),
                ..stamper.record(&moment, topic.name.into(), None, write.body.into())
            }
        };
        let records = match change {
            Some(change) => vec![stamper.topic_op(&moment, topic.name.into(), None, change)],
            None => writes.into_iter().map(record).collect(),
        };
        let outcomes = self.commit_change(replica, records).await?;
        (outcomes.into_iter()).try_fold(true, |all, outcome| Ok(topic.is_stored(outcome)? && all))
    }

    pub(crate) async fn commit_change(
        &self,
        replica: &Replica,
        records: Vec<Record>,
    ) -> Result<Vec<PublishOutcome>, NotStored> {
        let outcomes = outcomes_of(self.commit(records, Route::Known).await)?;
        self.memory.own_writes.expect_change(replica);
        Ok(outcomes)
    }
}

pub(crate) fn outcomes_of(result: PublishResult) -> Result<Vec<PublishOutcome>, NotStored> {
    match result {
        PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => Ok(outcomes),
        PublishResult::NoRoom => Err(NotStored::NoRoom),
        PublishResult::NotLeader | PublishResult::Unreachable(_) => Err(AccessError::NotLeader.into()),
        PublishResult::Unknown => Err(NotStored::Unconfirmed),
    }
}
