//! Finding a topic's records in the log by offset.

use wiber_protocol::upkeep::Copied;

use crate::{ChunkPlace, Position, SegmentContents, SegmentRange, Selection, State, Topic, extent::Run};

/// The result of [`State::find_entries`], which finds the log entries that contain a topic's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundEntries {
    /// The log entries that contain the records, in order. Empty if the topic has no record at or after the requested
    /// offset.
    Positions(Vec<Position>),
    /// The index segment of these records is not in memory. The caller must read it from its file.
    InFile(SegmentRange),
    /// The state does not list the place of these records. The caller must look them up in its locators.
    Unlisted,
}

impl Topic {
    /// See [`State::base_offset`]. `name` is this topic's name.
    pub fn base_offset(&self, name: &str, log_index: u64, sealed: Option<&SegmentContents>) -> Option<u64> {
        if log_index < self.created_index {
            return None;
        }
        let run = match sealed {
            None => self.growing_runs(log_index).next()?,
            Some(contents) => contents.run_from(name, log_index)?,
        };
        (run.log_index == log_index).then_some(run.base_offset)
    }
}

impl State {
    /// Returns where the record at `offset` was copied to, or `None` if it is still in its original log entry, or if
    /// only the locators know. To free old log files, the node copies the records that it still needs into *chunks*.
    pub fn chunk_of(&self, topic: &str, offset: u64) -> Option<ChunkPlace> {
        self.upkeep
            .chunks
            .chunk_covering(self.topics.get(topic)?.chunk_address(offset)?)
    }

    /// Estimates to which log entry the first stored record of `topic` at or after `offset` was written.
    pub fn estimate_address(&self, topic: &str, offset: u64) -> Option<u64> {
        self.estimate_address_in(self.topics.get(topic)?, offset)
    }

    pub(super) fn estimate_address_in(&self, topic: &Topic, offset: u64) -> Option<u64> {
        topic.estimate_address(offset, |entry| Some(self.index.segment_at(entry)?.last.index))
    }

    /// Returns whether a record from the log is still stored or delayed.
    pub fn is_live(&self, copied: &Copied) -> bool {
        let Copied {
            origin,
            offset,
            record,
            ..
        } = copied;
        if *offset == 0 && record.extras().may_wait() {
            return self
                .delayed
                .get(&record.topic, &record.id)
                .is_some_and(|waiting| waiting.origin == *origin);
        }
        self.topics
            .get(&record.topic)
            .is_some_and(|topic| topic.is_stored(*offset, origin.log_index))
    }

    /// Returns the offset of the first record of `topic` in the entry `log_index`, or `None` if the records belong to a
    /// deleted topic. If the entry's segment is sealed, the caller must pass its contents.
    pub fn base_offset(&self, topic: &str, log_index: u64, sealed: Option<&SegmentContents>) -> Option<u64> {
        self.topics.get(topic)?.base_offset(topic, log_index, sealed)
    }

    /// Like [`Self::find_entries`], but returns only the entries that contain records of the selection `unread`.
    pub fn find_selected(&self, topic: &str, unread: &Selection, limit: usize) -> FoundEntries {
        match self.find_entries(topic, unread.next_offset(), unread.max_entries().min(limit)) {
            FoundEntries::Positions(positions) => {
                FoundEntries::Positions(unread.retain_selected_positions(positions))
            }
            on_disk => on_disk,
        }
    }

    /// Finds up to `limit` log entries that contain records of `topic` from `offset` on, all from one index segment.
    /// Starts at the topic's oldest stored record if `offset` is before it.
    pub fn find_entries(&self, topic: &str, offset: u64, limit: usize) -> FoundEntries {
        let nothing = FoundEntries::Positions(Vec::new());
        let Some(topic) = self.topics.get(topic) else {
            return nothing;
        };
        if offset > topic.high_watermark {
            return nothing;
        }
        if topic.is_compact() && !topic.is_in_growing(offset) {
            return FoundEntries::Unlisted;
        }
        let Some(segment_range) = topic.segment_range(offset) else {
            let runs = topic.runs_from(offset).iter().take(limit);
            let position = |run: &Run| {
                Some(Position {
                    base_offset: run.base_offset,
                    note: self.index.growing.entry_note(run.log_index)?,
                })
            };
            return FoundEntries::Positions(runs.filter_map(position).collect());
        };
        let SegmentRange {
            segment,
            base_offset,
            runs,
        } = segment_range;
        match self.index.tables(segment).unsaved {
            Some(contents) => {
                FoundEntries::Positions(contents.tables.positions(runs, base_offset, offset, limit))
            }
            None => FoundEntries::InFile(segment_range),
        }
    }
}
