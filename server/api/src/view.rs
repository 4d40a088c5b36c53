//! The state of the cluster as the dashboard shows it. The gateway combines the events of all nodes into a
//! [`ClusterView`], and renders pages from this view. The gateway also sends the view to browsers: first a complete
//! snapshot, and then only the changes.

#[cfg(test)]
mod tests;
mod wire;

use std::{borrow::Borrow, collections::VecDeque};

use serde::{Deserialize, Serialize};
use wiber_protocol::{
    census::Census,
    config::NodeSpec,
    event::{RpcKind, TraceEvent},
    status::{MemberList, NodeStatus, Role, Standing},
};

use crate::sort::sort_by_key;

/// Maximum number of trace events that are kept for the timeline, for all nodes together. Beyond that, old events are
/// dropped.
pub const MAX_TRACE_EVENTS: usize = 2_000;
/// At most this many of the [`MAX_TRACE_EVENTS`] are routine events, to leave room for the others. Routine events are
/// heartbeats, discovery probes and join requests. A removed node sends two join requests a second.
///
/// Read index requests have a separate limit of the same size, because every open page causes them.
pub const MAX_REPEATED_TRACE_EVENTS: usize = 240;
/// Maximum number of events in the list *What happened*. Beyond that, the oldest event is dropped.
pub const MAX_CLUSTER_EVENTS: usize = 100;
/// The gateway sends a frame at this interval, in milliseconds, even if nothing has changed. So browsers notice when
/// the connection is lost.
pub const HEARTBEAT_MS: u64 = 1_000;

/// The state of a node's process, as the gateway knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!try_from))]
#[serde(tag = "state", rename_all = "lowercase", try_from = "wire::FlatProcess")]
pub enum ProcessState {
    /// The node does not run. The gateway does not know how it ended.
    #[default]
    Stopped,
    /// The process was started, but its admin port does not answer yet.
    Starting { pid: u32 },
    /// The process answers on its admin port. `by_gateway` is false if the process was started by hand.
    Running { pid: u32, by_gateway: bool },
    /// The process ended. `how` describes its end, for example "killed (SIGKILL, through the gateway)" or "exit status
    /// 2". `expected` is true if the gateway was asked to end the process.
    Exited { how: String, at_ms: i64, expected: bool },
}

impl ProcessState {
    pub fn pid(&self) -> Option<u32> {
        match self {
            Self::Starting { pid } | Self::Running { pid, .. } => Some(*pid),
            Self::Stopped | Self::Exited { .. } => None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.pid().is_some()
    }
}

/// A node: its address, its process and its last status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent keys of a JSON document"
)]
pub struct NodeView {
    pub id: String,
    pub host: String,
    pub port: u16,
    pub process: ProcessState,
    /// The node's newest status that is consistent with the statuses of the other nodes. After the node goes down, the page
    /// still shows this status, with its age.
    pub status: Option<NodeStatus>,
    /// The time at which the gateway received `status`, by the gateway's clock, in milliseconds since the Unix epoch.
    pub status_at_ms: Option<i64>,
    /// Whether the node's reports arrive. If it is disconnected or silent, `status` may be outdated.
    pub live: bool,
    /// Whether `status` says that the node is the leader, although other members have moved on to a later term.
    #[serde(default)]
    pub deposed: bool,
    /// The number of RPCs that the node did not record in its trace.
    pub rpcs_left_out: u64,
    /// The duration of the node's latest flushes in microseconds, if its disk is slow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_flush_us: Option<u32>,
    /// Whether the process is a member of the cluster, according to the newest membership that any node knows.
    #[serde(default)]
    pub standing: Standing,
    /// Why the gateway cannot start this node, as a sentence. `None` if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_refusal: Option<String>,
    /// Why the node refuses the gateway's login or certificate, as a sentence. The node's state is then unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denial: Option<String>,
    /// Whether the gateway has suspended the process with SIGSTOP. A frozen node is not `live`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub frozen: bool,
    /// Describes the damage that the node is repairing during startup. The node is not `live` until the repair is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<String>,
    /// Whether the node was not expected to run when the gateway started: it had never run, or its cluster is only for
    /// trying Wiber out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub began_idle: bool,
}

impl NodeView {
    /// Returns the node's role; `None` if the node is not live or is a deposed leader.
    pub fn live_role(&self) -> Option<Role> {
        self.live_status()
            .filter(|_| !self.deposed)
            .map(|status| status.role)
    }

    /// Returns the node's status, unless it is out of date.
    pub fn live_status(&self) -> Option<&NodeStatus> {
        self.status.as_ref().filter(|_| self.live)
    }

    /// Returns whether the node is sending statuses, or at least its process is running.
    pub fn is_up(&self) -> bool {
        self.live || self.process.is_running()
    }

    /// Drops the topics and groups of the status. The pages get them from the REST API.
    pub fn drop_topics_and_groups(&mut self) {
        if let Some(status) = &mut self.status {
            status.topics.clear();
            status.groups.clear();
        }
    }

    /// Returns whether the node is live and takes part in the cluster.
    pub fn takes_part(&self) -> bool {
        self.live && self.standing.takes_part()
    }

