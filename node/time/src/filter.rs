//! Selects the most precise of a peer's last probes, with the minimum-delay filter of NTP (RFC 5905, section 10).
//!
//! A probe measures how far the peer's clock is ahead of this node's clock. Each node reads its own clock:
//!
//! - `t1`: this node sends the probe.
//! - `t2`: the peer receives the probe.
//! - `t3`: the peer sends the answer.
//! - `t4`: this node receives the answer.
//!
//! The peer's clock is ahead by at least `t3 - t4` and at most `t2 - t1`. A fast probe gives a narrow interval, so it
//! is precise. With age, a probe becomes less precise, because the clocks drift apart.

use std::collections::VecDeque;

use crate::{Interval, MAX_RATE_PPB, SECOND, drift_offset_ns};

/// Maximum number of probes kept (RFC 5905: NSTAGE).
pub const MAX_PROBES: usize = 8;

/// Samples older than this are dropped, because clock drift makes them too imprecise.
const MAX_SAMPLE_AGE_NS: i64 = 30 * SECOND;

/// The clock offset measured by one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// When the answer arrived, by this node's monotonic clock.
    pub at_ns: i64,
    /// An interval that contains the other clock's offset at `at_ns`.
    pub offset: Interval,
    /// The round trip time, minus the time between the peer receiving the probe and sending its answer.
    pub delay_ns: i64,
}

/// The error for timestamps that contradict each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImpossibleTimestamps;

impl Sample {
    /// Computes a sample from the four timestamps of a probe. Fails if they contradict each other, for example if the
    /// answer arrived before the probe was sent.
    pub fn from_timestamps(t1: i64, t2: i64, t3: i64, t4: i64) -> Result<Self, ImpossibleTimestamps> {
        let (took, elsewhere) = (t4.saturating_sub(t1), t3.saturating_sub(t2));
        // Allow the peer's processing time to exceed the round trip time slightly. The two clocks can run at different
        // rates, or count only whole microseconds.
        let slack = 1_000 + drift_offset_ns(took, MAX_RATE_PPB);
        if took < 0 || elsewhere < 0 || elsewhere > took.saturating_add(slack) {
            return Err(ImpossibleTimestamps);
        }
        let (lo, hi) = (t3.saturating_sub(t4), t2.saturating_sub(t1));
        Ok(Self {
            at_ns: t4,
            offset: Interval::new(lo.min(hi), hi.max(lo)).widened(slack),
            delay_ns: (took - elsewhere).max(0),
        })
    }

    /// Returns the offset interval at the later time `now_ns`. The interval is widened by the possible drift since the
    /// sample was taken.
    pub fn offset_at(&self, now_ns: i64, rate_ppb: Interval) -> Interval {
        self.offset
            .widened_by_drift((now_ns - self.at_ns).max(0), rate_ppb)
    }
}

/// The last [`MAX_PROBES`] probes of one peer.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    samples: VecDeque<Sample>,
}

