//! Keeps the state of the cluster that the web pages show, and sends every change to the browsers.
//!
//! Important changes, such as a new role or a lost connection, are sent at once. All others are sent at a limited rate
//! ([`pace`]).
//!
//! Each browser first gets a snapshot, then every later change. It applies the changes with the same code as the
//! gateway.

mod clock_events;
mod event_texts;
mod evidence;
mod fault_events;
mod observer;
mod pace;
mod page_feed;
mod rate;
mod view_builder;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, broadcast, watch},
    time::{Instant, sleep, sleep_until},
};
use wiber_api::view::{ClusterView, LiveFrame, NodeView, ProcessState};
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    event::{TraceBatch, TraceEvent},
    ids::ClusterId,
    status::{MemberList, NodeStatus},
};

use self::view_builder::{SILENCE_TICK_MS, ViewBuilder};
use crate::trace::Archive;

pub use self::observer::Observer;
pub(crate) use self::{event_texts::GatewayAction, page_feed::PageFeed, view_builder::Topology};

/// Maximum number of changes that are kept for slow browsers. A browser that misses a change gets a new snapshot.
const MAX_BUFFERED_CHANGES: usize = 128;
/// The nodes report at the same instants. A change that is not urgent waits this long, so that they share a frame.
const GATHERING_TIME: Duration = Duration::from_millis(10);

/// Returns the time of the gateway's clock, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The view of the cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    builder: Mutex<ViewBuilder>,
    /// Sends each change to all browsers.
    changes: broadcast::Sender<Arc<LiveFrame>>,
    /// The ids of the clusters that the connected nodes belong to.
    cluster_ids: watch::Sender<BTreeSet<ClusterId>>,
    topology: watch::Sender<Topology>,
    evidence: Mutex<evidence::ReportAnalysis>,
    /// Wakes the task that sends the changes, when there is a new one.
    wake: Notify,
    archive: Mutex<Archive>,
    started: Instant,
    clock_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
}

impl Cluster {
    pub(crate) fn new(config: &ClusterConfig) -> Self {
        Self::with_clock(config, Arc::new(now_ms))
    }

    /// Like [`Self::new`], but reads the time from `clock_ms` instead of [`now_ms`]. A simulation can pass its own
    /// clock.
    pub(crate) fn with_clock(config: &ClusterConfig, clock_ms: Arc<dyn Fn() -> i64 + Send + Sync>) -> Self {
        let inner = Inner {
            builder: Mutex::new(ViewBuilder::new(&config.nodes, clock_ms())),
            clock_ms,
            changes: broadcast::channel(MAX_BUFFERED_CHANGES).0,
            cluster_ids: watch::Sender::default(),
            topology: watch::Sender::default(),
            evidence: Mutex::default(),
            wake: Notify::new(),
            archive: Mutex::default(),
            started: Instant::now(),
        };
        let cluster = Self {
            inner: Arc::new(inner),
        };
        tokio::spawn(cluster.clone().publish_when_due());
        tokio::spawn(cluster.clone().watch_silence());
        cluster
    }

    fn now_ms(&self) -> i64 {
        (self.inner.clock_ms)()
    }

    pub(crate) fn view(&self) -> ClusterView {
        let mut view = self.inner.builder.lock().view().clone();
        view.at_ms = self.now_ms();
        view
    }

    /// Returns the nodes of [`Self::view`], without copying the trace.
    pub(crate) fn nodes(&self) -> Vec<NodeView> {
        self.inner.builder.lock().view().nodes.clone()
    }

    /// Returns the id of the cluster, once a member has reported it.
    pub(crate) fn id(&self) -> Option<String> {
        let builder = self.inner.builder.lock();
        let mut members = builder.view().nodes.iter().filter(|node| node.takes_part());
        members.find_map(|node| Some(node.status.as_ref()?.cluster_id?.to_string()))
    }

    /// Maps the status of each live voter to a value. Also returns the number of all voters.
    pub(crate) fn map_live_voters<T>(&self, value: impl Fn(&NodeStatus) -> T) -> (Vec<T>, usize) {
        let builder = self.inner.builder.lock();
        let voters = (builder.view().nodes.iter())
            .filter(|node| node.takes_part() && node.standing != wiber_protocol::status::Standing::Learner);
        let statuses = voters.filter_map(|node| node.status.as_ref());
        let count = |status: &NodeStatus| 1 + status.peers.iter().filter(|peer| peer.voter).count();
        (
            statuses.clone().map(value).collect(),
            statuses.map(count).max().unwrap_or(0),
        )
    }