    pub fn spec(&self) -> NodeSpec {
        NodeSpec {
            id: self.id.clone(),
            host: self.host.clone(),
            port: self.port,
        }
    }

    /// Returns the node's address and its current status, for a [`Census`].
    pub fn census_entry(&self) -> (NodeSpec, Option<&NodeStatus>) {
        (self.spec(), self.live_status())
    }
}

/// A node that runs this long without committing an entry has failed to form a cluster.
const FIRST_START_TIMEOUT_MS: u64 = 10_000;

/// Returns whether the cluster has never started, or is starting for the first time. Neither case is an outage.
pub fn is_unstarted(nodes: &[NodeView]) -> bool {
    nodes.iter().all(|node| {
        node.began_idle
            && !matches!(node.process, ProcessState::Exited { .. })
            && node
                .status
                .as_ref()
                .is_none_or(|status| status.commit_index == 0 && status.uptime_ms < FIRST_START_TIMEOUT_MS)
    })
}

/// Returns a node's recent round-trip time to a peer, measured by Raft requests if the peer acknowledges them.
/// Otherwise uses the clock probes, which are the only messages between two followers.
pub fn round_trip_ms(status: &NodeStatus, peer: &wiber_protocol::status::PeerStatus) -> Option<f64> {
    let probed = status.clock.peers.iter().find(|probed| probed.id == peer.id);
    (peer.last_ack_ms.and(peer.rtt_ms)).or_else(|| probed?.delay_ms)
}

/// Returns the newest membership that any of the nodes knows. `None` if no cluster has formed yet.
pub fn newest_members<'a>(nodes: impl Iterator<Item = &'a NodeView>) -> Option<MemberList> {
    let (mut live, mut earlier, mut answers) = (Vec::new(), Vec::new(), Vec::new());
    for node in nodes {
        let statuses = if node.live { &mut live } else { &mut earlier };
        statuses.extend(&node.status);
        answers.push(node.census_entry());
    }
    // Ignore live nodes that belong to the wrong cluster. If it is unclear which cluster is right, ignore all live
    // nodes, and rely on the last known statuses of the others.
    let live = Census::of_statuses(&answers).trusted(&live).unwrap_or_default();
    MemberList::newest(&live, &earlier)
}

/// An entry of the list *What happened*: an event that a node reported, or an action of the gateway, such as starting a
/// node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterEvent {
    /// The number of the entry, from 1.
    pub seq: u64,
    /// The time of the event, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The key that sorts causes before their effects. Entries with the same key are in the order of `seq`.
    #[serde(default)]
    pub order: i64,
    /// The node that the event is about, if there is one.
    pub node: Option<String>,
    pub term: u64,
    pub text: String,
    /// Whether the event needs the user's attention.
    pub alarm: bool,
}

/// All data that the dashboard shows, as of one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterView {
    /// The number of the last applied change. The next change must have the number `seq + 1`; otherwise a change was
    /// lost.
    pub seq: u64,
    /// The gateway's clock at the last change, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The nodes, in the order of `cluster.yaml`. After them, the members that the gateway's `cluster.yaml` lacks.
    pub nodes: Vec<NodeView>,
    /// The number of records that the cluster committed in the last second.
    pub records_per_s: f64,
    /// The entries of the list *What happened*, in the order of their arrival, at most [`MAX_CLUSTER_EVENTS`].
    #[serde(rename = "happenings")]
    pub cluster_events: VecDeque<ClusterEvent>,
    /// The trace events, in the order in which they arrived at the gateway. There are at most [`MAX_TRACE_EVENTS`]. At
    /// most [`MAX_REPEATED_TRACE_EVENTS`] of them are routine traffic such as heartbeats.
    pub trace: VecDeque<TraceEvent>,
}

/// A frame that the gateway sends on the WebSocket `/live/cluster`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!try_from))]
#[serde(tag = "event", rename_all = "lowercase", try_from = "wire::FlatFrame")]
pub enum LiveFrame {
    /// The whole view. This is the first frame on a connection. The gateway sends it again if the browser has fallen
    /// too far behind to receive the changes.
    Snapshot { view: ClusterView },
    /// The changes since the previous frame. If anything about a node has changed, all of that node's data is sent.
    Change { seq: u64, at_ms: i64, change: Change },
}

/// The values that have changed since the previous frame.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Change {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeView>,
    /// The names of the nodes to remove. They are removed before `nodes` are applied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_per_s: Option<f64>,
    #[serde(rename = "happenings", default, skip_serializing_if = "Vec::is_empty")]
    pub cluster_events: Vec<ClusterEvent>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trace: Vec<TraceEvent>,
}

/// The error if an earlier change is missing. The receiver then needs a new snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceGap;

