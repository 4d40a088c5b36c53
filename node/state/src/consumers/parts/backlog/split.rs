//! Tracks how far the backlog is sorted into lanes, so that a change of the lanes neither repeats nor skips a job.
//!
//! Within a key, and so within a lane, the jobs of a priority are reached in their order. So one offset for each lane and priority
//! says which ones wait. When the lanes change, these offsets stay as an [`Earlier`] split, and the backlog is sorted again.

use std::collections::BTreeMap;

use wiber_protocol::{codec::Compact, lanes::lane_of, wire};

use crate::{
    consumers::job::LaneId,
    mutant::{self, Mutant},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct Sorting {
    /// Whether the consumer has yet to sort something.
    pub is_behind: bool,
    /// Whether no job may start until the sorting has caught up.
    pub holds_jobs: bool,
    /// Whether no worker has asked for a job since the filter was set. Until then nothing is skipped, so a typo can be corrected.
    pub awaits_worker: bool,
    /// The topic's index of lanes has the records below this offset.
    pub indexed_to: u64,
    /// After a change, the offsets from which the pending records and the free keys are not in their new lanes.
    pub pending_from: Option<u64>,
    pub keys_from: Option<u64>,
    /// After a change, the offset from which the records behind the search are not in their new lanes, and about how many
    /// jobs these are.
    pub again_from: Option<u64>,
    pub unsorted: i64,
    /// Whether `unsorted` was counted with an earlier filter.
    pub has_new_filter: bool,
    /// The positions of earlier lanes: at most one split for each number of parts.
    pub earlier: Vec<Earlier>,
    /// No job in a backlog has a lower offset.
    pub low: u64,
    /// The time of the next review, and the lane at which it goes on.
    pub review: Option<(u64, LaneId)>,
}

/// How far the lanes of an earlier setting had come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Earlier {
    pub parts: u64,
    /// The position of each lane and priority. Lanes are identified by a hash, so that an erased key does not survive here.
    pub from: BTreeMap<(u64, u64), u64>,
    /// The position of all lanes that are not in `from`.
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

impl Earlier {
    fn reach(&self, hash: (u64, u64)) -> u64 {
        self.from.get(&hash).copied().unwrap_or(self.end)
    }
}

impl Sorting {
    /// Returns the offset below which earlier lanes have reached all records of a key and a priority.
    pub(super) fn reached_earlier(&self, key: Option<&str>, priority: i8) -> u64 {
        let splits = self
            .earlier
            .iter()
            .filter(|_| !mutant::is_broken(Mutant::NewLanesRepeatJobs));
        splits
            .map(|split| split.reach(hash_of(lane_of(key, split.parts), priority)))
            .max()
            .unwrap_or(0)
    }

    pub(super) fn remember(&mut self, mut split: Earlier) {
        if let Some(older) = self
            .earlier
            .extract_if(.., |older| older.parts == split.parts)
            .next()
        {
            let hashes = split.from.keys().chain(older.from.keys());
            let from = hashes.map(|hash| (*hash, split.reach(*hash).max(older.reach(*hash))));
            (split.from, split.end) = (from.collect(), split.end.max(older.end));
        }
        self.earlier.push(split);
    }
}

wire! { Compact:
    struct Sorting { is_behind, holds_jobs, awaits_worker, indexed_to, pending_from, keys_from, again_from, unsorted, has_new_filter, earlier, low, review }
    struct Earlier { parts, from, end }
}
