//! Computes how many new records per second a node gets. Reads no clock.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// The time over which the rate is averaged.
const WINDOW: Duration = Duration::from_secs(1);
/// Records that come further apart than [`WINDOW`], but at most this far, have the rate of their distance.
const MAX_TRICKLE_GAP: Duration = Duration::from_secs(10);
/// Maximum number of record counts that are kept. The oldest ones are dropped first.
const MAX_COUNTS: usize = 64;

/// The newest record counts of one node, each with its time.
#[derive(Debug, Default)]
pub(super) struct RecordRate {
    counts: VecDeque<(Instant, u64)>,
    newest_rise: Option<Rise>,
}

/// A count that was higher than the one before it.
#[derive(Clone, Copy, Debug)]
struct Rise {
    at: Instant,
    records: u32,
    /// The time since the previous rise.
    gap: Duration,
}

impl RecordRate {
    /// Adds the current record count of the node. If the count has decreased, the node has a new data directory, so all
    /// earlier counts are discarded.
    pub(super) fn add_sample(&mut self, now: Instant, count: u64) {
        let last = self.counts.back().map_or(count, |(_, last)| *last);
        if count < last {
            *self = Self::default();
        } else if count > last {
            self.newest_rise = Some(Rise {
                at: now,
                records: (count - last).try_into().unwrap_or(u32::MAX),
                gap: self.newest_rise.map_or(Duration::MAX, |rise| now - rise.at),
            });
        }
        if self.counts.len() == MAX_COUNTS {
            self.counts.pop_front();
        }
        self.counts.push_back((now, count));
    }

    /// Returns the new records per second over about the last [`WINDOW`] before the newest count. Returns 0 while fewer
    /// than two counts are known, or if the newest count is older than the window.
    pub(super) fn per_second(&mut self, now: Instant) -> f64 {
        // Within the window, a trickle would be too fast in one second, and nothing in the next.
        if let Some(Rise { at, records, gap }) = self.newest_rise
            && (WINDOW..=MAX_TRICKLE_GAP).contains(&gap)
            && now - at < gap * 2
        {
            return f64::from(records) / gap.as_secs_f64();
        }
        let Some(&(last_at, last)) = self.counts.back().filter(|(at, _)| now - *at <= WINDOW) else {
            return 0.0;
        };
        // The counts of an idle node can arrive a little less than a window apart.
        let start = last_at.checked_sub(WINDOW * 19 / 20).unwrap_or(last_at);
        while self.counts.get(1).is_some_and(|(at, _)| *at <= start) {
            self.counts.pop_front();
        }
        let (first_at, first) = self.counts[0];
        let span = (last_at - first_at).max(Duration::from_millis(100));
        #[expect(
            clippy::cast_precision_loss,
            reason = "a rate needs no more than a float's precision"
        )]
        let records = (last - first) as f64;
        records / span.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_steady_between_rare_counts() {
        let (start, mut rate) = (Instant::now(), RecordRate::default());
        for ms in [0, 500, 700, 1_000, 1_400] {
            rate.add_sample(start + Duration::from_millis(ms), ms / 10);
        }
        for ms in [1_400, 1_650, 1_850] {
            assert!((rate.per_second(start + Duration::from_millis(ms)) - 100.0).abs() < 0.1);
        }
    }

    #[test]
    fn a_record_every_four_seconds_has_a_steady_rate_until_one_is_overdue() {
        let start = Instant::now();
        let mut rate = RecordRate::default();
        for second in 0..30 {
            let now = start + Duration::from_secs(second);
            rate.add_sample(now, second.min(16) / 4);
            let expected = if second < 24 { 0.25 } else { 0.0 };
            assert!(
                second < 8 || (rate.per_second(now) - expected).abs() < 1e-9,
                "{second}"
            );
        }
    }

    #[test]
    fn the_rate_is_that_of_the_last_second_and_falls_to_zero() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut rate = RecordRate::default();
        assert!(rate.per_second(at(0)).abs() < 1e-9, "no count");
        rate.add_sample(at(0), 1_000);
        assert!(rate.per_second(at(500)).abs() < 1e-9, "a single count");
        for ms in 1..=20 {
            rate.add_sample(at(ms * 100), 1_000 + ms * 50);
        }
        assert!((rate.per_second(at(2_000)) - 500.0).abs() < 1.0);
        assert!(rate.per_second(at(3_100)).abs() < 1e-9, "no new count");
        rate.add_sample(at(3_200), 3);
        assert!(rate.per_second(at(3_300)).abs() < 1e-9, "a new data directory");
    }
}
