//! Decides whether a series of samples keeps growing.
//!
//! Disk and memory use follow a sawtooth pattern, and a cache or an allocator can step up once. Neither is a leak. So
//! the samples are divided into three periods, and a series counts as growing only if the median rises from each period
//! to the next.

/// The medians of three periods of equal length.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeriodMedians(pub(super) [u64; 3]);

impl PeriodMedians {
    /// Returns `None` if there are fewer than three samples.
    pub(super) fn from_samples(samples: &[u64]) -> Option<Self> {
        let length = samples.len() / 3;
        let median = |third: usize| {
            let mut period = samples[third * length..][..length].to_vec();
            period.sort_unstable();
            period.get(length / 2).copied()
        };
        Some(Self([median(0)?, median(1)?, median(2)?]))
    }

    /// Returns whether the median has risen by more than `tolerance` from the first period to the third, and by more
    /// than a quarter of `tolerance` from each period to the next.
    pub(super) fn keeps_growing(self, tolerance: u64) -> bool {
        let [first, second, third] = self.0;
        third > first + tolerance && second > first + tolerance / 4 && third > second + tolerance / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeps_growing(sample: impl Fn(u64) -> u64) -> bool {
        let samples: Vec<u64> = (0..600).map(sample).collect();
        PeriodMedians::from_samples(&samples).unwrap().keeps_growing(20)
    }

    #[test]
    fn a_slow_leak_is_found_below_a_saw_and_in_steps() {
        assert!(keeps_growing(|at| 1_000 + at / 10));
        assert!(keeps_growing(|at| 1_000 + at / 10 + at % 20 * 50));
        assert!(keeps_growing(|at| 1_000 + at / 150 * 30));
    }

    #[test]
    fn a_saw_a_spike_and_a_single_step_are_no_leak() {
        assert!(!keeps_growing(|at| 1_000 + at % 20 * 50));
        assert!(!keeps_growing(|at| if at > 590 { 9_000 } else { 1_000 }));
        assert!(!keeps_growing(|at| if at > 250 { 1_100 } else { 1_000 }));
        assert!(!keeps_growing(|at| 1_000 + at / 100));
        assert!(PeriodMedians::from_samples(&[1, 2]).is_none());
    }
}
