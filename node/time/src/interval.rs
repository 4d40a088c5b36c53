//! A value that is not known exactly, but lies between two bounds. It is a time in nanoseconds or a rate in parts per
//! 10⁹.

use crate::drift_offset_ns;

/// The closed interval from `lo` to `hi`. `lo ≤ hi`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    pub lo: i64,
    pub hi: i64,
}

impl Interval {
    /// Returns the interval from `lo` to `hi`.
    ///
    /// # Panics
    /// If `lo` is above `hi`.
    pub fn new(lo: i64, hi: i64) -> Self {
        assert!(lo <= hi, "an interval from {lo} to {hi}");
        Self { lo, hi }
    }

    /// Returns `value ± radius`.
    pub fn around(value: i64, radius: i64) -> Self {
        Self::new(value.saturating_sub(radius), value.saturating_add(radius))
    }

    pub fn middle(self) -> i64 {
        self.lo.midpoint(self.hi)
    }

    /// Returns half the width of the interval, rounded up.
    pub fn radius(self) -> i64 {
        self.hi.saturating_sub(self.lo).saturating_add(1) / 2
    }

    /// Returns the largest absolute value in the interval.
    pub fn max_abs(self) -> i64 {
        self.hi.saturating_abs().max(self.lo.saturating_abs())
    }

    pub fn contains(self, value: i64) -> bool {
        self.lo <= value && value <= self.hi
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.lo <= other.hi && other.lo <= self.hi
    }

    #[must_use]
    pub fn shifted(self, by: i64) -> Self {
        Self::new(self.lo.saturating_add(by), self.hi.saturating_add(by))
    }

    #[must_use]
    pub fn widened(self, by: i64) -> Self {
        Self::new(self.lo.saturating_sub(by), self.hi.saturating_add(by))
    }

    /// Widens the interval by the possible drift during `age_ns`. The drift rate is unknown, but lies within
    /// `rate_ppb`.
    #[must_use]
    pub fn widened_by_drift(self, age_ns: i64, rate_ppb: Self) -> Self {
        Self::new(
            self.lo.saturating_add(drift_offset_ns(age_ns, rate_ppb.lo)),
            self.hi.saturating_add(drift_offset_ns(age_ns, rate_ppb.hi)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_grows_with_age_by_the_uncertainty_of_the_rate() {
        let rate = Interval::new(-1_000, 3_000);
        let aged = Interval::new(-10, 10).widened_by_drift(1_000_000_000, rate);
        assert_eq!(aged, Interval::new(-1_010, 3_010));
        assert_eq!(
            (aged.middle(), aged.radius(), aged.max_abs()),
            (1_000, 2_010, 3_010)
        );
    }

    #[test]
    fn the_largest_and_smallest_times_do_not_overflow() {
        let all = Interval::new(i64::MIN, i64::MAX);
        assert_eq!(all.widened(1), all);
        assert!(all.radius() >= i64::MAX / 2);
        assert_eq!(Interval::around(i64::MAX, 5).hi, i64::MAX);
    }
}
