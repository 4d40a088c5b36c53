//! The state of one topic. This file describes which records are stored. `topic/change.rs` adds and deletes records,
//! and `topic/lookup.rs` finds them in the log.
//!
//! A record with a key or a time to live is a row in the topic's [`Table`]. Other records usually take no memory of
//! their own: one [`Span`] describes many consecutive ones.
//!
//! Rows and spans stay the same when log cleaning copies a record, so cleaning cannot affect any decision.

mod amendments;
mod arrival;
mod change;
mod chat;
mod ends;
mod expiry;
mod form;
mod gaps;
mod lookup;
mod priorities;
mod purge;
mod spans;
mod walk;

use std::{collections::VecDeque, ops::Range};

use wiber_protocol::settings::TopicSettings;

use self::{amendments::Amendments, chat::Participants, lookup::CopiedRun};
pub use self::{
    amendments::{NewestEdit, OrphanRound},
    lookup::{ListedTopic, SegmentRange},
    spans::{Span, SpanSteps},
};
pub(super) use self::{
    arrival::Arrival,
    ends::{DeletionCause, DeletionCounts},
    form::EncodingBaseline,
    purge::{Keys, Purge, WorkBudget},
};
use super::{RowTable, extent::Run};
use crate::{Invariant, invariant::CheckResult};

const DEFAULT_SETTINGS: &TopicSettings = &TopicSettings::DEFAULT;

/// The state of one topic.
#[derive(Clone, Debug, Default)]
pub struct Topic {
    /// The offset of the newest record, even if the record was deleted. 0 before the first record.
    pub high_watermark: u64,
    /// All records below this offset are deleted.
    ///
    /// This offset does not move when a record is replaced by a newer one with the same key, or when its own time to
    /// live expires. Such deletions only leave a gap, so they never end a subscription.
    pub log_start_offset: u64,
    /// The index of the last log entry that contains a record of the topic.
    pub last_log_index: u64,
    /// The index of the log entry that created this topic and started its offsets at 1. Earlier entries that name the
    /// topic belong to a deleted topic of the same name. Always 0 in log format 1.
    pub created_index: u64,
    /// The records without a key or a time to live, as ranges of consecutive offsets, oldest first.
    spans: VecDeque<Span>,
    span_records: u64,
    span_bytes: u64,
    /// The spans that end at or below this offset have not changed since the topic was saved.
    saved_spans_end: u64,
    /// Where the topic's records are in the sealed index segments, oldest first. Each segment that holds records of
    /// this topic has one `SegmentRange`. Empty if the topic is compact.
    segment_ranges: Vec<SegmentRange>,
    /// Where the topic's records are in the growing index segment, oldest first. Each log entry that holds records of
    /// this topic has one `Run`.
    runs: Vec<Run>,
    /// The two people of a conversation, from its first change in log format 7 on.
    participants: Option<Box<Participants>>,
    /// Set while the topic may have edits or reactions, from log format 8 on.
    amendments: Option<Box<Amendments>>,
    rare: Option<Box<RareFields>>,
    has_settings: bool,
    /// Whether the topic has the form of log format 8: it does not list where its old records lie, and merges its spans.
    is_compact: bool,
    /// Whether the topic has changed since the last index segment was sealed.
    pub(super) is_changed: bool,
}

/// The fields that most topics do not need.
#[derive(Clone, Debug, Default)]
struct RareFields {
    /// The topic's settings, or `None` if they equal the defaults.
    settings: Option<Box<TopicSettings>>,
    table: Option<Box<RowTable>>,
    ends: Option<Box<DeletionCounts>>,
    /// The locations of the copies that log cleaning has made, oldest first. Covers only records that have neither a
    /// key nor a time to live. Empty if the topic is compact.
    copied: Vec<CopiedRun>,
    /// The oldest index segment whose spans have changed by [`Topic::cut_out`] since the topic was saved.
    cut_segment: Option<u64>,
    /// The offsets that `cut_out` has deleted, until [`Topic::take_dropped`] takes them.
    cut_offsets: Vec<u64>,
    generation: u64,
    deleted_ms: Option<u64>,
    /// The cluster's downtime that does not count towards the age of this topic's records: all downtime before the
    /// topic switched to cluster time. `None` if the topic does not use cluster time.
    ///
    /// The topic's clock is `replicated clock + total downtime - uncounted_ms`. An import makes `uncounted_ms`
    /// negative. That sets the clock ahead, so that imported records can be older than the cluster.
    uncounted_ms: Option<i64>,
}

