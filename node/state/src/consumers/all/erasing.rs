//! Keeps deleted data from surviving in the consumers' state, by removing the error texts and keys of deleted records.
//! Applies from log format 4 on.
//!
//! Error texts are removed whenever the start of the log is deleted. Keys are removed only by an explicit erasure.
//!
//! A pending job ends if all records with its key are deleted, unless a worker is running it. This unlocks the key. The
//! order of deliveries cannot change, because no stored record is waiting for that key.

use std::{ops::Bound, sync::Arc};

use super::{Consumers, Erasing};
use crate::{
    consumers::{
        consumer::Consumer,
        context::{Context, Env, RecordSource},
        job::PendingPlace,
        transition::Transition,
    },
    mutant,
};

/// The error texts and keys that a consumer still stores for deleted records, as found by one step of an erasure.
#[derive(Default)]
struct LeftoverTexts {
    /// The offsets of the pending jobs that still store an error although their records are deleted.
    errors: Vec<u64>,
    /// The offsets of the pending jobs that still store a key although all records of that key are deleted.
    jobs: Vec<u64>,
    /// The keys that the backlog still lists as ready for their next delivery, although all their records are deleted.
    keys: Vec<Arc<str>>,
    /// The offset at which the next step begins, or `None` if this consumer is finished.
    rest: Option<u64>,
}

impl Consumers {
    pub(crate) fn begin_erasing(&mut self, with_keys: bool) {
        self.erasing = Some(Erasing {
            with_keys,
            next: Bound::Unbounded,
            offset: 0,
        });
    }

    pub(crate) fn is_erasing(&self) -> bool {
        self.erasing.is_some()
    }

    /// Does the next step of the erasure in progress. A step visits a limited number of jobs, and takes a few
    /// milliseconds.
    pub(crate) fn continue_erasure(&mut self, env: Env<'_>) {
        let most = if mutant::has_tiny_steps() { 4 } else { 4_096 };
        let mut visited = 0;
        while visited < most
            && let Some(walk) = self.erasing.take()
            && let Some((key, consumer)) = self.all.range((walk.next.as_ref(), Bound::Unbounded)).next()
        {
            let traces = consumer.find_leftover_texts(&walk, most, consumer.source(key, env.topics));
            let steps = consumer.observers.history.outdated_errors(key, env.topics);
            visited += 1 + consumer.pending().len().min(most) + consumer.observers.history.len() / 8;
            let lanes = consumer
                .backlog
                .lane_count()
                .filter(|_| walk.with_keys && traces.rest.is_none());
            let key = key.clone();
            if !(steps.is_empty() && traces.errors.is_empty()) {
                self.update(&key, |consumer, _| {
                    consumer.observers.history.forget_errors(&steps);
                    for offset in &traces.errors {
                        consumer.erase_error(*offset);
                    }
                });
            }
            if !(traces.jobs.is_empty() && traces.keys.is_empty()) {
                self.edit(&key, env, |consumer, context| {
                    consumer.drop_keys(&traces, context);
                    consumer.schedule_dispatch(context.now_ms);
                });
            }
            if let Some(count) = lanes {
                // Rebuild the lanes (sub-queues). Their names come from job keys, so a name could otherwise preserve a
                // deleted record's key.
                self.edit(&key, env, |consumer, context| {
                    if consumer.backlog.has_lanes() {
                        consumer
                            .backlog
                            .recount_lanes(0, &mut { usize::MAX }, context.source);
                    }
                });
                visited += count;
            }
            let (next, offset) = match traces.rest {
                Some(offset) => (Bound::Included(key), offset),
                None => (Bound::Excluded(key), 0),
            };
            self.erasing = Some(Erasing { next, offset, ..walk });
        }
    }
}

impl Consumer {
    /// Finds the error texts and keys of deleted records that this consumer still stores. Visits up to `most` pending
    /// jobs. Once it has visited the last pending job, it also checks the keys in the backlog that are ready for
    /// delivery.
    fn find_leftover_texts(&self, walk: &Erasing, most: usize, source: RecordSource<'_>) -> LeftoverTexts {
        let is_gone = |key: &str| {
            walk.with_keys
                && source
                    .topic
                    .table()
                    .is_none_or(|table| table.offsets_of_key(key).is_none())
        };
        // When erasing only errors, stop at `log_start_offset`, because jobs above it lose their error as soon as their
        // record is deleted. Jobs that are read from a dead letter do not, so visit all jobs if there are any of those.
        let end = if walk.with_keys || self.pending().needs_dead_letters() {
            u64::MAX
        } else {
            source.topic.log_start_offset
        };
        let (mut traces, mut later) = (LeftoverTexts::default(), self.pending().range(walk.offset..end));
        for (offset, pending) in later.by_ref().take(most) {
            let is_deleted = || source.record_size(*offset, pending.copy).is_none();
            if pending.error.is_some() && is_deleted() {
                traces.errors.push(*offset);
            }
            if !pending.is_at_worker() && pending.key.as_deref().is_some_and(is_gone) && is_deleted() {
                traces.jobs.push(*offset);
            }
        }
        traces.rest = later.next().map(|(offset, _)| *offset);
        if traces.rest.is_none() && walk.with_keys {
            let free = self.backlog.free_keys();
            traces.keys.extend(free.filter(|key| is_gone(key)).cloned());
        }
        traces
    }

    fn drop_keys(&mut self, traces: &LeftoverTexts, context: &Context<'_>) {
        let source = context.source;
        let lost = &traces.jobs[..traces
            .jobs
            .partition_point(|offset| *offset < source.topic.log_start_offset)];
        if let Some((first, last)) = lost.first().zip(lost.last()) {
            self.backlog.record_skipped_range(*first, *last);
        }
        for offset in &traces.jobs {
            if self
                .pending()
                .get(offset)
                .is_some_and(|of| of.place == PendingPlace::Parked)
            {
                self.apply_transition(*offset, Transition::Unparked, context);
            } else {
                self.end_deleted_job(*offset, context);
            }
        }
        for key in &traces.keys {
            self.backlog.release_key(key, source);
        }
    }
}
