//! Plans which jobs a consumer without lanes (sub-queues) delivers next.
//!
//! First come the oldest records of keys that were just unlocked. Then a *search* reads on from the consumer's position
//! in the topic, and skips the records of locked keys. The code calls such records *passed*.
//!
//! Planning does not change the state. So a node can also use it to check whether a request would have any effect,
//! before spending a commit on the request.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use super::{Backlog, locks::SkippedKeys};
use crate::{
    consumers::context::RecordSource,
    mutant::{self, Mutant},
};

/// The deliveries and other changes that a consumer would make next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryPlan {
    /// The records to deliver.
    pub offsets: Vec<u64>,
    /// The offsets of the pending jobs to give up on. These are jobs whose record was deleted, and jobs that are out of
    /// attempts but get no dead letter.
    pub abandoned: Vec<u64>,
    /// This search found no new record for the consumer below this offset, so a later search can start here.
    pub skip_to: u64,
    /// Whether the search stopped at its limit of visited records ([`super::max_search_steps`]). The next plan continues the
    /// search.
    pub is_unfinished: bool,
    /// Whether the search reached the end of the topic.
    pub is_at_end: bool,
    /// Whether this plan must be applied before the search can continue.
    ///
    /// Set when the search meets a cancelled job or a locked key, because [`Self::skip_to`] must not skip either. A
    /// skipped record would never be found again if its key were unlocked before the next plan.
    pub(crate) must_apply: bool,
    /// The unlocked keys that have nothing left to deliver, because their waiting records were deleted.
    emptied: Vec<Arc<str>>,
    /// The keys whose records the search skipped because the key was locked, each with its first skipped offset.
    passed: BTreeMap<Arc<str>, u64>,
    pub(crate) bytes: u64,
    /// The number of jobs that the search has reached, whether it delivers or skips them.
    selected: u64,
    /// The cursor's new offset once the plan is applied.
    pub next: u64,
}

impl DeliveryPlan {
    /// Returns whether applying the plan has an effect besides its deliveries.
    pub fn has_other_effects(&self) -> bool {
        !self.abandoned.is_empty() || self.must_apply
    }

    pub(crate) fn add(&mut self, offset: u64, size: u64) {
        self.offsets.push(offset);
        self.bytes += size;
    }
}

impl Backlog {
    /// Creates a plan without jobs. Its search may skip ahead to the offset `skip_to`, because the caller has already
    /// found that the consumer has no new record below it.
    pub(crate) fn empty_plan(&self, skip_to: u64, source: RecordSource<'_>) -> DeliveryPlan {
        let next = self.position(source).max(self.max_skip_offset(skip_to));
        DeliveryPlan {
            skip_to: next,
            next,
            ..DeliveryPlan::default()
        }
    }

    /// Adds up to `count` first deliveries to `plan`. Stops once the plan's records reach `max_bytes`.
    pub(crate) fn plan_first_deliveries(
        &self,
        plan: &mut DeliveryPlan,
        count: u64,
        max_bytes: u64,
        most_steps: usize,
        source: RecordSource<'_>,
    ) {
        let redeliveries = plan.offsets.len();
        let is_full = |plan: &DeliveryPlan| {
            (plan.offsets.len() - redeliveries) as u64 >= count || plan.bytes >= max_bytes
        };
        for (from, key) in self.locks.ready_keys() {
            if is_full(plan) {
                break;
            }
            match self.first_skipped_offset(key, *from, source) {
                Some(offset) => plan.add(offset, source.record_size(offset, None).unwrap_or(0)),
                None => plan.emptied.push(key.clone()),
            }
        }
        self.search(source, plan, most_steps, is_full);
        plan.is_at_end = source.topic.next_stored(plan.next).is_none();
        if self.uses_locks_or_lanes() {
            plan.must_apply |= plan.is_unfinished || !plan.emptied.is_empty();
        } else {
            plan.skip_to = plan.offsets.get(redeliveries).copied().unwrap_or(plan.next);
        }
    }

    /// Adds new records to `plan` until it is full. Skips the records of locked keys, and remembers the first skipped
    /// offset of each key.
    fn search(
        &self,
        source: RecordSource<'_>,
        plan: &mut DeliveryPlan,
        most_steps: usize,
        is_full: impl Fn(&DeliveryPlan) -> bool,
    ) {
        let (by_key, selector) = (self.definition.by_key(), self.selector(source.name));
        let (mut steps, mut taken, mut passed) = (0, HashSet::new(), SkippedKeys::default());
        let (topic, mut records) = (source.topic, selector.scan_keys(source.topic, plan.next));
        while let Some((offset, key, size)) = records.next() {
            plan.is_unfinished = steps >= most_steps;
            if plan.is_unfinished || is_full(plan) {
                return;
            }
            (steps, plan.next) = (steps + 1, offset + 1);
            plan.selected += u64::from(size.is_some());
            let is_locked = |key: &&str| self.locks.contains(key) || taken.contains(key);
            if let Some(key) = key
                .filter(is_locked)
                .filter(|_| !mutant::is_broken(Mutant::KeyNotLocked))
            {
                if !plan.passed.contains_key(key) {
                    plan.passed.insert(key.into(), offset);
                }
                if let Some(end) = passed.skip_locked_run(
                    topic,
                    key,
                    plan.next..topic.high_watermark + 1,
                    |of| topic.count(of),
                    &mut steps,
                ) {
                    plan.selected += source.topic.count(plan.next..end);
                    (plan.next, records) = (end, selector.scan_keys(source.topic, end));
                }
            } else if self.is_cancelled_ahead(offset) {
                plan.must_apply = true;
            } else if let Some(size) = size {
                plan.add(offset, size);
                taken.extend(key.filter(|_| by_key));
                passed = SkippedKeys::default();
            }
        }
    }

    /// Moves the cursor to `plan.next`, and remembers each key whose records the plan skipped because the key was
    /// locked. The backlog must not have changed since `plan` was made.
    pub(crate) fn apply_plan_search(&mut self, plan: &DeliveryPlan, source: RecordSource<'_>) {
        self.next = plan.next;
        self.found += plan.selected.cast_signed();
        for (key, offset) in &plan.passed {
            self.record_skipped_record(key, 0, *offset);
            self.update_skipped_count(key, source);
        }
    }

    /// Releases the keys in `plan.emptied`, which have no waiting record left.
    pub(crate) fn release_emptied_keys(&mut self, plan: &DeliveryPlan, source: RecordSource<'_>) {
        for key in &plan.emptied {
            self.release_key(key, source);
        }
    }
}
