//! The encoding of the changes to a topic. All numbers are varints.
//!
//! In the grammar, `·` separates consecutive fields, `[ ]` marks optional fields, and `count · { }*` is a list with its
//! length.
//!
//! ```text
//! topic = [marker · amendments]
//!       · created_index · high_watermark · log_start_offset · last_log_index · flags u8
//!       · [settings] · [generation · deleted_ms option] · [uncounted_ms] · [ends] · [participants] · [table]
//!       · [segment from which on the new spans replace the earlier ones]
//!       · bytes of the first span · count · { new span: first · count · bytes · clock_ms · segment }*
//!       · count · { new range: segment · base_offset · first run · run count }*
//!       · count · { new copied run: last_offset · log_index }*
//! ```
//!
//! A compact topic differs in three places. An offset always stands instead of the optional segment: the new spans
//! replace those that end after it. Each span ends with the flag `is_merged`. And the reader does not keep the new range.

use bytes::{BufMut, BytesMut};
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire, put_option, put_varint},
    put, wire,
};

use super::{SegmentRange, Span, Topic, ends::DeletionCounts, push_tightly};
use crate::{
    RunRange, SegmentMeta,
    extent::{SegmentTopic, TopicEnd},
    mutant::{self, Mutant},
};

/// No log entry has this index.
const AMENDMENTS_MARKER: u64 = u64::MAX;
const HAS_SETTINGS: u8 = 1;
const WAS_DELETED: u8 = 2;
const HAS_TABLE: u8 = 4;
const BY_CLUSTER_TIME: u8 = 8;
const HAS_ENDS: u8 = 16;
const HAS_PARTICIPANTS: u8 = 32;
const REPLACES_SPANS: u8 = 64;
const IS_COMPACT: u8 = 128;

wire! { Compact:
    struct Span { first, count, bytes, clock_ms, segment; is_merged }
    struct SegmentRange { segment, base_offset, runs }
    struct RunRange { first, count }
}

/// The starting point for encoding a topic's changes, which is the start of an index segment. Only later changes are
/// written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EncodingBaseline {
    pub segment: u64,
    /// The first log entry that was not yet cleaned when the segment began.
    pub uncleaned: u64,
}

impl EncodingBaseline {
    /// The start of the log. With this value every change counts as new, so the whole topic is encoded.
    pub(crate) const START: Self = Self {
        segment: 0,
        uncleaned: 0,
    };
}

