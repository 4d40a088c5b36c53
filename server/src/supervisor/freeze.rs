//! Freezes and resumes the process of a node, with SIGSTOP and SIGCONT.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep};
use wiber_api::{service::ServiceError, view::ProcessState};

use super::{Supervisor, process::Process};

/// How long a freeze waits until the system reports the process as stopped.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(1);
const FREEZE_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Supervisor {
    /// Freezes or resumes a node. The caller must hold the node's action lock.
    pub(super) async fn set_frozen(
        &self,
        index: usize,
        process: &Process,
        frozen: bool,
    ) -> Result<(), ServiceError> {
        let pid = process.pid;
        process
            .signal(if frozen { Signal::STOP } else { Signal::CONT })
            .map_err(|error| {
                let id = self.spec(index).id;
                ServiceError::WrongState(format!("Cannot send a signal to {id} (process {pid}): {error}."))
            })?;
        self.record_frozen(index, pid, frozen);
        let until = Instant::now() + FREEZE_TIMEOUT;
        while frozen && is_stopped(pid) == Some(false) && Instant::now() < until {
            sleep(FREEZE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Resumes a node if it is frozen. A frozen node could not handle SIGTERM, and would stay frozen after the gateway
    /// has ended.
    pub(super) async fn resume_if_frozen(&self, index: usize) -> Result<(), ServiceError> {
        let slot = self.slot(index);
        match slot.process().filter(|_| slot.current.lock().is_frozen) {
            Some(process) => self.set_frozen(index, &process, false).await,
            None => Ok(()),
        }
    }

    /// Updates the node's frozen flag from the real state of its process. This detects a node that an earlier gateway
    /// froze, and a node that somebody else has resumed. The caller must hold the node's action lock.
    pub(super) fn check_frozen(&self, index: usize) {
        let slot = self.slot(index);
        let is_new = matches!(*slot.state.borrow(), ProcessState::Starting { .. });
        let is_frozen = slot.current.lock().is_frozen;
        if (is_new || is_frozen)
            && let Some(process) = slot.process()
            && let Some(frozen) = is_stopped(process.pid)
        {
            self.record_frozen(index, process.pid, frozen);
        }
    }

    fn record_frozen(&self, index: usize, pid: u32, frozen: bool) {
        let slot = self.slot(index);
        let mut current = slot.current.lock();
        if current.is_frozen != frozen && current.process.as_ref().is_some_and(|process| process.pid == pid) {
            current.is_frozen = frozen;
            self.inner.cluster.set_frozen(index, frozen);
        }
    }
}

/// Returns whether the process is suspended, for example by SIGSTOP. Returns `None` on a system without `/proc`.
fn is_stopped(pid: u32) -> Option<bool> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.starts_with('T'))
}
