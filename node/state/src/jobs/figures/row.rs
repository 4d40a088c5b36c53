//! The statistics of one job name: three time series for the dashboard, and cumulative totals for Prometheus.

use wiber_protocol::{
    codec::Compact,
    job::{Bucket, FIGURE_SERIES},
    wire,
};

use crate::now::Now;

/// The upper bound of each histogram bin, in milliseconds.
pub const HISTOGRAM_BOUNDS_MS: [u64; 12] = [
    10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 3_600_000,
];

/// The cumulative totals of one job name, since its figures were first recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameTotals {
    pub all: Bucket,
    /// The histogram of waiting times: one count for each bound in [`HISTOGRAM_BOUNDS_MS`], without trailing zeros.
    /// `ran` is the same for run times.
    pub waited: Vec<u64>,
    pub ran: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Row {
    /// The replicated clock at the last event.
    pub(super) active_ms: u64,
    /// The three time series, each sorted by time. Despite its name, `at_ms` in these buckets holds the bucket's
    /// number: its start time divided by its length. This shortens the encoding.
    series: [Vec<Bucket>; 3],
    pub totals: NameTotals,
}

wire! { Compact:
    struct Row { active_ms, series, totals }
    struct NameTotals { all, waited, ran }
}

impl Row {
    pub(super) fn add(&mut self, event: &Bucket, now: Now) {
        self.active_ms = now.clock_ms;
        for (buckets, (length_ms, most)) in self.series.iter_mut().zip(FIGURE_SERIES) {
            bucket_at(buckets, (now.date_ms / length_ms).cast_signed(), most).merge(event);
        }
        let NameTotals { all, waited, ran } = &mut self.totals;
        all.merge(event);
        for (classes, duration) in [(waited, event.waited), (ran, event.ran)] {
            if duration.count > 0 {
                let class = HISTOGRAM_BOUNDS_MS.partition_point(|bound| *bound < duration.sum_ms);
                classes.resize(classes.len().max(class + 1), 0);
                classes[class] += 1;
            }
        }
    }

    /// Adds all figures of `other` to this row.
    pub(super) fn absorb(&mut self, other: &Self) {
        self.active_ms = self.active_ms.max(other.active_ms);
        for ((buckets, added), (_, most)) in self.series.iter_mut().zip(&other.series).zip(FIGURE_SERIES) {
            // Sort the buckets oldest first, so that a full series keeps the newest buckets of both rows.
            let mut both = [std::mem::take(buckets), added.clone()].concat();
            both.sort_by_key(|bucket| bucket.at_ms);
            for bucket in &both {
                bucket_at(buckets, bucket.at_ms, most).merge(bucket);
            }
        }
        let NameTotals { all, waited, ran } = &mut self.totals;
        all.merge(&other.totals.all);
        for (classes, added) in [(waited, &other.totals.waited), (ran, &other.totals.ran)] {
            classes.resize(classes.len().max(added.len()), 0);
            for (count, more) in classes.iter_mut().zip(added) {
                *count += more;
            }
        }
    }

    /// Returns the row's three time series, up to the bucket after the one for `date_ms`. The extra bucket is included
    /// because the caller's clock can be slightly behind.
    pub(crate) fn series(&self, date_ms: u64) -> [Vec<Bucket>; 3] {
        std::array::from_fn(|at| {
            let (length_ms, most) = FIGURE_SERIES[at];
            let next = date_ms / length_ms + 1;
            let mut buckets = self.series[at].clone();
            buckets
                .retain(|bucket| (next.saturating_sub(most)..=next).contains(&bucket.at_ms.cast_unsigned()));
            for bucket in &mut buckets {
                bucket.at_ms *= length_ms.cast_signed();
            }
            buckets
        })
    }

    /// Returns a generous estimate of the encoded size. A row's estimate never decreases.
    pub(super) fn bytes(&self) -> usize {
        192 + 36 * self.series.iter().map(Vec::len).sum::<usize>()
    }

    pub(super) fn is_consistent(&self) -> bool {
        let NameTotals { all, waited, ran } = &self.totals;
        [waited, ran].map(|classes| classes.iter().sum::<u64>()) == [all.waited.count, all.ran.count]
            && self.series.iter().zip(FIGURE_SERIES).all(|(buckets, (_, most))| {
                buckets.len() as u64 <= most && buckets.is_sorted_by(|a, b| a.at_ms < b.at_ms)
            })
    }
}

/// Returns the bucket `number`, and adds it if it is missing. If the series already has `most` buckets, first drops the
/// bucket farthest from `number`. No bucket is dropped just for being old, because a clock jump would then erase the
/// whole history.
fn bucket_at(buckets: &mut Vec<Bucket>, number: i64, most: u64) -> &mut Bucket {
    if let Some(at) = buckets.iter().rposition(|bucket| bucket.at_ms == number) {
        return &mut buckets[at];
    }
    if buckets.len() as u64 >= most {
        let last = buckets.len() - 1;
        let is_last_farther = buckets[last].at_ms - number > number - buckets[0].at_ms;
        buckets.remove(if is_last_farther { last } else { 0 });
    }
    let at = buckets.partition_point(|bucket| bucket.at_ms < number);
    buckets.insert(at, Bucket::default());
    buckets[at].at_ms = number;
    &mut buckets[at]
}