impl Topic {
    /// Returns a generous estimate of the size of the whole encoded topic.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        let table = self
            .table()
            .map_or(0, |table| table.records() * 16 + table.key_bytes());
        let lists = self.spans.len() * 24
            + self.copied_runs().len() * 10
            + usize::from(self.has_amendments()) * 48
            + self.participants.as_ref().map_or(0, |rows| rows.encoded_bytes())
            + self.deletion_counts().map_or(0, DeletionCounts::encoded_bytes);
        (48 + self.effective_settings().description.len() + lists) as u64 + table
    }

    pub(crate) fn put(&self, out: &mut BytesMut, since: EncodingBaseline) {
        if let Some(amendments) = self
            .amendments
            .as_ref()
            .filter(|_| !mutant::is_broken(Mutant::AmendmentsNotSaved))
        {
            put!(out, AMENDMENTS_MARKER, **amendments);
        }
        put!(out, self.created_index, self.high_watermark);
        put!(out, self.log_start_offset, self.last_log_index);
        let participants =
            (self.participants.as_deref()).filter(|_| !mutant::is_broken(Mutant::ParticipantsNotSaved));
        let cut_segment = (self.rare.as_ref().and_then(|rare| rare.cut_segment))
            .filter(|_| !self.is_compact)
            .filter(|segment| *segment < since.segment && !mutant::is_broken(Mutant::DeletionNotSaved));
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        out.put_u8(
            flag(HAS_SETTINGS, self.has_settings)
                | flag(WAS_DELETED, self.generation() > 0)
                | flag(BY_CLUSTER_TIME, self.uncounted_downtime_ms().is_some())
                | flag(HAS_ENDS, self.deletion_counts().is_some())
                | flag(HAS_PARTICIPANTS, participants.is_some())
                | flag(REPLACES_SPANS, cut_segment.is_some())
                | flag(IS_COMPACT, self.is_compact)
                | flag(HAS_TABLE, self.table().is_some()),
        );
        if let Some(settings) = self.settings() {
            settings.put(out);
        }
        if self.generation() > 0 {
            put_varint(out, self.generation());
            put_option(out, self.deleted_ms());
        }
        if let Some(ms) = self.uncounted_downtime_ms() {
            put!(out, ms);
        }
        if let Some(ends) = self.deletion_counts() {
            ends.put(out);
        }
        if let Some(participants) = participants {
            participants.put(out);
        }
        if let Some(table) = self.table() {
            table.put(out, since == EncodingBaseline::START);
        }
        if self.is_compact {
            self.put_compact_spans(out, since);
        } else {
            self.put_spans_by_segment(out, since, cut_segment);
        }
        let ranges = &self.segment_ranges;
        let ranges = ranges[ranges.partition_point(|range| range.segment < since.segment)..].iter();
        put_rows(out, ranges.copied());
        let runs = self.copied_runs();
        let runs = runs[runs.partition_point(|run| run.log_index < since.uncleaned)..].iter();
        put_rows(out, runs.map(|run| (run.last_offset, run.log_index)));
    }

    fn put_first_span_bytes(&self, out: &mut BytesMut) {
        put_varint(out, self.spans.front().map_or(0, |span| span.bytes.into()));
    }

    fn put_compact_spans(&self, out: &mut BytesMut, since: EncodingBaseline) {
        let is_whole = since == EncodingBaseline::START;
        let saved_end = if is_whole { 0 } else { self.saved_spans_end };
        put_varint(out, saved_end);
        self.put_first_span_bytes(out);
        let first = self.spans.partition_point(|span| span.end() <= saved_end);
        put_rows(out, self.spans.range(first..).map(|span| (*span, span.is_merged)));
    }

    fn put_spans_by_segment(&self, out: &mut BytesMut, since: EncodingBaseline, cut_segment: Option<u64>) {
        if let Some(segment) = cut_segment {
            put_varint(out, segment);
        }
        self.put_first_span_bytes(out);
        let first_segment = cut_segment.unwrap_or(since.segment);
        let first = self.spans.partition_point(|span| span.segment < first_segment);
        put_rows(out, self.spans.range(first..).copied());
    }

    pub(crate) fn mark_saved(&mut self) {
        self.is_changed = false;
        self.saved_spans_end = self.high_watermark + 1;
        if self.is_compact {
            self.forget_locations();
        }
        if let Some(rare) = &mut self.rare {
            rare.cut_segment = None;
        }
        let high_watermark = self.high_watermark;
        if let Some(table) = self.table_mut() {
            table.mark_saved(high_watermark);
        }
    }

    /// Applies the changes that [`Self::put`] wrote. Returns the newest range that they list.
    pub(crate) fn read_changes(&mut self, reader: &mut Reader) -> Result<Option<SegmentRange>, DecodeError> {
        let mut created_index = reader.varint("topic creation")?;
        let mut amendments = None;
        if created_index == AMENDMENTS_MARKER {
            amendments = Some(Box::new(reader.get("amendments")?));
            created_index = reader.varint("topic creation")?;
        }
        if created_index != self.created_index {
            *self = Self::new(created_index);
        }
        self.amendments = amendments;
        self.high_watermark = reader.varint("topic high watermark")?;
        let start = reader.varint("topic start")?;
        self.last_log_index = reader.varint("topic last index")?;
        let flags = reader.u8("topic flags")?;
        self.set_settings(
            (flags & HAS_SETTINGS != 0)
                .then(|| reader.get("topic settings"))
                .transpose()?,
        );
        if flags & WAS_DELETED != 0 {
            self.rare_mut().generation = reader.varint("topic generation")?;
            self.rare_mut().deleted_ms = reader.option("topic deletion")?;
        }
        if flags & BY_CLUSTER_TIME != 0 {
            self.rare_mut().uncounted_ms = Some(reader.get("uncounted downtime")?);
        } else if let Some(rare) = &mut self.rare {
            rare.uncounted_ms = None;
        }
        if flags & HAS_ENDS != 0 {
            self.rare_mut().ends = Some(Box::new(reader.get("ends")?));
        }
        self.participants = (flags & HAS_PARTICIPANTS != 0)
            .then(|| reader.get("participants").map(Box::new))
            .transpose()?;
        if flags & HAS_TABLE != 0 {
            self.rare_mut()
                .table
                .get_or_insert_default()
                .read_changes(reader)?;
        } else if let Some(rare) = &mut self.rare {
            rare.table = None;
        }
        if flags & REPLACES_SPANS != 0 {
            let segment = reader.varint("first replaced span")?;
            while self.spans.back().is_some_and(|span| span.segment >= segment) {
                self.pop_span();
            }
        }
        let was_compact = std::mem::replace(&mut self.is_compact, flags & IS_COMPACT != 0);
        if self.is_compact {
            let saved_end = reader.varint("end of the saved spans")?;
            while self.spans.back().is_some_and(|span| span.end() > saved_end) {
                self.pop_span();
            }
            if !was_compact {
                self.spans.shrink_to_fit();
                self.forget_locations();
            }
        }
        let first_bytes = reader.varint_u32("first span")?;
        let newest_range = self.read_lists(reader)?;
        self.trim(start);
        // Use the saved size of the first span, because the computed size can differ. Each trim rounds the size, and
        // the node that saved the topic might have trimmed several times, while the code above trims once.
        if let Some(span) = self.spans.front_mut().filter(|span| span.first == start) {
            self.span_bytes = self.span_bytes - u64::from(span.bytes) + u64::from(first_bytes);
            span.bytes = first_bytes;
        }
        Ok(newest_range)
    }

    fn read_lists(&mut self, reader: &mut Reader) -> Result<Option<SegmentRange>, DecodeError> {
        for _ in 0..reader.count("spans")? {
            let mut span: Span = reader.get("span")?;
            span.count = span.count.max(1);
            span.is_merged = self.is_compact && reader.flag("span is merged")?;
            self.push_span(span);
        }
        let mut newest_range = None;
        for _ in 0..reader.count("ranges")? {
            let range = *newest_range.insert(reader.get("range")?);
            if !self.is_compact {
                push_tightly(&mut self.segment_ranges, range);
            }
        }
        for _ in 0..reader.count("copied runs")? {
            self.record_chunk_copy(reader.varint("copied offset")?, reader.varint("copied index")?);
        }
        Ok(newest_range)
    }

    /// Builds a topic from a file of log format 1. `records` describes the topic's records in one index segment. If
    /// `records` is `None`, the topic is empty.
    pub(crate) fn from_format_1(end: &TopicEnd, records: Option<(&SegmentMeta, &SegmentTopic)>) -> Self {
        let mut topic = Self {
            high_watermark: end.high_watermark,
            last_log_index: end.last_log_index,
            ..Self::default()
        };
        // Files of format 1 do not store `log_start_offset`. For an empty topic, it follows from the topic's end.
        // Otherwise leave it at 0, which tells `read_changes` to keep the previous value.
        let Some((meta, records)) = records else {
            topic.log_start_offset = end.high_watermark + 1;
            return topic;
        };
        let (segment, base_offset) = (meta.first_index, records.base_offset);
        topic.push_span(Span {
            first: base_offset,
            count: u32::try_from(end.high_watermark + 1 - base_offset).unwrap_or(u32::MAX),
            bytes: records.bytes,
            clock_ms: meta.clock_ms,
            segment,
            is_merged: false,
        });
        topic.segment_ranges.push(SegmentRange {
            segment,
            base_offset,
            runs: records.runs,
        });
        topic
    }

    /// Sets the time of the newest records to `clock_ms`, when their index segment is sealed. Index files of format 1
    /// store only this one time. So without this step, replaying the log and loading the files would give different
    /// states.
    pub(crate) fn set_newest_span_time(&mut self, clock_ms: u64) {
        if let Some(span) = self.spans.back_mut() {
            span.clock_ms = clock_ms;
        }
    }
}

fn put_rows(out: &mut BytesMut, rows: impl ExactSizeIterator<Item: Wire>) {
    put_varint(out, rows.len() as u64);
    rows.for_each(|row| row.put(out));
}
