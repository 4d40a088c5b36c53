//! Visits the records in a range of offsets, from either end, within a budget of bytes and time.
//!
//! Nodes only read forwards. A backward scan therefore reads one *span* at a time: a range of offsets that ends at the
//! scan's cursor. The span grows while the node's answers are small. A binary search skips runs of deleted offsets.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;
use wiber_api::preview::{Needle, Preview};
use wiber_client::{ReadError, RecordDetails};

use super::fields::Fields;

/// Maximum size of one read from a node.
pub(super) const READ_BYTES: usize = 1 << 20;
/// A scan stops after this time. It always covers at least one offset.
const MAX_TIME: Duration = Duration::from_secs(1);
/// The factor by which a backward scan widens or narrows the range of offsets that it reads at a time.
const SPAN_GROWTH_FACTOR: u64 = 4;
/// The approximate size of a record's ids and times in a node's answer.
const RECORD_OVERHEAD_BYTES: usize = 256;

struct Budget {
    /// A scan stops after it has read this many bytes.
    bytes: u64,
    records_per_read: u64,
}

const SEARCH_BUDGET: Budget = Budget {
    bytes: 32 << 20,
    records_per_read: 4_096,
};
/// The budget for listing without a search. It is smaller, because a dashboard page that follows a topic lists it every
/// second.
const LISTING_BUDGET: Budget = Budget {
    bytes: 4 << 20,
    records_per_read: 256,
};

/// The result of one read: the records in offset order, and the offset of the next stored record. If no record follows,
/// that offset is the topic's end.
pub(super) type Chunk = (Vec<RecordDetails>, u64);
/// The matches, oldest first, and the offsets that were searched.
type ScanResult = (Vec<Preview>, Range<u64>);

pub(super) trait Source {
    /// Reads up to `limit` records and up to [`READ_BYTES`], starting at the offset `from`. A record that is larger
    /// than `READ_BYTES` is returned on its own.
    fn read(&self, from: u64, limit: u64) -> impl Future<Output = Result<Chunk, ReadError>> + Send;
}

pub(super) struct Scan<S> {
    fields: Fields,
    source: S,
    needle: Needle,
    /// How many more matches fit into the answer.
    wanted: u64,
    left: Budget,
    deadline: Instant,
    matches: Vec<Preview>,
}

impl<S: Source> Scan<S> {
    pub(super) fn new(source: S, needle: Needle, limit: u64) -> Self {
        Self {
            source,
            left: if needle.is_empty() {
                LISTING_BUDGET
            } else {
                SEARCH_BUDGET
            },
            needle,
            wanted: limit,
            deadline: Instant::now() + MAX_TIME,
            matches: Vec::new(),
            fields: Fields::default(),
        }
    }

    pub(super) fn with_fields(self, fields: Fields) -> Self {
        Self {
            left: if fields.has_conditions() {
                SEARCH_BUDGET
            } else {
                self.left
            },
            fields,
            ..self
        }
    }

    pub(super) async fn forward(mut self, range: Range<u64>) -> Result<ScanResult, ReadError> {
        let mut cursor = range.start;
        while cursor < range.end && self.may_continue() {
            let (records, next) = self.read(cursor..range.end).await?;
            cursor = self
                .collect_matches(records.iter())
                .map_or(next.min(range.end), |last| last + 1);
        }
        Ok((self.matches, range.start..cursor))
    }

    pub(super) async fn backward(mut self, range: Range<u64>) -> Result<ScanResult, ReadError> {
        let (mut cursor, mut span, mut may_grow) = (range.end, 1, true);
        while cursor > range.start && self.may_continue() {
            let from = cursor.saturating_sub(span).max(range.start);
            let (records, next) = self.read(from..cursor).await?;
            if next < cursor {
                (span, may_grow) = ((span / SPAN_GROWTH_FACTOR).max(1), false);
                continue;
            }
            if records.is_empty() {
                cursor = self.end_of_stored(range.start..from).await?;
                may_grow = true;
            } else {
                cursor = self.collect_matches(records.iter().rev()).unwrap_or(from);
            }
            let is_small = estimated_bytes(&records) * SPAN_GROWTH_FACTOR <= READ_BYTES as u64
                && records.len() as u64 * SPAN_GROWTH_FACTOR <= self.left.records_per_read;
            if may_grow && is_small {
                span = span.saturating_mul(SPAN_GROWTH_FACTOR);
            }
        }
        self.matches.reverse();
        Ok((self.matches, cursor..range.end))
    }

    fn may_continue(&self) -> bool {
        self.wanted > 0 && self.left.bytes > 0 && Instant::now() < self.deadline
    }

    async fn read(&mut self, range: Range<u64>) -> Result<Chunk, ReadError> {
        let limit = (range.end - range.start).min(self.left.records_per_read);
        let (mut records, next) = self.source.read(range.start, limit).await?;
        self.left.bytes = self.left.bytes.saturating_sub(estimated_bytes(&records));
        records.retain(|record| record.offset < range.end);
        Ok((records, next))
    }

    /// Adds the matching records to the answer. If the answer becomes full, stops and returns the offset of the last
    /// added record.
    fn collect_matches<'a>(&mut self, records: impl Iterator<Item = &'a RecordDetails>) -> Option<u64> {
        for preview in records.filter_map(|record| self.fields.preview(record, &self.needle)) {
            let offset = preview.offset;
            self.matches.push(preview);
            self.wanted -= 1;
            if self.wanted == 0 {
                return Some(offset);
            }
        }
        None
    }

    /// Returns the offset after the last stored record in `range`. If `range` has no records, returns its start. Reads
    /// no bodies.
    async fn end_of_stored(&self, mut range: Range<u64>) -> Result<u64, ReadError> {
        let mut probe = range.start;
        while !range.is_empty() {
            let (_, stored) = self.source.read(probe, 0).await?;
            if stored < range.end {
                range.start = stored.max(probe) + 1;
            } else {
                range.end = probe;
            }
            probe = range.start.midpoint(range.end);
        }
        Ok(range.start)
    }
}

/// Estimates the size of records in a node's answer, in bytes.
pub(super) fn estimated_bytes(records: &[RecordDetails]) -> u64 {
    let of_one = |record: &RecordDetails| {
        let headers: usize = record.headers.values().map(String::len).sum();
        RECORD_OVERHEAD_BYTES + headers + record.text.len() + record.data.as_ref().map_or(0, String::len)
    };
    records.iter().map(of_one).sum::<usize>() as u64
}
