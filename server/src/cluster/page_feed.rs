//! Merges the changes of the view into as few frames as one page needs. Does no I/O and reads no clock.
//!
//! A page repaints for every frame, often on the cluster's own machine. So fewer frames mean less CPU load from an open
//! page:
//!
//! | change | sent |
//! |---|---|
//! | a node's state, a line of *What happened* | at once |
//! | log positions | at once, but only once a second while they keep changing |
//! | trace events, if the page shows them | at once, but at most ten times a second, and less often the more there are |
//! | heartbeats, ages and latencies | every two seconds |
//!
//! All changed nodes are sent together, so the page never mixes node states from different views of the gateway.

use std::{mem::take, time::Duration};

use tokio::time::Instant;
use wiber_api::{
    live::{
        codec::PageFrame,
        pace::{IDLE_FRAME_MS, node_state_changed},
    },
    view::{Change, ClusterView, LiveFrame, NodeView, is_heartbeat_or_probe},
};

use super::pace::{Urgency, status_urgency};

const IDLE_INTERVAL: Duration = Duration::from_millis(IDLE_FRAME_MS as u64);
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// The burst size for frames with log positions. This many extra frames may be sent at once before the limit of one
/// frame per [`BUSY_INTERVAL`] applies.
const BURST_FRAMES: u32 = 6;

/// The frames for one page.
pub(crate) struct PageFeed {
    with_trace: bool,
    seq: u64,
    /// The state of each node as it was last sent to the page.
    sent: Vec<NodeView>,
    waiting: Change,
    urgency: Urgency,
    nodes_sent_at: Instant,
    trace_sent_at: Instant,
    /// When the rate limit for frames with log positions will allow a full burst (`BURST_FRAMES`) again.
    rested_at: Instant,
}

impl PageFeed {
    /// Returns the feed and its first frame.
    pub(crate) fn new(mut view: ClusterView, with_trace: bool, now: Instant) -> (Self, PageFrame) {
        if !with_trace {
            view.trace.clear();
        }
        view.nodes.iter_mut().for_each(NodeView::drop_topics_and_groups);
        let feed = Self {
            with_trace,
            seq: view.seq,
            sent: view.nodes.clone(),
            waiting: Change::default(),
            urgency: Urgency::None,
            nodes_sent_at: now,
            trace_sent_at: now,
            rested_at: now,
        };
        let frame = LiveFrame::Snapshot { view };
        (
            feed,
            PageFrame {
                frame,
                same_tail: Vec::new(),
            },
        )
    }

    pub(crate) fn add(&mut self, change: &Change) {
        let Change {
            nodes,
            removed,
            records_per_s,
            cluster_events,
            trace,
        } = change;
        let waiting = &mut self.waiting;
        waiting.nodes.retain(|node| !removed.contains(&node.id));
        self.sent.retain(|node| !removed.contains(&node.id));
        for node in nodes {
            let sent = self.sent.iter().find(|sent| sent.id == node.id);
            self.urgency = self.urgency.max(urgency(sent, node));
            upsert_node(&mut waiting.nodes, node.clone());
        }
        if !removed.is_empty() || !cluster_events.is_empty() {
            self.urgency = Urgency::Immediate;
        }
        waiting.removed.extend_from_slice(removed);
        waiting.cluster_events.extend_from_slice(cluster_events);
        waiting.records_per_s = records_per_s.or(waiting.records_per_s);
        if self.with_trace {
            waiting.trace.extend_from_slice(trace);
        }
    }

    /// Returns when the next frame is due. The result can be in the past.
    pub(crate) fn next_frame_time(&self) -> Instant {
        if self.waiting.trace.iter().all(is_heartbeat_or_probe) {
            return self.next_nodes_time();
        }
        let interval = match self.waiting.trace.len() {
            ..64 => BUSY_INTERVAL / 10,
            64..600 => BUSY_INTERVAL / 2,
            _ => BUSY_INTERVAL,
        };
        self.next_nodes_time().min(self.trace_sent_at + interval)
    }

