//! The offsets of a topic, as consumer groups see them before log format 3.
//!
//! Records deleted from the middle of a topic leave a *gap*. A group skips gaps silently, and they do not count towards
//! `GROUP_WINDOW`.
//!
//! Records deleted from the start are not a gap, because the group's members must be told of that loss. They still
//! count as stored until the leader makes the group skip them.
//!
//! So in a topic without gaps, a group's decisions never depend on where the topic starts. Log format 1 needs this,
//! because there the start can differ between nodes.

use super::GROUP_WINDOW;
use crate::{Topic, Topics};

/// Which offsets of a topic have records.
#[derive(Clone, Copy, Debug)]
pub struct Offsets<'a> {
    pub log_start_offset: u64,
    pub high_watermark: u64,
    topic: Option<&'a Topic>,
}

impl<'a> Offsets<'a> {
    pub(crate) fn of_topic(topic: Option<&'a Topic>) -> Self {
        Self {
            log_start_offset: topic.map_or(1, |topic| topic.log_start_offset),
            high_watermark: topic.map_or(0, |topic| topic.high_watermark),
            topic,
        }
    }

    pub fn is_gap(self, offset: u64) -> bool {
        self.skip_gap(offset) != offset
    }

    /// Returns the first offset from `offset` on that is not in a gap.
    pub(crate) fn skip_gap(self, offset: u64) -> u64 {
        match self.topic {
            Some(topic) if (self.log_start_offset..=self.high_watermark).contains(&offset) => {
                topic.next_stored(offset).unwrap_or(self.high_watermark + 1)
            }
            _ => offset,
        }
    }

    /// Returns the offsets of the stored records from `first` on.
    pub fn stored_from(self, first: u64) -> impl Iterator<Item = u64> {
        let parts = self
            .topic
            .into_iter()
            .flat_map(move |topic| topic.stored_from(first.max(self.log_start_offset)));
        parts.flat_map(|stored| stored.offsets)
    }

    pub(crate) fn count_from(self, first: u64) -> u64 {
        self.topic.map_or(0, |topic| topic.count(first..u64::MAX))
    }

    /// Returns the highest offset that `GROUP_WINDOW` allows a group to deliver. `first` is the group's oldest offset
    /// that is not done.
    pub fn window_end(self, first: u64) -> u64 {
        let without_gaps = first + (GROUP_WINDOW - 1);
        if !self.topic.is_some_and(Topic::has_gaps) || without_gaps >= self.high_watermark {
            return without_gaps.min(self.high_watermark);
        }
        let mut counted = (first..self.log_start_offset)
            .chain(self.stored_from(first))
            .zip(1..);
        counted
            .find(|(_, count)| *count == GROUP_WINDOW)
            .map_or(self.high_watermark, |(offset, _)| offset)
    }
}

impl Topics {
    pub fn offsets(&self, topic: &str) -> Offsets<'_> {
        Offsets::of_topic(self.get(topic))
    }
}
