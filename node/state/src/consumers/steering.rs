//! Defers, runs and cancels jobs, and ends those whose records are deleted. All of it needs log format 4.
//!
//! A job that a worker has keeps its key and its place, and only gets its *fate*. It ends with its answer or its deadline.

use std::{collections::BTreeSet, ops::Range};

use wiber_protocol::{
    jobs::{DeferScope, JobState, MAX_CANCELLED_AHEAD},
    life::LifeStepKind as Step,
    work::backoff_after,
    work_op::WorkOutcome,
};

use super::{
    Consumer, Failure, Key, Kind, Source,
    dispatch::Context,
    pending::{Fate, Pending, Place},
};
use crate::{
    Topics,
    mutant::{self, Mutant},
};

impl Consumer {
    /// Returns the delay after the failure of an attempt. Its jitter follows from the offset and the attempt.
    pub(super) fn backoff_ms(&self, offset: u64, attempt: u64) -> u64 {
        let settings = &self.definition.settings;
        let delay_ms = backoff_after(attempt, &settings.backoff_ms).unwrap_or(0);
        let mixed = (offset ^ attempt.rotate_left(48)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ mixed >> 32).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        delay_ms + ((settings.jitter.of(delay_ms) * (mixed >> 48)) >> 16)
    }

    /// Returns the delay of a pending record that has timed out or lost its worker.
    pub(super) fn crash_delay_ms(&self, offset: u64) -> u64 {
        let (pending, from) = (
            &self.pending[&offset],
            self.definition.settings.backoff_crashes_from,
        );
        if from.is_some_and(|from| pending.attempts >= from) && !self.is_exhausted(pending) {
            self.backoff_ms(offset, pending.attempts)
        } else {
            0
        }
    }

    /// Returns until when a `defer` holds back the whole consumer, if that is later than `now_ms`.
    pub fn deferred_until_ms(&self, now_ms: u64) -> Option<u64> {
        Some(self.ledger.as_ref()?.deferred_until_ms).filter(|until_ms| *until_ms > now_ms)
    }

    /// Returns whether the consumer must deliver nothing.
    pub(super) fn is_halted(&self, now_ms: u64) -> bool {
        (self.definition.settings.paused && !mutant::is_broken(Mutant::PauseIgnored))
            || self.deferred_until_ms(now_ms).is_some()
    }

    /// Applies the verdict `defer` of a current receipt.
    pub(super) fn defer(&mut self, offset: u64, delay_ms: u64, scope: DeferScope, context: &Context<'_>) {
        let Some(&Pending {
            holder,
            delivery,
            attempts,
            lane,
            ..
        }) = self.pending.get(&offset)
        else {
            return;
        };
        let due_ms = context.now_ms.saturating_add(delay_ms);
        self.holders
            .note_answer(holder, delivery, self.timeout_ms(attempts, context.now_ms));
        self.remember(Step::Deferred, offset, context);
        self.change(offset, |pending| {
            pending.attempts =
                attempts.saturating_sub((!mutant::is_broken(Mutant::DeferCostsAttempt)).into());
            (pending.failure, pending.delivery) = (Some(Failure::Deferred), 0);
            (pending.due_ms, pending.losses) = (due_ms, 0);
        });
        if let Some(lanes) = self
            .lanes
            .as_mut()
            .filter(|of| scope == DeferScope::Lane && of.parts() > 0)
        {
            lanes.defer(lane, due_ms);
        } else if let Some(ledger) = self.ledger.as_mut().filter(|_| scope != DeferScope::Job) {
            ledger.deferred_until_ms = ledger.deferred_until_ms.max(due_ms);
        }
    }

    /// Makes retrying jobs due, and returns their number.
    pub(super) fn run(&mut self, offsets: &[u64], resumes: bool, now_ms: u64) -> u64 {
        if let Some(ledger) = self.ledger.as_mut().filter(|_| resumes) {
            ledger.deferred_until_ms = 0;
        }
        if let Some(lanes) = self.lanes.as_mut().filter(|_| resumes) {
            lanes.end_deferrals();
        }
        let mut count = 0;
        for offset in offsets.iter().collect::<BTreeSet<_>>() {
            let is_retrying = |pending: &Pending| {
                pending.state() == JobState::Retrying
                    || (mutant::is_broken(Mutant::RunTakesRunningJob) && pending.place == Place::Held)
            };
            if self.pending.get(offset).is_some_and(is_retrying) {
                if self.pending[offset].place != Place::Due {
                    self.change(*offset, |pending| pending.due_ms = pending.due_ms.min(now_ms));
                }
                count += 1;
            }
        }
        count
    }

