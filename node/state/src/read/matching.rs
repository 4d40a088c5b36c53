//! Finds the log entries that a subscription to a pattern of topics must read.
//!
//! The newest entries are in one list for all topics (`index/recent.rs`). Older entries are in one list for
//! each topic, and this module merges these lists.

mod stored;

use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc};

use wiber_protocol::pattern::Pattern;

use crate::{ChunkPlace, EntryNote, SegmentContents, SegmentTables, State, extent::Run};

/// Maximum number of topics that a lookup visits while it holds the lock. If a pattern has more candidate topics, the
/// reader scans the log instead.
pub const MAX_CANDIDATES: usize = 10_000;

/// A log entry that contains records of matching topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedEntry {
    pub note: EntryNote,
    /// `(topic, offset of its first record in the entry)` for each matching topic in the entry, sorted by name.
    pub topics: Vec<(Arc<str>, u64)>,
}

/// The result of [`State::find_matching`].
#[derive(Clone, Debug)]
pub enum MatchingLookup {
    /// The matching log entries in order. The next search starts at the log index `next`.
    Here { entries: Vec<MatchedEntry>, next: u64 },
    /// The caller must next search this sealed segment, with [`SegmentContents::find_matching_entries`].
    InSegment(SegmentTables),
    /// The caller must next search this chunk (a log entry of records copied from older entries).
    InChunk(ChunkPlace),
    /// The pattern has too many candidate topics to use the index. The caller must read the log entries `first..=last`
    /// to find the matching records.
    Unindexed { first: u64, last: u64 },
}

impl State {
    /// Finds up to `limit` log entries with records of matching topics, from the address `from` on. The result can
    /// include entries whose matching records are already deleted.
    pub fn find_matching(&self, pattern: &Pattern, from: u64, limit: usize) -> MatchingLookup {
        let may_match =
            |from| (self.topics_written_since(pattern, from)).is_none_or(|topics| !topics.is_empty());
        if let Some(chunk) = self
            .upkeep
            .chunks
            .chunks_from(from)
            .next()
            .filter(|_| may_match(from))
        {
            return MatchingLookup::InChunk(chunk);
        }
        let from = from
            .max(self.index.first_index())
            .max(self.upkeep.chunks.uncleaned);
        let is_recent =
            self.index.segment_at(from).is_none() && self.index.growing.recent.rows_from(from).is_some();
        if from < self.next_index() && !is_recent && self.has_many_candidates(pattern) {
            return MatchingLookup::Unindexed {
                first: from,
                last: self.next_index() - 1,
            };
        }
        if let Some(segment) = self.index.segment_at(from).filter(|_| may_match(from)) {
            return MatchingLookup::InSegment(self.index.tables(segment.first_index));
        }
        let (growing, end) = (&self.index.growing, self.next_index());
        let (first, note) = (from.max(growing.first_index), |index| growing.entry_note(index));
        let (entries, next) = match growing.recent.rows_from(first) {
            _ if from >= end => (Vec::new(), None),
            Some(rows) => {
                let rows = rows.filter(|row| pattern.includes(&row.topic) && !crate::is_hidden(&row.topic));
                collect_entries(
                    rows.map(|row| (row.log_index, row.topic.clone(), row.base_offset)),
                    limit,
                    note,
                )
            }
            None => {
                let topics = self.topics.candidates(pattern);
                let written =
                    topics.filter(|(name, topic)| topic.last_log_index >= first && pattern.includes(name));
                let runs = written.map(|(name, topic)| (name, topic.growing_runs(first)));
                collect_entries(merge(runs.collect()), limit, note)
            }
        };
        MatchingLookup::Here {
            entries,
            next: next.unwrap_or(end.max(from)),
        }
    }
}

impl SegmentContents {
    /// Finds up to `limit` log entries with records of matching topics, from the log index `from` on. Also returns the
    /// log index at which the next search starts.
    pub fn find_matching_entries(
        &self,
        pattern: &Pattern,
        from: u64,
        limit: usize,
    ) -> (Vec<MatchedEntry>, u64) {
        let tables = &self.tables;
        let runs = self
            .with_prefix(pattern.prefix())
            .filter(|listed| pattern.includes(&listed.name) && !crate::is_hidden(&listed.name))
            .map(|listed| (&listed.name, tables.runs_from(listed.range, from)));
        let (entries, next) = collect_entries(merge(runs.collect()), limit, |index| tables.entry_note(index));
        (entries, next.unwrap_or(tables.end_index()))
    }
}

