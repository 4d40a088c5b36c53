//! Merges the reports of the nodes and of the supervisor into a [`ClusterView`], and decides when each change is sent
//! to the browsers. Does no I/O and reads no clock.

mod members;

use std::collections::{BTreeSet, VecDeque};

use tokio::time::Instant;
use wiber_app::view::{
    Change, ClusterEvent, ClusterView, MAX_CLUSTER_EVENTS, NodeView, ProcessState, TRACE_EVENTS,
};
use wiber_protocol::{
    config::NodeSpec,
    event::{TraceBatch, TraceEvent},
    ids::ClusterId,
    status::{NodeStatus, Role},
};

pub(crate) use self::members::Topology;
use super::{
    clock_news,
    event_texts::{self, EventContext, EventText, GatewayAction},
    pace::{self, FRAME_INTERVAL, HEARTBEAT_INTERVAL, STATUS_INTERVAL, Throttle, Urgency},
    rate::Rate,
};

/// The newest state of one node. The browsers may not have all of it yet.
#[derive(Debug)]
struct NodeFold {
    view: NodeView,
    throttle: Throttle,
    /// The epoch and the sequence number of the node's last trace event. After a reconnect, the node sends its old
    /// events again. This field tells which of them to skip.
    last_trace: (i64, u64),
    rate: Rate,
    /// False for a member that the gateway's `cluster.yaml` lacks.
    is_configured: bool,
    /// Whether the node was removed from the page. It stays in the list, so that the positions of the other nodes do
    /// not change.
    is_removed: bool,
    /// Whether a cluster event has said why the node takes no part in the cluster.
    is_explained: bool,
}

impl NodeFold {
    fn new(spec: &NodeSpec, is_configured: bool) -> Self {
        Self {
            view: NodeView {
                id: spec.id.clone(),
                host: spec.host.clone(),
                port: spec.port,
                ..NodeView::default()
            },
            throttle: Throttle::new(STATUS_INTERVAL),
            last_trace: (0, 0),
            rate: Rate::default(),
            is_configured,
            is_removed: false,
            is_explained: false,
        }
    }
}

/// Collects the changes of the cluster until they are sent to the browsers.
#[derive(Debug)]
pub(super) struct Fold {
    /// The cluster view that the browsers have.
    sent: ClusterView,
    nodes: Vec<NodeFold>,
    /// The names of removed nodes that the browsers still have.
    removed: Vec<String>,
    /// The names of the voters; empty before a cluster has formed.
    voters: BTreeSet<String>,
    cluster_events: Vec<ClusterEvent>,
    next_event_seq: u64,
    trace: VecDeque<TraceEvent>,
    /// Limits how often `trace` and `cluster_events` are sent.
    trace_throttle: Throttle,
    sent_at: Option<Instant>,
}

