//! Adds records to a topic, and deletes records when the topic's settings or a request require it.
//!
//! A topic's *bounds* are its limits `max_records`, `max_bytes` and `max_age_ms`. A topic tracks a record either
//! individually, as a *row* of its table, or as part of a *span* of consecutive records (`topic.rs`).

use wiber_protocol::{record::Record, settings::TopicSettings, topic_op::Discard};

use super::{Arrival, DEFAULT_SETTINGS, Span, Topic, WorkBudget, push_tightly, spans::narrow};
use crate::{DeliveryTerms, Invariant, Row, RowTable, extent::Run, mutant};

/// The default time to live of a tombstone in a topic with `keep_per_key`. A subscriber that is away for longer never
/// sees that the key was deleted.
const TOMBSTONE_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// Maximum number of records or spans that one publish or change of settings deletes, so that a large deletion does not
/// stall the node. If more must be deleted, [`Topic::next_expiry_ms`] reports that the topic is due now, and the next
/// log entries continue the deletion.
const MAX_DELETIONS_AT_ONCE: u64 = 256;
const MIN_DELETIONS_AT_ONCE: u64 = 2;

impl Topic {
    /// Adds a record and deletes the records that it displaces. Returns whether it is the topic's first record in this
    /// log entry.
    pub(crate) fn add(&mut self, record: &Record, mut arrival: Arrival) -> bool {
        arrival.clock_ms =
            (arrival.clock_ms + self.clock_lead_ms(arrival.downtime_ms)).saturating_sub(arrival.age_ms);
        let is_first = self.assign_next_offset(arrival.log_index);
        let bytes = u32::try_from(record.stored_bytes()).expect("a log entry is far smaller than 4 GiB");
        if self.needs_row(record, arrival.is_unsure) {
            self.add_row(record, bytes, arrival);
        } else {
            self.add_to_span(bytes, arrival);
        }
        let steps = match arrival {
            // Discard nothing: the caller makes room by deleting the key's older records.
            Arrival { sweeps_key: true, .. } => 0,
            Arrival {
                is_out_of_work: true, ..
            } => MIN_DELETIONS_AT_ONCE,
            _ => MAX_DELETIONS_AT_ONCE,
        };
        self.repeat(steps, Self::discard_oldest);
        is_first
    }

    /// Assigns the next offset to a record of the entry `log_index`. Returns whether this is the topic's first record
    /// in that entry.
    pub(crate) fn assign_next_offset(&mut self, log_index: u64) -> bool {
        self.high_watermark += 1;
        self.last_log_index = log_index;
        let is_first = self.runs.last().is_none_or(|run| run.log_index != log_index);
        if is_first {
            let base_offset = self.high_watermark;
            push_tightly(
                &mut self.runs,
                Run {
                    base_offset,
                    log_index,
                },
            );
        }
        is_first
    }

    /// Uses up the next offset without storing a record. The return value is the same as for [`Self::add`].
    pub(crate) fn add_gap(&mut self, log_index: u64) -> bool {
        let is_first = self.assign_next_offset(log_index);
        self.remove_all(&[]);
        is_first
    }

    /// Skips offsets by setting the high watermark to `last`. Call this only before the current log entry has added a
    /// record to the topic.
    pub(crate) fn skip_to(&mut self, last: u64) {
        self.high_watermark = last;
        self.remove_all(&[]);
    }

    /// Deletes the records at `offsets`, and moves `log_start_offset` to the oldest remaining record.
    pub(crate) fn remove_all(&mut self, offsets: &[u64]) {
        for offset in offsets {
            self.remove(*offset);
        }
        self.trim(self.oldest().map_or(u64::MAX, |oldest| oldest.first));
    }

    /// Returns whether a tombstone for `key` would delete more than `MAX_DELETIONS_AT_ONCE` records, the limit for one publish.
    pub(crate) fn is_large_key_deletion(&self, key: &str) -> bool {
        self.effective_settings().keep_per_key.is_some()
            && self
                .table()
                .is_some_and(|table| table.version_count(key) > MAX_DELETIONS_AT_ONCE)
    }

