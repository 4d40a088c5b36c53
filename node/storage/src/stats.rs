//! The durations of the last flushes, with percentiles.

use crate::api::LogStats;

/// The number of flushes that the percentiles cover.
const PERCENTILE_WINDOW_FLUSHES: usize = 1024;

#[derive(Default)]
pub(crate) struct FlushTimes {
    /// The durations of the last flushes in microseconds, in no fixed order. When the list is full, each new duration
    /// replaces the oldest.
    recent_us: Vec<u64>,
    count: u64,
}

impl FlushTimes {
    pub(crate) fn add(&mut self, elapsed_us: u64) {
        let at = usize::try_from(self.count).map_or(0, |count| count % PERCENTILE_WINDOW_FLUSHES);
        self.count += 1;
        match self.recent_us.get_mut(at) {
            Some(slot) => *slot = elapsed_us,
            None => self.recent_us.push(elapsed_us),
        }
    }

    /// Returns the statistics of the flushes. The other fields are 0.
    pub(crate) fn summary(&self) -> LogStats {
        let mut sorted = self.recent_us.clone();
        sorted.sort_unstable();
        // Returns the given percentile: the shortest duration that `percent` % of the flushes do not exceed.
        let rank = |percent: usize| {
            let at = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
            sorted.get(at).copied().unwrap_or(0)
        };
        LogStats {
            fsync_count: self.count,
            fsync_p50_us: rank(50),
            fsync_p99_us: rank(99),
            fsync_max_us: rank(100),
            ..LogStats::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_only_the_newest_flushes() {
        let mut times = FlushTimes::default();
        assert_eq!(times.summary(), LogStats::default());
        for _ in 0..PERCENTILE_WINDOW_FLUSHES {
            times.add(1_000_000);
        }
        for us in 1..=1024 {
            times.add(us);
        }
        assert_eq!(
            times.summary(),
            LogStats {
                fsync_count: 2048,
                fsync_p50_us: 512,
                fsync_p99_us: 1014,
                fsync_max_us: 1024,
                ..LogStats::default()
            }
        );
    }
}
