//! Finds when jobs of one name became slower or faster in the last day. Divides the day into *levels*: time ranges
//! whose run times differ by more than chance.
//!
//! The method is binary segmentation. The day is split where the two sides differ most, and each side is split again in
//! the same way. Neighbours are then merged unless their means are several standard errors apart.

use std::{iter::Sum, ops::Add};

use wiber_protocol::job::{Durations, FIGURE_SERIES, NameFigures};

use crate::words::as_float;

/// The minimum number of attempts for a meaningful mean.
pub(super) const MIN_ATTEMPTS: u64 = 5;
/// The mean run time must change by at least this factor to count as a new level.
pub(super) const MIN_LEVEL_RATIO: f64 = 1.5;
/// A change in the mean run time counts only if it is at least this many standard errors. The threshold is high to
/// avoid false positives: the search runs many tests, one for each job name and point in time.
const MIN_STANDARD_ERRORS: f64 = 4.0;
/// The standard deviation is assumed to be at least this fraction of the mean. With only a few attempts, the measured
/// deviation can be too small by chance.
const MIN_DEVIATION: f64 = 0.3;

/// The running-time statistics of a set of finished attempts.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) ran: Durations,
    pub(super) failed: u64,
    /// An upper bound for the sum of the squared times: each bucket's sum times its maximum.
    squares: f64,
}

impl Sample {
    pub(super) fn mean(self) -> f64 {
        (as_float(self.ran.sum_ms) / as_float(self.ran.count)).max(1.0)
    }

    fn variance(self) -> f64 {
        (self.squares / as_float(self.ran.count) - self.mean().powi(2))
            .max((MIN_DEVIATION * self.mean()).powi(2))
    }

    /// Returns whether the two means differ by more than chance. Uses the larger variance for both samples, because a
    /// small sample can miss the rare long jobs.
    pub(super) fn differs_from(self, other: Self) -> bool {
        let (low, high) = (self.mean().min(other.mean()), self.mean().max(other.mean()));
        let variance = self.variance().max(other.variance());
        let error = (variance / as_float(self.ran.count) + variance / as_float(other.ran.count)).sqrt();
        high >= low * MIN_LEVEL_RATIO && high - low >= error * MIN_STANDARD_ERRORS
    }
}

impl Add for Sample {
    type Output = Self;

    fn add(mut self, other: Self) -> Self {
        self.ran.merge(other.ran);
        self.failed += other.failed;
        self.squares += other.squares;
        self
    }
}

impl Sum for Sample {
    fn sum<I: Iterator<Item = Self>>(samples: I) -> Self {
        samples.fold(Self::default(), Self::add)
    }
}

/// A time bucket that contains at least one finished attempt.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) start_ms: i64,
    pub(super) end_ms: i64,
    pub(super) sample: Sample,
}

/// Consecutive periods with about the same running time.
pub(super) struct Level {
    pub(super) first: Period,
    pub(super) last: Period,
    pub(super) all: Sample,
}

impl Level {
    pub(super) fn mean(&self) -> f64 {
        self.sample_without_outliers().mean()
    }

    /// Returns the statistics of this level (a period in which the run time was steady). Omits the first and last time
    /// buckets if they are outliers, because they can include attempts from outside the period.
    pub(super) fn sample_without_outliers(&self) -> Sample {
        let mut kept = self.all;
        for edge in [self.last.sample, self.first.sample] {
            if kept.ran.count >= edge.ran.count + MIN_ATTEMPTS {
                let mut rest = kept;
                rest.ran.count -= edge.ran.count;
                rest.ran.sum_ms = rest.ran.sum_ms.saturating_sub(edge.ran.sum_ms);
                rest.squares -= edge.squares;
                if !(0.9..1.1).contains(&(edge.mean() / rest.mean())) {
                    kept = rest;
                }
            }
        }
        kept
    }

    pub(super) fn is_one_period(&self) -> bool {
        self.first.start_ms == self.last.start_ms
    }

    pub(super) fn lasted_ms(&self) -> i64 {
        self.last.end_ms - self.first.start_ms
    }
}

/// Joins the job name's three series of time buckets into one list of periods, oldest first. The series overlap and
/// have different bucket lengths. Each attempt is counted only once, in the shortest available bucket.
pub(super) fn periods(name: &NameFigures, now_ms: i64) -> Vec<Period> {
    let mut periods = Vec::<Period>::new();
    for (at, buckets) in name.series.iter().enumerate().rev() {
        let finer = FIGURE_SERIES[..at].last();
        let until_ms = finer.map_or(i64::MAX, |(step_ms, count)| {
            now_ms - (step_ms * (count - 1)).cast_signed()
        });
        let wanted = periods.last().map_or(i64::MIN, |last| last.end_ms)..until_ms;
        let buckets = buckets
            .iter()
            .filter(|of| of.ran.count > 0 && wanted.contains(&of.at_ms));
        periods.extend(buckets.map(|of| Period {
            start_ms: of.at_ms,
            end_ms: of.at_ms + FIGURE_SERIES[at].0.cast_signed(),
            sample: Sample {
                ran: of.ran,
                failed: of.failed,
                squares: as_float(of.ran.sum_ms) * as_float(of.ran.max_ms),
            },
        }));
    }
    periods
}

pub(super) fn divide_into_levels(periods: &[Period]) -> Vec<Level> {
    if periods.len() < 2 {
        return periods
            .iter()
            .map(|&only| Level {
                first: only,
                last: only,
                all: only.sample,
            })
            .collect();
    }
    let (earlier, later) = periods.split_at(sharpest_change(periods));
    let mut levels = divide_into_levels(earlier);
    for mut level in divide_into_levels(later) {
        while let Some(before) = levels.pop_if(|before| {
            !before
                .sample_without_outliers()
                .differs_from(level.sample_without_outliers())
        }) {
            (level.first, level.all) = (before.first, before.all + level.all);
        }
        levels.push(level);
    }
    levels
}

/// Returns the best index for splitting `periods` in two: the split with the least squared error. Compares the
/// logarithms of the means, so that a single long job cannot decide the split.
fn sharpest_change(periods: &[Period]) -> usize {
    let values: Vec<_> = periods.iter().map(|of| of.sample.mean().ln()).collect();
    let mean = values.iter().sum::<f64>() / as_float(values.len());
    let (mut excess, mut best) = (0.0, (1e-9, values.len() / 2));
    for (at, value) in (1..values.len()).zip(&values) {
        excess += value - mean;
        let gain = excess * excess / as_float(at * (values.len() - at));
        if gain > best.0 {
            best = (gain, at);
        }
    }
    best.1
}
