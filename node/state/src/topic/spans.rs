//! Describes a topic's untracked records by *spans* of consecutive offsets.
//!
//! Limits and retention delete by a span's time and size, so a topic that has any needs short spans. From log format 8
//! on, all other topics *merge* their spans across index segments, and their old records take no memory. If such a
//! topic gets a limit later, the leader looks up its oldest records on disk, and proposes to split the span again.

use wiber_protocol::upkeep::SpanSplit;

use super::{Arrival, Topic};
use crate::mutant::{self, Mutant};

/// One span of records covers at most 1/1024 of each of the topic's limits. So a limit is enforced with a precision of
/// about 0.1%, and a full topic of any size needs about a thousand spans.
const SPANS_PER_LIMIT: u64 = 1_024;
/// Spans are merged up to this size and this number of records. That bounds the work of a split, and the error of the
/// topic's size after some of a span's records are deleted.
const MAX_MERGED_BYTES: u64 = 1 << 20;
const MAX_MERGED_RECORDS: u64 = 16_384;

/// Records with consecutive offsets that have neither a key nor a time to live. Each record is treated as having the
/// span's average size and the time of its newest record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub first: u64,
    pub count: u32,
    /// The total size of the bodies.
    pub bytes: u32,
    /// When the last record was stored, by the topic's clock.
    pub clock_ms: u64,
    /// A log index in the index segment that originally contained the last record.
    pub segment: u64,
    /// Whether the span has grown across index segments while no limit applied. Only the whole span can expire then.
    pub is_merged: bool,
}

/// How far one span of a topic with limits may reach.
#[derive(Clone, Copy, Debug)]
pub struct SpanSteps {
    bytes: u64,
    records: u64,
    ms: u64,
}

impl SpanSteps {
    /// Returns whether `span` may take the records of `next`.
    pub fn allow_joining(self, span: Span, next: Span) -> bool {
        span.end() == next.first
            && u64::from(span.count) + u64::from(next.count) <= self.records
            && u64::from(span.bytes) + u64::from(next.bytes) <= self.bytes
            && span.clock_ms / self.ms == next.clock_ms / self.ms
    }
}

impl Span {
    pub fn end(self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Returns the span's average record size multiplied by `records`.
    pub(super) fn bytes_of(self, records: u64) -> u64 {
        u64::from(self.bytes) * records / u64::from(self.count)
    }

    /// Adds the records of `next`, which must follow directly.
    pub fn join(&mut self, next: Self) {
        self.count += next.count;
        self.bytes += next.bytes;
        self.clock_ms = self.clock_ms.max(next.clock_ms);
        self.segment = next.segment;
    }

    fn fits_merged_with(self, next: Self) -> bool {
        u64::from(self.count) + u64::from(next.count) <= MAX_MERGED_RECORDS
            && u64::from(self.bytes) + u64::from(next.bytes) <= MAX_MERGED_BYTES
    }
}

/// Narrows the count or the size of a part of a span.
pub(super) fn narrow(part: u64) -> u32 {
    u32::try_from(part).expect("a part of a span is not larger than the span")
}

impl Topic {
    pub fn span_steps(&self) -> SpanSteps {
        let step = |bound: Option<u64>| bound.map_or(u64::MAX, |bound| (bound / SPANS_PER_LIMIT).max(1));
        let bounds = self.effective_settings();
        SpanSteps {
            bytes: step(bounds.max_bytes).min(u32::MAX.into()),
            records: step(bounds.max_records).min(u32::MAX.into()),
            ms: step(bounds.max_age_ms),
        }
    }

    /// Returns whether the topic's own settings delete records by their age or size.
    pub(crate) fn has_age_or_size_limit(&self) -> bool {
        let bounds = self.effective_settings();
        bounds.max_age_ms.or(bounds.max_bytes).is_some()
    }

    /// Returns whether the topic has records without a key or a time to live.
    pub fn has_spans(&self) -> bool {
        !self.spans.is_empty()
    }

    pub fn span_count(&self) -> usize {
        self.spans.len()
    }

    /// Returns the oldest span if it is merged.
    pub fn merged_oldest_span(&self) -> Option<Span> {
        self.spans.front().copied().filter(|span| span.is_merged)
    }

