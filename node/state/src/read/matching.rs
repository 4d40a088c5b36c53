//! Finds the log entries that a subscription to a pattern of topics must read.
//!
//! The newest entries are in one list for all topics (`index/recent.rs`). Older entries are in one list for
//! each topic, and this module merges these lists.

mod stored;

use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc};

use wiber_protocol::pattern::Pattern;

use crate::{ChunkPlace, EntryNote, SegmentRange, SegmentTables, State, Tables, extent::Run};

/// A lookup visits at most this many topics under the lock. If more topics may match, the reader scans the log instead.
pub const MAX_CANDIDATES: usize = 10_000;

/// A log entry that contains records of matching topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matched {
    pub note: EntryNote,
    /// The matching topics in the entry, sorted by name. Each has the offset of its first record in the entry.
    pub topics: Vec<(Arc<str>, u64)>,
}

/// The result of [`State::find_matching`].
#[derive(Clone, Debug)]
pub enum Matching {
    /// The matching log entries in order. The next search starts at the log index `next`.
    Here { entries: Vec<Matched>, next: u64 },
    /// The next matching log entries are in a sealed segment. The caller must search it with [`Tables::matching`].
    InSegment {
        tables: SegmentTables,
        segment_ranges: Vec<(Arc<str>, SegmentRange)>,
    },
    /// The next matching records may be in this chunk, and in no earlier one.
    InChunk(ChunkPlace),
    /// Too many topics may match. The caller must read the log entries `first..=last` to find out.
    Unindexed { first: u64, last: u64 },
}

impl State {
    /// Finds up to `limit` log entries with records of matching topics, from the address `from` on. The records may be
    /// deleted.
    pub fn find_matching(&self, pattern: &Pattern, from: u64, limit: usize) -> Matching {
        if let Some(chunk) = self.next_matching_chunk(pattern, from) {
            return Matching::InChunk(chunk);
        }
        let from = from
            .max(self.index.first_index())
            .max(self.upkeep.chunks.uncleaned);
        let is_recent =
            self.index.segment_at(from).is_none() && self.index.growing.recent.rows_from(from).is_some();
        if from < self.next_index() && !is_recent && self.has_many_candidates(pattern) {
            return Matching::Unindexed {
                first: from,
                last: self.next_index() - 1,
            };
        }
        if let Some(segment) = self.index.segment_at(from) {
            let segment_ranges = self.ranges_from(pattern, segment.meta.first_index);
            if let Some(segment) = segment_ranges
                .first()
                .and_then(|(_, segment_range)| self.index.segment_at(segment_range.segment))
            {
                return Matching::InSegment {
                    tables: segment.tables(),
                    segment_ranges,
                };
            }
        }
        let next = self.next_index();
        let (entries, is_all) = if from >= next {
            (Vec::new(), true)
        } else {
            let from = from.max(self.index.growing.first_index);
            match self.index.growing.recent.rows_from(from) {
                Some(rows) => {
                    let rows = rows.filter(|row| pattern.matches(&row.topic));
                    gather(
                        rows.map(|row| (row.log_index, row.topic.clone(), row.base_offset)),
                        limit,
                    )
                }
                None => gather(Merged::new(self.runs_from(pattern, from), from), limit),
            }
        };
        let next = match entries.last() {
            Some((last, _)) if !is_all => last + 1,
            _ => next.max(from),
        };
        Matching::Here {
            entries: with_notes(entries, |index| self.index.growing.note(index)),
            next,
        }
    }

    /// Finds the first sealed segment that has records of matching topics, and returns these topics. The search starts
    /// at the segment whose first log index is `segment`.
    fn ranges_from(&self, pattern: &Pattern, segment: u64) -> Vec<(Arc<str>, SegmentRange)> {
        let mut segment_ranges: Vec<(Arc<str>, SegmentRange)> = Vec::new();
        for (name, topic) in self
            .topics
            .candidates(pattern)
            .filter(|(name, _)| pattern.matches(name))
        {
            let Some(segment_range) = topic.segment_range_from(segment) else {
                continue;
            };
            match segment_ranges.first() {
                Some((_, first)) if first.segment < segment_range.segment => continue,
                Some((_, first)) if first.segment > segment_range.segment => segment_ranges.clear(),
                _ => {}
            }
            segment_ranges.push((name.clone(), segment_range));
        }
        segment_ranges
    }

