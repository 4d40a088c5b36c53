//! Tracks why a topic's records were deleted, and which stored records are *ended*, meaning that a group has finished
//! their jobs. This needs log format 4.
//!
//! A group can compute how many of its jobs were deleted (`consumers/parts/ledger.rs`), but not why. The counters here
//! say whether those jobs were lost or cancelled.
//!
//! With `retention: done`, a *cursor* moves through the ended records, and deletes those that have been kept for
//! `keep_done_ms`.

use std::ops::Range;

use wiber_protocol::{codec::Compact, jobs::JobState, settings::Retention, wire};

use super::Topic;
use crate::{paged::PagedMap, shift::TimeShift};

/// The deletion times of done records are rounded up to a multiple of this interval, so that one log entry deletes many
/// records.
const DELETION_ROUNDING_MS: u64 = 1_000;

/// Why a change of a topic deletes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeletionCause {
    /// A limit was reached, a time to live ran out, or a newer record of the same key arrived.
    Settings,
    Purge,
    /// Consumers are done with the records.
    Consumption,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DeletionCounts {
    /// `cancelled` counts the records that were purged, or replaced by a newer record with the same key. `consumed`
    /// counts the records that were deleted because their consumers had finished them.
    cancelled: u64,
    consumed: u64,
    /// The value of `log_start_offset` after the last purge that moved the topic's start.
    purged_below: u64,
    /// Whether the last record that was deleted from the middle of the topic counts as cancelled rather than lost.
    is_gap_cancelled: bool,
    /// The records whose jobs have ended, as ranges that map the first offset to the last. Used only with `retention:
    /// done`. A range can include deleted records.
    ended: PagedMap<u64, u64>,
    /// The offset at which the deletion of finished jobs continues. It moves past a record that another consumer still
    /// needs. That record is deleted once its last consumer is done with it.
    cursor: u64,
    /// A lower bound for when the job at `cursor` ended, by the replicated clock. A job's record is deleted
    /// `keep_done_ms` after the job ended, so there is normally nothing to delete before `next_ms + keep_done_ms`.
    next_ms: Option<u64>,
    /// Ended records below this offset are due for deletion without waiting for `keep_done_ms`.
    hurry_below: u64,
}

wire! { Compact:
    struct DeletionCounts { cancelled, consumed, purged_below, is_gap_cancelled, ended, cursor, next_ms, hurry_below }
}

impl DeletionCounts {
    pub(super) fn encoded_bytes(&self) -> usize {
        32 + 10 * self.ended.len()
    }
}

impl Topic {
    pub(super) fn deletion_counts(&self) -> Option<&DeletionCounts> {
        self.rare.as_ref()?.ends.as_deref()
    }

    /// Returns a copy of the deletion counts for restoring the topic in another cluster, see
    /// [`Self::restore_deletion_counts`]. Converts `next_ms` to that cluster's clock.
    pub(crate) fn shifted_deletion_counts(&self, shift: TimeShift) -> Option<DeletionCounts> {
        let ends = self.deletion_counts()?.clone();
        Some(DeletionCounts {
            next_ms: ends.next_ms.map(|ms| shift.shift_time(ms)),
            ..ends
        })
    }

    pub(crate) fn restore_deletion_counts(&mut self, ends: Option<DeletionCounts>) {
        if let Some(ends) = ends {
            *self.deletion_counts_mut() = ends;
        }
    }

    fn deletion_counts_mut(&mut self) -> &mut DeletionCounts {
        self.rare_mut().ends.get_or_insert_default()
    }

    /// Returns the number of deleted records: the offsets up to the high watermark that hold no record.
    pub(crate) fn deleted_count(&self) -> u64 {
        self.high_watermark - self.records()
    }

