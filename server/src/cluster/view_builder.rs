//! Merges the reports of the nodes and of the supervisor into a [`ClusterView`], and decides when each change is sent
//! to the browsers. Does no I/O and reads no clock.

mod causal_order;
mod consistent_cut;
mod events;
mod frozen;
mod liveness;
mod members;
#[cfg(test)]
mod story_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};

use tokio::time::Instant;
use wiber_api::view::{Change, ClusterEvent, ClusterView, MAX_TRACE_EVENTS, NodeView, ProcessState};
use wiber_protocol::{
    config::NodeSpec,
    event::{TraceBatch, TraceEvent},
    ids::ClusterId,
    status::{NodeStatus, Role, Standing},
};

use self::{causal_order::CausalOrder, consistent_cut::Reports, liveness::Liveness};
use super::{
    event_texts::EventText,
    pace::{self, FRAME_INTERVAL, HEARTBEAT_INTERVAL, STATUS_INTERVAL, Throttle, Urgency},
    rate::RecordRate,
};

pub(super) use self::liveness::SILENCE_TICK_MS;
pub(crate) use self::members::Topology;

/// The newest state of one node, including changes that have not been sent to the browsers yet.
#[derive(Debug)]
struct TrackedNode {
    /// The node with its newest status. The browsers might be sent an older status, which `reports` picks to be
    /// consistent with the other nodes.
    view: NodeView,
    reports: Reports,
    liveness: Liveness,
    /// The last status that cluster events were created from. The next status is compared with it to find new events.
    listed: Option<NodeStatus>,
    throttle: Throttle,
    /// `(epoch, sequence number)` of the node's last trace event. Used to skip the old events that the node sends again
    /// after a reconnect.
    last_trace: (i64, u64),
    rate: RecordRate,
    /// False for a member that the gateway's `cluster.yaml` lacks.
    is_configured: bool,
    /// Whether the node was removed from the page. It stays in the list, so that the positions of the other nodes do
    /// not change.
    is_removed: bool,
    /// The last reported reason why the node takes no part in the cluster, as `(process id, whether the node gave the
    /// reason itself, standing)`. To avoid repeats, a new cluster event is listed only when this changes.
    explained: Option<(u32, bool, Standing)>,
}

impl TrackedNode {
    fn new(spec: &NodeSpec, is_configured: bool) -> Self {
        Self {
            view: NodeView {
                id: spec.id.clone(),
                host: spec.host.clone(),
                port: spec.port,
                ..NodeView::default()
            },
            throttle: Throttle::new(STATUS_INTERVAL),
            reports: Reports::default(),
            liveness: Liveness::default(),
            listed: None,
            last_trace: (0, 0),
            rate: RecordRate::default(),
            is_configured,
            is_removed: false,
            explained: None,
        }
    }

    /// Remembers `event` as the node's newest trace event, and returns true. Returns false instead if the node has sent
    /// it before.
    fn advance_trace(&mut self, event: &TraceEvent) -> bool {
        let (epoch, seq) = self.last_trace;
        let is_new = event.epoch != epoch || event.seq > seq;
        if is_new {
            self.last_trace = (event.epoch, event.seq);
        }
        is_new
    }
}

/// Collects the changes of the cluster until they are sent to the browsers.
#[derive(Debug)]
pub(super) struct ViewBuilder {
    /// The cluster view that the browsers have.
    sent: ClusterView,
    nodes: Vec<TrackedNode>,
    /// The nodes that `cluster.yaml` lists now.
    pub(super) listed: Vec<NodeSpec>,
    /// The names of the nodes whose removal has not been sent to the browsers yet.
    removed: Vec<String>,
    /// The names of the voters; empty before a cluster has formed.
    voters: BTreeSet<String>,
    cluster_events: Vec<ClusterEvent>,
    next_event_seq: u64,
    causal_order: CausalOrder,
    /// When a silent or frozen node last came back.
    woke_at: Option<Instant>,
    trace: VecDeque<TraceEvent>,
    /// Limits how often `trace` and `cluster_events` are sent.
    trace_throttle: Throttle,
    sent_at: Option<Instant>,
}

