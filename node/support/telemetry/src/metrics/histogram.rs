//! A histogram of durations with fixed buckets. Recording takes two atomic additions and no lock.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use wiber_protocol::status::DurationSum;

use super::Page;

/// The inclusive upper bounds of the buckets. The smallest, 100 µs, is about one flush on a fast disk. The largest, 10
/// s, is twice the timeout of a publish.
const BUCKET_BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// The distribution of a duration since the process started.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The number of durations in each bucket, not cumulative. The last bucket has no upper bound.
    counts: [AtomicU64; BUCKET_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    pub fn record(&self, duration: Duration) {
        self.record_many(duration, 1);
    }

    /// Records the same duration `times` times.
    pub fn record_many(&self, duration: Duration, times: u64) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.counts[BUCKET_BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(times, Relaxed);
        self.sum_us.fetch_add(us.saturating_mul(times), Relaxed);
    }

    pub fn total(&self) -> DurationSum {
        DurationSum {
            count: self.counts.iter().map(|count| count.load(Relaxed)).sum(),
            sum_us: self.sum_us.load(Relaxed),
        }
    }

    /// Writes the samples `<name>_bucket`, `<name>_sum` and `<name>_count`, in seconds.
    pub fn render(&self, page: &mut Page, name: &str, labels: &[(&str, &str)]) {
        let seconds = |us| Duration::from_micros(us).as_secs_f64().to_string();
        let bounds = BUCKET_BOUNDS_US
            .into_iter()
            .map(seconds)
            .chain(["+Inf".to_owned()]);
        let bucket = format!("{name}_bucket");
        let mut total = 0;
        for (bound, count) in bounds.zip(&self.counts) {
            total += count.load(Relaxed);
            page.sample(&bucket, &[labels, &[("le", &bound)]].concat(), total);
        }
        page.sample(&format!("{name}_sum"), labels, seconds(self.sum_us.load(Relaxed)));
        page.sample(&format!("{name}_count"), labels, total);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::default();
        histogram.record_many(Duration::from_millis(250), 2);
        histogram.record(Duration::from_secs(11));
        let mut page = Page::default();
        histogram.render(&mut page, "t", &[("a", "b")]);
        for expected in [
            r#"t_bucket{a="b",le="0.0001"} 0"#,
            r#"t_bucket{a="b",le="0.1"} 0"#,
            r#"t_bucket{a="b",le="0.25"} 2"#,
            r#"t_bucket{a="b",le="10"} 2"#,
            r#"t_bucket{a="b",le="+Inf"} 3"#,
            r#"t_sum{a="b"} 11.5"#,
            r#"t_count{a="b"} 3"#,
        ] {
            assert!(
                page.text.lines().any(|line| line == expected),
                "{expected} not in\n{}",
                page.text
            );
        }
    }
}