    /// Returns how many records the topic has lost, and how many were cancelled.
    pub(crate) fn lost_and_cancelled(&self) -> (u64, u64) {
        let (cancelled, consumed) = self
            .deletion_counts()
            .map_or((0, 0), |ends| (ends.cancelled, ends.consumed));
        (
            self.deleted_count().saturating_sub(cancelled + consumed),
            cancelled,
        )
    }

    /// Returns the final state, `Cancelled` or `Lost`, of the job whose record at `offset` was recently deleted.
    pub(crate) fn deleted_job_state(&self, offset: u64) -> JobState {
        let is_cancelled = self.deletion_counts().is_some_and(|ends| {
            offset < ends.purged_below || (offset >= self.log_start_offset && ends.is_gap_cancelled)
        });
        if is_cancelled || (self.deletion_counts().is_some() && self.lost_and_cancelled().0 == 0) {
            JobState::Cancelled
        } else {
            JobState::Lost
        }
    }

    /// Splits a range of deleted offsets into three ranges, some of which may be empty. Within each range,
    /// [`Self::deleted_job_state`] is the same.
    pub(crate) fn split_gap_by_state(&self, Range { start, end }: Range<u64>) -> [Range<u64>; 3] {
        let purged_below = self.deletion_counts().map_or(0, |ends| ends.purged_below);
        let [first, second] = [purged_below, self.log_start_offset].map(|edge| edge.max(start).min(end));
        [start..first, first..second, second..end]
    }

    /// Updates the deletion counts after `removed` records were deleted for `cause`. `displaced` is how many of these
    /// records were deleted because of `keep_per_key`.
    pub(crate) fn count_deletion(
        &mut self,
        cause: DeletionCause,
        [removed, displaced]: [u64; 2],
        old_start: u64,
        has_gap: bool,
    ) {
        if cause == DeletionCause::Settings && displaced == 0 && self.deletion_counts().is_none() {
            return;
        }
        let (start, ends) = (self.log_start_offset, self.deletion_counts_mut());
        match cause {
            DeletionCause::Settings => ends.cancelled += displaced,
            DeletionCause::Purge => ends.cancelled += removed,
            DeletionCause::Consumption => ends.consumed += removed,
        }
        if cause == DeletionCause::Purge && start > old_start {
            ends.purged_below = start;
        }
        if has_gap {
            ends.is_gap_cancelled = cause == DeletionCause::Purge || displaced > 0;
        }
        while let Some((&first, _)) = ends.ended.first().filter(|(_, last)| **last < start) {
            ends.ended.remove(&first);
        }
    }

    /// Returns whether the topic has `retention: done`.
    pub fn deletes_done(&self) -> bool {
        self.effective_settings().retention == Retention::Done
    }

    /// Estimates how many jobs have not ended yet. Returns 0 unless the topic has `retention: done`.
    ///
    /// Ended jobs are stored as ranges of offsets. The estimate assumes one open job before each range, and counts
    /// every offset after the last range as open.
    pub(crate) fn estimate_open_jobs(&self) -> u64 {
        let ended = self.deletion_counts().map(|ends| &ends.ended);
        let (ranges, last) = ended
            .and_then(|of| Some((of.len() as u64, *of.last()?.1)))
            .unwrap_or((0, 0));
        let open = self
            .records()
            .min(self.high_watermark.saturating_sub(last) + ranges);
        if self.deletes_done() { open } else { 0 }
    }

    /// Returns whether a limit or a time to live can delete a record.
    pub(crate) fn may_lose_records(&self) -> bool {
        let bounds = self.effective_settings();
        bounds
            .max_age_ms
            .or(bounds.max_bytes)
            .or(bounds.max_records)
            .is_some()
            || self.table().is_some_and(|table| table.next_expiry().is_some())
    }

    fn ended_range(&self, offset: u64) -> Option<(u64, u64)> {
        let (first, last) = self.deletion_counts()?.ended.range(..=offset).next_back()?;
        (offset <= *last).then_some((*first, *last))
    }