impl Topic {
    pub(super) fn new(created_index: u64) -> Self {
        Self {
            log_start_offset: 1,
            created_index,
            ..Self::default()
        }
    }

    /// Creates a topic in the form that a log format from 8 on has if `is_compact`, and otherwise in the earlier form.
    pub(super) fn in_form(created_index: u64, is_compact: bool) -> Self {
        Self {
            is_compact,
            ..Self::new(created_index)
        }
    }

    /// Returns false for a topic from before log format 8 that the leader has not converted yet.
    pub fn is_compact(&self) -> bool {
        self.is_compact
    }

    /// Returns whether the topic has nothing but spans, participants and default settings. No timer of its own refers to it.
    pub(super) fn is_plain(&self) -> bool {
        self.table().is_none() && self.exists() && self.effective_settings() == DEFAULT_SETTINGS
    }

    /// Returns the settings. A topic without settings follows the cluster's `retention`.
    pub fn settings(&self) -> Option<&TopicSettings> {
        self.has_settings.then(|| self.effective_settings())
    }

    /// Returns the settings, or the default for a topic without settings.
    pub(super) fn effective_settings(&self) -> &TopicSettings {
        let own = self.rare.as_ref().and_then(|rare| rare.settings.as_deref());
        own.unwrap_or(DEFAULT_SETTINGS)
    }

    pub fn table(&self) -> Option<&RowTable> {
        self.rare.as_ref()?.table.as_deref()
    }

    /// Returns false for a deleted topic, which only remembers its last offset.
    pub fn exists(&self) -> bool {
        self.deleted_ms().is_none()
    }

    /// Returns the time of the topic's deletion, by the replicated clock.
    pub(super) fn deleted_ms(&self) -> Option<u64> {
        self.rare.as_ref()?.deleted_ms
    }

    /// Returns how often a topic of this name was deleted.
    pub fn generation(&self) -> u64 {
        self.rare.as_ref().map_or(0, |rare| rare.generation)
    }

    /// Returns the namespace of this topic's message ids, for detecting duplicates. Always 0 in log format 1.
    ///
    /// A recreated topic gets a new namespace, even if the state has forgotten the deleted topic. So ids that were sent
    /// to the deleted topic do not count as duplicates.
    pub fn id_scope(&self) -> u64 {
        self.created_index.rotate_left(24) ^ self.generation()
    }

    /// Returns the number of stored records.
    pub fn records(&self) -> u64 {
        self.span_records + self.table().map_or(0, RowTable::records)
    }

    /// Returns the total size of the stored records, as it counts for `max_bytes`.
    pub fn bytes(&self) -> u64 {
        self.span_bytes + self.table().map_or(0, RowTable::bytes)
    }

    /// Returns whether some offsets between the first and the newest one have no record.
    pub fn has_gaps(&self) -> bool {
        self.log_start_offset + self.records() <= self.high_watermark
    }

    /// Returns whether the record at `offset` is still stored. `log_index` is the log entry that originally contained
    /// the record. If that entry is older than this topic, the record belonged to a deleted topic with the same name,
    /// and the result is false.
    pub fn is_stored(&self, offset: u64, log_index: u64) -> bool {
        log_index >= self.created_index && self.next_stored(offset) == Some(offset)
    }

    /// Returns the offset of the first stored record at or after `offset`.
    pub fn next_stored(&self, offset: u64) -> Option<u64> {
        if !self.has_gaps() {
            return Some(offset.max(self.log_start_offset)).filter(|next| *next <= self.high_watermark);
        }
        let span = self.spans_from(offset).next().map(|span| span.first.max(offset));
        let row = self.table().and_then(|table| table.starting_at(offset).next());
        span.into_iter().chain(row.map(|row| row.offset)).min()
    }

    /// Returns the offset of the last stored record below `offset`.
    pub fn previous_stored(&self, offset: u64) -> Option<u64> {
        let span = self
            .spans
            .partition_point(|span| span.first < offset)
            .checked_sub(1);
        let span = span.map(|at| self.spans[at].end().min(offset) - 1);
        span.max(
            self.table()
                .and_then(|table| Some(table.last_row_before(offset)?.offset)),
        )
    }

