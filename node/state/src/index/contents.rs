//! Says which topics have records in a sealed index segment, and in which of its log entries.

use std::sync::Arc;

use super::{Position, Tables};
use crate::{ListedTopic, SegmentRange, extent::Run};

/// The tables of a sealed segment, with the names of its topics. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentContents {
    pub tables: Tables,
    /// Sorted by name. If a topic was deleted and created again within the segment, only the newest one is listed.
    pub topics: Arc<[ListedTopic]>,
}

impl SegmentContents {
    pub fn range_of(&self, topic: &str) -> Option<SegmentRange> {
        let at = self.topics.binary_search_by(|listed| (*listed.name).cmp(topic));
        Some(self.topics[at.ok()?].range)
    }

    /// Returns up to `limit` log entries with the records of `topic` from `offset` on. Returns `None` if the topic's
    /// records in this segment begin after `offset`, or if it has none.
    pub fn positions(&self, topic: &str, offset: u64, limit: usize) -> Option<Vec<Position>> {
        let range = self.range_of(topic).filter(|range| range.base_offset <= offset)?;
        Some(
            self.tables
                .positions(range.runs, range.base_offset, offset, limit),
        )
    }

    /// Returns the first run of `topic` in or after the log entry `log_index`.
    pub(crate) fn run_from(&self, topic: &str, log_index: u64) -> Option<Run> {
        self.tables.runs_from(self.range_of(topic)?, log_index).next()
    }

    /// Returns the topics whose names begin with `prefix`.
    pub(crate) fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a ListedTopic> {
        let first = self.topics.partition_point(|listed| *listed.name < *prefix);
        let later = self.topics[first..].iter();
        later.take_while(move |listed| listed.name.starts_with(prefix))
    }

    /// Returns the approximate memory use in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        self.tables.bytes().len() + size_of_val(&*self.topics)
    }
}