    /// Repeats a step until it returns false, at most `steps` times.
    fn repeat(&mut self, steps: u64, step: impl Fn(&mut Self) -> bool) {
        for _ in 0..steps {
            if !step(self) {
                return;
            }
        }
    }

    fn add_row(&mut self, record: &Record, bytes: u32, arrival: Arrival) {
        let (extras, offset, keep) = (
            record.extras(),
            self.high_watermark,
            self.effective_settings().keep_per_key,
        );
        let default_ttl = (extras.ends_key && keep.is_some()).then_some(TOMBSTONE_TTL_MS);
        let table = self.rare_mut().table.get_or_insert_default();
        table.push(Row {
            offset,
            log_index: arrival.log_index,
            clock_ms: arrival.clock_ms,
            ttl_ms: extras.ttl_ms.or(default_ttl).unwrap_or(0),
            bytes,
            key: extras.key.as_deref().map(Into::into).as_ref(),
            is_light: arrival.is_light,
            terms: DeliveryTerms::from_record(record),
            ends_key: extras.ends_key,
            life: extras.timing().map_or_default(|timing| timing.life),
        });
        if let (Some(key), Some(keep), false) = (&extras.key, keep, arrival.sweeps_key) {
            let keep = keep.max(table.version_count(key).saturating_sub(MAX_DELETIONS_AT_ONCE));
            table.trim_key(key, offset, if extras.ends_key { 1 } else { keep });
        }
    }

    /// Returns the span or row with the lowest offset. A row is returned as a span of one record.
    #[inline]
    pub(super) fn oldest(&self) -> Option<Span> {
        let span = self.spans.front();
        let row = self.table().and_then(RowTable::first);
        let Some(row) = row.filter(|row| span.is_none_or(|span| row.offset <= span.first)) else {
            return span.copied();
        };
        Some(Span {
            first: row.offset,
            count: 1,
            bytes: row.bytes,
            clock_ms: row.clock_ms,
            segment: row.log_index,
            is_merged: false,
        })
    }

    /// Returns how far the topic exceeds `max_records` and `max_bytes`, as `(records, bytes)`. Returns `None` if
    /// nothing must be deleted.
    pub(super) fn excess(&self) -> Option<(u64, u64)> {
        let bounds = self.settings().filter(|bounds| bounds.discard == Discard::Old)?;
        let records = bounds
            .max_records
            .map_or(0, |max| self.records().saturating_sub(max));
        let mut bytes = bounds.max_bytes.map_or(0, |max| self.bytes().saturating_sub(max));
        // The sizes of a merged span's records can differ widely, so a part of it must wait until the span is split.
        if bytes > 0 && (self.oldest()).is_some_and(|span| span.is_merged && bytes < span.bytes.into()) {
            bytes = 0;
        }
        (records > 0 || bytes > 0).then_some((records, bytes))
    }

    /// Deletes some of the oldest records, to bring the topic closer to its size limits. Returns false if it is already
    /// within them.
    ///
    /// Also does nothing and returns false while a lowered `keep_per_key` is still deleting old values, because that
    /// might free enough room.
    fn discard_oldest(&mut self) -> bool {
        let Some((records, bytes)) = self.excess().filter(|_| !self.is_sweeping()) else {
            return false;
        };
        let Some(oldest) = self.oldest() else { return false };
        let count = u64::from(oldest.count);
        let for_bytes = bytes.saturating_mul(count).div_ceil(oldest.bytes.max(1).into());
        self.trim(oldest.first + records.max(for_bytes).min(count));
        true
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.table().is_some_and(|table| table.sweep_offset.is_some())
    }