    /// Returns the newest membership that any node has reported. The view can lag a moment behind it.
    pub(crate) fn members(&self) -> Option<MemberList> {
        self.inner.builder.lock().members()
    }

    /// Returns whether the process of any node is running.
    pub(crate) fn is_any_node_running(&self) -> bool {
        self.inner.builder.lock().is_any_node_running()
    }

    /// Returns the view, and a receiver for all later changes.
    pub(crate) fn subscribe(&self) -> (ClusterView, broadcast::Receiver<Arc<LiveFrame>>) {
        let builder = self.inner.builder.lock();
        (builder.view().clone(), self.inner.changes.subscribe())
    }

    /// Updates the view with a status from a node's event stream.
    pub(crate) fn update_status(&self, node: usize, status: NodeStatus) {
        let status = self.examine_status(node, status);
        self.with_archive(|archive, now_us| archive.record_status(&status, now_us));
        self.update(|builder| {
            builder.update_status(node, status, self.now_ms(), Instant::now());
            send_if_changed(&self.inner.cluster_ids, builder.cluster_ids());
            send_if_changed(&self.inner.topology, builder.topology());
        });
    }

    /// Returns a receiver for the `Topology`: the nodes discovered outside `cluster.yaml`, and the nodes that can serve
    /// clients.
    pub(crate) fn topology(&self) -> watch::Receiver<Topology> {
        self.inner.topology.subscribe()
    }

    /// Adds a node to the view that is not listed in `cluster.yaml`. Returns the node's position in the view.
    pub(crate) fn add_node(&self, spec: &NodeSpec) -> usize {
        self.update(|builder| builder.add_node(spec))
    }

    pub(crate) fn move_node(&self, node: usize, spec: &NodeSpec) {
        self.update(|builder| builder.move_node(node, spec));
    }

    /// Returns whether the node sends its status.
    pub(crate) fn is_live(&self, node: usize) -> bool {
        self.inner.builder.lock().is_live(node)
    }

    /// Sets the nodes that `cluster.yaml` currently lists.
    pub(crate) fn set_configured_nodes(&self, nodes: Vec<NodeSpec>) {
        let mut builder = self.inner.builder.lock();
        builder.listed = nodes;
        send_if_changed(&self.inner.topology, builder.topology());
    }

    /// Removes a node from the view.
    pub(crate) fn remove_node(&self, node: usize) {
        self.inner.evidence.lock().remove(node);
        self.update(|builder| builder.remove_node(node));
    }

    /// Returns why a node refuses the gateway, if any node does.
    pub(crate) fn denial_reason(&self) -> Option<String> {
        self.inner.builder.lock().denial_reason()
    }

    /// Like [`Self::denial_reason`], but only if no node accepts the gateway's login. A missing permission does not
    /// count as a lockout, because the routes that do not need that permission still work.
    pub(crate) fn lockout_reason(&self) -> Option<String> {
        let lacks_right = |text: &str| {
            text.split_once(": ")
                .is_some_and(|(_, cause)| wiber_protocol::denial::is_of_command(cause))
        };
        self.denial_reason()
            .filter(|text| !lacks_right(text) && self.map_live_voters(|_| ()).0.is_empty())
    }

    pub(crate) fn set_denial(&self, node: usize, denial: Option<String>) {
        self.update(|builder| builder.set_denial(node, denial));
    }

    /// Stores in the view the reason why the gateway cannot start a node.
    pub(crate) fn set_start_refusal(&self, node: usize, reason: Option<String>) {
        self.update(|builder| builder.set_start_refusal(node, reason));
    }

    /// Marks the node as not expected to run until a user starts it.
    pub(crate) fn mark_initially_idle(&self, node: usize) {
        self.update(|builder| builder.mark_initially_idle(node));
    }

    /// Returns a receiver of the clusters that the connected nodes belong to.
    pub(crate) fn watch_cluster_ids(&self) -> watch::Receiver<BTreeSet<ClusterId>> {
        self.inner.cluster_ids.subscribe()
    }

    /// Waits until a new cluster has replaced the current one. Offsets of the old cluster are invalid from then on.
    pub(crate) fn wait_until_recreated(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut ids = self.inner.cluster_ids.subscribe();
        let mut before = ids.borrow_and_update().clone();
        async move {
            loop {
                if ids.changed().await.is_err() {
                    return std::future::pending().await;
                }
                let now = ids.borrow_and_update();
                if before.is_empty() {
                    before.clone_from(&now);
                } else if !now.is_empty() && now.is_disjoint(&before) {
                    return;
                }
            }
        }
    }