/// A topic's records in one log entry: the log index, the topic, and the first offset.
type TopicRun = (u64, Arc<str>, u64);

/// Merges the runs of several topics in log order.
fn merge(mut topics: Vec<(&Arc<str>, impl Iterator<Item = Run>)>) -> impl Iterator<Item = TopicRun> {
    let ranked = |at: usize, run: Run| Reverse((run.log_index, at, run.base_offset));
    let firsts = topics
        .iter_mut()
        .enumerate()
        .filter_map(|(at, (_, runs))| Some(ranked(at, runs.next()?)));
    let mut next: BinaryHeap<_> = firsts.collect();
    std::iter::from_fn(move || {
        let Reverse((log_index, at, base_offset)) = next.pop()?;
        let (name, runs) = &mut topics[at];
        next.extend(runs.next().map(|run| ranked(at, run)));
        Some((log_index, name.clone(), base_offset))
    })
}

/// Collects up to `limit` log entries from `runs`. Returns `(entries, log index at which to continue)`. The index is
/// `None` if `runs` is exhausted.
fn collect_entries(
    runs: impl Iterator<Item = TopicRun>,
    limit: usize,
    note: impl Fn(u64) -> Option<EntryNote>,
) -> (Vec<MatchedEntry>, Option<u64>) {
    let (mut entries, mut next) = (Vec::<MatchedEntry>::new(), None);
    for (log_index, topic, base_offset) in runs {
        let is_full = entries.len() == limit;
        match entries.last_mut() {
            Some(last) if last.note.log_index == log_index => last.topics.push((topic, base_offset)),
            last if is_full => {
                next = last.map(|last| last.note.log_index + 1);
                break;
            }
            _ => entries.extend(note(log_index).map(|note| MatchedEntry {
                note,
                topics: vec![(topic, base_offset)],
            })),
        }
    }
    for entry in &mut entries {
        entry.topics.sort_unstable();
    }
    (entries, next)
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

    /// For each log entry: its log index, and its matching topics with their first offsets.
    type MatchesByEntry = Vec<(u64, Vec<(Arc<str>, u64)>)>;

    /// Finds the matching entries by a scan of the whole log.
    fn matches_by_scan(log: &[Vec<usize>], pattern: &Pattern) -> MatchesByEntry {
        let mut ends = [0; TOPICS.len()];
        let mut found = Vec::new();
        for (index, records) in (0..).zip(log) {
            let mut topics = Vec::new();
            for (topic, name) in TOPICS.iter().enumerate() {
                let count = records.iter().filter(|of| **of == topic).count() as u64;
                if count > 0 && pattern.includes(name) {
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
    fn matches_by_index(state: &State, pattern: &Pattern, from: u64, limit: usize) -> Vec<MatchedEntry> {
        let (mut all, mut at) = (Vec::new(), from);
        loop {
            let (entries, next) = match state.find_matching(pattern, at, limit) {
                MatchingLookup::Here { entries, next } => (entries, next),
                MatchingLookup::InSegment(tables) => tables
                    .unsaved
                    .expect("no segment is saved")
                    .find_matching_entries(pattern, at, limit),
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
                state.index.growing.recent = crate::index::RecentTopics::starting_at(u64::MAX);
            }
            let pattern = Pattern::new(pattern).expect("a valid pattern");
            let found: Vec<_> = matches_by_index(&state, &pattern, from, limit)
                .into_iter()
                .map(|matched| (matched.note.log_index, matched.topics))
                .collect();
            let expected: Vec<_> =
                matches_by_scan(&log, &pattern).into_iter().filter(|(index, _)| *index >= from).collect();
            prop_assert_eq!(&found, &expected);
            let records: u64 = log.iter().skip(usize::try_from(from).unwrap_or(0)).flatten()
                .filter(|topic| pattern.includes(TOPICS[**topic])).count() as u64;
            if state.index.segment_at(from).is_none() {
                prop_assert_eq!(state.matching_records(&pattern, from), Some(records));
            }
            prop_assert_eq!(state.matching_records(&pattern, 0), Some(scanned_records(&log, &pattern)));
        }
    }

    fn scanned_records(log: &[Vec<usize>], pattern: &Pattern) -> u64 {
        let all = log.iter().flatten();
        all.filter(|topic| pattern.includes(TOPICS[**topic])).count() as u64
    }
}