impl ViewBuilder {
    pub(super) fn new(specs: &[NodeSpec], at_ms: i64) -> Self {
        let nodes: Vec<_> = specs.iter().map(|spec| TrackedNode::new(spec, true)).collect();
        let sent = ClusterView {
            at_ms,
            nodes: nodes.iter().map(|node| node.view.clone()).collect(),
            ..ClusterView::default()
        };
        Self {
            sent,
            nodes,
            listed: Vec::new(),
            removed: Vec::new(),
            voters: BTreeSet::new(),
            cluster_events: Vec::new(),
            next_event_seq: 1,
            causal_order: CausalOrder::default(),
            woke_at: None,
            trace: VecDeque::new(),
            trace_throttle: Throttle::new(FRAME_INTERVAL),
            sent_at: None,
        }
    }

    /// Returns the cluster view that the browsers have.
    pub(super) fn view(&self) -> &ClusterView {
        &self.sent
    }

    /// Returns the ids of the clusters that the connected nodes belong to. All nodes should belong to the same cluster,
    /// so more than one id means a mistake in the setup.
    pub(super) fn cluster_ids(&self) -> BTreeSet<ClusterId> {
        let live = self.nodes.iter().filter(|node| node.view.live);
        live.filter_map(|node| node.view.status.as_ref()?.cluster_id)
            .collect()
    }

    pub(super) fn is_any_node_running(&self) -> bool {
        self.nodes.iter().any(|node| node.view.process.is_running())
    }

    pub(super) fn update_status(&mut self, node: usize, status: NodeStatus, at_ms: i64, now: Instant) {
        self.record_status_arrival(node, status.pid, at_ms, now);
        self.nodes[node].set_repair(status.storage.damage.clone().filter(|_| status.is_opening()));
        if status.is_opening() {
            return;
        }
        self.add_status_events(node, status.clone(), at_ms, now);
        self.suspect_earlier_leaders(node, &status, now);
        let tracked = &mut self.nodes[node];
        tracked.rate.add_sample(now, status.record_count);
        tracked.reports.add(status.clone(), at_ms, now, tracked.view.live);
        tracked.set_live(tracked.view.process.is_running() && !tracked.view.frozen);
        tracked.view.status = Some(status);
        tracked.view.status_at_ms = Some(at_ms);
        self.update_standings(at_ms);
        self.update_cut();
        self.nodes[node].remember_led_term();
    }

    pub(super) fn add_trace_batch(&mut self, node: usize, batch: TraceBatch) {
        for event in batch.events {
            if !self.nodes[node].advance_trace(&event) {
                continue;
            }
            self.list_trace_event(node, &event);
            self.trace_throttle.raise_urgency(pace::event_urgency(&event));
            if self.trace.len() == MAX_TRACE_EVENTS {
                self.trace.pop_front();
            }
            self.trace.push_back(event);
        }
        let tracked = &mut self.nodes[node];
        if tracked.view.rpcs_left_out != batch.rpcs_left_out {
            tracked.view.rpcs_left_out = batch.rpcs_left_out;
            tracked.throttle.raise_urgency(Urgency::Idle);
        }
    }

    pub(super) fn denial_reason(&self) -> Option<String> {
        self.nodes.iter().find_map(|node| node.view.denial.clone())
    }

    /// Sets [`NodeView::slow_flush_us`]. The browsers get it with the node's next status.
    pub(super) fn set_slow_flush(&mut self, node: usize, flush_us: Option<u32>) {
        self.nodes[node].view.slow_flush_us = flush_us;
    }

    pub(super) fn add_alarm(&mut self, term: u64, text: String, at_ms: i64) {
        self.add_event(
            None,
            at_ms,
            EventText {
                term,
                text,
                alarm: true,
            },
        );
    }

    pub(super) fn set_denial(&mut self, node: usize, denial: Option<String>) {
        let tracked = &mut self.nodes[node];
        if tracked.view.denial != denial {
            tracked.view.denial = denial;
            tracked.throttle.raise_urgency(Urgency::Immediate);
        }
    }