    /// Calls `work` with the archive of trace events and the archive's current time (microseconds since
    /// `Inner::started`).
    pub(crate) fn with_archive<T>(&self, work: impl FnOnce(&mut Archive, i64) -> T) -> T {
        let mut archive = self.inner.archive.lock();
        let now_us = i64::try_from(self.inner.started.elapsed().as_micros()).unwrap_or(i64::MAX);
        work(&mut archive, now_us)
    }

    /// Updates the view with trace events from a node's event stream.
    pub(crate) fn add_trace_batch(&self, node: usize, batch: TraceBatch) {
        self.with_archive(|archive, now_us| archive.add(&batch.events, now_us));
        self.examine_trace(node, &batch);
        self.update(|builder| builder.add_trace_batch(node, batch));
    }

    /// Adds role changes to the list of cluster events. These are changes that are too old to be in the node's trace
    /// buffer.
    pub(crate) fn add_earlier_role_events(&self, node: usize, events: &[TraceEvent]) {
        self.update(|builder| builder.add_earlier_role_events(node, events));
    }

    /// Periodically checks for nodes that have stopped sending statuses. Never returns.
    async fn watch_silence(self) {
        loop {
            // Wake together with the tasks of `crate::periods`, but by the clock that a simulation can replace.
            let passed_ms = self.now_ms().unsigned_abs() % SILENCE_TICK_MS;
            sleep(Duration::from_millis(SILENCE_TICK_MS - passed_ms)).await;
            if self.inner.builder.lock().tick() {
                self.update(|_| ());
            }
        }
    }

    /// Marks a node as disconnected, after its event stream ended.
    pub(crate) fn mark_disconnected(&self, node: usize) {
        self.inner.evidence.lock().on_disconnect(node);
        self.update(|builder| {
            builder.mark_disconnected(node);
            send_if_changed(&self.inner.topology, builder.topology());
        });
    }

    /// Marks a node as frozen or as resumed, and logs the change.
    pub(crate) fn set_frozen(&self, node: usize, frozen: bool) {
        let text = self.update(|builder| builder.set_frozen(node, frozen, self.now_ms()));
        tracing::info!("{text}");
    }

    /// Updates the view with a new state of a node's process.
    pub(crate) fn set_process_state(&self, node: usize, state: ProcessState) {
        self.update(|builder| builder.set_process_state(node, state));
    }

    /// Adds a cluster event for `action`, and logs its text.
    pub(crate) fn record_action(&self, node: usize, action: &GatewayAction) {
        let text = self.update(|builder| builder.record_action(node, action, self.now_ms()));
        tracing::info!("{text}");
    }

    /// Applies `change` to the view. If the change is urgent, sends it to the browsers at once.
    fn update<T>(&self, change: impl FnOnce(&mut ViewBuilder) -> T) -> T {
        let mut builder = self.inner.builder.lock();
        let result = change(&mut builder);
        if builder.is_urgent() {
            self.publish(&mut builder);
        } else {
            self.inner.wake.notify_one();
        }
        result
    }

    /// Sends each change to the browsers when it is due. Never returns.
    async fn publish_when_due(self) {
        loop {
            let due = self.inner.builder.lock().next_frame_time(Instant::now());
            tokio::select! {
                () = self.inner.wake.notified() => sleep(GATHERING_TIME).await,
                () = sleep_until(due) => {}
            }
            // The next frame covers the changes that have arrived meanwhile.
            self.inner.wake.notified().now_or_never();
            self.publish(&mut self.inner.builder.lock());
        }
    }

    /// Sends all due changes to the browsers. The caller must keep `builder` locked meanwhile. Otherwise, a browser that
    /// connects now could get a change twice.
    fn publish(&self, builder: &mut ViewBuilder) {
        let Some((seq, at_ms, change)) = builder.take_due(Instant::now(), self.now_ms()) else {
            return;
        };
        if self.inner.changes.receiver_count() > 0 {
            let frame = Arc::new(LiveFrame::Change { seq, at_ms, change });
            // Sending fails only if the last browser has just disconnected.
            let _ = self.inner.changes.send(frame);
        }
    }
}

/// Sets the value, and notifies the receivers only if it has changed.
fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, now: T) {
    sender.send_if_modified(|value| {
        let is_changed = *value != now;
        *value = now;
        is_changed
    });
}
