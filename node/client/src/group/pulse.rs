//! Tells how old a job can be when it arrives. A frozen or blocked process finds jobs in its socket that it lost long ago.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

const TICK: Duration = Duration::from_millis(500);
/// For this long after a pause, a job that arrives may have waited through it.
const CATCHING_UP: Duration = Duration::from_millis(1_500);

/// Measures the pauses of a loop that receives jobs.
#[derive(Clone, Copy)]
pub(crate) struct Pulse {
    last_beat: Instant,
    /// The length and the end of the longest recent pause.
    longest: (Duration, Instant),
}

impl Pulse {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self {
            last_beat: now,
            longest: (Duration::ZERO, now),
        }
    }

    /// Waits until the next beat is due. Cancel safe.
    pub(crate) async fn due(self) {
        sleep_until(self.last_beat + TICK).await;
    }

    /// Notes that the loop runs. Returns how long a job that arrives now may have waited.
    pub(crate) fn beat(&mut self) -> Duration {
        let now = Instant::now();
        let pause = now - std::mem::replace(&mut self.last_beat, now);
        if pause >= self.longest.0 || now - self.longest.1 > CATCHING_UP {
            self.longest = (pause, now);
        }
        self.longest.0
    }
}
