//! Lets `node/lab/lessons` record simulated nodes with the gateway's own view, invariant checks and election replays.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::broadcast::{Receiver, error::TryRecvError};
use wiber_api::{
    election::ElectionStory,
    recording::Recorder,
    view::{LiveFrame, ProcessState},
};
use wiber_protocol::{config::ClusterConfig, event::TraceBatch, status::NodeStatus};

use super::{Cluster, GatewayAction, view_builder::ViewBuilder};

/// A gateway without ports and processes. Its methods identify a node by its position in the configuration. Clones
/// share the same state.
#[derive(Clone)]
pub struct Observer {
    cluster: Cluster,
    changes: Arc<Mutex<Receiver<Arc<LiveFrame>>>>,
}

impl Observer {
    /// Starts observing, inside a Tokio runtime. `clock_ms` returns the milliseconds since the Unix epoch.
    pub fn new(config: &ClusterConfig, clock_ms: Arc<dyn Fn() -> i64 + Send + Sync>) -> Self {
        let cluster = Cluster::with_clock(config, clock_ms);
        let changes = Arc::new(Mutex::new(cluster.subscribe().1));
        Self { cluster, changes }
    }

    pub fn on_node_started(&self, node: usize, pid: u32) {
        let by_gateway = true;
        self.cluster
            .set_process_state(node, ProcessState::Running { pid, by_gateway });
        self.cluster.record_action(node, &GatewayAction::Started { pid });
    }

    /// Records that a node's process has ended unexpectedly.
    pub fn on_node_ended(&self, node: usize, how: &str) {
        let (how, at_ms, expected) = (how.to_owned(), self.cluster.now_ms(), false);
        let action = GatewayAction::Ended {
            how: how.clone(),
            expected,
        };
        self.cluster.record_action(node, &action);
        self.cluster
            .set_process_state(node, ProcessState::Exited { how, at_ms, expected });
        self.cluster.mark_disconnected(node);
    }

    pub fn update_status(&self, node: usize, status: NodeStatus) {
        self.cluster.update_status(node, status);
    }

    pub fn add_trace_batch(&self, node: usize, batch: TraceBatch) {
        self.cluster.add_trace_batch(node, batch);
    }

    /// Shows each node's newest status in the next frame. The caller must ensure that all these statuses were taken at
    /// the same instant.
    pub fn show_newest(&self) {
        self.cluster.update(ViewBuilder::show_newest);
    }

    /// Begins a recording with the current view.
    pub fn recorder(&self) -> Recorder {
        let (view, changes) = self.cluster.subscribe();
        *self.changes.lock() = changes;
        Recorder::new(view)
    }

    /// Adds all frames since the last call to `recorder`. Fails if frames were lost because the buffer overflowed.
    pub fn record(&self, recorder: &mut Recorder) -> anyhow::Result<()> {
        loop {
            let frame = match self.changes.lock().try_recv() {
                Err(TryRecvError::Empty) => return Ok(()),
                frame => frame?,
            };
            if let LiveFrame::Change { seq, at_ms, change } = &*frame {
                recorder.set_checks(self.cluster.invariants());
                let added = recorder.record_change(*seq, *at_ms, change.clone());
                anyhow::ensure!(added.is_ok(), "a frame before {seq} is missing");
            }
        }
    }

    pub fn elections(&self) -> Vec<ElectionStory> {
        let excerpt = self
            .cluster
            .with_archive(|archive, _| archive.excerpt_for_elections());
        excerpt.stories(&(i64::MIN..=i64::MAX))
    }
}
