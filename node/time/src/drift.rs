//! Measures how much faster or slower a peer's clock runs than this node's clock, over the last minute. The results are
//! an estimate of the rate, and an interval that contains the true rate.

use std::collections::VecDeque;

use crate::{Interval, MAX_RATE_PPB, MAX_WANDER_PPB, SECOND, filter::Sample};

/// Maximum number of samples kept.
pub const MAX_SAMPLES: usize = 64;
/// Samples older than this are dropped.
const MAX_SAMPLE_AGE_NS: i64 = 64 * SECOND;
/// The minimum time between two samples.
pub const MIN_SAMPLE_SPACING_NS: i64 = SECOND;
/// The minimum number of samples for a least-squares line.
const MIN_SAMPLES: usize = 4;
const ALL_RATES_PPB: Interval = Interval {
    lo: -MAX_RATE_PPB,
    hi: MAX_RATE_PPB,
};

/// The rate of one peer's clock relative to this clock.
#[derive(Clone, Debug)]
pub struct Drift {
    samples: VecDeque<Sample>,
    /// An interval that contains the mean rate since the oldest sample.
    mean_ppb: Interval,
}

impl Default for Drift {
    fn default() -> Self {
        Self {
            samples: VecDeque::new(),
            mean_ppb: ALL_RATES_PPB,
        }
    }
}

impl Drift {
    /// Adds a sample, unless the last one is less than [`MIN_SAMPLE_SPACING_NS`] old. If the sample shows that the clock's rate
    /// has changed, drops all older samples and returns `false`.
    pub fn push(&mut self, sample: Sample) -> bool {
        if self
            .samples
            .back()
            .is_some_and(|last| sample.at_ns - last.at_ns < MIN_SAMPLE_SPACING_NS)
        {
            return true;
        }
        self.drop_samples_before(sample.at_ns);
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        if let Some(mean_ppb) = rate_bounds(&self.samples) {
            self.mean_ppb = mean_ppb;
            return true;
        }
        self.clear();
        self.samples.push_back(sample);
        false
    }

    /// Drops the samples that are more than `MAX_SAMPLE_AGE_NS` old at `now_ns`. They could reflect an outdated clock
    /// rate.
    pub fn drop_samples_before(&mut self, now_ns: i64) {
        let before = self.samples.len();
        while self
            .samples
            .front()
            .is_some_and(|old| now_ns - old.at_ns > MAX_SAMPLE_AGE_NS)
        {
            self.samples.pop_front();
        }
        if self.samples.len() < before {
            self.mean_ppb = rate_bounds(&self.samples).unwrap_or(ALL_RATES_PPB);
        }
    }

    /// Returns an interval that contains the current rate, in parts per 10⁹.
    pub fn rate_ppb(&self) -> Interval {
        let wide = self.mean_ppb.widened(MAX_WANDER_PPB);
        Interval::new(
            wide.lo.clamp(ALL_RATES_PPB.lo, ALL_RATES_PPB.hi),
            wide.hi.clamp(ALL_RATES_PPB.lo, ALL_RATES_PPB.hi),
        )
    }