    pub(super) fn mark_disconnected(&mut self, node: usize) {
        let tracked = &mut self.nodes[node];
        tracked.liveness.disconnect();
        tracked.set_repair(None);
        tracked.set_live(false);
        self.update_cut();
    }

    pub(super) fn set_process_state(&mut self, node: usize, state: ProcessState) {
        let tracked = &mut self.nodes[node];
        if tracked.view.process == state {
            return;
        }
        // A node whose process has ended counts as disconnected, even if data from its event stream still arrives.
        tracked.view.live &= state.is_running();
        tracked.view.frozen &= state.is_running();
        tracked.view.process = state;
        tracked.throttle.raise_urgency(Urgency::Immediate);
        self.update_cut();
    }

    /// Returns when the next frame must be sent to the browsers: when a change is due, or at the next heartbeat.
    pub(super) fn next_frame_time(&self, now: Instant) -> Instant {
        if self.is_urgent() {
            return now;
        }
        let Some(sent_at) = self.sent_at else { return now };
        let heartbeat = sent_at + HEARTBEAT_INTERVAL;
        let change = self
            .throttles()
            .filter_map(|throttle| throttle.next_send_time(now))
            .min();
        change
            .map_or(heartbeat, |change| {
                change.max(sent_at + FRAME_INTERVAL).min(heartbeat)
            })
            .max(now)
    }

    /// Returns whether a change must be sent at once.
    pub(super) fn is_urgent(&self) -> bool {
        self.throttles().any(Throttle::is_urgent)
    }

    /// Returns the next change to send to the browsers, with its sequence number and its time. Returns `None` if
    /// nothing is due yet.
    pub(super) fn take_due(&mut self, now: Instant, at_ms: i64) -> Option<(u64, i64, Change)> {
        if self.next_frame_time(now) > now {
            return None;
        }
        let mut change = Change {
            removed: std::mem::take(&mut self.removed),
            ..Change::default()
        };
        // If it is time to send one node's change, send the changes of all nodes. Otherwise the browsers would show
        // reports from different moments.
        let is_due = |node: &TrackedNode| node.throttle.next_send_time(now).is_some_and(|due| due <= now);
        if self.nodes.iter().any(is_due) {
            for node in self
                .nodes
                .iter_mut()
                .filter(|node| node.throttle.next_send_time(now).is_some())
            {
                node.throttle.mark_sent(now);
                if !node.is_removed {
                    change.nodes.push(node.shown_view());
                }
            }
        }
        if !change.nodes.is_empty()
            || self
                .trace_throttle
                .next_send_time(now)
                .is_some_and(|due| due <= now)
        {
            self.trace_throttle.mark_sent(now);
            change.cluster_events = std::mem::take(&mut self.cluster_events);
            change.trace = std::mem::take(&mut self.trace).into();
        }
        self.sent_at = Some(now);
        let rate = self.records_per_s(now);
        if (rate - self.sent.records_per_s).abs() > f64::EPSILON {
            change.records_per_s = Some(rate);
        }
        let seq = self.sent.seq + 1;
        self.sent
            .apply(seq, at_ms, change.clone())
            .expect("the sequence number is the next one");
        Some((seq, at_ms, change))
    }

    /// Returns the number of new records per second in the cluster. Uses the leader's rate, because a follower's rate
    /// also counts old records while that follower catches up.
    fn records_per_s(&mut self, now: Instant) -> f64 {
        let leader = self
            .nodes
            .iter_mut()
            .filter(|node| node.view.live_role() == Some(Role::Leader) && node.view.takes_part())
            .max_by_key(|node| node.view.status.as_ref().map_or(0, |status| status.term));
        // The rate is rounded to one decimal, so that tiny changes are not sent to the browsers.
        leader.map_or(0.0, |node| (node.rate.per_second(now) * 10.0).round() / 10.0)
    }

    fn throttles(&self) -> impl Iterator<Item = &Throttle> {
        self.nodes
            .iter()
            .map(|node| &node.throttle)
            .chain([&self.trace_throttle])
    }
}