    /// Lets `span` take the records of `next` if the topic's limits allow it, and returns whether they do.
    #[inline]
    fn try_join(&self, span: &mut Span, next: Span, has_retention: bool) -> bool {
        let is_other_segment = span.segment != next.segment;
        let is_retained = has_retention && !self.has_settings;
        let is_merged = span.is_merged || next.is_merged || is_other_segment && !self.has_age_or_size_limit();
        let may_join = self.span_steps().allow_joining(*span, next)
            && (!is_other_segment || self.is_compact && !is_retained)
            && (!is_merged || span.fits_merged_with(next) && !self.has_age_or_size_limit() && !is_retained);
        if may_join {
            span.join(next);
            span.is_merged = is_merged;
        }
        may_join
    }

    pub(super) fn add_to_span(&mut self, bytes: u32, arrival: Arrival) {
        let next = Span {
            first: self.high_watermark,
            count: 1,
            bytes,
            clock_ms: arrival.clock_ms,
            segment: arrival.segment,
            is_merged: false,
        };
        if let Some(mut span) = self.spans.back().copied()
            && self.try_join(&mut span, next, arrival.has_retention)
        {
            let last = self.spans.len() - 1;
            self.spans[last] = span;
            self.span_records += 1;
            self.span_bytes += u64::from(bytes);
            self.note_changed_spans(span.first);
        } else {
            self.push_span(next);
        }
    }

    pub(super) fn push_span(&mut self, span: Span) {
        if self.spans.is_empty() {
            self.spans.reserve_exact(1);
        }
        self.spans.push_back(span);
        self.span_records += u64::from(span.count);
        self.span_bytes += u64::from(span.bytes);
        self.note_changed_spans(span.first);
    }

    pub(super) fn pop_span(&mut self) {
        if let Some(span) = self.spans.pop_back() {
            self.span_records -= u64::from(span.count);
            self.span_bytes -= u64::from(span.bytes);
        }
    }

    /// Notes that the spans from the offset `first` on must be saved again.
    pub(super) fn note_changed_spans(&mut self, first: u64) {
        self.saved_spans_end = self.saved_spans_end.min(first);
    }

    /// Gives a topic from before log format 8 the [compact form](Self::is_compact), and merges its spans.
    pub(crate) fn make_compact(&mut self, has_retention: bool) {
        self.is_compact = true;
        self.forget_locations();
        self.note_changed_spans(0);
        let mut merged: Vec<Span> = Vec::new();
        for next in std::mem::take(&mut self.spans) {
            let has_joined = (merged.last_mut()).is_some_and(|span| self.try_join(span, next, has_retention));
            if !has_joined {
                merged.push(next);
            }
        }
        merged.shrink_to_fit();
        self.spans = merged.into();
    }

    /// Splits the oldest span, if it is merged. Ignores the parts whose records are not in that span any more.
    pub(crate) fn split_oldest_span(&mut self, split: &SpanSplit) {
        let Some(mut rest) = self.merged_oldest_span() else {
            return;
        };
        if !mutant::is_broken(Mutant::SplitNotSaved) {
            self.note_changed_spans(rest.first);
        }
        self.spans.pop_front();
        self.span_bytes -= u64::from(rest.bytes);
        let mut spans = Vec::new();
        for part in &split.parts {
            let end = (part.first + u64::from(part.count)).min(rest.end());
            if part.first > rest.first || end <= rest.first {
                continue;
            }
            let count = narrow(end - rest.first);
            let bytes = narrow(u64::from(part.bytes) * u64::from(count) / u64::from(part.count));
            spans.push(Span {
                first: rest.first,
                count,
                bytes,
                clock_ms: part.clock_ms.min(rest.clock_ms),
                segment: part.address.min(rest.segment),
                is_merged: false,
            });
            rest.first = end;
            rest.count -= count;
            rest.bytes = rest.bytes.saturating_sub(bytes);
        }
        spans.extend(Some(rest).filter(|rest| rest.count > 0));
        for span in spans.into_iter().rev() {
            self.span_bytes += u64::from(span.bytes);
            self.spans.push_front(span);
        }
    }
}
