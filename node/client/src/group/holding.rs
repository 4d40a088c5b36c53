//! Makes a node extend a worker's jobs, because a handler may block the threads that would do so (`docs/work-reference.md`).
//!
//! The node cannot tell such a handler from a frozen process. So the worker confirms the jobs that reach it, and the node gives
//! the others to another worker.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep_until};
use wiber_protocol::line::{GroupName, JobsCommand};

use crate::{connection_error::ConnectionError, wire::Wire};

/// For 5 ms after a confirmation, the node takes further jobs for confirmed.
const CONFIRMED_FOR: Duration = Duration::from_millis(4);
/// The node gives back an unconfirmed job after 2 s or more.
const STALL: Duration = Duration::from_millis(1_500);
const TICK: Duration = Duration::from_millis(500);

/// Shared by a worker and the task of its member.
#[derive(Clone)]
pub(super) struct Holding {
    group: GroupName,
    longest_ms: u64,
    times: Arc<Mutex<Times>>,
}

struct Times {
    /// When the member's task last showed that it runs.
    ran: Instant,
    doubts_until: Instant,
    confirmed: Instant,
}

impl Holding {
    pub(super) fn new(topic: &str, group: &str, longest_ms: u64) -> Self {
        let now = Instant::now();
        Self {
            group: GroupName {
                topic: topic.to_owned(),
                group: group.to_owned(),
                is_nats: false,
            },
            longest_ms,
            times: Arc::new(Mutex::new(Times {
                ran: now,
                doubts_until: now,
                confirmed: now,
            })),
        }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the commands that follow the join. The refusal of an older node does no harm.
    pub(super) fn begin(&self, wire: &mut Wire) -> Result<(), ConnectionError> {
        self.times().ran = Instant::now();
        wire.queue_with(|line| JobsCommand::Hold(self.group.clone(), self.longest_ms).write(line))?;
        self.queue_confirmation(wire)
    }

    fn queue_confirmation(&self, wire: &mut Wire) -> Result<(), ConnectionError> {
        self.times().confirmed = Instant::now();
        wire.queue_with(|line| JobsCommand::Taken(self.group.clone()).write(line))
    }

    /// Confirms the jobs that have arrived. It must complete before their handlers start.
    pub(super) async fn confirm(&self, wire: &mut Wire) -> Result<(), ConnectionError> {
        if self.times().confirmed.elapsed() >= CONFIRMED_FOR {
            self.queue_confirmation(wire)?;
        }
        wire.flush().await
    }

    /// Waits for the next tick, and notes that the member's task runs. Cancel safe.
    pub(super) async fn tick(&self) {
        let due = self.times().ran + TICK;
        sleep_until(due).await;
        let (mut times, now) = (self.times(), Instant::now());
        if now - times.ran > STALL {
            times.doubts_until = now + STALL;
        }
        times.ran = now;
    }

    /// Returns whether the member has just been frozen or blocked, so that a job may have gone to another worker.
    pub(super) fn has_stalled(&self) -> bool {
        let times = self.times();
        times.ran.elapsed() > STALL || Instant::now() < times.doubts_until
    }
}
