//! `--restart-nodes`: restarts a node that has ended unexpectedly.

use std::{fs, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_api::service::NodeAction;

use super::{Supervisor, slot::NodeSlot};

/// The first and the longest pause before a restart. The pause doubles with each restart. It returns to the first value
/// once the node has run for at least the longest pause.
const RESTART_PAUSE_RANGE: [Duration; 2] = [Duration::from_secs(1), Duration::from_mins(1)];

impl Supervisor {
    /// Schedules a restart of a failed node, if `--restart-nodes` is set.
    pub(super) fn restart_later(&self, index: usize) {
        if !self.inner.launcher.restart_nodes {
            return;
        }
        let (supervisor, slot, [first, longest]) = (self.clone(), self.slot(index), RESTART_PAUSE_RANGE);
        let pause = {
            let mut restarts = slot.restarts.lock();
            let recent = restarts.last.filter(|(at, _)| at.elapsed() < longest);
            let pause = recent.map_or(first, |(_, pause)| longest.min(2 * pause));
            (restarts.last, restarts.is_planned) = (Some((Instant::now() + pause, pause)), true);
            pause
        };
        tracing::warn!(
            "{} has failed; starting it again in {} s",
            slot.id,
            pause.as_secs()
        );
        let planned = *slot.restarts.lock();
        tokio::spawn(async move {
            sleep(pause).await;
            let _guard = slot.action.lock().await;
            if *slot.restarts.lock() != planned {
                return;
            }
            if let Err(error) = supervisor.start_locked(index).await {
                tracing::error!("{} did not start: {error}", slot.id);
                // Schedule the next attempt here. Normally the exit of a process schedules the restart, but this
                // attempt failed without starting a process.
                if *slot.restarts.lock() == planned {
                    supervisor.restart_later(index);
                }
            }
        });
    }

    /// Prevents the automatic restart of a node that a user stops or kills. Returns whether a planned restart was
    /// cancelled.
    pub(super) fn suppress_restart(&self, slot: &NodeSlot, action: NodeAction) -> bool {
        let launcher = &self.inner.launcher;
        if !launcher.restart_nodes || !matches!(action, NodeAction::Stop | NodeAction::Kill) {
            return false;
        }
        // If the gateway did not start the node, systemd might restart it. To prevent that, write a marker file:
        // `wiber-node@.service` skips its next start if the file exists.
        let marker = launcher.data_root.join(format!("{}.stopped", slot.id));
        if slot.process().is_some()
            && !slot.current.lock().by_gateway
            && let Err(error) = fs::write(&marker, "")
        {
            tracing::warn!(
                "cannot write {}, so systemd may start the node again: {error}",
                marker.display()
            );
        }
        std::mem::take(&mut *slot.restarts.lock()).is_planned
    }
}
