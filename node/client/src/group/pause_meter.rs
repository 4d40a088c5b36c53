//! Estimates how long a job might have sat in the socket before this process read it. After the process was frozen or
//! its thread was blocked, the socket can contain jobs that the group took back long ago.

use std::time::{self, Duration, SystemTime};

use tokio::time::{Instant, sleep_until};

const TICK: Duration = Duration::from_millis(500);
/// A job that is read this soon after a pause of the process is assumed to have sat in the socket for the whole pause.
const CATCH_UP_WINDOW: Duration = Duration::from_millis(1_500);

/// A point in time whose age includes the time that the machine was suspended. Only the wall clock advances during a
/// suspend.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    of_runtime: Instant,
    /// Readings of the machine's monotonic clock and wall clock, for comparing the two. The runtime's clock cannot be used
    /// for this, because a simulation controls it.
    of_machine: (time::Instant, SystemTime),
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self {
            of_runtime: Instant::now(),
            of_machine: (time::Instant::now(), SystemTime::now()),
        }
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now().since(self)
    }

    fn since(self, earlier: Self) -> Duration {
        let by_date = self
            .of_machine
            .1
            .duration_since(earlier.of_machine.1)
            .unwrap_or_default();
        let suspended = by_date.saturating_sub(self.of_machine.0 - earlier.of_machine.0);
        // Count only whole seconds of suspension. A smaller difference between the two clocks is noise.
        self.of_runtime - earlier.of_runtime + Duration::from_secs(suspended.as_secs())
    }
}

/// Measures the pauses of a loop that receives jobs.
#[derive(Clone, Copy)]
pub(crate) struct PauseMeter {
    last_beat: Moment,
    /// The longest recent pause: `(its length, when it ended)`.
    longest: (Duration, Instant),
}

impl PauseMeter {
    pub(crate) fn new() -> Self {
        let now = Moment::now();
        Self {
            last_beat: now,
            longest: (Duration::ZERO, now.of_runtime),
        }
    }

    /// Waits until the next beat is due. Cancel safe.
    pub(crate) async fn await_next_beat(self) {
        sleep_until(self.last_beat.of_runtime + TICK).await;
    }

    /// Notes that the worker's loop is running. Returns how long a job that is read now might have sat in the socket.
    pub(crate) fn beat(&mut self) -> Duration {
        let moment = Moment::now();
        let (now, pause) = (moment.of_runtime, moment.since(self.last_beat));
        self.last_beat = moment;
        if pause >= self.longest.0 || now - self.longest.1 > CATCH_UP_WINDOW {
            self.longest = (pause, now);
        }
        self.longest.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspend_of_the_machine_is_a_pause() {
        let mut pulse = PauseMeter::new();
        pulse.last_beat.of_machine.1 -= Duration::from_mins(61);
        assert!(pulse.beat() > Duration::from_hours(1));
    }
}
