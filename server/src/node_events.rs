//! Reads the event stream of every node (`GET /events` on the admin port), and passes the events on to the [`Cluster`]
//! and the [`Supervisor`].
//!
//! Each node has its own task. The task also tries to connect while the node is stopped, because a user may start the
//! node by hand. Members that the gateway's `cluster.yaml` lacks get a task as soon as another node reports them.

mod events_client;
mod sse;

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_api::view::ProcessState;
use wiber_client::Client;
use wiber_net::accept::LogInterval;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    event::TraceBatch,
    status::NodeStatus,
};

use self::{
    events_client::{EventStream, StreamError},
    sse::SseEvent,
};
use crate::{
    cluster::{Cluster, Topology},
    supervisor::Supervisor,
};

/// The pause between two attempts to connect to a node that is starting. A starting node soon opens its admin port.
const STARTING_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between two attempts to connect to a node whose process is known to run.
const RUNNING_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two attempts to connect to a stopped node, which a user may start by hand.
const STOPPED_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Starts one task for each node, which reads the node's event stream. The tasks run until the gateway ends.
pub(crate) fn spawn_readers(
    config: &ClusterConfig,
    cluster: &Cluster,
    supervisor: &Supervisor,
    client: Client,
) {
    tokio::spawn(follow_members(
        cluster.clone(),
        supervisor.clone(),
        client,
        cluster.topology(),
    ));
    for (index, spec) in config.nodes.iter().enumerate() {
        tokio::spawn(Reader::new(index, spec, cluster, supervisor).run());
    }
}

/// Keeps the gateway up to date with the cluster's members. Adds those that are not in `cluster.yaml` to `cluster`, and
/// removes them once they have left. Tells `client` which nodes serve clients. Runs until the gateway ends.
async fn follow_members(
    cluster: Cluster,
    supervisor: Supervisor,
    client: Client,
    mut topology: watch::Receiver<Topology>,
) {
    let mut readers: Vec<(NodeSpec, usize, AbortOnDropHandle<()>)> = Vec::new();
    while topology.changed().await.is_ok() {
        let Topology { discovered, serving } = topology.borrow_and_update().clone();
        client.set_nodes(&serving);
        readers.retain(|(spec, index, _)| {
            let stays = discovered.contains(spec);
            if !stays {
                supervisor.remove(*index);
            }
            stays
        });
        for spec in discovered {
            if readers.iter().all(|(known, ..)| *known != spec) {
                let index = supervisor.add(spec.clone()).await;
                let reader = Reader::new(index, &spec, &cluster, &supervisor).run();
                readers.push((spec, index, AbortOnDropHandle::new(tokio::spawn(reader))));
            }
        }
    }
}

struct Reader {
    index: usize,
    spec: NodeSpec,
    cluster: Cluster,
    supervisor: Supervisor,
}

impl Reader {
    fn new(index: usize, spec: &NodeSpec, cluster: &Cluster, supervisor: &Supervisor) -> Self {
        Self {
            index,
            spec: spec.clone(),
            cluster: cluster.clone(),
            supervisor: supervisor.clone(),
        }
    }

    async fn run(mut self) {
        let mut state = self.supervisor.state(self.index);
        let mut denial_logged = LogInterval::default();
        loop {
            self.spec = self.supervisor.spec(self.index);
            let opened = EventStream::open(&self.spec.host, self.spec.admin_port()).await;
            let denial = match &opened {
                Err(StreamError::Admin(error)) if error.is_denied() => Some(format!(
                    "The gateway has no access to {}: {error}. Restart it with the right WIBER_USER, password and ca.pem.",
                    self.spec.id
                )),
                _ => None,
            };
            self.cluster.set_denial(self.index, denial);
            match opened {
                Ok(stream) => {
                    if let Err(error) = self.read(stream).await {
                        tracing::debug!(node = self.spec.id, %error, "the event stream ended with an error");
                    }
                    self.cluster.mark_disconnected(self.index);
                }
                Err(StreamError::Admin(error)) if error.is_denied() => {
                    if denial_logged.has_passed(Instant::now()) {
                        tracing::warn!("cannot read the status of {}: {error}", self.spec.id);
                    }
                    self.supervisor.admin_port_unreachable(self.index);
                    sleep(STOPPED_RETRY_INTERVAL).await;
                }
                Err(error) => {
                    tracing::trace!(node = self.spec.id, %error, "cannot open the event stream");
                    self.supervisor.admin_port_unreachable(self.index);
                }
            }
            let pause = match &*state.borrow_and_update() {
                ProcessState::Starting { .. } => STARTING_RETRY_INTERVAL,
                ProcessState::Running { .. } => RUNNING_RETRY_INTERVAL,
                ProcessState::Stopped | ProcessState::Exited { .. } => STOPPED_RETRY_INTERVAL,
            };
            tokio::select! {
                () = sleep(pause) => {}
                // `changed` cannot fail, because this task keeps the supervisor, and with it the sender, alive.
                _ = state.changed() => {}
            }
        }
    }

    /// Passes on the events of a stream until it ends. Stops early if the stream belongs to another node or process
    /// than expected.
    async fn read(&self, mut stream: EventStream) -> Result<(), StreamError> {
        let mut is_known = false;
        while let Some(events) = stream.next().await? {
            for event in events {
                match event.name.as_str() {
                    "status" => {
                        let Some(status) = self.parse::<NodeStatus>(&event) else {
                            continue;
                        };
                        if !is_known {
                            if !self.is_this_node(&status) {
                                return Ok(());
                            }
                            is_known = true;
                        }
                        self.cluster.update_status(self.index, status);
                    }
                    "trace" if is_known => {
                        let Some(batch) = self.parse::<TraceBatch>(&event) else {
                            continue;
                        };
                        self.cluster.add_trace_batch(self.index, batch);
                    }
                    "earlier_roles" if is_known => {
                        let events: Vec<_> = self.parse(&event).unwrap_or_default();
                        self.cluster.add_earlier_role_events(self.index, &events);
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Returns whether the status contains the right node id, and the right process id if the gateway knows it.
    fn is_this_node(&self, status: &NodeStatus) -> bool {
        if status.id != self.spec.id {
            tracing::warn!(
                expected = self.spec.id,
                found = status.id,
                port = self.spec.admin_port(),
                "another node than the configured one answers on this admin port; check the ports in cluster.yaml"
            );
            return false;
        }
        self.supervisor.admin_port_answered(self.index, status.pid)
    }

    fn parse<T: serde::de::DeserializeOwned>(&self, event: &SseEvent) -> Option<T> {
        serde_json::from_str(&event.data)
            .inspect_err(|error| tracing::warn!(node = self.spec.id, event = event.name, %error, "cannot parse an event of the node"))
            .ok()
    }
}
