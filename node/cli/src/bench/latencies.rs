//! Latency statistics in constant memory: an HDR histogram of nanoseconds, accurate to 0.1 %.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Maximum latency that the histogram can store. Longer latencies are recorded with this value.
const MAX_LATENCY: Duration = Duration::from_mins(10);

#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        let bounds = Histogram::new_with_bounds(1, nanos(MAX_LATENCY), 3);
        Self(bounds.expect("the bounds are in order and three digits are allowed"))
    }
}

impl Latencies {
    /// Records `count` operations that had the same latency. `each` is the latency of one operation.
    pub fn add(&mut self, each: Duration, count: u64) {
        self.0.saturating_record_n(nanos(each).max(1), count);
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns a quantile of the latencies in microseconds. `share` is from 0 to 1, for example 0.99 for p99. Returns 0
    /// if there were no operations.
    #[expect(
        clippy::cast_precision_loss,
        reason = "ten minutes of nanoseconds have fewer than 53 bits"
    )]
    pub fn quantile_us(&self, share: f64) -> f64 {
        self.0.value_at_quantile(share) as f64 / 1e3
    }

    pub fn p50_us(&self) -> f64 {
        self.quantile_us(0.5)
    }

    pub fn p99_us(&self) -> f64 {
        self.quantile_us(0.99)
    }

    pub fn max_us(&self) -> f64 {
        self.quantile_us(1.0)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_exact_to_a_tenth_of_a_percent() {
        let mut latencies = Latencies::default();
        assert_eq!((latencies.count(), latencies.max_us()), (0, 0.0));
        for us in 1..=1000 {
            latencies.add(Duration::from_micros(us), 10);
        }
        assert_eq!(latencies.count(), 10_000);
        for (found, expected) in [
            (latencies.p50_us(), 500.0),
            (latencies.p99_us(), 990.0),
            (latencies.max_us(), 1000.0),
        ] {
            assert!(
                (found - expected).abs() <= expected / 1000.0,
                "{found} for {expected}"
            );
        }
    }

    #[test]
    fn very_long_latencies_count_as_the_longest() {
        let mut latencies = Latencies::default();
        latencies.add(MAX_LATENCY * 3, 1);
        assert!((latencies.max_us() - MAX_LATENCY.as_secs_f64() * 1e6).abs() < 1e6);
    }
}