    /// Returns up to `most` retrying jobs among `offsets`, and the offset at which to go on.
    pub fn retrying_in(&self, offsets: Range<u64>, most: usize) -> (Vec<u64>, Option<u64>) {
        let mut all = self.pending.range(offsets);
        let retrying = all
            .by_ref()
            .take(most)
            .filter(|(_, of)| of.state() == JobState::Retrying);
        (
            retrying.map(|(offset, _)| *offset).collect(),
            all.next().map(|(offset, _)| *offset),
        )
    }

    /// Returns whether the job at `offset` is stored, not pending, and can be cancelled.
    fn can_mark(&self, offset: u64, source: Source<'_>) -> bool {
        !self.pending.contains_key(&offset)
            && source.topic.size_of(offset).is_some()
            && self.awaits(offset, source)
    }

    /// Cancels all of the jobs that have not ended, or none.
    pub(super) fn cancel(&mut self, offsets: &[u64], context: &Context<'_>) -> WorkOutcome {
        let (source, offsets) = (context.source, offsets.iter().copied().collect::<BTreeSet<_>>());
        let ahead: Vec<_> = offsets
            .iter()
            .copied()
            .filter(|offset| self.can_mark(*offset, source))
            .collect();
        let marked = |of: &Self| {
            of.ledger
                .as_ref()
                .map_or(0, |ledger| ledger.cancelled_ahead.len())
        };
        if marked(self) + ahead.len() > MAX_CANCELLED_AHEAD {
            self.keep_cancelled_from(0, source);
        }
        if marked(self) + ahead.len() > MAX_CANCELLED_AHEAD {
            return WorkOutcome::TooManyCancelled;
        }
        let mut count = ahead.len() as u64;
        for offset in ahead {
            self.count_end(offset, JobState::Cancelled);
            if let Some(ledger) = self
                .ledger
                .as_mut()
                .filter(|_| !mutant::is_broken(Mutant::CancelledJobDelivered))
            {
                ledger.cancelled_ahead.insert(offset);
            }
        }
        for offset in offsets {
            let is_open = |pending: &&Pending| pending.place != Place::Parked && !pending.is_cancelled();
            match self.pending.get(&offset).filter(is_open) {
                Some(pending) if pending.is_at_worker() => {
                    self.amend(offset, |pending| pending.fate = Some(Fate::Cancelled));
                }
                Some(_) => self.end(offset, JobState::Cancelled, source),
                None => continue,
            }
            count += 1;
        }
        WorkOutcome::Done(count)
    }

    /// Returns `offset`, or the first cancelled job ahead of the search if that is earlier. Only the search may pass one.
    pub(super) fn before_cancelled(&self, offset: u64) -> u64 {
        let first = self
            .ledger
            .as_ref()
            .and_then(|of| of.cancelled_ahead.range(self.next..).next());
        first.map_or(offset, |first| offset.min(*first))
    }

    /// Forgets the cancelled jobs below `first`, and those that the consumer has come to.
    pub(super) fn keep_cancelled_from(&mut self, first: u64, source: Source<'_>) {
        let kept = self
            .cancelled_ahead(source)
            .filter(|offset| *offset >= first)
            .collect();
        if let Some(ledger) = &mut self.ledger {
            ledger.cancelled_ahead = kept;
        }
    }

