//! `--start-nodes`: starts the nodes of this machine together with the gateway.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wiber_protocol::config::NodeSpec;

use super::Supervisor;

/// How long the start waits for a leader, if all nodes are on this machine.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Supervisor {
    /// Starts the nodes of this machine, and returns those that run. Fails if there are such nodes and none of them runs.
    pub(crate) async fn start_local(&self) -> Result<Vec<NodeSpec>, String> {
        let mut errors = self.start_all().await.errors;
        errors.retain(|error| self.index_of(&error.node).is_ok_and(|index| self.is_local(index)));
        let slots = self.slots();
        let running = slots
            .iter()
            .filter(|(_, slot)| slot.local && slot.state.borrow().is_running());
        let running: Vec<NodeSpec> = running.map(|(_, slot)| slot.spec.clone()).collect();
        if running.is_empty()
            && let Some(first) = errors.first()
        {
            return Err(format!("no node started; {}: {}", first.node, first.error));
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
