//! Tracks how far the backlog is sorted into lanes, so that a change of the lanes neither repeats nor skips a job.
//!
//! A lane delivers the jobs of one priority in offset order. So one offset per lane and priority separates the
//! delivered jobs from the waiting jobs. A *split* is the division into lanes for one value of the setting `lanes`.
//! When that setting changes, the old offsets are saved as an [`OffsetsBeforeSplit`], and the backlog is sorted again.

use std::collections::BTreeMap;

use wiber_protocol::{codec::Compact, lanes::lane_of, wire};

use crate::{
    consumers::job::LaneId,
    mutant::{self, Mutant},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct LaneSorting {
    /// Whether the consumer still has jobs to sort into lanes.
    pub is_behind: bool,
    /// Whether jobs are held back until the backlog is sorted into lanes.
    pub holds_jobs: bool,
    /// Whether the filter has changed and no worker has asked for a job since. During that time, a user can correct a
    /// mistyped filter without missing jobs, because the sorting into lanes stops at the first record that the new
    /// filter excludes.
    pub awaits_worker: bool,
    /// The topic's lane index covers the records below this offset.
    pub indexed_to: u64,
    /// When the lanes change, jobs move to their new lanes gradually. `pending_from` is the offset of the next pending
    /// job to move. `keys_from` is the same for the first waiting jobs of unlocked keys.
    pub pending_from: Option<u64>,
    pub keys_from: Option<u64>,
    /// After a change of the lanes, the offset of the next backlog record to sort again. `unsorted` estimates how many
    /// jobs are left to sort.
    pub again_from: Option<u64>,
    pub unsorted: i64,
    /// Whether the filter has changed since `unsorted` was counted.
    pub has_new_filter: bool,
    /// The offsets that the lanes had reached under earlier values of the setting `lanes`. There is at most one element
    /// for each value.
    pub earlier: Vec<OffsetsBeforeSplit>,
    /// A lower bound for the offsets of all jobs in the lanes' backlogs.
    pub low: u64,
    /// The next recount of the lanes' backlogs: `(time in milliseconds, first lane to recount)`.
    pub review: Option<(u64, LaneId)>,
}

/// The offsets that the lanes had reached when the setting `lanes` changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OffsetsBeforeSplit {
    pub parts: u64,
    /// The offset that each lane had reached, for each priority. The map is indexed by a hash of lane name and
    /// priority. The name itself is not stored, because it is part of a record's key, and an erasure must be able to
    /// remove every copy of a key.
    pub from: BTreeMap<(u64, u64), u64>,
    /// The offset reached by every lane that is not listed in `from`.
    pub end: u64,
}

pub(super) fn hash_of(lane: &str, priority: i8) -> (u64, u64) {
    let hash = blake3::hash(lane.as_bytes());
    let (words, _) = hash.as_bytes().as_chunks();
    (
        u64::from_le_bytes(words[0]),
        u64::from_le_bytes(words[1]).wrapping_add_signed(priority.into()),
    )
}

impl OffsetsBeforeSplit {
    fn reached_offset(&self, hash: (u64, u64)) -> u64 {
        self.from.get(&hash).copied().unwrap_or(self.end)
    }
}

impl LaneSorting {
    /// Returns how far the lane of `key` had got for `priority` before the setting `lanes` was changed. The result is
    /// the highest offset reached under any earlier setting, or 0.
    pub(super) fn reached_earlier(&self, key: Option<&str>, priority: i8) -> u64 {
        let splits = self
            .earlier
            .iter()
            .filter(|_| !mutant::is_broken(Mutant::NewLanesRepeatJobs));
        splits
            .map(|split| split.reached_offset(hash_of(lane_of(key, split.parts), priority)))
            .max()
            .unwrap_or(0)
    }

    pub(super) fn add_earlier_split(&mut self, mut split: OffsetsBeforeSplit) {
        if let Some(older) = self
            .earlier
            .extract_if(.., |older| older.parts == split.parts)
            .next()
        {
            let hashes = split.from.keys().chain(older.from.keys());
            let from = hashes.map(|hash| {
                (
                    *hash,
                    split.reached_offset(*hash).max(older.reached_offset(*hash)),
                )
            });
            (split.from, split.end) = (from.collect(), split.end.max(older.end));
        }
        self.earlier.push(split);
    }
}

wire! { Compact:
    struct LaneSorting { is_behind, holds_jobs, awaits_worker, indexed_to, pending_from, keys_from, again_from, unsorted, has_new_filter, earlier, low, review }
    struct OffsetsBeforeSplit { parts, from, end }
}