    /// Returns the sorted offsets of the jobs of `of_key` that have not ended, or `None` if they are too many to cancel.
    pub fn open_of_key(&self, key: &Key, topics: &Topics, of_key: &str) -> Option<Vec<u64>> {
        let source = Source::of(topics, key, self);
        let versions = |range: Range<u64>| {
            let table = source.topic.table().into_iter();
            table.flat_map(move |table| table.versions_in(of_key, range.clone()))
        };
        let position = self.position(source);
        let first_ahead = self.locks.passed_from(of_key).unwrap_or_else(|| {
            if self.lanes.is_some() {
                self.reach(Some(of_key))
            } else {
                position
            }
        });
        let room = MAX_CANCELLED_AHEAD - self.cancelled_ahead(source).count();
        let is_selected = self.selector(source.name).matches(of_key);
        let ahead = versions(first_ahead..if is_selected { u64::MAX } else { first_ahead });
        let mut offsets: Vec<_> = ahead
            .filter(|offset| self.can_mark(*offset, source))
            .take(room + 1)
            .collect();
        if offsets.len() > room {
            return None;
        }
        let first_pending = self
            .pending
            .first()
            .map_or(position, |(offset, _)| position.min(*offset));
        offsets.extend(versions(first_pending..position).filter(|offset| self.pending.contains_key(offset)));
        let redriven = self
            .pending
            .iter()
            .take(if self.copies > 0 { usize::MAX } else { 0 });
        let redriven = redriven.filter(|(offset, pending)| {
            pending.copy.is_some()
                && source
                    .key_of(**offset, pending.copy)
                    .is_some_and(|key| **key == *of_key)
        });
        offsets.extend(redriven.map(|(offset, _)| offset));
        offsets.sort_unstable();
        offsets.dedup();
        Some(offsets)
    }

    /// Notes that the worker of a cancelled job has stopped.
    pub(super) fn release_cancelled(&mut self, offset: u64, now_ms: u64) {
        if let Some(&Pending { holder, delivery, .. }) = self.pending.get(&offset) {
            self.holders
                .note_answer(holder, delivery, self.timeout_ms(1, now_ms));
            self.change(offset, |pending| pending.failure = Some(Failure::Nacked));
        }
    }

    /// Ends a pending job in a final state.
    pub(super) fn end(&mut self, offset: u64, state: JobState, source: Source<'_>) {
        self.count_end(offset, state);
        self.finish(offset, source);
    }

    /// Ends a pending job whose record is deleted.
    pub(super) fn abandon(&mut self, offset: u64, source: Source<'_>) {
        if let Some(pending) = self.pending.get(&offset) {
            self.end(
                offset,
                pending
                    .fate
                    .unwrap_or_else(|| source.fate_of(offset, pending.copy))
                    .state(),
                source,
            );
        }
    }

    /// Returns whether the consumer has yet to follow the deletion of a pending record. A redriven one has its copy.
    pub(super) fn minds_deletion(pending: &Pending) -> bool {
        pending.copy.is_none() && pending.fate.is_none()
    }

    /// Follows the deletion of pending records. `offsets` is sorted.
    pub(super) fn lose(&mut self, offsets: &[u64], source: Source<'_>) {
        let mut skipped = None;
        for &offset in offsets {
            match self.pending.get(&offset) {
                Some(pending) if pending.is_at_worker() => {
                    let fate = pending
                        .fate
                        .unwrap_or_else(|| source.fate_of(offset, pending.copy));
                    self.amend(offset, |pending| {
                        (pending.fate, pending.error) = (Some(fate), None);
                    });
                }
                Some(_) => {
                    self.abandon(offset, source);
                    if offset < source.topic.log_start_offset && self.kind == Kind::Group {
                        skipped = Some((skipped.map_or(offset, |(first, _)| first), offset));
                    }
                }
                None => {}
            }
        }
        if let Some((first, last)) = skipped {
            self.note_skip(first, last);
        }
    }

    /// Ends the jobs with a fate whose workers have answered or run out of time.
    pub(super) fn end_fated(&mut self, context: &Context<'_>) {
        if self
            .fated
            .first()
            .is_none_or(|(due_ms, _)| *due_ms > context.now_ms)
        {
            return;
        }
        let due = self.fated.range(..(context.now_ms + 1, 0));
        let mut offsets: Vec<_> = due.map(|(_, offset)| *offset).collect();
        offsets.sort_unstable();
        for offset in &offsets {
            self.amend(*offset, |pending| pending.delivery = 0);
        }
        self.lose(&offsets, context.source);
        self.schedule_dispatch(context.now_ms);
    }
}
