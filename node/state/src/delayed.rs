//! Tracks the delayed records. A delayed record is in the log, but has no offset yet. When it is due, the leader
//! publishes a copy (`timers.rs`). Applying the copy removes the record from this list. If another leader publishes a
//! second copy, the record is no longer listed, so that copy is refused.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use super::{journal::Journaled, topic::WorkBudget, weight::weight};
use crate::{Invariant, invariant::CheckResult, mutant, shift::TimeShift, sorted::adjust_count};
use wiber_protocol::record::{Delay, Origin};

/// The topic and the message id of a delayed record.
pub(super) type DelayedKey = (Arc<str>, Arc<str>);

/// When a delayed record is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DueTime {
    /// A time on the replicated clock, which counts the cluster's running time in milliseconds.
    ClockMs(u64),
    /// A cluster time, in microseconds since the Unix epoch.
    ClusterUs(i64),
}

impl DueTime {
    /// A due time that is never reached. It holds back a job until another job with the same unique name has ended.
    pub const NEVER: Self = Self::ClockMs(u64::MAX);

    pub(crate) fn shifted(self, shift: TimeShift) -> Self {
        match self {
            Self::ClockMs(ms) => Self::ClockMs(shift.shift_time(ms)),
            date @ Self::ClusterUs(_) => date,
        }
    }

    pub(crate) fn from_delay(delay: Delay, clock_ms: u64) -> Self {
        match delay {
            Delay::ForMs(ms) => Self::ClockMs(clock_ms.saturating_add(ms)),
            Delay::UntilUs(us) => Self::ClusterUs(us),
        }
    }
}

/// A delayed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedEntry {
    pub due: DueTime,
    pub origin: Origin,
    /// The size of the body.
    pub bytes: u64,
    /// The hash of the record's content. If the same id is published again, this hash shows whether it is a retry or a
    /// different message. This works even after the id has left the dedup window.
    pub(super) content: u64,
}

/// All delayed records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayedIndex {
    pub(super) by_name: Journaled<DelayedKey, DelayedEntry>,
    /// The delayed records, sorted by due time. Each value is the size of the record's body.
    by_due: BTreeMap<(DueTime, Origin), u64>,
    per_topic: BTreeMap<Arc<str>, usize>,
    pub(super) weight: u64,
    pub(super) encoded_bytes: u64,
}

impl DelayedIndex {
    pub(super) fn new(by_name: Journaled<DelayedKey, DelayedEntry>) -> Self {
        let mut delayed = Self::default();
        for (name, waiting) in by_name.iter() {
            delayed.add_to_indexes(name, *waiting);
        }
        Self { by_name, ..delayed }
    }

    pub fn count(&self) -> u64 {
        self.by_name.len() as u64
    }

    pub fn count_in(&self, topic: &str) -> u64 {
        self.per_topic.get(topic).map_or(0, |count| *count as u64)
    }

    /// Returns `(topic, count of delayed records)` for each topic that has any.
    pub fn counts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.per_topic
            .iter()
            .map(|(topic, count)| (&**topic, *count as u64))
    }

    pub fn get(&self, topic: &Arc<str>, id: &str) -> Option<&DelayedEntry> {
        self.by_name.get(&(topic.clone(), id.into()))
    }

    /// Returns `(id, record)` for the delayed records of `topic` whose ids sort after `after`, in the order of the ids.
    pub fn of_topic(&self, topic: &str, after: &str) -> impl Iterator<Item = (&str, &DelayedEntry)> {
        let start: DelayedKey = (topic.into(), after.into());
        let later = self.by_name.range((Bound::Excluded(&start), Bound::Unbounded));
        later
            .take_while(move |(name, _)| name.0 == start.0)
            .map(|(name, waiting)| (&*name.1, waiting))
    }

    /// Returns `(due time, origin, body size)` for each delayed record from `start` on, sorted by due time.
    pub fn by_due_time(&self, start: (DueTime, Origin)) -> impl Iterator<Item = (DueTime, Origin, u64)> {
        self.by_due
            .range(start..)
            .map(|((due, origin), bytes)| (*due, *origin, *bytes))
    }

    pub(super) fn insert(&mut self, name: DelayedKey, waiting: DelayedEntry) {
        self.add_to_indexes(&name, waiting);
        self.by_name.insert(name, waiting);
    }

    /// Changes when a delayed record is due. Returns false if there is no such record.
    pub(super) fn set_due(&mut self, topic: &Arc<str>, id: &str, due: DueTime) -> bool {
        let name = (topic.clone(), id.into());
        let Some(&waiting) = self.by_name.get(&name) else {
            return false;
        };
        self.remove(&name);
        self.insert(name, DelayedEntry { due, ..waiting });
        true
    }

    /// Brings the due times of the delayed records forward by `gap_ms`. Records that become overdue keep their order.
    /// `clock_ms` is the current time of the replicated clock.
    ///
    /// Only due times of the kind `DueTime::ClockMs` change, and `DueTime::NEVER` stays as it is.
    pub(super) fn shorten_delays(&mut self, gap_ms: u64, clock_ms: u64) {
        let by_clock = self
            .by_name
            .iter()
            .filter_map(|(name, waiting)| match waiting.due {
                DueTime::ClockMs(ms) if waiting.due != DueTime::NEVER => Some((ms, name.clone())),
                _ => None,
            });
        let mut all: Vec<_> = by_clock.collect();
        all.sort_unstable();
        for (rank, same) in (0..).zip(all.chunk_by(|a, b| a.0 == b.0)) {
            for (ms, (topic, id)) in same {
                let later = ms.checked_sub(gap_ms).filter(|ms| *ms > clock_ms);
                self.set_due(topic, id, DueTime::ClockMs(later.unwrap_or(clock_ms.min(rank))));
            }
        }
    }

    fn add_to_indexes(&mut self, name: &DelayedKey, waiting: DelayedEntry) {
        self.by_due.insert((waiting.due, waiting.origin), waiting.bytes);
        adjust_count(&mut self.per_topic, &name.0, true);
        self.weight += weight(1, waiting.bytes);
        self.encoded_bytes += encoded_bytes(name);
    }

    /// Removes a delayed record. Returns false if there is no such record.
    pub(super) fn remove(&mut self, name: &DelayedKey) -> bool {
        let Some(waiting) = self.by_name.remove(name) else {
            return false;
        };
        if !mutant::is_invariant_broken(Invariant::Delayed) {
            self.by_due.remove(&(waiting.due, waiting.origin));
        }
        adjust_count(&mut self.per_topic, &name.0, false);
        self.weight -= weight(1, waiting.bytes);
        self.encoded_bytes -= encoded_bytes(name);
        true
    }

    /// Removes delayed records of `topic` until the budget `work` is used up. Returns true if all are removed.
    pub(super) fn remove_some(&mut self, topic: &Arc<str>, work: &mut WorkBudget) -> bool {
        let names = self
            .by_name
            .range((topic.clone(), "".into())..)
            .map(|(name, _)| name);
        let names = names.take_while(|name| name.0 == *topic && work.try_spend(2 * WorkBudget::REMOVAL_COST));
        for name in names.cloned().collect::<Vec<_>>() {
            self.remove(&name);
        }
        self.count_in(topic) == 0
    }

    pub(super) fn check(&self) -> CheckResult {
        Invariant::Delayed.require(*self == Self::new(self.by_name.clone()), &[])
    }
}

fn encoded_bytes((topic, id): &DelayedKey) -> u64 {
    (topic.len() + id.len() + 40) as u64
}
