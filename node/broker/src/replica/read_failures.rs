//! Computes the backoff for jobs that this node cannot read from its log. The delay grows while the reads keep failing.
//! So even if a whole segment is lost, retries of its jobs do not crowd out the readable jobs.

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

    /// Returns whether the series of failures is still ongoing. It ends after `2 * delay + SHORTEST_DELAY` without a
    /// failure, which is long enough for a retry of the last failed job.
    fn is_ongoing(&self) -> bool {
        self.last.elapsed() < 2 * self.delay() + SHORTEST_DELAY
    }
}

#[derive(Default)]
pub(crate) struct ReadFailures(Mutex<Option<FailureSeries>>);

impl ReadFailures {
    /// Records a failed read. Returns whether to log it, which is true at most once per `REPORT_PAUSE`.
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
