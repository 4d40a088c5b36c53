//! One consumer: a group, or a NATS consumer. This file only assembles the consumer's parts.
//!
//! One stuck job does not block the others, because a consumer limits only how many jobs are pending, not how far apart
//! their offsets are.

mod check;
mod form;
mod life;

use std::sync::{Arc, LazyLock};

use wiber_protocol::{
    jobs::JobState,
    stream_op::{ConsumerDefinition, ConsumerStart},
};

pub use self::life::DeliveryGrant;
pub(crate) use self::{
    form::{put_changes, read_changes, size_bytes},
    life::Receiver,
};
use super::{
    compat::FormatRules,
    context::RecordSource,
    key::{Key, Kind},
    parts::{
        backlog::Backlog,
        holders::{Holder, Holders},
        ledger::Ledger,
        marks::DeadLetterMarks,
        nats::NatsState,
        observers::Observers,
        pending::PendingJobs,
        progress::Progress,
        reports::CardReport,
    },
    room::SharedLimitUsage,
    selector::Selector,
};
use crate::{Topic, Topics};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Distinguishes the consumer from a deleted consumer of the same name. For a NATS consumer, this is the index of the log
    /// entry that created it.
    pub id: u64,
    pub kind: Kind,
    /// The index of the log entry that last set the consumer's definition.
    pub revision: u64,
    pub definition: Arc<ConsumerDefinition>,
    pub(super) format_rules: FormatRules,
    /// The time of a NATS consumer's last use, or of a group's last pull, by the replicated clock.
    pub active_ms: u64,
    pub(super) pace: DeliveryTiming,

    /// The jobs that have not been delivered yet.
    pub(super) backlog: Backlog,
    /// The jobs between their first delivery and their end. This field is private, so that only `life.rs` can change a job.
    pending: PendingJobs,
    /// The group members and pull requests that hold jobs or are asking for jobs.
    pub(super) holders: Holders,
    /// The counts of ended jobs. `None` before log format 4.
    pub(super) ledger: Option<Box<Ledger>>,
    pub(super) marks: DeadLetterMarks,
    pub progress: Progress,
    pub nats: NatsState,
    pub(super) observers: Observers,
    /// The job events that the current change to this consumer has produced. They are later applied to each job's
    /// stored state. Empty between changes.
    pub(super) reports: Vec<CardReport>,
}

/// The fields that decide when a consumer next tries to deliver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DeliveryTiming {
    /// The time at which a group must next try to deliver jobs, even if nothing else happens.
    pub wake_ms: Option<u64>,
    /// Whether some member still had free capacity after the last round of deliveries. If so, a new record triggers
    /// another round.
    pub has_capacity: bool,
    /// The consumer delivers nothing before this time, because a worker has deferred the whole consumer.
    pub deferred_until_ms: u64,
}

impl Consumer {
    /// Creates a NATS consumer that follows the rules of log format 2. A consumer that is not replicated always follows
    /// these rules.
    pub fn new(id: u64, created_us: i64, definition: Arc<ConsumerDefinition>, start: ConsumerStart) -> Self {
        let mut consumer = Self::new_of_kind(Kind::Nats, FormatRules::Format2, id, definition, start);
        consumer.nats.created_us = created_us;
        consumer
    }

    /// Creates a consumer of the given kind, without a ledger (the counts of ended jobs).
    pub(super) fn new_of_kind(
        kind: Kind,
        format_rules: FormatRules,
        id: u64,
        definition: Arc<ConsumerDefinition>,
        start: ConsumerStart,
    ) -> Self {
        let mut progress = Progress::default();
        progress.begin_at(start.offset.max(1));
        Self {
            id,
            kind,
            revision: id,
            format_rules,
            active_ms: 0,
            pace: DeliveryTiming::default(),
            backlog: Backlog::new(kind, format_rules, definition.clone(), start),
            pending: PendingJobs::new(format_rules, definition.max_deliveries()),
            holders: Holders::default(),
            ledger: None,
            marks: DeadLetterMarks::default(),
            progress,
            nats: NatsState::default(),
            observers: Observers::default(),
            reports: Vec::new(),
            definition,
        }
    }

    pub(super) fn pending(&self) -> &PendingJobs {
        &self.pending
    }

    /// Returns where this consumer finds its records: its topic, plus the dead-letter topic if some pending jobs are
    /// read from there. `key` identifies this consumer.
    pub(crate) fn source<'a>(&self, key: &'a Key, topics: &'a Topics) -> RecordSource<'a> {
        static EMPTY_TOPIC: LazyLock<Topic> = LazyLock::new(|| Topic::new(0));
        let dead = self
            .pending
            .needs_dead_letters()
            .then(|| topics.get(&key.dead_topic()));
        RecordSource {
            name: &key.topic,
            is_queue: key.is_queue(),
            topic: topics.get(&key.topic).unwrap_or(&EMPTY_TOPIC),
            dead: dead.flatten().filter(|dead| self.marks.belong_to(dead)),
        }
    }

    pub fn selector<'a>(&'a self, stream: &'a str) -> Selector<'a> {
        self.backlog.selector(stream)
    }

    /// Returns the offset where the search for new records resumes, as stored at the consumer's last change.
    pub fn next_offset(&self) -> u64 {
        self.backlog.stored_position()
    }

    /// Returns [`ConsumerStart::newest_below`]. Below that offset, the consumer delivers only the newest record of each
    /// key.
    pub fn newest_below(&self) -> u64 {
        self.backlog.newest_below()
    }

    pub fn pending_count(&self) -> u64 {
        self.pending.len() as u64
    }

    /// Returns how often the message at `offset` was delivered, or 0 if it is not pending.
    pub fn attempts(&self, offset: u64) -> u64 {
        self.pending.get(&offset).map_or(0, |pending| pending.attempts)
    }

    /// Returns the maximum number of attempts for the pending job at `offset`. A job's own limit overrides the
    /// consumer's.
    pub fn max_attempts(&self, offset: u64) -> Option<u64> {
        self.pending.max_attempts_of(self.pending.get(&offset)?)
    }

    /// Returns the offset of the dead letter of the job at `offset`. A pending job has one if it was redriven, or if it
    /// is parked (dead, but still blocking its key).
    pub fn dead_letter_offset(&self, offset: u64) -> Option<u64> {
        self.pending.dead_letter_offset(offset)
    }

    /// Returns when a delivery attempt that begins now times out.
    pub(super) fn attempt_deadline_ms(&self, attempt: u64, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.definition.ack_timeout_ms(attempt))
    }

    /// Returns how much this consumer counts towards the limits that all consumers share.
    pub(super) fn shared_limit_usage(&self) -> SharedLimitUsage {
        let (tally, retries_apart) = (
            self.pending.tally(),
            self.kind == Kind::Group && self.format_rules.counts_jobs(),
        );
        let retrying = if retries_apart {
            tally.count_in_state(JobState::Retrying)
        } else {
            0
        };
        SharedLimitUsage {
            pending: self.pending_count() - retrying - tally.woken,
            retrying: retrying - tally.sleeping,
            sleeping: tally.sleeping + tally.woken,
            error_bytes: tally.error_bytes,
        }
    }
}

impl Consumer {
    pub fn members(&self) -> impl Iterator<Item = &Holder> {
        self.holders.members().map(|(_, member)| member)
    }
}
