//! Three cluster-wide limits that all consumers share: the number of pending jobs that could run, the number of
//! retrying jobs, and the bytes of workers' error texts.
//!
//! The limits exist because pending jobs and their errors use memory on every node. Each consumer has a small allowance
//! of pending jobs and errors, even when other consumers have used up the shared limit.

use std::collections::BTreeMap;

use crate::sorted::adjust_count;

/// The cluster's limit of pending records. At the limit, a consumer delivers new records only while it has fewer than
/// [`GUARANTEED_PENDING`] pending. From log format 4 on, the retrying jobs of groups do not count.
const MAX_PENDING: u64 = 1_000_000;
const GUARANTEED_PENDING: u64 = 1_000;
/// The cluster's limit of retrying jobs. At the limit, the groups with the most retrying jobs stop delivering new jobs.
/// At 1.5 times the limit, every group with at least [`GUARANTEED_PENDING`] retrying jobs also stops.
const MAX_RETRYING: u64 = 2_000_000;
/// The bucket width of the histogram that ranks groups by their number of retrying jobs. Numbers below `BUCKET_WIDTH`
/// have finer buckets, one for each power of two.
const BUCKET_WIDTH: u64 = 1_024;
/// Limit on the total size of pending jobs' error texts. At the limit, new texts are dropped. A text is still kept if a
/// dead letter needs it, or if its consumer stores less than `ASSURED_ERROR_BYTES` of them.
const MAX_ERROR_BYTES: u64 = 16 << 20;
const ASSURED_ERROR_BYTES: u64 = 4 << 10;

/// One consumer's use of the shared limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedLimitUsage {
    pub pending: u64,
    pub retrying: u64,
    /// The number of jobs that sleep or have just woken. When the cluster reaches its limit of sleeping jobs, further
    /// sleeps are refused, but deliveries continue.
    pub sleeping: u64,
    pub error_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TotalLimitUsage {
    sum: SharedLimitUsage,
    /// A histogram of the groups. The key is a rounded count of retrying jobs, and the value is the number of groups
    /// with that count.
    steps: BTreeMap<u64, usize>,
}

/// The remaining capacity under the limits that all consumers share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedCapacity {
    pending: u64,
    /// The maximum number of jobs that may await a retry in one group. At this limit, the group delivers only retries,
    /// and no new jobs.
    retrying: u64,
    /// Whether a lane (sub-queue) with few retrying jobs keeps delivering after its group has reached the `retrying`
    /// limit.
    spares_lanes: bool,
    has_error_bytes: bool,
}

/// What the limits that all consumers share mean for one consumer's lanes (sub-queues).
#[derive(Clone, Copy, Debug)]
pub(crate) struct LaneCapacity {
    /// Whether the consumer may deliver new jobs, as opposed to only retries.
    pub takes_new: bool,
    /// The number of the consumer's retrying jobs. `None` while that number is below the limit
    /// `SharedCapacity::retrying`.
    pub crowding: Option<u64>,
}

impl TotalLimitUsage {
    pub(crate) fn update(&mut self, old: SharedLimitUsage, new: SharedLimitUsage) {
        let sum = &mut self.sum;
        sum.pending = sum.pending + new.pending - old.pending;
        sum.retrying = sum.retrying + new.retrying - old.retrying;
        sum.sleeping = sum.sleeping + new.sleeping - old.sleeping;
        sum.error_bytes = sum.error_bytes + new.error_bytes - old.error_bytes;
        let [old, new] = [old, new].map(|load| match load.retrying {
            few @ 1..BUCKET_WIDTH => 1 << few.ilog2(),
            count => count / BUCKET_WIDTH * BUCKET_WIDTH,
        });
        for (steps, adds) in [(old, false), (new, true)] {
            if steps > 0 && old != new {
                adjust_count(&mut self.steps, &steps, adds);
            }
        }
    }

    pub(crate) fn sleeping(&self) -> u64 {
        self.sum.sleeping
    }

    pub(crate) fn remaining_capacity(&self) -> SharedCapacity {
        let most = || self.steps.last_key_value().map_or(1, |(count, _)| *count);
        SharedCapacity {
            pending: MAX_PENDING.saturating_sub(self.sum.pending),
            retrying: match self.sum.retrying {
                ..MAX_RETRYING => u64::MAX,
                all if all < MAX_RETRYING + MAX_RETRYING / 2 => most(),
                _ => most().min(GUARANTEED_PENDING),
            },
            spares_lanes: self.sum.retrying < MAX_RETRYING + MAX_RETRYING / 2,
            has_error_bytes: self.sum.error_bytes < MAX_ERROR_BYTES,
        }
    }
}

impl SharedCapacity {
    /// Returns how many more new records a consumer may deliver. Two limits apply: the consumer's own `max_pending`,
    /// and the limits that all consumers share. `load` is this consumer's current use of the shared limits.
    pub(crate) fn capacity_for_new_jobs(self, load: SharedLimitUsage, max_pending: u64) -> u64 {
        if load.retrying >= self.retrying {
            return 0;
        }
        let shared = self.pending.max(GUARANTEED_PENDING.saturating_sub(load.pending));
        max_pending.saturating_sub(load.pending).min(shared)
    }

    /// Like [`Self::capacity_for_new_jobs`], for a consumer that is split into lanes (sub-queues). If `spares_lanes` is
    /// set, reaching the limit on retrying jobs does not stop the whole consumer: lanes with few retrying jobs can
    /// still start new jobs.
    pub(crate) fn capacity_for_lanes(self, load: SharedLimitUsage, max_pending: u64) -> LaneCapacity {
        let retrying = if self.spares_lanes { 0 } else { load.retrying };
        LaneCapacity {
            takes_new: self.capacity_for_new_jobs(SharedLimitUsage { retrying, ..load }, max_pending) > 0,
            crowding: (load.retrying >= self.retrying).then_some(load.retrying),
        }
    }

    pub(crate) fn can_store_error(self, load: SharedLimitUsage) -> bool {
        self.has_error_bytes || load.error_bytes < ASSURED_ERROR_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_limit_only_the_group_with_the_most_retries_waits() {
        let load = |retrying| SharedLimitUsage {
            retrying,
            ..SharedLimitUsage::default()
        };
        let takes_new = |all: [u64; 3]| {
            let mut loads = TotalLimitUsage::default();
            for retrying in all {
                loads.update(load(0), load(retrying));
            }
            all.map(|retrying| {
                loads
                    .remaining_capacity()
                    .capacity_for_new_jobs(load(retrying), 10)
                    > 0
            })
        };
        assert_eq!(takes_new([1_400_000, 500_000, 9]), [true; 3]);
        assert_eq!(takes_new([1_400_000, 700_000, 9]), [false, true, true]);
        assert_eq!(takes_new([1_600_000, 1_500_000, 9]), [false, false, true]);
        let mut loads = TotalLimitUsage::default();
        (0..100_000).for_each(|_| loads.update(load(0), load(20)));
        assert_eq!(
            [1, 20].map(|own| loads.remaining_capacity().capacity_for_new_jobs(load(own), 10)),
            [10, 0]
        );
    }
}
