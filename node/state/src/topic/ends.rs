//! Why the records of a topic were deleted, and which stored ones a group has ended. Both exist from log format 4 on.
//!
//! A group computes how many of its jobs were deleted (`consumers/parts/ledger.rs`). The counters here tell it whether these
//! jobs were lost or cancelled.

use std::ops::Range;

use wiber_protocol::{codec::Compact, jobs::JobState, settings::Retention, wire};

use super::Topic;
use crate::{paged::Paged, shift::Shift};

/// Done records are deleted at multiples of this time, so that they share log entries.
const ROUNDING_MS: u64 = 1_000;

/// Why a change of a topic deletes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A limit or a time to live, or else a newer record of the key.
    Settings,
    Purge,
    /// Consumers are done with them.
    Consumption,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Ends {
    /// The numbers of records that were purged or replaced under their key, and that were consumed.
    cancelled: u64,
    consumed: u64,
    /// The topic's start after the last purge that moved it.
    purged_below: u64,
    /// Whether the last deletion from the middle has cancelled its record.
    is_gap_cancelled: bool,
    /// With `retention: done`, the ended records: the last offset of each range by its first. A range may have gaps.
    ended: Paged<u64, u64>,
    /// The ended records below this offset were still needed when they became old. Their last consumer deletes them.
    cursor: u64,
    /// The replicated clock at which the next ended record from the cursor on was stored, or an earlier time.
    next_ms: Option<u64>,
    /// The records below this offset count as old.
    hurry_below: u64,
}

wire! { Compact:
    struct Ends { cancelled, consumed, purged_below, is_gap_cancelled, ended, cursor, next_ms, hurry_below }
}

impl Ends {
    pub(super) fn encoded_bytes(&self) -> usize {
        32 + 10 * self.ended.len()
    }
}

impl Topic {
    pub(super) fn ends(&self) -> Option<&Ends> {
        self.rare.as_ref()?.ends.as_deref()
    }

    /// Returns the value for [`Self::restore_ends`] in a state with another clock.
    pub(crate) fn shifted_ends(&self, shift: Shift) -> Option<Ends> {
        let ends = self.ends()?.clone();
        Some(Ends {
            next_ms: ends.next_ms.map(|ms| shift.of(ms)),
            ..ends
        })
    }

    pub(crate) fn restore_ends(&mut self, ends: Option<Ends>) {
        if let Some(ends) = ends {
            *self.ends_mut() = ends;
        }
    }

    fn ends_mut(&mut self) -> &mut Ends {
        self.rare_mut().ends.get_or_insert_default()
    }

    /// Returns the number of offsets without a record.
    pub(crate) fn deleted(&self) -> u64 {
        self.high_watermark - self.records()
    }

    /// Returns how many records the topic has lost, and how many were cancelled.
    pub(crate) fn lost_and_cancelled(&self) -> (u64, u64) {
        let (cancelled, consumed) = self.ends().map_or((0, 0), |ends| (ends.cancelled, ends.consumed));
        (self.deleted().saturating_sub(cancelled + consumed), cancelled)
    }

    /// Returns whether the job of the recently deleted record at `offset` counts as cancelled or as lost.
    pub(crate) fn fate_of(&self, offset: u64) -> JobState {
        let is_cancelled = self.ends().is_some_and(|ends| {
            offset < ends.purged_below || (offset >= self.log_start_offset && ends.is_gap_cancelled)
        });
        if is_cancelled || (self.ends().is_some() && self.lost_and_cancelled().0 == 0) {
            JobState::Cancelled
        } else {
            JobState::Lost
        }
    }

    /// Splits offsets without a record into parts that have one [`Self::fate_of`]. Some may be empty.
    pub(crate) fn parts_of_gap(&self, Range { start, end }: Range<u64>) -> [Range<u64>; 3] {
        let purged_below = self.ends().map_or(0, |ends| ends.purged_below);
        let [first, second] = [purged_below, self.log_start_offset].map(|edge| edge.max(start).min(end));
        [start..first, first..second, second..end]
    }