    pub(crate) fn is_ended(&self, offset: u64) -> bool {
        self.ended_range(offset).is_some()
    }

    /// Marks a stored record as ended.
    pub(crate) fn mark_ended(&mut self, offset: u64) {
        if self.is_ended(offset) {
            return;
        }
        let ended = self.deletion_counts().map(|ends| &ends.ended);
        let before = ended.and_then(|ended| ended.range(..offset).next_back());
        let before = before.filter(|(_, last)| self.next_stored(**last + 1) == Some(offset));
        let after = ended.and_then(|ended| ended.range(offset..).next());
        let after =
            after.filter(|(first, _)| self.next_stored(offset + 1).is_none_or(|next| next >= **first));
        let first = before.map_or(offset, |(first, _)| *first);
        let (joined, last) = after.map_or((offset, offset), |(first, last)| (*first, *last));
        let ended = &mut self.deletion_counts_mut().ended;
        ended.remove(&joined);
        ended.insert(first, last);
    }

    /// Returns when the record at `offset` was stored, by the replicated clock. The topic keeps times by its own clock,
    /// which is `lead_ms` ahead of the replicated clock.
    pub(crate) fn stored_ms(&self, offset: u64, lead_ms: u64) -> u64 {
        let row = self.table().and_then(|table| table.get(offset));
        let span = || self.spans_from(offset).next().map(|span| span.clock_ms);
        row.map(|row| row.clock_ms)
            .or_else(span)
            .unwrap_or(0)
            .saturating_sub(lead_ms)
    }

    /// Returns how far the topic's clock is ahead of the replicated clock. `downtime_ms` is the cluster's total
    /// downtime.
    pub(crate) fn clock_lead_ms(&self, downtime_ms: u64) -> u64 {
        self.uncounted_downtime_ms()
            .map_or(0, |ms| downtime_ms.saturating_sub_signed(ms))
    }

    /// Returns whether the topic has reached three quarters of a limit. Done records are then deleted early, so that they
    /// never make the topic refuse or discard other records.
    fn is_near_limit(&self) -> bool {
        let is_near = |count: u64, most: Option<u64>| most.is_some_and(|most| count >= most - most / 4);
        is_near(self.records(), self.effective_settings().max_records)
            || is_near(self.bytes(), self.effective_settings().max_bytes)
    }

    /// Returns whether a done record has been kept long enough. `ended_ms` returns when the record's job ended, or 0 if
    /// unknown.
    pub(crate) fn is_past_keep_done(
        &self,
        offset: u64,
        clock_ms: u64,
        lead_ms: u64,
        ended_ms: impl FnOnce() -> u64,
    ) -> bool {
        let keep_ms = self.effective_settings().keep_done_ms;
        keep_ms == 0
            || self
                .deletion_counts()
                .is_some_and(|ends| offset < ends.hurry_below)
            || self.is_near_limit()
            || (self.stored_ms(offset, lead_ms) + keep_ms <= clock_ms && ended_ms() + keep_ms <= clock_ms)
    }

    /// Returns when the next done record is due for deletion, by the replicated clock.
    pub(crate) fn done_due_ms(&self) -> Option<u64> {
        let ends = self.deletion_counts().filter(|_| self.deletes_done())?;
        let next_ms = ends.next_ms?;
        let is_urgent = ends.cursor < ends.hurry_below || self.is_near_limit();
        let due_ms =
            (next_ms + self.effective_settings().keep_done_ms).next_multiple_of(DELETION_ROUNDING_MS);
        Some(if is_urgent { 0 } else { due_ms })
    }

    /// Makes sure that the search for done records will visit the stored record at `offset`. Moves the cursor back if
    /// it has already passed that record.
    pub(crate) fn rewind_done_cursor(&mut self, offset: u64, lead_ms: u64) {
        let (stored_ms, ends) = (self.stored_ms(offset, lead_ms), self.deletion_counts_mut());
        ends.cursor = if ends.next_ms.is_some() {
            ends.cursor.min(offset)
        } else {
            offset
        };
        ends.next_ms = Some(ends.next_ms.unwrap_or(stored_ms).min(stored_ms));
    }

