//! `--start-nodes`: starts the nodes of this machine together with the gateway.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_api::service::StartError;
use wiber_protocol::config::NodeSpec;

use super::{Supervisor, is_this_machine};

/// How long the start waits for a leader, if all nodes are on this machine.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The first and the longest pause between two checks of a node's host. Each pause is a quarter longer than the previous
/// one.
const HOST_CHECK_PAUSE_RANGE: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(30)];

/// The running nodes of this machine. If no node could be started, the error of the first failed node.
pub(crate) type NodesStarted = Result<Vec<NodeSpec>, StartError>;

impl Supervisor {
    /// Periodically checks whether a node that seemed remote actually belongs on this machine. That can happen because
    /// a machine can get its name or address after the gateway has started. The gateway then controls that node, and
    /// starts it if `starts_nodes` is true.
    pub(crate) fn watch_hosts(&self, starts_nodes: bool) {
        for (index, slot) in self.slots() {
            if slot.is_configured && !slot.is_local() {
                tokio::spawn(self.clone().watch_host(index, starts_nodes));
            }
        }
    }

    async fn watch_host(self, index: usize, starts_node: bool) {
        let (slot, [mut pause, longest]) = (self.slot(index), HOST_CHECK_PAUSE_RANGE);
        loop {
            sleep(pause).await;
            pause = longest.min(pause + pause / 4);
            let host = slot.spec().host;
            if let Ok(true) = tokio::task::spawn_blocking(move || is_this_machine(&host)).await {
                break;
            }
        }
        tracing::info!(
            "{} is this machine now, so this gateway controls {}",
            slot.spec().host,
            slot.id
        );
        slot.local.store(true, Ordering::Relaxed);
        self.inner.cluster.set_start_refusal(index, None);
        if starts_node {
            for error in self.start_among(vec![(index, slot)]).await.errors {
                tracing::error!("{} did not start: {}", error.node, error.error);
            }
        }
    }

    /// Starts the nodes of this machine, and returns the running ones. Fails if this machine has nodes but none of them
    /// is running.
    pub(crate) async fn start_local(&self) -> NodesStarted {
        let mut errors = self.start_all().await.errors;
        errors.retain(|error| self.index_of(&error.node).is_ok_and(|index| self.is_local(index)));
        let slots = self.slots();
        let running = slots
            .iter()
            .filter(|(_, slot)| slot.is_local() && slot.state.borrow().is_running());
        let running: Vec<NodeSpec> = running.map(|(_, slot)| slot.spec()).collect();
        if running.is_empty()
            && let Some(first) = errors.first()
        {
            return Err(first.clone());
        }
        for error in errors {
            tracing::error!("{} did not start: {}", error.node, error.error);
        }
        let until = Instant::now() + LEADER_TIMEOUT;
        while running.len() == slots.len() && self.inner.cluster.view().leader().is_none() {
            if Instant::now() >= until {
                tracing::warn!("the nodes run, but have no leader yet; see `wiber status`");
                break;
            }
            sleep(LEADER_POLL_INTERVAL).await;
        }
        Ok(running)
    }
}
