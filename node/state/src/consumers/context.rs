//! The read-only inputs for a change to a consumer. All inputs are replicated, so every node makes the same decisions.

use std::sync::Arc;

use wiber_protocol::jobs::JobState;

use super::{job::EndReason, room::SharedCapacity};
use crate::{DeliveryTerms, Topic, Topics, now::Now};

/// The parts of the state that consumers read: the topics, and the time and format of the current entry.
#[derive(Clone, Copy)]
pub(crate) struct Env<'a> {
    pub topics: &'a Topics,
    pub now: Now,
}

impl Now {
    pub(crate) fn into_env(self, topics: &Topics) -> Env<'_> {
        Env { topics, now: self }
    }
}

/// The context for changing one consumer. It also collects the group members to wake afterwards.
pub(crate) struct Context<'a> {
    pub source: RecordSource<'a>,
    /// The replicated clock. All deadlines use this clock, which pauses while the cluster is down.
    pub now_ms: u64,
    /// Cluster time. It is used only for display.
    pub date_ms: u64,
    pub log_index: u64,
    pub room: SharedCapacity,
    /// Whether the consumer is a queue's group that stores a *card* for each job: the job's id, attempts, steps and
    /// outcome.
    pub has_cards: bool,
    /// The tokens of the members to wake after the entry, for example because they have received jobs.
    pub woken: &'a mut Vec<u64>,
}

/// The records that a consumer can deliver.
#[derive(Clone, Copy)]
pub(crate) struct RecordSource<'a> {
    pub name: &'a str,
    pub topic: &'a Topic,
    /// The dead-letter topic, if pending records have copies there.
    pub dead: Option<&'a Topic>,
    /// Whether the consumer is a queue's group. Only such a group respects a job's own priority and limit of attempts.
    pub is_queue: bool,
}

impl<'a> RecordSource<'a> {
    /// Returns the size of the record at `offset`. If that record is deleted, returns the size of its dead letter,
    /// whose offset is `copy`. Returns `None` if neither is stored.
    pub(crate) fn record_size(self, offset: u64, copy: Option<u64>) -> Option<u64> {
        self.topic
            .record_size(offset)
            .or_else(|| self.dead?.record_size(copy?))
    }

    /// Returns why a job's record is gone: the job was either lost or purged. If the job had a dead letter, `copy` is
    /// its offset. Call this only if the dead letter is gone too.
    pub(crate) fn deletion_reason(self, offset: u64, copy: Option<u64>) -> EndReason {
        let state = match copy {
            Some(copy) => self
                .dead
                .map_or(JobState::Cancelled, |dead| dead.deleted_job_state(copy)),
            None => self.topic.deleted_job_state(offset),
        };
        if state == JobState::Lost {
            EndReason::Lost
        } else {
            EndReason::Purged
        }
    }

    pub(crate) fn delivery_terms(self, offset: u64, copy: Option<u64>) -> DeliveryTerms {
        let terms = |topic: &Topic, offset| topic.table().filter(|_| self.is_queue)?.delivery_terms(offset);
        terms(self.topic, offset)
            .or_else(|| terms(self.dead?, copy?))
            .unwrap_or_default()
    }

    pub(crate) fn record_key(self, offset: u64, copy: Option<u64>) -> Option<&'a Arc<str>> {
        let key = |topic: &'a Topic, offset| topic.table()?.get(offset)?.key;
        key(self.topic, offset).or_else(|| key(self.dead?, copy?))
    }
}