    fn next_nodes_time(&self) -> Instant {
        self.nodes_sent_at
            + match self.urgency {
                Urgency::Immediate => Duration::ZERO,
                Urgency::Progress => {
                    (self.rested_at - self.nodes_sent_at).saturating_sub(BURST_FRAMES * BUSY_INTERVAL)
                }
                Urgency::Idle | Urgency::None => IDLE_INTERVAL,
            }
    }

    /// Returns the frame that is due.
    pub(crate) fn take_frame(&mut self, now: Instant, at_ms: i64) -> PageFrame {
        let mut change = if self.next_nodes_time() <= now {
            if take(&mut self.urgency) == Urgency::Progress {
                self.rested_at = self.rested_at.max(now) + BUSY_INTERVAL;
            }
            self.nodes_sent_at = now;
            take(&mut self.waiting)
        } else {
            Change {
                trace: take(&mut self.waiting.trace),
                ..Change::default()
            }
        };
        let mut same_tail = Vec::new();
        for node in &mut change.nodes {
            node.drop_topics_and_groups();
            let old = upsert_node(&mut self.sent, node.clone()).and_then(|old| old.status);
            if let (Some(old), Some(new)) = (old, &mut node.status)
                && old.tail == new.tail
            {
                new.tail.clear();
                same_tail.push(node.id.clone());
            }
        }
        self.trace_sent_at = now;
        self.seq += 1;
        PageFrame {
            frame: LiveFrame::Change {
                seq: self.seq,
                at_ms,
                change,
            },
            same_tail,
        }
    }
}

fn urgency(sent: Option<&NodeView>, node: &NodeView) -> Urgency {
    match (sent, &node.status) {
        (Some(sent), Some(status)) if !node_state_changed(sent, node) => {
            status_urgency(sent.status.as_ref(), status)
        }
        _ => Urgency::Immediate,
    }
}

/// Adds `node` to `nodes`. If a node with the same name exists, replaces it and returns the old value.
fn upsert_node(nodes: &mut Vec<NodeView>, node: NodeView) -> Option<NodeView> {
    if let Some(known) = nodes.iter_mut().find(|known| known.id == node.id) {
        return Some(std::mem::replace(known, node));
    }
    nodes.push(node);
    None
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::{EntryMark, NodeStatus};

    use super::*;

    fn node(term: u64, index: u64, uptime_ms: u64) -> NodeView {
        let tail = vec![EntryMark {
            index,
            ..EntryMark::default()
        }];
        let status = NodeStatus {
            term,
            commit_index: index,
            uptime_ms,
            tail,
            ..NodeStatus::default()
        };
        NodeView {
            status: Some(status),
            ..NodeView::default()
        }
    }

    /// Changes a node ten times a second for four seconds. Returns the time of each frame that the page received, in
    /// tenths of a second.
    fn frame_times(node_at: fn(u64) -> NodeView) -> Vec<u64> {
        let start = Instant::now();
        let mut page = ClusterView {
            nodes: vec![node_at(0)],
            ..ClusterView::default()
        };
        let (mut feed, _) = PageFeed::new(page.clone(), false, start);
        let mut sent = Vec::new();
        for tenth in 1..=40 {
            let now = start + Duration::from_millis(100 * tenth);
            feed.add(&Change {
                nodes: vec![node_at(tenth)],
                ..Change::default()
            });
            if feed.next_frame_time() <= now
                && let LiveFrame::Change { seq, at_ms, change } =
                    feed.take_frame(now, 0).into_full_frame(&page)
            {
                page.apply(seq, at_ms, change).unwrap();
                assert_eq!(page.nodes, [node_at(tenth)]);
                sent.push(tenth);
            }
        }
        sent
    }

    #[test]
    fn an_idle_cluster_causes_a_frame_every_two_seconds() {
        assert_eq!(frame_times(|tenth| node(1, 1, tenth)), [20, 40]);
    }

    #[test]
    fn positions_are_sent_at_once_until_they_keep_changing() {
        assert_eq!(
            frame_times(|tenth| node(1, tenth, 0)),
            [1, 2, 3, 4, 5, 6, 7, 11, 21, 31]
        );
    }

    #[test]
    fn a_new_term_does_not_wait_under_load() {
        assert!(frame_times(|tenth| node(tenth / 25, tenth, 0)).contains(&25));
    }
}