    /// Notes that a change has deleted `removed` records, and `displaced` of them because of `keep_per_key`.
    pub(crate) fn note_deletion(
        &mut self,
        cause: Cause,
        [removed, displaced]: [u64; 2],
        old_start: u64,
        has_gap: bool,
    ) {
        if cause == Cause::Settings && displaced == 0 && self.ends().is_none() {
            return;
        }
        let (start, ends) = (self.log_start_offset, self.ends_mut());
        match cause {
            Cause::Settings => ends.cancelled += displaced,
            Cause::Purge => ends.cancelled += removed,
            Cause::Consumption => ends.consumed += removed,
        }
        if cause == Cause::Purge && start > old_start {
            ends.purged_below = start;
        }
        if has_gap {
            ends.is_gap_cancelled = cause == Cause::Purge || displaced > 0;
        }
        while let Some((&first, _)) = ends.ended.first().filter(|(_, last)| **last < start) {
            ends.ended.remove(&first);
        }
    }

    /// Returns whether the topic has `retention: done`.
    pub fn deletes_done(&self) -> bool {
        self.bounds().retention == Retention::Done
    }

    /// With `retention: done`, estimates the number of records that are not ended: one between each two ranges, and those
    /// behind the last.
    pub(crate) fn open_jobs(&self) -> u64 {
        let ended = self.ends().map(|ends| &ends.ended);
        let (ranges, last) = ended
            .and_then(|of| Some((of.len() as u64, *of.last()?.1)))
            .unwrap_or((0, 0));
        let open = self
            .records()
            .min(self.high_watermark.saturating_sub(last) + ranges);
        if self.deletes_done() { open } else { 0 }
    }

    /// Returns whether a limit or a time to live can delete a record.
    pub(crate) fn may_lose(&self) -> bool {
        let bounds = self.bounds();
        bounds
            .max_age_ms
            .or(bounds.max_bytes)
            .or(bounds.max_records)
            .is_some()
            || self.table().is_some_and(|table| table.next_expiry().is_some())
    }

    fn ended_range(&self, offset: u64) -> Option<(u64, u64)> {
        let (first, last) = self.ends()?.ended.range(..=offset).next_back()?;
        (offset <= *last).then_some((*first, *last))
    }

    pub(crate) fn is_ended(&self, offset: u64) -> bool {
        self.ended_range(offset).is_some()
    }

    /// Marks a stored record as ended.
    pub(crate) fn end(&mut self, offset: u64) {
        if self.is_ended(offset) {
            return;
        }
        let ended = self.ends().map(|ends| &ends.ended);
        let before = ended.and_then(|ended| ended.range(..offset).next_back());
        let before = before.filter(|(_, last)| self.next_stored(**last + 1) == Some(offset));
        let after = ended.and_then(|ended| ended.range(offset..).next());
        let after =
            after.filter(|(first, _)| self.next_stored(offset + 1).is_none_or(|next| next >= **first));
        let first = before.map_or(offset, |(first, _)| *first);
        let (joined, last) = after.map_or((offset, offset), |(first, last)| (*first, *last));
        let ended = &mut self.ends_mut().ended;
        ended.remove(&joined);
        ended.insert(first, last);
    }

    /// Returns when a stored record was stored. `lead_ms` is how far the topic's clock is ahead of the replicated one.
    pub(crate) fn stored_ms(&self, offset: u64, lead_ms: u64) -> u64 {
        let row = self.table().and_then(|table| table.get(offset));
        let span = || self.spans_from(offset).next().map(|span| span.clock_ms);
        row.map(|row| row.clock_ms)
            .or_else(span)
            .unwrap_or(0)
            .saturating_sub(lead_ms)
    }

    /// Returns how far the topic's clock is ahead of the replicated one, after this downtime of the cluster.
    pub(crate) fn lead_ms(&self, downtime_ms: u64) -> u64 {
        self.uncounted_ms()
            .map_or(0, |ms| downtime_ms.saturating_sub_signed(ms))
    }

    /// Returns whether the topic has reached three quarters of a limit. Done records are then deleted early, so that they
    /// never make the topic refuse or discard other records.
    fn is_crowded(&self) -> bool {
        let is_near = |count: u64, most: Option<u64>| most.is_some_and(|most| count >= most - most / 4);
        is_near(self.records(), self.bounds().max_records) || is_near(self.bytes(), self.bounds().max_bytes)
    }