    /// Lets all records stored so far be deleted as soon as their jobs end, without waiting for `keep_done_ms`.
    pub(crate) fn waive_keep_done(&mut self) {
        self.deletion_counts_mut().hurry_below = self.high_watermark + 1;
    }

    /// Forgets which records are ended. Call this when the topic no longer has `retention: done`.
    pub(crate) fn forget_ended(&mut self) {
        if self.deletion_counts().is_some() {
            let ends = self.deletion_counts_mut();
            (ends.ended, ends.next_ms) = Default::default();
        }
    }

    /// Finds the next record whose job has ended. The search starts at `from`, but not before the deletion cursor.
    ///
    /// Returns `(offset, true)` if the record is still stored. If the next range of ended jobs is already deleted,
    /// returns `(last offset of that range, false)`.
    pub(crate) fn next_ended(&self, from: u64) -> Option<(u64, bool)> {
        let ends = self.deletion_counts()?;
        let from = from.max(ends.cursor);
        let later = || {
            ends.ended
                .range(from..)
                .next()
                .map(|(first, last)| (*first, *last))
        };
        let (first, last) = self.ended_range(from).or_else(later)?;
        let stored = self.next_stored(first.max(from)).filter(|offset| *offset <= last);
        Some((stored.unwrap_or(last), stored.is_some()))
    }

    /// Moves the deletion cursor to the next record whose job has ended, at or after `from`. `ended_ms` is when that
    /// job ended, or 0 if unknown.
    pub(crate) fn move_cursor(&mut self, from: u64, lead_ms: u64, ended_ms: u64) {
        let next = self.next_ended(from);
        let next_ms = next.map(|(offset, is_stored)| {
            if is_stored {
                self.stored_ms(offset, lead_ms).max(ended_ms)
            } else {
                0
            }
        });
        let ends = self.deletion_counts_mut();
        (ends.cursor, ends.next_ms) = (next.map_or(from.max(ends.cursor), |(offset, _)| offset), next_ms);
    }

    /// Deletes the record of an ended job, and drops its range of ended offsets if no record is left there.
    ///
    /// A keyless record from before the topic got `retention: done` has no row in the topic's table. It can only be
    /// deleted once it is the topic's oldest, and stays marked as ended until then.
    pub(crate) fn remove_done(&mut self, offset: u64) {
        if !self.remove(offset) && self.next_stored(offset) == Some(offset) {
            return self.mark_ended(offset);
        }
        if let Some((first, last)) = self.ended_range(offset)
            && self.next_stored(first).is_none_or(|next| next > last)
        {
            self.deletion_counts_mut().ended.remove(&first);
        }
    }

    /// Returns the offset of the oldest record if the topic has `retention: done` and has records in `spans`. Those can
    /// only be deleted oldest first.
    pub(crate) fn oldest_of_spans(&self) -> Option<u64> {
        (self.deletes_done() && !self.spans.is_empty()).then(|| self.next_stored(0))?
    }

    /// Rewinds the deletion cursor if the record of an ended job has just become the oldest in `spans`. Those records
    /// can only be deleted oldest first, so the cursor might have skipped it. `before` is the previous oldest offset.
    pub(crate) fn recheck_new_oldest(&mut self, before: Option<u64>) {
        let oldest = self.oldest_of_spans().filter(|oldest| Some(*oldest) != before);
        if let Some(oldest) = oldest.filter(|oldest| self.is_ended(*oldest)) {
            // `lead_ms`, how far cluster time is ahead of the replicated clock, is unknown here. Pass the maximum, so
            // that the record is checked too early rather than too late.
            self.rewind_done_cursor(oldest, u64::MAX);
        }
    }
}