    /// Returns the least-squares estimate of the rate, once there are enough samples.
    pub fn slope_ppb(&self) -> Option<i64> {
        if self.samples.len() < MIN_SAMPLES {
            return None;
        }
        let slope = least_squares(&self.samples)?;
        Some(slope.clamp(self.mean_ppb.lo, self.mean_ppb.hi))
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

fn rate_bounds(samples: &VecDeque<Sample>) -> Option<Interval> {
    let (mut lo, mut hi) = (ALL_RATES_PPB.lo, ALL_RATES_PPB.hi);
    for (place, later) in samples.iter().enumerate() {
        for earlier in samples.iter().take(place) {
            let span_ns = later.at_ns - earlier.at_ns;
            lo = lo.max(rate_ppb(
                later.offset.lo.saturating_sub(earlier.offset.hi),
                span_ns,
            ));
            hi = hi.min(rate_ppb(later.offset.hi.saturating_sub(earlier.offset.lo), span_ns) + 1);
        }
    }
    // Accept a `lo` that is slightly above `hi`. Rounding or a slow change of the rate can cause this.
    (lo - hi <= 2 * MAX_WANDER_PPB).then(|| Interval::new(lo.min(hi), hi.max(lo)))
}

fn rate_ppb(moved_ns: i64, span_ns: i64) -> i64 {
    let rate = i128::from(moved_ns) * 1_000_000_000 / i128::from(span_ns.max(1));
    i64::try_from(rate.clamp(i128::from(ALL_RATES_PPB.lo), i128::from(ALL_RATES_PPB.hi))).unwrap_or(0)
}

#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "a minute in nanoseconds and a rate are far below 2^53"
)]
fn least_squares(samples: &VecDeque<Sample>) -> Option<i64> {
    let first = samples.front()?;
    let points = samples.iter().map(|sample| {
        (
            (sample.at_ns - first.at_ns) as f64,
            sample.offset.middle().saturating_sub(first.offset.middle()) as f64,
        )
    });
    let count = samples.len() as f64;
    let (sum_x, sum_y) = points.clone().fold((0.0, 0.0), |(a, b), (x, y)| (a + x, b + y));
    let (mean_x, mean_y) = (sum_x / count, sum_y / count);
    let (along, spread) = points.fold((0.0, 0.0), |(along, spread), (x, y)| {
        let dx = x - mean_x;
        (along + dx * (y - mean_y), spread + dx * dx)
    });
    (spread > 0.0).then(|| (along / spread * 1e9).round() as i64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{US, drift_offset_ns};

    fn sample(second: i64, rate_ppb: i64, error_ns: i64) -> Sample {
        let at_ns = second * SECOND;
        Sample {
            at_ns,
            offset: Interval::around(7 * SECOND + drift_offset_ns(at_ns, rate_ppb) + error_ns, 20 * US),
            delay_ns: 40 * US,
        }
    }

    #[test]
    fn the_rate_is_unknown_before_the_first_samples() {
        let mut drift = Drift::default();
        assert_eq!((drift.slope_ppb(), drift.rate_ppb()), (None, ALL_RATES_PPB));
        drift.push(sample(0, 0, 0));
        assert_eq!((drift.slope_ppb(), drift.rate_ppb()), (None, ALL_RATES_PPB));
    }

    #[test]
    fn a_changed_rate_is_detected_and_measured_again() {
        let mut drift = Drift::default();
        for s in 0..60 {
            assert!(drift.push(sample(s, 30_000, 0)));
        }
        assert!((drift.slope_ppb().unwrap() - 30_000).abs() < 100);
        // From this sample on, the offset grows by 400 µs a second (400 ppm). That is far more than the uncertainty of
        // 20 µs.
        let mut bent = sample(61, 30_000, 400 * US);
        assert!(!drift.push(bent));
        assert_eq!(drift.rate_ppb(), ALL_RATES_PPB);
        for s in 62..70 {
            bent = sample(s, 430_000, -24_000 * US);
            drift.push(bent);
        }
        assert!((drift.slope_ppb().unwrap() - 430_000).abs() < 100);
    }

    #[test]
    fn samples_close_together_count_once() {
        let mut drift = Drift::default();
        for k in 0..1_000 {
            let mut one = sample(0, 0, 0);
            one.at_ns = k * SECOND / 10;
            drift.push(one);
        }
        assert!(drift.samples.len() <= MAX_SAMPLES);
        assert!(drift.samples.len() > MAX_SAMPLES - 4);
    }

    /// Regression: after an hour without answers, the mean rate over that hour was used as the current rate.
    #[test]
    fn the_rate_is_unknown_after_a_long_silence() {
        let mut drift = Drift::default();
        for s in 0..60 {
            drift.push(sample(s, 0, 0));
        }
        drift.drop_samples_before(4_000 * SECOND);
        assert_eq!(drift.rate_ppb(), ALL_RATES_PPB);
        drift.push(sample(4_000, 3_000, 0));
        assert_eq!(drift.rate_ppb(), ALL_RATES_PPB);
    }

    proptest! {
        #[test]
        fn the_interval_contains_the_rate_whatever_the_errors(
            rate_ppb in -1_000_000_i64..1_000_000,
            errors in proptest::collection::vec(-20_000_i64..=20_000, 2..80),
        ) {
            let mut drift = Drift::default();
            for (s, error_ns) in errors.iter().enumerate() {
                prop_assert!(drift.push(sample(i64::try_from(s).unwrap(), rate_ppb, *error_ns)));
            }
            prop_assert!(drift.rate_ppb().contains(rate_ppb), "{:?} does not contain {rate_ppb}", drift.rate_ppb());
            if errors.len() > 30 {
                prop_assert!(drift.rate_ppb().radius() <= MAX_WANDER_PPB + 2_000);
                prop_assert!((drift.slope_ppb().unwrap() - rate_ppb).abs() <= 2_000);
            }
        }
    }
}
