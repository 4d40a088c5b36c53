//! Lists the features that a job can use, and all pairs of them. For each pair, `--pairs` tests both features on one
//! job.

use crate::dice::Dice;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Step,
    Join,
    Signal,
    Unique,
    Replace,
    Priority,
    Order,
    HeldKeys,
    Timeout,
    /// `max_running`, a rate, and children that keep no result.
    Limits,
    FullDisk,
    Cancel,
}

/// Two features, in the order that the test starts them.
pub(crate) type Pair = [Feature; 2];

/// This many consecutive seeds always cover every pair exactly once.
pub const SEEDS_FOR_ALL_PAIRS: u64 = 6;

impl Feature {
    const ALL: [Self; 12] = [
        Self::Step,
        Self::Join,
        Self::Signal,
        Self::Unique,
        Self::Replace,
        Self::Priority,
        Self::Order,
        Self::HeldKeys,
        Self::Timeout,
        Self::Limits,
        Self::FullDisk,
        Self::Cancel,
    ];

    /// Returns whether the feature needs order by key.
    pub(crate) fn is_ordered(self) -> bool {
        matches!(self, Self::Order | Self::HeldKeys)
    }

    /// Returns whether the feature can be used only from inside a job's running handler.
    pub(crate) fn needs_handler(self) -> bool {
        matches!(
            self,
            Self::Step | Self::Join | Self::Signal | Self::HeldKeys | Self::Timeout
        )
    }
}

/// Returns the pairs of features that `seed` tests, each in random order. A pair is not swapped if that would put
/// `FullDisk` or `Cancel` first, because no other feature could begin after them.
pub(crate) fn pairs_of(seed: u64) -> Vec<Pair> {
    let (dice, all) = (Dice::new(seed, "pairs", 0), Feature::ALL);
    let table = (0..all.len()).flat_map(|second| (0..second).map(move |first| [all[first], all[second]]));
    (0..)
        .zip(table)
        .filter(|(row, _)| row % SEEDS_FOR_ALL_PAIRS == seed % SEEDS_FOR_ALL_PAIRS)
        .map(|(_, mut pair)| {
            if !matches!(pair[1], Feature::FullDisk | Feature::Cancel) && dice.permille(500) {
                pair.reverse();
            }
            pair
        })
        .collect()
}
