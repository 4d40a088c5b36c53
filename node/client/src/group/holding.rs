//! Makes the node extend the deadlines of a worker's jobs. The worker cannot reliably extend them itself, because a
//! handler can block the threads that would send the extensions (`docs/reference/jobs.md`).
//!
//! The node cannot distinguish a blocking handler from a frozen process. So the worker confirms each job on arrival,
//! and the node redelivers unconfirmed jobs to another worker.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use wiber_protocol::line::{GroupName, JobsCommand};

use super::pause_meter::PauseMeter;
use crate::{connection_error::ConnectionError, wire::Wire};

/// Minimum time between two confirmations that jobs have arrived. The node lets one confirmation also cover the jobs of
/// the next 5 ms, so this value is slightly shorter.
const CONFIRMED_FOR: Duration = Duration::from_millis(4);

/// The state of a worker's `HOLD`, the request that makes the node extend the deadlines of the worker's jobs. Shared by
/// the worker and the task of its group member.
#[derive(Clone)]
pub(super) struct HoldState {
    group: GroupName,
    longest_ms: u64,
    times: Arc<Mutex<HoldTimes>>,
}

struct HoldTimes {
    /// Measures how long the member's task was paused.
    pulse: PauseMeter,
    confirmed: Instant,
}

impl HoldState {
    pub(super) fn new(topic: &str, group: &str, longest_ms: u64) -> Self {
        let now = Instant::now();
        Self {
            group: GroupName {
                topic: topic.to_owned(),
                group: group.to_owned(),
                is_nats: false,
            },
            longest_ms,
            times: Arc::new(Mutex::new(HoldTimes {
                pulse: PauseMeter::new(),
                confirmed: now,
            })),
        }
    }

    fn times(&self) -> MutexGuard<'_, HoldTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues `HOLD` and the first confirmation that jobs have arrived. Both are sent after the command that joins the
    /// group.
    pub(super) fn queue_hold(&self, wire: &mut Wire) -> Result<(), ConnectionError> {
        wire.queue_with(|line| JobsCommand::Hold(self.group.clone(), self.longest_ms).write(line))?;
        self.queue_confirmation(wire)
    }

    fn queue_confirmation(&self, wire: &mut Wire) -> Result<(), ConnectionError> {
        self.times().confirmed = Instant::now();
        wire.queue_with(|line| JobsCommand::Taken(self.group.clone()).write(line))
    }

    /// Confirms to the node that the jobs received so far have arrived. Await this call before starting the handlers of
    /// these jobs.
    pub(super) async fn confirm(&self, wire: &mut Wire) -> Result<(), ConnectionError> {
        if self.times().confirmed.elapsed() >= CONFIRMED_FOR {
            self.queue_confirmation(wire)?;
        }
        wire.flush().await
    }

    /// Waits for the next tick, and records that the member's task is running. Cancel safe.
    pub(super) async fn tick(&self) {
        let pulse = self.times().pulse;
        pulse.await_next_beat().await;
        self.times().pulse.beat();
    }

    /// Returns how long a job that arrives now might have sat unread because the member's task was paused.
    pub(super) fn possible_job_delay(&self) -> Duration {
        // Call `beat` on a copy. On the original, it would record that the member's task is running. But the caller is
        // another task, and the member's task may still be paused.
        let mut pulse = self.times().pulse;
        pulse.beat()
    }
}
