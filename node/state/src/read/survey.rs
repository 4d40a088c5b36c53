//! Estimates how much of the log is *live*, that is, holds records that are not deleted.
//!
//! The encoded sizes of the records are not known here. So each record is given a *weight* instead: its body size plus
//! a constant. A segment's live share is the weight of its live records divided by the weight of all its records.
//!
//! The state does not know where old records lie. The caller reads that from its locators, and asks the state which of
//! those records are live.

use std::ops::Range;

use wiber_protocol::record::Origin;

use crate::{
    DueTime, ListedTopic, SegmentMeta, State, Topic,
    weight::{proportional_bytes, weight},
};

/// Returns how many delayed records one step of a survey visits. The limit keeps the state's lock from being
/// held long.
fn step_size() -> usize {
    if crate::mutant::has_tiny_steps() { 3 } else { 1_024 }
}

/// How many bytes in a part of the log are still needed (live), and how many are not (dead).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    pub live_bytes: u64,
    pub dead_bytes: u64,
}

impl LogUsage {
    pub fn from_weights(bytes: u64, live_weight: u64, weight: u64) -> Self {
        let live_bytes = proportional_bytes(bytes, live_weight, weight);
        Self {
            live_bytes,
            dead_bytes: bytes - live_bytes,
        }
    }
}

/// Some records of one topic that lie in one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacedRecords {
    /// From the first to the last record. Copies lack the records that were deleted before.
    pub offsets: Range<u64>,
    pub count: u64,
    /// The size of the records as it counts for `max_bytes`. It may be 0 if all of them are tracked.
    pub bytes: u64,
    /// The address of the last record.
    pub address: u64,
    /// The log entry that holds the records.
    pub entry: u64,
}

impl PlacedRecords {
    pub fn are_copies(&self) -> bool {
        self.entry != self.address
    }
}

/// The weight of the live records in an index segment, without the delayed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiveWeight {
    pub originals: u64,
    pub copies: u64,
}

/// The progress of a survey.
enum SurveyPosition {
    Delayed(DueTime, Origin),
    Done,
}

struct SurveyedSegment {
    meta: SegmentMeta,
    has_chunks: bool,
    delayed_weight: u64,
}

/// Estimates the size of the undeleted records in each sealed segment.
///
/// The survey runs in steps, and the state can change between them. But a change only deletes records or moves them to
/// the end of the log. So a segment that the survey finds empty stays empty.
pub struct UsageSurvey {
    /// Oldest first.
    segments: Vec<SurveyedSegment>,
    /// The first entry whose live records were not copied yet when the survey began.
    uncleaned: u64,
    next: SurveyPosition,
}

impl UsageSurvey {
    pub fn new(state: &State) -> Self {
        let segments = state.index.segments().map(|meta| SurveyedSegment {
            meta: meta.clone(),
            has_chunks: state.upkeep.chunks.has_any_in(meta.first_index..=meta.last.index),
            delayed_weight: 0,
        });
        Self {
            segments: segments.collect(),
            uncleaned: state.upkeep.chunks.uncleaned,
            next: SurveyPosition::Delayed(DueTime::ClockMs(0), Origin::default()),
        }
    }

    /// Does the next step. Returns false when the survey is complete.
    pub fn step(&mut self, state: &State) -> bool {
        self.next = match self.next {
            SurveyPosition::Delayed(due, origin) => self.visit_delayed(state, due, origin),
            SurveyPosition::Done => return false,
        };
        true
    }

    fn visit_delayed(&mut self, state: &State, due: DueTime, origin: Origin) -> SurveyPosition {
        let mut delayed = state.delayed.by_due_time((due, origin));
        for (_, origin, bytes) in delayed.by_ref().take(step_size()) {
            let chunk = state.upkeep.chunks.chunk_covering(origin.log_index);
            if let Some(segment) = self.segment_at(chunk.map_or(origin.log_index, |chunk| chunk.entry)) {
                segment.delayed_weight += weight(1, bytes);
            }
        }
        delayed.next().map_or(SurveyPosition::Done, |(due, origin, _)| {
            SurveyPosition::Delayed(due, origin)
        })
    }

    fn segment_at(&mut self, entry: u64) -> Option<&mut SurveyedSegment> {
        let at = (self.segments).partition_point(|segment| segment.meta.last.index < entry);
        self.segments.get_mut(at)
    }

    /// Returns the last log index and the usage of each segment, oldest first.
    ///
    /// `measured` returns what was live in a segment at any earlier time. If it returns `None`, all records that
    /// cleaning has not copied elsewhere count as live.
    pub fn usage(&self, measured: impl Fn(&SegmentMeta) -> Option<LiveWeight>) -> Vec<(u64, LogUsage)> {
        let usage = |segment: &SurveyedSegment| {
            let meta = &segment.meta;
            let live = measured(meta).unwrap_or(LiveWeight {
                originals: meta.weight,
                copies: meta.weight,
            });
            let has_originals = meta.last.index >= self.uncleaned;
            let live_weight = segment.delayed_weight
                + if has_originals { live.originals } else { 0 }
                + if segment.has_chunks { live.copies } else { 0 };
            (
                meta.last.index,
                LogUsage::from_weights(meta.bytes, live_weight, meta.weight),
            )
        };
        self.segments.iter().map(usage).collect()
    }
}

impl State {
    /// Estimates the usage of the whole log, without a survey.
    pub fn usage(&self) -> LogUsage {
        let bytes = self.index.growing.bytes + self.index.segments().map(|meta| meta.bytes).sum::<u64>();
        let weight = self.index.growing.weight + self.index.segments().map(|meta| meta.weight).sum::<u64>();
        LogUsage::from_weights(bytes, self.topics.totals().weight + self.delayed.weight, weight)
    }

    /// Returns whether any of the records that a sealed segment lists for a topic is still stored.
    pub fn stores_any_of(&self, listed: &ListedTopic) -> bool {
        let offsets = listed.range.base_offset..listed.last_offset + 1;
        (self.topics.get(&listed.name)).is_some_and(|topic| topic.count(offsets) > 0)
    }

    /// Returns the weight of those records of `topic` that are stored, and that cleaning has not copied elsewhere. The
    /// result is 0 only if there is no such record.
    pub fn live_weight(&self, topic: &Topic, placed: &PlacedRecords) -> u64 {
        let chunks = &self.upkeep.chunks;
        let is_current = match chunks.chunk_covering(placed.address) {
            Some(chunk) => chunk.entry == placed.entry,
            None => placed.address >= chunks.uncleaned,
        };
        let stored = topic.count(placed.offsets.clone());
        if !is_current || stored == 0 {
            return 0;
        }
        let bytes = match topic.table() {
            Some(table) if topic.count_untracked(placed.offsets.clone()) == 0 => {
                let rows = table.starting_at(placed.offsets.start);
                let rows = rows.take_while(|row| row.offset < placed.offsets.end);
                rows.map(|row| u64::from(row.bytes)).sum()
            }
            _ => match topic.estimated_copy_bytes(placed.offsets.start) {
                Some(bytes) if placed.are_copies() => bytes * stored,
                _ => proportional_bytes(placed.bytes, stored, placed.count),
            },
        };
        weight(stored, bytes)
    }
}