    /// Does one step of deleting the records that the topic's settings no longer allow. Returns false if nothing is
    /// left to do.
    pub(super) fn enforce_settings_step(&mut self) -> bool {
        let keep = self.effective_settings().keep_per_key.unwrap_or(u64::MAX);
        self.table_mut().is_some_and(|table| table.sweep_next(keep)) || self.discard_oldest()
    }

    /// Deletes the records below `start`.
    pub(super) fn trim(&mut self, start: u64) {
        let start = start.min(self.high_watermark + 1).max(self.log_start_offset);
        self.log_start_offset = start;
        while let Some(span) = self.spans.front_mut().filter(|span| span.first < start) {
            let records = start.min(span.end()) - span.first;
            let bytes = span.bytes_of(records);
            self.span_records -= records;
            self.span_bytes -= if mutant::is_invariant_broken(Invariant::Spans) {
                0
            } else {
                bytes
            };
            span.first += records;
            span.count -= narrow(records);
            span.bytes -= narrow(bytes);
            if span.count == 0 {
                self.spans.pop_front();
            }
        }
        if let Some(table) = self.table_mut() {
            table.trim(start);
        }
    }

    /// Returns the log index up to which the cluster's retention must reach to delete a record of this topic.
    pub(crate) fn retention_index(&self) -> Option<u64> {
        (!self.has_settings)
            .then(|| self.oldest())?
            .map(|oldest| oldest.segment)
    }

    /// Applies the cluster's retention: deletes the records up to the log entry `last_index`, which ends a segment. A
    /// topic with settings is exempt.
    pub(crate) fn expire_up_to(&mut self, last_index: u64) {
        self.expire_some(last_index, &mut WorkBudget(u64::MAX));
    }

    /// Like [`Self::expire_up_to`], but stops when the budget `work` is used up. Returns true if it has finished.
    pub(crate) fn expire_some(&mut self, last_index: u64, work: &mut WorkBudget) -> bool {
        while !self.has_settings
            && let Some(oldest) = self.oldest().filter(|oldest| oldest.segment <= last_index)
        {
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.trim(oldest.end());
        }
        true
    }

    /// Replaces the settings, and starts to delete the records beyond the new bounds. Records older than `max_age_ms`
    /// expire later, see [`Self::next_expiry_ms`].
    pub(crate) fn configure(&mut self, settings: TopicSettings) {
        let keeps_fewer = settings
            .keep_per_key
            .is_some_and(|new| self.effective_settings().keep_per_key.is_none_or(|old| new < old));
        self.set_settings(Some(settings));
        if let Some(table) = self.table_mut().filter(|_| keeps_fewer) {
            table.sweep_offset = Some(0);
        }
        self.repeat(MAX_DELETIONS_AT_ONCE, Self::enforce_settings_step);
    }

    /// Exempts the topic from the cluster's `retention`, which skips every topic that has settings.
    pub(crate) fn keep_history(&mut self) {
        if self.settings().is_none() {
            self.configure(TopicSettings::default());
        }
    }

    /// Removes the topic's own settings, so that the cluster's retention applies again. To catch up with the other
    /// topics, deletes the records up to the log entry `expired`.
    pub(crate) fn use_cluster_retention(&mut self, expired: Option<u64>) {
        self.set_settings(None);
        if let Some(last_index) = expired {
            self.expire_up_to(last_index);
        }
    }

    pub(super) fn set_settings(&mut self, settings: Option<TopicSettings>) {
        self.has_settings = settings.is_some();
        let own = settings
            .filter(|settings| settings != DEFAULT_SETTINGS)
            .map(Box::new);
        if own.is_some() || self.rare.is_some() {
            self.rare_mut().settings = own;
        }
    }

    /// Deletes the records below `before`. If few rows remain, replaces the table and returns the old one, so that the
    /// caller can free it on another thread.
    pub(crate) fn purge(&mut self, before: u64) -> Option<RowTable> {
        let table = if before > self.high_watermark {
            self.rare
                .as_mut()
                .and_then(|rare| rare.table.take())
                .map(|table| *table)
        } else {
            self.table_mut().and_then(|table| table.trim_by_copying(before))
        };
        self.trim(before);
        table
    }