    /// Returns some consecutive stored offsets that end with the last one below `offset`.
    fn stored_range_before(&self, offset: u64) -> Option<Range<u64>> {
        let last = self.previous_stored(offset)?;
        let span = self.spans_from(last).next().filter(|span| span.first <= last);
        let first = if self.has_gaps() {
            span.map_or(last, |span| span.first)
        } else {
            self.log_start_offset
        };
        Some(first..last + 1)
    }

    /// Counts the stored records with these offsets.
    pub fn count(&self, offsets: Range<u64>) -> u64 {
        let (start, end) = (
            offsets.start.max(self.log_start_offset),
            offsets.end.min(self.high_watermark + 1),
        );
        if start >= end || !self.has_gaps() {
            return end.saturating_sub(start);
        }
        self.count_untracked(start..end) + self.table().map_or(0, |table| table.count(start..end))
    }

    /// Counts the untracked records in the offset range `start..end`. An untracked record has neither a key nor a time
    /// to live.
    pub fn count_untracked(&self, Range { start, end }: Range<u64>) -> u64 {
        let spans = self.spans_from(start).take_while(|span| span.first < end);
        spans
            .map(|span| span.end().min(end) - span.first.max(start))
            .sum()
    }

    /// Returns the size of the record at `offset`, or `None` if it is not stored.
    pub(super) fn record_size(&self, offset: u64) -> Option<u64> {
        let row = self.table().and_then(|table| table.get(offset));
        row.map(|row| row.bytes.into())
            .or_else(|| self.average_bytes(offset))
    }

    /// Returns the average size of the records in the span that contains `offset`.
    pub(super) fn average_bytes(&self, offset: u64) -> Option<u64> {
        self.spans_from(offset)
            .next()
            .filter(|span| span.first <= offset)
            .map(|span| span.bytes_of(1))
    }

    /// Returns the size that the record at `offset` counts with after cleaning has copied it, unless that is its own size.
    pub(super) fn estimated_copy_bytes(&self, offset: u64) -> Option<u64> {
        self.average_bytes(offset).filter(|_| !self.is_compact)
    }

    /// Returns the spans that end after `offset`.
    fn spans_from(&self, offset: u64) -> impl Iterator<Item = &Span> {
        self.spans
            .range(self.spans.partition_point(|span| span.end() <= offset)..)
    }

    fn rare_mut(&mut self) -> &mut RareFields {
        self.rare.get_or_insert_default()
    }

    pub(super) fn table_mut(&mut self) -> Option<&mut RowTable> {
        self.rare.as_mut()?.table.as_deref_mut()
    }

    pub(super) fn check(&self, name: &str) -> CheckResult {
        let rows = self.table().into_iter().flat_map(|table| table.starting_at(0));
        let mut stored: Vec<_> = rows.map(|row| (row.offset, row.offset + 1)).collect();
        stored.extend(self.spans.iter().map(|span| (span.first, span.end())));
        stored.sort_unstable();
        let edges = stored.into_iter().flat_map(<[u64; 2]>::from);
        let edges = [self.log_start_offset]
            .into_iter()
            .chain(edges)
            .chain([self.high_watermark + 1]);
        let sum = |of: fn(&Span) -> u32| self.spans.iter().map(|span| u64::from(of(span))).sum::<u64>();
        let holds = edges.is_sorted()
            && self.spans.iter().is_sorted_by_key(|span| span.first)
            && (self.span_records, self.span_bytes) == (sum(|span| span.count), sum(|span| span.bytes));
        let has_its_form = if self.is_compact {
            self.segment_ranges.is_empty() && self.copied_runs().is_empty()
        } else {
            self.spans.iter().all(|span| !span.is_merged)
        };
        Invariant::Spans.require(holds && has_its_form, &[name])?;
        Invariant::Markers.require(self.has_consistent_participants(), &[name])?;
        Invariant::Rooms.require(self.has_consistent_amendments(), &[name])?;
        Invariant::Table.require(self.table().is_none_or(RowTable::is_consistent), &[name])
    }
}

/// Appends an item. A list's first allocation has no spare capacity, because most topics need only one item.
fn push_tightly<T>(list: &mut Vec<T>, item: T) {
    if list.is_empty() {
        list.reserve_exact(1);
    }
    list.push(item);
}
