//! Divides a merged span into the parts that its topic's limits, or the cluster's retention, delete one after the other.
//!
//! The state has forgotten when the records were stored, so their ages come from their timestamps. A record is never taken
//! for older than its index segment, while the log still has that segment.

use wiber_protocol::upkeep::SpanPart;
use wiber_state::{Span, SpanSteps, State, Topic};

use crate::index::Row;

/// A split has at most this many parts, and leaves the rest merged. The cluster's retention can concern every topic, so it
/// gets fewer.
const MAX_PARTS: usize = 256;
const MAX_RETAINED_PARTS: usize = 8;

/// The leader's clocks at one moment.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    /// The replicated clock.
    pub clock_ms: u64,
    /// Cluster time.
    pub time_ms: i64,
}

enum Deleter {
    OwnLimits {
        steps: SpanSteps,
        /// The records up to this time of the topic's clock have expired.
        expired_ms: Option<u64>,
        excess_bytes: u64,
    },
    Retention,
}

pub(super) struct SplitRule<'a> {
    state: &'a State,
    topic: &'a Topic,
    span: Span,
    /// `clock_ms` is by the topic's clock.
    now: Clocks,
    deleter: Deleter,
}

impl<'a> SplitRule<'a> {
    /// Returns `None` if the topic's oldest span is not merged.
    pub(super) fn new(state: &'a State, topic: &'a Topic, clocks: Clocks) -> Option<Self> {
        let span = topic.merged_oldest_span()?;
        let clock_ms = state.topic_clock_ms(topic, clocks.clock_ms);
        let deleter = if let Some(settings) = topic.settings() {
            Deleter::OwnLimits {
                steps: topic.span_steps(),
                expired_ms: settings.max_age_ms.and_then(|age| clock_ms.checked_sub(age)),
                excess_bytes: settings
                    .max_bytes
                    .map_or(0, |max| topic.bytes().saturating_sub(max)),
            }
        } else {
            Deleter::Retention
        };
        Some(Self {
            state,
            topic,
            span,
            now: Clocks { clock_ms, ..clocks },
            deleter,
        })
    }

    /// Returns the first parts of the span. `rows` must cover all its offsets, in order.
    pub(super) fn parts(&self, rows: &[Row]) -> Vec<SpanPart> {
        let newest_ms = rows.last().map_or(0, |row| row.time_ms);
        let mut parts: Vec<Span> = Vec::new();
        let mut total_bytes = 0;
        for row in rows {
            let first = parts.last().map_or(self.span.first, |last| last.end());
            let mut next = self.span_of(row, first, newest_ms);
            next.clock_ms = next.clock_ms.max(parts.last().map_or(0, |last| last.clock_ms));
            total_bytes += u64::from(next.bytes);
            let is_full = parts.len() == self.max_parts();
            match parts.last_mut() {
                Some(last) if self.go_together(*last, next, total_bytes) => last.join(next),
                _ if is_full => break,
                _ => parts.push(next),
            }
        }
        let part = |span: Span| SpanPart {
            first: span.first,
            count: span.count,
            bytes: span.bytes,
            clock_ms: span.clock_ms,
            address: span.segment,
        };
        parts.into_iter().map(part).collect()
    }

    fn max_parts(&self) -> usize {
        match self.deleter {
            Deleter::OwnLimits { .. } => MAX_PARTS,
            Deleter::Retention => MAX_RETAINED_PARTS,
        }
    }

    /// Describes the records of `row` from the offset `first` on that belong to the span.
    fn span_of(&self, row: &Row, first: u64, newest_ms: i64) -> Span {
        let count = row.placed.offsets.end.min(self.span.end()) - first;
        let narrow = |number| u32::try_from(number).unwrap_or(u32::MAX);
        // Date the record against two clocks, and take the later result. One false clock then deletes nothing early.
        let before =
            |clock_ms: u64, time_ms: i64| clock_ms.saturating_add_signed(row.time_ms.saturating_sub(time_ms));
        let clock_ms = before(self.span.clock_ms, newest_ms).max(before(self.now.clock_ms, self.now.time_ms));
        let earliest_ms = self.state.index.clock_before(row.placed.address);
        let earliest_ms = earliest_ms.map_or(0, |ms| self.state.topic_clock_ms(self.topic, ms));
        Span {
            first,
            count: narrow(count),
            bytes: narrow(row.placed.bytes * count / row.placed.count),
            clock_ms: clock_ms.max(earliest_ms).min(self.span.clock_ms),
            segment: row.placed.address,
            is_merged: false,
        }
    }

    /// Returns whether `part` may take `next`. `total_bytes` is the size of all records up to the end of `next`.
    fn go_together(&self, part: Span, next: Span, total_bytes: u64) -> bool {
        match &self.deleter {
            Deleter::OwnLimits {
                steps,
                expired_ms,
                excess_bytes,
            } => {
                let is_due = Some(next.clock_ms) <= *expired_ms || (1..=*excess_bytes).contains(&total_bytes);
                is_due || steps.allow_joining(part, next)
            }
            Deleter::Retention => {
                let ages = &self.state.upkeep.ages;
                let step = |span: Span| {
                    let is_expired = ages.expired.is_some_and(|step| span.segment <= step.last_index);
                    (!is_expired).then(|| ages.kept.partition_point(|step| step.last_index < span.segment))
                };
                step(part) == step(next)
            }
        }
    }
}