impl Filter {
    /// Adds a sample. If it contradicts the earlier samples, a clock has jumped. In that case, drops the earlier
    /// samples and returns `false`.
    pub fn push(&mut self, sample: Sample, rate_ppb: Interval) -> bool {
        while self
            .samples
            .front()
            .is_some_and(|old| sample.at_ns - old.at_ns > MAX_SAMPLE_AGE_NS)
        {
            self.samples.pop_front();
        }
        let fits = self
            .samples
            .iter()
            .all(|old| old.offset_at(sample.at_ns, rate_ppb).overlaps(sample.offset));
        if !fits {
            self.samples.clear();
        }
        if self.samples.len() == MAX_PROBES {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        fits
    }

    /// Returns the sample with the narrowest offset interval at `now_ns`.
    pub fn best(&self, now_ns: i64, rate_ppb: Interval) -> Option<&Sample> {
        self.samples
            .iter()
            .rev()
            .min_by_key(|sample| sample.offset_at(now_ns, rate_ppb).radius())
    }

    pub fn len(&self) -> usize {
        self.samples.len()
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    pub fn clear(&mut self) {
        self.samples.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MS, US};

    const RATE: Interval = Interval {
        lo: -10_000,
        hi: 10_000,
    };

    #[test]
    fn the_interval_contains_the_offset_however_the_delay_is_split() {
        // The other clock is 500 µs ahead. The network takes 100 µs in total, and the peer takes 7 µs to answer.
        for there_us in [0, 1, 50, 99, 100] {
            let t1 = 1_000_000 * US;
            let t2 = t1 + (there_us + 500) * US;
            let t3 = t2 + 7 * US;
            let t4 = t1 + 107 * US;
            let sample = Sample::from_timestamps(t1, t2, t3, t4).unwrap();
            assert!(sample.offset.contains(500 * US), "{there_us}: {sample:?}");
            assert_eq!(sample.delay_ns, 100 * US);
            assert!(sample.offset.radius() <= 53 * US);
        }
    }

    #[test]
    fn impossible_timestamps_are_refused() {
        assert_eq!(Sample::from_timestamps(100, 0, 0, 99), Err(ImpossibleTimestamps));
        assert_eq!(
            Sample::from_timestamps(0, 9_000, 8_000, 100 * US),
            Err(ImpossibleTimestamps)
        );
        assert_eq!(
            Sample::from_timestamps(0, 0, 5 * MS, MS),
            Err(ImpossibleTimestamps)
        );
        assert_eq!(
            Sample::from_timestamps(i64::MIN, i64::MAX, i64::MIN, i64::MAX),
            Err(ImpossibleTimestamps)
        );
    }

    #[test]
    fn an_outlier_changes_nothing_while_a_fast_sample_is_young() {
        let mut filter = Filter::default();
        assert!(filter.push(
            Sample::from_timestamps(0, 10 * US, 10 * US, 20 * US).unwrap(),
            RATE
        ));
        // The answer took 80 ms, so this sample is imprecise.
        let late =
            Sample::from_timestamps(200 * MS, 200 * MS + 10 * US, 200 * MS + 10 * US, 280 * MS).unwrap();
        assert!(filter.push(late, RATE));
        let best = filter.best(280 * MS, RATE).unwrap();
        assert_eq!(best.delay_ns, 20 * US);
        // This sample is newer, but its delay is twice that of the first one. So the first one is still the best.
        let fresh = Sample::from_timestamps(
            400 * MS,
            400 * MS + 20 * US,
            400 * MS + 20 * US,
            400 * MS + 40 * US,
        )
        .unwrap();
        assert!(filter.push(fresh, RATE));
        assert_eq!(filter.best(400 * MS + 40 * US, RATE).unwrap().delay_ns, 20 * US);
        assert_eq!(filter.best(5_000 * MS, RATE).unwrap().delay_ns, 20 * US);
    }

    #[test]
    fn a_clock_jump_drops_the_earlier_samples() {
        let mut filter = Filter::default();
        for k in 0..5 {
            let t1 = k * 100 * MS;
            assert!(filter.push(
                Sample::from_timestamps(t1, t1 + 10 * US, t1 + 10 * US, t1 + 20 * US).unwrap(),
                RATE
            ));
        }
        let t1 = 600 * MS;
        let jumped = Sample::from_timestamps(t1, t1 + 3 * MS, t1 + 3 * MS, t1 + 20 * US).unwrap();
        assert!(!filter.push(jumped, RATE));
        assert_eq!(filter.len(), 1);
    }

    #[test]
    fn only_eight_samples_are_kept() {
        let mut filter = Filter::default();
        for k in 0..50 {
            let t1 = k * 100 * MS;
            filter.push(
                Sample::from_timestamps(t1, t1 + 10 * US, t1 + 10 * US, t1 + 20 * US).unwrap(),
                RATE,
            );
        }
        assert_eq!(filter.len(), MAX_PROBES);
    }
}