    /// Deletes the record at `offset`, and returns whether it was deleted. A record that has no row in the topic's
    /// table can be deleted only if it is the oldest.
    pub(crate) fn remove(&mut self, offset: u64) -> bool {
        if let Some(table) = self.table_mut().filter(|table| table.get(offset).is_some()) {
            return table.remove(offset).is_some();
        }
        let is_oldest = self.next_stored(0) == Some(offset);
        if is_oldest {
            self.trim(offset + 1);
        }
        is_oldest
    }

    /// Deletes any one record, and leaves a gap. A span is split for that, so its other records stay untracked.
    pub(crate) fn cut_out(&mut self, offset: u64) {
        let at = self.spans.partition_point(|span| span.end() <= offset);
        let Some(span) = self.spans.get(at).copied().filter(|span| span.first <= offset) else {
            self.table_mut().and_then(|table| table.remove(offset));
            return;
        };
        let part = |first: u64, end: u64| {
            let bytes = span.bytes_of(end - span.first) - span.bytes_of(first - span.first);
            Span {
                first,
                count: narrow(end - first),
                bytes: narrow(bytes),
                ..span
            }
        };
        if !mutant::is_broken(mutant::Mutant::DeletionNotSaved) {
            self.note_changed_spans(span.first);
        }
        self.spans.remove(at);
        for rest in [part(offset + 1, span.end()), part(span.first, offset)] {
            if rest.count > 0 {
                self.spans.insert(at, rest);
            }
        }
        self.span_records -= 1;
        self.span_bytes -= u64::from(part(offset, offset + 1).bytes);
        let rare = self.rare_mut();
        rare.cut_segment = Some(rare.cut_segment.unwrap_or(u64::MAX).min(span.segment));
        rare.cut_offsets.push(offset);
    }

    /// Returns the offsets of the records that were deleted from the middle of the topic since the last call.
    pub(crate) fn take_dropped(&mut self) -> Vec<u64> {
        let Some(rare) = &mut self.rare else {
            return Vec::new();
        };
        let mut dropped =
            (rare.table.as_mut()).map_or_else(Vec::new, |table| std::mem::take(&mut table.dropped));
        dropped.extend(std::mem::take(&mut rare.cut_offsets));
        self.note_lost_targets(&dropped);
        dropped
    }

    /// Returns how many records were replaced by newer records of their keys since the last call.
    pub(crate) fn take_displaced(&mut self) -> u64 {
        self.table_mut()
            .map_or(0, |table| std::mem::take(&mut table.displaced))
    }

    /// Sets the offset of the first record of a new topic.
    pub(crate) fn begin_at(&mut self, offset: u64) {
        self.high_watermark = self.high_watermark.max(offset.saturating_sub(1));
        self.trim(offset);
    }

    /// Deletes the topic. Returns its row table, if there is one, so that the caller can free it on another thread.
    pub(crate) fn delete(&mut self, clock_ms: u64) -> Option<RowTable> {
        let table = self.purge(u64::MAX);
        self.set_settings(None);
        self.forget_ended();
        self.participants = None;
        self.amendments = None;
        let rare = self.rare_mut();
        rare.generation += 1;
        rare.uncounted_ms = None;
        rare.deleted_ms = Some(clock_ms);
        table
    }

    /// Makes a deleted topic exist again. Its offsets continue.
    pub(crate) fn undelete(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.deleted_ms = None;
        }
    }

    /// Makes a deleted topic exist again, with offsets from 1.
    pub(crate) fn restart(&mut self, log_index: u64) {
        let generation = self.generation();
        *self = Self {
            is_changed: self.is_changed,
            ..Self::in_form(log_index, self.is_compact)
        };
        self.rare_mut().generation = generation;
    }
}