impl ClusterView {
    /// Applies the change with the number `seq` to the view. The gateway and the browser both use this function, so
    /// that their views stay equal.
    pub fn apply(&mut self, seq: u64, at_ms: i64, change: Change) -> Result<(), SequenceGap> {
        if seq != self.seq + 1 {
            return Err(SequenceGap);
        }
        self.seq = seq;
        self.at_ms = at_ms;
        self.nodes.retain(|node| !change.removed.contains(&node.id));
        for node in change.nodes {
            match self.nodes.iter_mut().find(|known| known.id == node.id) {
                Some(known) => *known = node,
                None => self.nodes.push(node),
            }
        }
        if let Some(rate) = change.records_per_s {
            self.records_per_s = rate;
        }
        extend_bounded(
            &mut self.cluster_events,
            change.cluster_events,
            MAX_CLUSTER_EVENTS,
        );
        self.trace.extend(change.trace);
        self.keep_newest_trace(MAX_TRACE_EVENTS, MAX_REPEATED_TRACE_EVENTS);
        Ok(())
    }

    /// Drops old trace events until at most `events` remain, and at most `beats` of those are routine traffic such as
    /// heartbeats. Drops first from the nodes that have the most events.
    pub fn keep_newest_trace(&mut self, events: usize, beats: usize) {
        keep_newest(&mut self.trace, events, beats);
    }

    pub fn node(&self, id: &str) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the live member that reports the role of leader. If there are several, returns the one with the highest
    /// term.
    pub fn leader(&self) -> Option<&NodeView> {
        self.nodes
            .iter()
            .filter(|node| node.live_role() == Some(Role::Leader) && node.takes_part())
            .max_by_key(|node| node.status.as_ref().map_or(0, |status| status.term))
    }
}

/// Implements [`ClusterView::keep_newest_trace`]. It is generic, so that it also works on references to events.
pub(crate) fn keep_newest<E: Borrow<TraceEvent>>(trace: &mut VecDeque<E>, events: usize, beats: usize) {
    for is_limited in [is_repeated, is_read_index_event] {
        let count = trace.iter().filter(|event| is_limited((*event).borrow())).count();
        drop_oldest(trace, count.saturating_sub(beats), is_limited);
    }
    if trace.len() > events {
        let mut excess = excess_per_node(trace.iter().map(Borrow::borrow), events);
        let count = excess.iter().map(|(_, excess)| excess).sum();
        drop_oldest(trace, count, |event| {
            let own = (excess.iter_mut()).find(|(node, excess)| *excess > 0 && *node == event.node);
            own.map(|(_, excess)| *excess -= 1).is_some()
        });
    }
}

/// Drops the oldest `count` events that `is_dropped` selects. Unlike `retain`, it does not move all the later events.
fn drop_oldest<E: Borrow<TraceEvent>>(
    trace: &mut VecDeque<E>,
    mut count: usize,
    mut is_dropped: impl FnMut(&TraceEvent) -> bool,
) {
    let mut kept = Vec::new();
    while count > 0
        && let Some(event) = trace.pop_front()
    {
        if is_dropped(event.borrow()) {
            count -= 1;
        } else {
            kept.push(event);
        }
    }
    for event in kept.into_iter().rev() {
        trace.push_front(event);
    }
}

/// Returns how many events to drop for each node, so that at most `bound` remain in total. A node with few events keeps
/// all of them.
fn excess_per_node<'a>(trace: impl Iterator<Item = &'a TraceEvent>, bound: usize) -> Vec<(String, usize)> {
    let mut counts: Vec<(String, usize)> = Vec::new();
    for event in trace {
        match counts.iter_mut().find(|(node, _)| *node == event.node) {
            Some((_, count)) => *count += 1,
            None => counts.push((event.node.clone(), 1)),
        }
    }
    let mut ascending: Vec<usize> = counts.iter().map(|(_, count)| *count).collect();
    sort_by_key(&mut ascending, |value| *value);
    let (mut room, mut share) = (bound, 0);
    for (place, count) in ascending.iter().enumerate() {
        share = room / (ascending.len() - place);
        if *count > share {
            break;
        }
        room -= count;
    }
    for (_, count) in &mut counts {
        *count = count.saturating_sub(share);
    }
    counts
}

/// Returns true for the events of heartbeats and discovery probes, which nodes send all the time.
pub fn is_heartbeat_or_probe(event: &TraceEvent) -> bool {
    event
        .rpc
        .as_ref()
        .is_some_and(|rpc| matches!(rpc.kind, RpcKind::Heartbeat | RpcKind::Probe))
}

/// Returns true for the events in which a follower asks the leader for a read index.
pub fn is_read_index_event(event: &TraceEvent) -> bool {
    event
        .rpc
        .as_ref()
        .is_some_and(|rpc| rpc.kind == RpcKind::ReadIndex)
}

/// Returns whether `event` is routine traffic: a heartbeat, a probe or a join request. At most
/// [`MAX_REPEATED_TRACE_EVENTS`] of these events are kept.
fn is_repeated(event: &TraceEvent) -> bool {
    is_heartbeat_or_probe(event) || event.rpc.as_ref().is_some_and(|rpc| rpc.kind == RpcKind::Join)
}

fn extend_bounded<T>(into: &mut VecDeque<T>, new: Vec<T>, bound: usize) {
    into.extend(new);
    let excess = into.len().saturating_sub(bound);
    into.drain(..excess);
}
