//! Finds records after cleaning has copied them to another place in the log.
//!
//! A record's *address* is the index of the log entry that first stored it. The address never changes. A *chunk* is a
//! log entry with copies of all live records in one range of addresses. These ranges do not overlap. So reading the
//! chunks in address order returns the records in their original order, wherever the chunks are in the log.

use std::{collections::BTreeMap, ops::RangeInclusive};

use wiber_protocol::{ids::LogId, upkeep::Chunk};

use crate::{Invariant, invariant::CheckResult, journal::Journaled};

/// The location of a chunk: a log entry with copies of the live records from a range of older entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkPlace {
    /// The range of original log entries whose live records the chunk contains.
    pub first_index: u64,
    pub last_index: u64,
    /// The index of the chunk's own log entry.
    pub entry: u64,
}

/// The locations of all chunks in the log.
#[derive(Clone, Debug, Default)]
pub struct Chunks {
    /// The first log entry that is not cleaned. Every live record of an earlier entry has been copied into a chunk.
    pub uncleaned: u64,
    pub(super) by_last_index: Journaled<u64, ChunkPlace>,
    /// The keys of `by_last_index`, by the chunk's own log entry.
    by_entry: BTreeMap<u64, u64>,
}

impl Chunks {
    pub(super) fn new(uncleaned: u64, by_last_index: Journaled<u64, ChunkPlace>) -> Self {
        Self {
            uncleaned,
            by_entry: by_last_index
                .values()
                .map(|chunk| (chunk.entry, chunk.last_index))
                .collect(),
            by_last_index,
        }
    }

    /// Returns whether any of these log entries is a chunk that is still in use.
    pub fn has_any_in(&self, entries: RangeInclusive<u64>) -> bool {
        self.by_entry.range(entries).next().is_some()
    }

    /// Returns how many of the log entries up to `last_entry` are chunks that are still in use.
    pub fn count_up_to(&self, last_entry: u64) -> usize {
        self.by_entry.range(..=last_entry).count()
    }

    /// Returns the chunks that cover the original log entries from `log_index` on, in the order of those entries.
    pub fn chunks_from(&self, log_index: u64) -> impl Iterator<Item = ChunkPlace> {
        self.by_last_index.range(log_index..).map(|(_, chunk)| *chunk)
    }

    /// Returns the chunk whose range of original log entries includes `log_index`.
    pub fn chunk_covering(&self, log_index: u64) -> Option<ChunkPlace> {
        self.chunks_from(log_index)
            .next()
            .filter(|chunk| chunk.first_index <= log_index)
    }

    /// Registers a chunk of copied records, stored in the log entry `entry`. Returns false if the chunk is outdated. To
    /// be valid, it must either continue the cleaning at `uncleaned`, or replace whole older chunks.
    pub(super) fn add(&mut self, chunk: &Chunk, entry: u64) -> bool {
        let Chunk {
            first_index,
            last_index,
            ..
        } = *chunk;
        let overlapped = self
            .chunks_from(first_index)
            .take_while(|old| old.first_index <= last_index);
        let overlapped: Vec<_> = overlapped.collect();
        let is_inside = |old: &ChunkPlace| first_index <= old.first_index && old.last_index <= last_index;
        let replaces = last_index < self.uncleaned && overlapped.iter().all(is_inside);
        if !(replaces || first_index == self.uncleaned) || !(first_index..entry).contains(&last_index) {
            return false;
        }
        for old in overlapped {
            self.by_last_index.remove(&old.last_index);
            self.by_entry.remove(&old.entry);
        }
        if !chunk.records.is_empty() {
            self.by_entry.insert(entry, last_index);
            self.by_last_index.insert(
                last_index,
                ChunkPlace {
                    first_index,
                    last_index,
                    entry,
                },
            );
        }
        self.uncleaned = self.uncleaned.max(last_index + 1);
        true
    }

    /// Forgets the log entries up to `last_index`, which contain no live records any more.
    pub(super) fn cut(&mut self, last_index: u64) {
        self.uncleaned = self.uncleaned.max(last_index + 1);
        for (_, key) in self.by_entry.extract_if(..=last_index, |_, _| true) {
            self.by_last_index.remove(&key);
        }
    }

    /// Checks that the chunks do not overlap, and that all are stored after `cut`, the last deleted log entry.
    pub(super) fn check(&self, cut: Option<LogId>) -> CheckResult {
        let edges = self
            .chunks_from(0)
            .flat_map(|chunk| [chunk.first_index, chunk.last_index + 1]);
        let mut entries = self
            .chunks_from(0)
            .map(|chunk| chunk.entry)
            .chain([self.uncleaned]);
        let are_kept = cut.is_none_or(|cut| entries.all(|entry| entry > cut.index));
        let is_indexed = self.by_entry == Self::new(0, self.by_last_index.clone()).by_entry;
        Invariant::Chunks.require(
            are_kept && is_indexed && edges.chain([self.uncleaned]).is_sorted(),
            &[],
        )
    }
}
