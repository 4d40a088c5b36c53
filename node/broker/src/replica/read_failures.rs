//! Computes the backoff for jobs that this node cannot read from its log. The longer the reads keep failing, the longer
//! the delay. So even if a whole segment is lost, the retries of its jobs do not keep the workers from the readable
//! jobs.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const SHORTEST_DELAY: Duration = Duration::from_secs(1);
const LONGEST_DELAY: Duration = Duration::from_mins(5);
/// The minimum time between two log lines about unreadable jobs.
const REPORT_PAUSE: Duration = Duration::from_mins(1);

#[derive(Clone, Copy)]
struct FailureSeries {
    first: Instant,
    last: Instant,
    reported: Instant,
}

impl FailureSeries {
    fn delay(&self) -> Duration {
        (self.last - self.first).clamp(SHORTEST_DELAY, LONGEST_DELAY)
    }

    /// Returns whether the series of failures is still ongoing. A series ends if no read fails for long enough that the
    /// last failed job could have been retried.
    fn is_ongoing(&self) -> bool {
        self.last.elapsed() < 2 * self.delay() + SHORTEST_DELAY
    }
}

#[derive(Default)]
pub(crate) struct ReadFailures(Mutex<Option<FailureSeries>>);

impl ReadFailures {
    /// Notes a failure. Returns whether it should be logged.
    pub(crate) fn record_failure(&self) -> bool {
        let (mut series, now) = (self.0.lock(), Instant::now());
        let reported = series
            .map(|old| old.reported)
            .filter(|at| now - *at < REPORT_PAUSE);
        *series = Some(FailureSeries {
            first: series
                .filter(FailureSeries::is_ongoing)
                .map_or(now, |old| old.first),
            last: now,
            reported: reported.unwrap_or(now),
        });
        reported.is_none()
    }

    pub(crate) fn are_recent(&self) -> bool {
        self.0.lock().as_ref().is_some_and(FailureSeries::is_ongoing)
    }

    /// Returns how long an unreadable job waits for the next try.
    pub(crate) fn delay(&self) -> Duration {
        self.0
            .lock()
            .as_ref()
            .map_or(SHORTEST_DELAY, FailureSeries::delay)
    }
}
