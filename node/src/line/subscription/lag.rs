//! Decides when a subscriber gets a `LAG` line.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::line::Reply;

use crate::line::refusals::line;

/// By default, a subscriber gets a `LAG` line when it is more than this number of records behind.
pub const LAG_RECORDS: u64 = 4_096;
/// Minimum time between two checks of a subscriber's lag, and therefore between two `LAG` lines.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks when the lag of one subscriber was last checked.
#[derive(Debug)]
pub(super) struct Lag {
    /// The subscriber receives a `LAG` line if it is more than this many records behind.
    limit: u64,
    last_check: Option<Instant>,
}

impl Lag {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            last_check: None,
        }
    }

    /// Returns whether at least [`CHECK_INTERVAL`] has passed since the last check.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.last_check
            .is_none_or(|last_check| now.saturating_duration_since(last_check) >= CHECK_INTERVAL)
    }

    /// Returns a `LAG` line if the current lag, `records`, is above the limit. `now` is the time of this check.
    pub(super) fn check(&mut self, now: Instant, pattern: &str, records: u64) -> Option<Vec<u8>> {
        self.last_check = Some(now);
        (records > self.limit).then(|| line(Reply::Lag { pattern, records }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscriber_above_the_limit_gets_a_lag_line() {
        let now = Instant::now();
        let mut lag = Lag::new(LAG_RECORDS);
        assert_eq!(lag.check(now, "t", LAG_RECORDS), None);
        assert_eq!(lag.check(now, "t", 4_097).as_deref(), Some(&b"LAG t 4097\n"[..]));
    }

    /// The lag must be checked only once a second, not before every page, even if the last check found no lag.
    #[test]
    fn the_lag_is_checked_once_a_second_whatever_it_was() {
        let now = Instant::now();
        let mut lag = Lag::new(LAG_RECORDS);
        for records in [0, 9_999] {
            assert!(lag.is_due(now));
            lag.check(now, "t", records);
            assert!(!lag.is_due(now));
            assert!(lag.is_due(now + CHECK_INTERVAL));
            lag = Lag::new(LAG_RECORDS);
        }
    }
}
