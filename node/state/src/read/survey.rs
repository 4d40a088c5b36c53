//! Estimates how much of the log is *live*, that is, holds records that are not deleted.
//!
//! The encoded sizes of the records are not known here. So each record is given a *weight* instead: its body size plus
//! a constant. A segment's live share is the weight of its live records divided by the weight of all its records.

use std::{ops::Bound, sync::Arc};

use wiber_protocol::record::Origin;

use crate::{
    DueTime, SegmentMeta, State,
    weight::{LogLocation, proportional_bytes, weight},
};

/// Returns roughly how many topics and records one step of a survey visits. The limit keeps the state's lock from being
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
    fn from_weights(bytes: u64, live_weight: u64, weight: u64) -> Self {
        let live_bytes = proportional_bytes(bytes, live_weight, weight);
        Self {
            live_bytes,
            dead_bytes: bytes - live_bytes,
        }
    }
}

/// The progress of a survey.
enum SurveyPosition {
    Topic { name: Arc<str>, offset: u64 },
    Delayed(DueTime, Origin),
    Done,
}

/// Estimates the size of the undeleted records in each sealed segment.
///
/// The survey runs in steps, and the state can change between them. But a change only deletes records or moves them to
/// the end of the log. So a segment that the survey finds empty stays empty.
pub struct UsageSurvey {
    /// The segments, oldest first, each with the live weight found so far.
    segments: Vec<(SegmentMeta, u64)>,
    next: SurveyPosition,
}

impl UsageSurvey {
    pub fn new(state: &State) -> Self {
        Self {
            segments: state.index.segments().map(|meta| (meta.clone(), 0)).collect(),
            next: SurveyPosition::Topic {
                name: "".into(),
                offset: 0,
            },
        }
    }

    /// Does the next step. Returns false when the survey is complete.
    pub fn step(&mut self, state: &State) -> bool {
        self.next = match std::mem::replace(&mut self.next, SurveyPosition::Done) {
            SurveyPosition::Topic { name, offset } => self.visit_topics(state, &name, offset),
            SurveyPosition::Delayed(due, origin) => {
                let mut delayed = state.delayed.by_due_time((due, origin));
                for (_, origin, bytes) in delayed.by_ref().take(step_size()) {
                    self.add(state, LogLocation::Origin(origin.log_index), weight(1, bytes));
                }
                delayed.next().map_or(SurveyPosition::Done, |(due, origin, _)| {
                    SurveyPosition::Delayed(due, origin)
                })
            }
            SurveyPosition::Done => return false,
        };
        true
    }

    fn visit_topics(&mut self, state: &State, first: &str, offset: u64) -> SurveyPosition {
        let mut visited = 0;
        for (name, topic) in state.topics.all_starting_at(Bound::Included(first)) {
            let start = if **name == *first { offset } else { 0 };
            let rest = if visited < step_size() {
                visited += 1;
                topic.report_live_records(start, step_size(), |home, weight| {
                    visited += 1;
                    self.add(state, home, weight);
                })
            } else {
                Some(start)
            };
            if let Some(offset) = rest {
                return SurveyPosition::Topic {
                    name: name.clone(),
                    offset,
                };
            }
        }
        SurveyPosition::Delayed(DueTime::ClockMs(0), Origin::default())
    }

    fn add(&mut self, state: &State, home: LogLocation, weight: u64) {
        let entry = match home {
            LogLocation::Origin(log_index) => state
                .upkeep
                .chunks
                .chunk_covering(log_index)
                .map_or(log_index, |chunk| chunk.entry),
            LogLocation::Segment(log_index) => log_index,
        };
        let at = self.segments.partition_point(|(meta, _)| meta.last.index < entry);
        if let Some((_, live)) = self.segments.get_mut(at) {
            *live += weight;
        }
    }

    /// Returns the last log index and the usage of each segment, oldest first.
    pub fn finish(self) -> Vec<(u64, LogUsage)> {
        let segments = self.segments.into_iter();
        segments
            .map(|(meta, live)| {
                (
                    meta.last.index,
                    LogUsage::from_weights(meta.bytes, live, meta.weight),
                )
            })
            .collect()
    }
}

impl State {
    /// Estimates the usage of the whole log, without a survey.
    pub fn usage(&self) -> LogUsage {
        let bytes = self.index.growing.bytes + self.index.segments().map(|meta| meta.bytes).sum::<u64>();
        let weight = self.index.growing.weight + self.index.segments().map(|meta| meta.weight).sum::<u64>();
        LogUsage::from_weights(bytes, self.topics.totals().weight + self.delayed.weight, weight)
    }
}