    /// Returns the matching topics that have records at or after the log index `from`, each with its log entries in the
    /// growing segment.
    fn runs_from<'a>(&'a self, pattern: &'a Pattern, from: u64) -> Vec<(Arc<str>, &'a [Run])> {
        let topics = self
            .topics
            .candidates(pattern)
            .filter(|(name, topic)| topic.last_log_index >= from && pattern.matches(name));
        topics
            .map(|(name, topic)| (name.clone(), topic.growing_runs()))
            .collect()
    }
}

impl Tables {
    /// Finds up to `limit` log entries with records of these topics, from the log index `from` on. Also returns the log
    /// index at which the next search starts.
    pub fn matching(
        &self,
        segment_ranges: &[(Arc<str>, SegmentRange)],
        from: u64,
        limit: usize,
    ) -> (Vec<Matched>, u64) {
        let rows: Vec<_> = segment_ranges
            .iter()
            .map(|(name, segment_range)| {
                let runs = Rows {
                    tables: self,
                    segment_range: *segment_range,
                };
                (name.clone(), runs)
            })
            .collect();
        let (entries, is_all) = gather(Merged::new(rows, from), limit);
        let next = match entries.last() {
            Some((last, _)) if !is_all => last + 1,
            _ => self.end_index(),
        };
        (with_notes(entries, |index| self.note(index)), next)
    }
}

/// The runs of one topic in log order. A run is the topic's records in one log entry.
trait Runs {
    fn get(&self, at: usize) -> Option<Run>;
    fn len(&self) -> usize;
}

impl Runs for &[Run] {
    fn get(&self, at: usize) -> Option<Run> {
        <[Run]>::get(self, at).copied()
    }

    fn len(&self) -> usize {
        <[Run]>::len(self)
    }
}

/// The runs of one topic in a sealed segment, read from the segment's tables.
struct Rows<'a> {
    tables: &'a Tables,
    segment_range: SegmentRange,
}

impl Runs for Rows<'_> {
    fn get(&self, at: usize) -> Option<Run> {
        (at < self.len()).then(|| {
            let row = self.segment_range.runs.first as usize + at;
            self.tables.run(row, self.segment_range.base_offset)
        })
    }

    fn len(&self) -> usize {
        self.tables.rows_in(self.segment_range.runs)
    }
}

/// An iterator over the runs of several topics, merged in log order.
struct Merged<R> {
    topics: Vec<(Arc<str>, R)>,
    /// The next run of each topic, the lowest log index first: (log index, position in `topics`, position in the
    /// topic's runs).
    next: BinaryHeap<Reverse<(u64, usize, usize)>>,
}

impl<R: Runs> Merged<R> {
    fn new(topics: Vec<(Arc<str>, R)>, from: u64) -> Self {
        let firsts = topics.iter().enumerate().filter_map(|(topic, (_, runs))| {
            let (mut first, mut beyond) = (0, runs.len());
            while first < beyond {
                let middle = first.midpoint(beyond);
                if runs.get(middle)?.log_index < from {
                    first = middle + 1;
                } else {
                    beyond = middle;
                }
            }
            Some(Reverse((runs.get(first)?.log_index, topic, first)))
        });
        Self {
            next: firsts.collect(),
            topics,
        }
    }
}

impl<R: Runs> Iterator for Merged<R> {
    type Item = (u64, Arc<str>, u64);

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((log_index, topic, at)) = self.next.pop()?;
        let (name, runs) = &self.topics[topic];
        let run = runs.get(at)?;
        if let Some(after) = runs.get(at + 1) {
            self.next.push(Reverse((after.log_index, topic, at + 1)));
        }
        Some((log_index, name.clone(), run.base_offset))
    }
}

/// For each log entry: its log index, and its matching topics, each with the offset of its first record in the entry.
type Gathered = Vec<(u64, Vec<(Arc<str>, u64)>)>;

/// Collects up to `limit` log entries from `rows`, which contain one row for each log entry and topic. Also returns
/// `true` if all rows were read.
fn gather(rows: impl Iterator<Item = (u64, Arc<str>, u64)>, limit: usize) -> (Gathered, bool) {
    let mut entries = Gathered::new();
    for (log_index, topic, base_offset) in rows {
        let is_full = entries.len() == limit;
        match entries.last_mut() {
            Some((last, topics)) if *last == log_index => topics.push((topic, base_offset)),
            _ if is_full => return (entries, false),
            _ => entries.push((log_index, vec![(topic, base_offset)])),
        }
    }
    (entries, true)
}

