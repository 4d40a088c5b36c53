//! Indexes the consumers by the times and events that they wait for. A cluster can have 100,000 consumers, so applying
//! a log entry must not loop over the idle ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Invariant,
    consumers::{
        consumer::Consumer,
        key::{Key, Kind},
        parts::pending::WaitReason,
        room::{SharedLimitUsage, TotalLimitUsage},
    },
    mutant,
    sorted::{adjust_count, reindex},
};

/// One consumer's entries in the [`ConsumerIndexes`].
#[derive(Clone, Copy, Default)]
pub(super) struct ConsumerIndexRow {
    load: SharedLimitUsage,
    bytes: u64,
    expiry_ms: Option<u64>,
    wake_ms: Option<u64>,
    letter_due_ms: Option<u64>,
    retries_ms: [Option<u64>; 2],
    /// Whether the consumer belongs to each of [`ConsumerIndexes::sets`].
    sets: [bool; 6],
    needs_letters: bool,
    lane_parts: u64,
    lane_wake_ms: Option<u64>,
}

/// The index of the set of NATS push consumers in the array `ConsumerIndexes::sets`. The following constants are the
/// indexes of the other sets.
pub(super) const PUSH_CONSUMER_SET: usize = 0;
/// The groups that have members.
pub(super) const WITH_MEMBERS: usize = 1;
/// The groups whose members can take more records.
pub(super) const WITH_CAPACITY: usize = 2;
/// The consumers with unacknowledged messages. Before log format 4, this set has only NATS consumers.
pub(super) const WITH_UNACKED: usize = 3;
/// The groups without a filter.
pub(super) const UNFILTERED: usize = 4;
/// The consumers that have limits, or that sort their jobs into lanes (sub-queues).
pub(super) const WITH_LANES: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConsumerIndexes {
    pub loads: TotalLimitUsage,
    pub bytes: u64,
    /// `(deletion time, consumer)` for each consumer that is deleted if it stays unused.
    pub expiries: BTreeSet<(u64, Key)>,
    /// `(due time, group)` for the next time that each group must check for jobs to deliver.
    pub wakes: BTreeSet<(u64, Key)>,
    /// `(due time, consumer)` for the next dead letter that each consumer must write.
    pub due_letters: BTreeSet<(u64, Key)>,
    /// Two indexes of the consumers: by their earliest and by their latest scheduled redelivery. The times are rounded
    /// up to seconds, so that the indexes seldom change.
    pub retries: [BTreeSet<(u64, Key)>; 2],
    pub sets: [BTreeSet<Key>; 6],
    /// Maps each dead-letter topic to the number of consumers whose pending jobs need its records.
    pub pins: BTreeMap<Arc<str>, usize>,
    /// The dead-letter topics whose count in `pins` was changed by the log entry that is being applied.
    pub changed_pins: BTreeSet<Arc<str>>,
    /// `(due time, consumer)` for each consumer with unfinished work on its lanes (sub-queues): sorting jobs into them,
    /// or recounting them.
    pub lane_wakes: BTreeSet<(u64, Key)>,
    /// The topics whose index of lanes (sub-queues) might now be unused, because the log entry being applied made a
    /// consumer stop using it.
    pub changed_parts: BTreeSet<Arc<str>>,
}

impl ConsumerIndexRow {
    pub(super) fn from_consumer(key: &Key, consumer: &Consumer) -> Self {
        let (pending, backlog, definition) = (consumer.pending(), &consumer.backlog, &consumer.definition);
        let wake_ms = consumer.pace.wake_ms.or_else(|| consumer.give_up_ms());
        let last_retry_ms = pending
            .latest_due_ms(WaitReason::Retry)
            .max(backlog.last_lane_opening_ms());
        Self {
            load: consumer.shared_limit_usage(),
            bytes: (key.topic.len() + key.name.len()) as u64 + consumer.encoded_bytes(),
            expiry_ms: consumer.expiry_ms(),
            wake_ms: [
                wake_ms,
                pending.earliest_due_ms(WaitReason::End),
                pending.earliest_due_ms(WaitReason::Deadline),
                consumer.sleeper_to_unlock().and(Some(0)),
                pending
                    .earliest_due_ms(WaitReason::Sleep)
                    .filter(|ms| *ms < u64::MAX),
            ]
            .into_iter()
            .flatten()
            .min(),
            letter_due_ms: pending
                .earliest_due_ms(WaitReason::Letter)
                .filter(|_| definition.rules.has_dead_letters),
            retries_ms: [consumer.next_due_ms(), last_retry_ms]
                .map(|due_ms| Some(due_ms?.div_ceil(1_000).saturating_mul(1_000))),
            sets: [
                definition.is_push,
                consumer.holders.member_count() > 0,
                consumer.pace.has_capacity && !backlog.is_idle(),
                (key.kind == Kind::Nats || consumer.format_rules.counts_jobs())
                    && consumer.pending_count() + consumer.kept_count() > 0,
                key.kind == Kind::Group && definition.filters.is_empty(),
                backlog.has_lanes(),
            ],
            lane_parts: backlog.lane_index().map_or(0, |(parts, _)| parts),
            lane_wake_ms: backlog.lanes_wake_ms(),
            needs_letters: pending.needs_dead_letters(),
        }
    }
}

impl ConsumerIndexes {
    pub(super) fn update(&mut self, key: &Key, old: ConsumerIndexRow, new: ConsumerIndexRow) {
        self.loads.update(old.load, new.load);
        self.bytes = self.bytes + new.bytes - old.bytes;
        reindex(&mut self.expiries, key, old.expiry_ms, new.expiry_ms);
        reindex(&mut self.wakes, key, old.wake_ms, new.wake_ms);
        reindex(&mut self.due_letters, key, old.letter_due_ms, new.letter_due_ms);
        reindex(&mut self.lane_wakes, key, old.lane_wake_ms, new.lane_wake_ms);
        if old.lane_parts > 0 && old.lane_parts != new.lane_parts {
            self.changed_parts.insert(key.topic.clone());
        }
        for (at, retries) in self.retries.iter_mut().enumerate() {
            reindex(retries, key, old.retries_ms[at], new.retries_ms[at]);
        }
        for (set, change) in self.sets.iter_mut().zip(old.sets.into_iter().zip(new.sets)) {
            match change {
                (false, true) => _ = set.insert(key.clone()),
                (true, false) if !mutant::is_invariant_broken(Invariant::Consumers) => _ = set.remove(key),
                _ => {}
            }
        }
        if old.needs_letters != new.needs_letters {
            let topic: Arc<str> = key.dead_topic().into();
            adjust_count(&mut self.pins, &topic, new.needs_letters);
            self.changed_pins.insert(topic);
        }
    }
}