impl Fold {
    pub(super) fn new(specs: &[NodeSpec], at_ms: i64) -> Self {
        let nodes: Vec<_> = specs.iter().map(|spec| NodeFold::new(spec, true)).collect();
        let sent = ClusterView {
            at_ms,
            nodes: nodes.iter().map(|node| node.view.clone()).collect(),
            ..ClusterView::default()
        };
        Self {
            sent,
            nodes,
            removed: Vec::new(),
            voters: BTreeSet::new(),
            cluster_events: Vec::new(),
            next_event_seq: 1,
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

    pub(super) fn any_runs(&self) -> bool {
        self.nodes.iter().any(|node| node.view.process.is_running())
    }

    pub(super) fn status(&mut self, node: usize, status: NodeStatus, at_ms: i64, now: Instant) {
        let before = self.nodes[node].view.status.as_ref();
        let others = self.other_live_statuses(node);
        let texts = event_texts::of_status(before, &status, &others);
        let clock_events = clock_news::of_clock(before, &status, &others);
        let fold = &mut self.nodes[node];
        fold.rate.note(now, status.record_count);
        let live = fold.view.process.is_running();
        let urgency = pace::of_status(fold.view.status.as_ref(), &status);
        fold.throttle.raise(if fold.view.live == live {
            urgency
        } else {
            Urgency::Immediate
        });
        fold.view.live = live;
        fold.view.status = Some(status);
        fold.view.status_at_ms = Some(at_ms);
        for text in texts {
            self.add_event(Some(node), at_ms, text);
        }
        for (about, text) in clock_events {
            let about = self.nodes.iter().position(|node| node.view.id == about);
            self.add_event(about, at_ms, text);
        }
        self.update_standings(at_ms);
    }

    /// Returns the newest status of every connected node except `node`.
    fn other_live_statuses(&self, node: usize) -> Vec<&NodeStatus> {
        let others = self.nodes.iter().enumerate().filter(|(place, _)| *place != node);
        others
            .filter(|(_, other)| other.view.live)
            .filter_map(|(_, other)| other.view.status.as_ref())
            .collect()
    }

    pub(super) fn trace(&mut self, node: usize, batch: TraceBatch) {
        for event in batch.events {
            let (epoch, seq) = self.nodes[node].last_trace;
            if event.epoch == epoch && event.seq <= seq {
                continue;
            }
            self.nodes[node].last_trace = (event.epoch, event.seq);
            if let Some(event_text) = event_texts::of_event(&event) {
                // The event is listed by cluster time, because the node's own clock may be wrong.
                self.add_event(Some(node), event.corrected_us.div_euclid(1_000), event_text);
            }
            self.trace_throttle.raise(pace::of_event(&event));
            if self.trace.len() == TRACE_EVENTS {
                self.trace.pop_front();
            }
            self.trace.push_back(event);
        }
        let fold = &mut self.nodes[node];
        if fold.view.rpcs_left_out != batch.rpcs_left_out {
            fold.view.rpcs_left_out = batch.rpcs_left_out;
            fold.throttle.raise(Urgency::Idle);
        }
    }

    pub(super) fn denial(&self) -> Option<String> {
        self.nodes.iter().find_map(|node| node.view.denial.clone())
    }

    pub(super) fn set_denial(&mut self, node: usize, denial: Option<String>) {
        let fold = &mut self.nodes[node];
        if fold.view.denial != denial {
            fold.view.denial = denial;
            fold.throttle.raise(Urgency::Immediate);
        }
    }

    pub(super) fn disconnected(&mut self, node: usize) {
        let fold = &mut self.nodes[node];
        if fold.view.live {
            fold.view.live = false;
            fold.throttle.raise(Urgency::Immediate);
        }
    }

    pub(super) fn process(&mut self, node: usize, state: ProcessState) {
        let fold = &mut self.nodes[node];
        if fold.view.process == state {
            return;
        }
        // A node whose process has ended counts as disconnected, even if data from its event stream still arrives.
        fold.view.live &= state.is_running();
        fold.view.process = state;
        fold.throttle.raise(Urgency::Immediate);
    }

    /// Adds the cluster event for `action` and returns its text.
    pub(super) fn record_action(&mut self, node: usize, action: &GatewayAction, at_ms: i64) -> String {
        let event_text = self.event_context().describe(node, action);
        let text = event_text.text.clone();
        self.add_event(Some(node), at_ms, event_text);
        text
    }

    /// Returns when the next frame must be sent to the browsers: when a change is due, or at the next heartbeat.
    pub(super) fn due(&self, now: Instant) -> Instant {
        if self.is_urgent() {
            return now;
        }
        let Some(sent_at) = self.sent_at else { return now };
        let heartbeat = sent_at + HEARTBEAT_INTERVAL;
        let change = self.throttles().filter_map(|throttle| throttle.due(now)).min();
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
        if self.due(now) > now {
            return None;
        }
        let mut change = Change {
            removed: std::mem::take(&mut self.removed),
            ..Change::default()
        };
        for node in &mut self.nodes {
            if node.throttle.take(now) && !node.is_removed {
                change.nodes.push(node.view.clone());
            }
        }
        if !change.nodes.is_empty() || self.trace_throttle.due(now).is_some_and(|due| due <= now) {
            self.trace_throttle.sent(now);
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

    /// Returns the number of new records per second in the cluster. This is the leader's rate, because a follower that
    /// catches up also receives old records.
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

    fn event_context(&self) -> EventContext<'_> {
        EventContext {
            nodes: self.nodes.iter().map(|node| &node.view).collect(),
        }
    }

    fn add_event(&mut self, node: Option<usize>, at_ms: i64, event_text: EventText) {
        let event = ClusterEvent {
            seq: self.next_event_seq,
            at_ms,
            node: node.map(|node| self.nodes[node].view.id.clone()),
            term: event_text.term,
            text: event_text.text,
            alarm: event_text.alarm,
        };
        self.next_event_seq += 1;
        self.trace_throttle.raise(Urgency::Progress);
        if self.cluster_events.len() == MAX_CLUSTER_EVENTS {
            self.cluster_events.remove(0);
        }
        self.cluster_events.push(event);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use wiber_protocol::event::EventKind;

    use super::*;

    fn fold() -> Fold {
        let spec = |id: &str| NodeSpec {
            id: id.into(),
            host: "127.0.0.1".into(),
            port: 9101,
        };
        let mut fold = Fold::new(&[spec("n1"), spec("n2")], 0);
        for node in 0..2 {
            fold.process(
                node,
                ProcessState::Running {
                    pid: 9,
                    by_gateway: true,
                },
            );
        }
        fold
    }

    fn status(role: Role, commit_index: u64) -> NodeStatus {
        NodeStatus {
            id: "n1".into(),
            role,
            term: 3,
            commit_index,
            record_count: commit_index,
            ..NodeStatus::default()
        }
    }

    fn event(epoch: i64, seq: u64) -> TraceEvent {
        TraceEvent {
            node: "n1".into(),
            seq,
            epoch,
            lamport: seq,
            ts_us: 0,
            corrected_us: 0,
            kind: EventKind::Commit,
            peer: None,
            rpc: None,
            term: 3,
            log_index: Some(seq),
            records: None,
            detail: None,
            topic: None,
            offset: None,
            first_index: None,
            record_lamports: None,
            ballot: None,
        }
    }

    fn batch(events: Vec<TraceEvent>) -> TraceBatch {
        TraceBatch {
            events,
            ..TraceBatch::default()
        }
    }

    #[test]
    fn positions_are_throttled_and_a_role_is_not() {
        let mut fold = fold();
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        fold.status(0, status(Role::Follower, 1), 0, at(0));
        assert!(fold.take_due(at(0), 0).is_some());
        assert_eq!(fold.due(at(1)), at(1_000), "a heartbeat");

        fold.status(0, status(Role::Follower, 2), 0, at(10));
        assert_eq!(fold.due(at(10)), at(100));
        assert!(fold.take_due(at(10), 0).is_none());
        fold.status(0, status(Role::Follower, 3), 0, at(20));
        let (_, _, change) = fold.take_due(at(100), 0).unwrap();
        assert_eq!(change.nodes.len(), 1, "the other node did not change");
        assert_eq!(
            change.nodes[0].status.as_ref().unwrap().commit_index,
            3,
            "only the newest status is sent"
        );

        fold.status(0, status(Role::Leader, 3), 0, at(110));
        assert_eq!(fold.due(at(110)), at(110));
        assert_eq!(
            fold.take_due(at(110), 0).unwrap().2.nodes[0].live_role(),
            Some(Role::Leader)
        );
        fold.disconnected(0);
        assert_eq!(fold.take_due(at(111), 0).unwrap().2.nodes[0].live_role(), None);
    }

    #[test]
    fn the_sent_changes_reproduce_the_view() {
        let mut fold = fold();
        let now = Instant::now();
        let mut browser = fold.view().clone();
        for step in 0..50 {
            fold.status(step % 2, status(Role::Follower, step as u64), 7, now);
            fold.trace(0, batch(vec![event(1, step as u64)]));
            fold.record_action(1, &GatewayAction::Started { pid: 4 }, 7);
            let now = now + Duration::from_millis(step as u64 * 30);
            if let Some((seq, at_ms, change)) = fold.take_due(now, 7) {
                browser.apply(seq, at_ms, change).unwrap();
            }
            assert_eq!(&browser, fold.view());
        }
        assert!(
            fold.take_due(now + Duration::from_mins(1), 9).is_some(),
            "a heartbeat is sent without any change"
        );
    }

    #[test]
    fn repeated_trace_events_are_skipped_and_those_of_a_new_run_are_not() {
        let mut fold = fold();
        fold.trace(0, batch(vec![event(1, 1), event(1, 2)]));
        fold.trace(0, batch(vec![event(1, 1), event(1, 2), event(1, 5)]));
        fold.trace(0, batch(vec![event(3, 1)]));
        // The node's wall clock was set back before the node restarted, so the new epoch is lower.
        fold.trace(0, batch(vec![event(2, 1), event(2, 2)]));
        let (_, _, change) = fold.take_due(Instant::now(), 0).unwrap();
        let places: Vec<_> = change
            .trace
            .iter()
            .map(|event| (event.epoch, event.seq))
            .collect();
        assert_eq!(places, [(1, 1), (1, 2), (1, 5), (3, 1), (2, 1), (2, 2)]);
    }

    #[test]
    fn waiting_events_are_limited_and_the_newest_are_kept() {
        let mut fold = fold();
        let many = TRACE_EVENTS as u64 + 10;
        fold.trace(0, batch((1..=many).map(|seq| event(1, seq)).collect()));
        for _ in 0..MAX_CLUSTER_EVENTS + 10 {
            fold.record_action(0, &GatewayAction::Started { pid: 4 }, 0);
        }
        let (_, _, change) = fold.take_due(Instant::now(), 0).unwrap();
        assert_eq!((change.trace.len(), change.trace[0].seq), (TRACE_EVENTS, 11));
        assert_eq!(
            (change.cluster_events.len(), change.cluster_events[0].seq),
            (MAX_CLUSTER_EVENTS, 11)
        );
    }

    #[test]
    fn an_event_has_its_cluster_time_and_not_the_time_of_the_nodes_clock() {
        let mut fold = fold();
        let voted = TraceEvent {
            kind: EventKind::Vote,
            peer: Some("n2".into()),
            ts_us: 9_000_000,
            corrected_us: 4_000_000,
            ..event(1, 1)
        };
        fold.trace(0, batch(vec![voted]));
        let (_, _, change) = fold.take_due(Instant::now(), 0).unwrap();
        assert_eq!(change.cluster_events[0].at_ms, 4_000);
    }

    #[test]
    fn an_outvoted_clock_is_reported_at_once_for_its_own_node() {
        let mut fold = fold();
        let now = Instant::now();
        fold.status(0, status(Role::Leader, 1), 0, now);
        fold.take_due(now, 0);
        let mut outvoted = status(Role::Leader, 1);
        outvoted.clock.falsetickers = vec![wiber_protocol::status::Falseticker {
            id: "n2".into(),
            ..Default::default()
        }];
        fold.status(0, outvoted, 0, now);
        let (_, _, change) = fold.take_due(now, 0).unwrap();
        assert_eq!(change.cluster_events[0].node.as_deref(), Some("n2"));
        assert!(change.cluster_events[0].alarm);
    }

    #[test]
    fn a_node_whose_process_has_ended_is_not_live() {
        let mut fold = fold();
        fold.process(
            0,
            ProcessState::Exited {
                how: "exit status 1".into(),
                at_ms: 0,
                expected: false,
            },
        );
        fold.status(0, status(Role::Leader, 1), 0, Instant::now());
        fold.take_due(Instant::now(), 0);
        assert!(!fold.view().nodes[0].live);
    }
}