    /// Returns whether a done record has been kept long enough.
    /// `ended_ms` returns the end of its job, or 0.
    pub(crate) fn is_old(
        &self,
        offset: u64,
        clock_ms: u64,
        lead_ms: u64,
        ended_ms: impl FnOnce() -> u64,
    ) -> bool {
        let keep_ms = self.bounds().keep_done_ms;
        keep_ms == 0
            || self.ends().is_some_and(|ends| offset < ends.hurry_below)
            || self.is_crowded()
            || (self.stored_ms(offset, lead_ms) + keep_ms <= clock_ms && ended_ms() + keep_ms <= clock_ms)
    }

    /// Returns the time of the replicated clock at which the cursor must go on.
    pub(crate) fn done_due_ms(&self) -> Option<u64> {
        let ends = self.ends().filter(|_| self.deletes_done())?;
        let next_ms = ends.next_ms?;
        let is_urgent = ends.cursor < ends.hurry_below || self.is_crowded();
        let due_ms = (next_ms + self.bounds().keep_done_ms).next_multiple_of(ROUNDING_MS);
        Some(if is_urgent { 0 } else { due_ms })
    }

    /// Makes the cursor visit the ended records from the stored one at `offset` on.
    pub(crate) fn revisit(&mut self, offset: u64, lead_ms: u64) {
        let (stored_ms, ends) = (self.stored_ms(offset, lead_ms), self.ends_mut());
        ends.cursor = if ends.next_ms.is_some() {
            ends.cursor.min(offset)
        } else {
            offset
        };
        ends.next_ms = Some(ends.next_ms.unwrap_or(stored_ms).min(stored_ms));
    }

    /// Makes all present records count as old.
    pub(crate) fn hurry(&mut self) {
        self.ends_mut().hurry_below = self.high_watermark + 1;
    }

    /// Forgets which records are ended, for a topic that no longer deletes them.
    pub(crate) fn forget_ended(&mut self) {
        if self.ends().is_some() {
            let ends = self.ends_mut();
            (ends.ended, ends.next_ms) = Default::default();
        }
    }

    /// Returns the next offset from the cursor or from `from` on that is in a range of ended records, and whether it has a
    /// record. If not, it is the last one of a range without further records.
    pub(crate) fn next_ended(&self, from: u64) -> Option<(u64, bool)> {
        let ends = self.ends()?;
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

    /// Moves the cursor to the next ended record from `from` on. `ended_ms` is the end of that record's job, or 0.
    pub(crate) fn move_cursor(&mut self, from: u64, lead_ms: u64, ended_ms: u64) {
        let next = self.next_ended(from);
        let next_ms = next.map(|(offset, is_stored)| {
            if is_stored {
                self.stored_ms(offset, lead_ms).max(ended_ms)
            } else {
                0
            }
        });
        let ends = self.ends_mut();
        (ends.cursor, ends.next_ms) = (next.map_or(from.max(ends.cursor), |(offset, _)| offset), next_ms);
    }

    /// Deletes an ended record, and removes its range once the range is empty. A record without a key that was stored before
    /// `retention: done` has no row. It stays marked as ended until it is the oldest record, because only then can it be
    /// deleted.
    pub(crate) fn remove_done(&mut self, offset: u64) {
        if !self.remove(offset) && self.next_stored(offset) == Some(offset) {
            return self.end(offset);
        }
        if let Some((first, last)) = self.ended_range(offset)
            && self.next_stored(first).is_none_or(|next| next > last)
        {
            self.ends_mut().ended.remove(&first);
        }
    }

    /// Returns the oldest record, if the topic deletes done records and has some without a row.
    pub(crate) fn oldest_of_spans(&self) -> Option<u64> {
        (self.deletes_done() && !self.spans.is_empty()).then(|| self.next_stored(0))?
    }

    /// If the oldest record is no longer `before`, makes the cursor visit the new oldest record. A record without a row can
    /// be deleted only now.
    pub(crate) fn follow_oldest(&mut self, before: Option<u64>) {
        let oldest = self.oldest_of_spans().filter(|oldest| Some(*oldest) != before);
        if let Some(oldest) = oldest.filter(|oldest| self.is_ended(*oldest)) {
            // With the largest lead, the cursor comes too early rather than too late.
            self.revisit(oldest, u64::MAX);
        }
    }
}