fn with_notes(entries: Gathered, note: impl Fn(u64) -> Option<EntryNote>) -> Vec<Matched> {
    let with_note = |(log_index, mut topics): (u64, Vec<(Arc<str>, u64)>)| {
        topics.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Some(Matched {
            note: note(log_index)?,
            topics,
        })
    };
    entries.into_iter().filter_map(with_note).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wiber_protocol::{
        ids::LogId,
        record::{Batch, Record},
    };

    use super::*;
    use crate::{Change, StateLimits};

    const TOPICS: [&str; 4] = ["a.x", "a.y", "b", "c.x"];

    /// Finds the matching entries by a scan of the whole log.
    fn scanned(log: &[Vec<usize>], pattern: &Pattern) -> Gathered {
        let mut ends = [0; TOPICS.len()];
        let mut found = Vec::new();
        for (index, records) in (0..).zip(log) {
            let mut topics = Vec::new();
            for (topic, name) in TOPICS.iter().enumerate() {
                let count = records.iter().filter(|of| **of == topic).count() as u64;
                if count > 0 && pattern.matches(name) {
                    topics.push((Arc::from(*name), ends[topic] + 1));
                }
                ends[topic] += count;
            }
            if !topics.is_empty() {
                found.push((index, topics));
            }
        }
        found
    }

    /// Finds all matching entries with [`State::find_matching`], `limit` at a time.
    fn merged(state: &State, pattern: &Pattern, from: u64, limit: usize) -> Vec<Matched> {
        let (mut all, mut at) = (Vec::new(), from);
        loop {
            let (entries, next) = match state.find_matching(pattern, at, limit) {
                Matching::Here { entries, next } => (entries, next),
                Matching::InSegment {
                    tables,
                    segment_ranges,
                } => tables
                    .unsaved
                    .expect("no segment is saved")
                    .matching(&segment_ranges, at, limit),
                other => unreachable!("few topics and no chunks: {other:?}"),
            };
            assert!(entries.len() <= limit);
            let is_end = entries.is_empty() && next >= state.next_index();
            assert!(next > at || is_end, "every step makes progress");
            all.extend(entries);
            if is_end {
                return all;
            }
            at = next;
        }
    }

    fn apply(state: &mut State, index: u64, records: &[usize]) {
        let record = |topic: &usize| Record {
            topic: TOPICS[*topic].into(),
            ..Record::default()
        };
        let batch = Batch {
            clock_ms: index,
            records: records.iter().map(record).collect(),
        };
        state.apply(LogId { term: 1, index }, 100, &Change::Records(batch));
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_entries_as_a_scan_of_the_log(
            log in proptest::collection::vec(proptest::collection::vec(0..TOPICS.len(), 0..4), 1..60),
            (from, limit, segment) in (0_u64..70, 1_usize..5, 1_u32..30),
            pattern in prop::sample::select(vec![">", "a.*", "*.x", "b", "d.>"]),
            without_recent in any::<bool>(),
        ) {
            let mut state = State { limits: StateLimits { segment_entries: segment, segment_bytes: u64::MAX, ..StateLimits::default() }, ..State::default() };
            for (index, records) in (0..).zip(&log) {
                apply(&mut state, index, records);
            }
            if without_recent {
                // Empty the list of recent entries, so that the search must merge the lists of the topics.
                state.index.growing.recent = crate::index::Recent::starting_at(u64::MAX);
            }
            let pattern = Pattern::new(pattern).expect("a valid pattern");
            let found: Vec<_> = merged(&state, &pattern, from, limit)
                .into_iter()
                .map(|matched| (matched.note.log_index, matched.topics))
                .collect();
            let expected: Vec<_> =
                scanned(&log, &pattern).into_iter().filter(|(index, _)| *index >= from).collect();
            prop_assert_eq!(&found, &expected);
            let records: u64 = log.iter().skip(usize::try_from(from).unwrap_or(0)).flatten()
                .filter(|topic| pattern.matches(TOPICS[**topic])).count() as u64;
            if state.index.segment_at(from).is_none() {
                prop_assert_eq!(state.matching_records(&pattern, from), Some(records));
            }
            prop_assert_eq!(state.matching_records(&pattern, 0), Some(scanned_records(&log, &pattern)));
        }
    }

    fn scanned_records(log: &[Vec<usize>], pattern: &Pattern) -> u64 {
        let all = log.iter().flatten();
        all.filter(|topic| pattern.matches(TOPICS[**topic])).count() as u64
    }
}
