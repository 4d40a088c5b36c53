//! Chooses one status report of each node, so that the reports can all describe the same moment: a consistent cut
//! (Chandy and Lamport, "Distributed Snapshots", 1985).
//!
//! A busy log grows by hundreds of entries between two reports, so the nodes' newest reports contradict each other. All
//! nodes report at the same regular instants. The gateway goes through the leader's reports, and shows the newest one
//! that is consistent with some report of every follower (see [`are_consistent`]). Reports are only chosen, never
//! changed.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;
use wiber_api::view::NodeView;
use wiber_protocol::status::{NodeStatus, Role};

use super::{TrackedNode, ViewBuilder};
use crate::cluster::pace::{self, Urgency};

/// If no consistent set of reports is found for this long, the gateway shows the newest reports. This reveals real
/// contradictions. It also keeps the page updating when a node reports at different instants than the others.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// Maximum number of reports that are kept for one node. When it is reached, the view stops waiting for consistent
/// reports and shows the newest ones.
const MAX_REPORTS: usize = 64;

#[derive(Debug)]
struct Report {
    status: NodeStatus,
    at_ms: i64,
    arrived: Instant,
}

/// The recent reports of one node, oldest first. The first one is shown.
#[derive(Debug, Default)]
pub(super) struct Reports {
    reports: VecDeque<Report>,
    /// How urgently the browsers need the shown report.
    urgency: Urgency,
}

impl Reports {
    /// Adds a report. It is shown at once if it has a new role or term, or if the node was not live before.
    pub(super) fn add(&mut self, status: NodeStatus, at_ms: i64, arrived: Instant, was_live: bool) {
        let standing = |status: &NodeStatus| (status.pid, status.role, status.term);
        let shown = self.reports.front().filter(|_| was_live);
        if shown.is_none_or(|shown| standing(&shown.status) != standing(&status)) {
            self.reports.clear();
            self.urgency = Urgency::Immediate;
        }
        self.reports.push_back(Report {
            status,
            at_ms,
            arrived,
        });
    }

    fn newest_index(&self) -> usize {
        self.reports.len().saturating_sub(1)
    }

    /// Shows the report at `place`, and drops the earlier ones.
    fn show(&mut self, place: usize) {
        if place > 0 {
            let urgency = pace::status_urgency(Some(&self.reports[0].status), &self.reports[place].status);
            self.urgency = self.urgency.max(urgency);
            self.reports.drain(..place);
        }
    }

    fn is_overdue(&self) -> bool {
        let waiting = self.reports.get(1).zip(self.reports.back());
        self.reports.len() >= MAX_REPORTS
            || waiting.is_some_and(|(first, last)| last.arrived.duration_since(first.arrived) >= MAX_WAIT)
    }
}

/// Returns whether both reports can describe the same moment. They cannot if one report shows the effect of something
/// that the other node has not done yet, such as a follower's commit index above the leader's.
fn are_consistent(leader: &NodeStatus, other: &NodeStatus) -> bool {
    let peer = leader.peers.iter().find(|peer| peer.raft_id == other.raft_id);
    let Some(peer) = peer.filter(|_| other.term <= leader.term) else {
        return true;
    };
    // The other node's log can be longer than the leader's if it ends with entries from an earlier term. This is
    // consistent, because those entries stay in the log until they are truncated.
    let ends_in_earlier_term = other.tail.last().is_some_and(|entry| entry.term < leader.term);
    other.commit_index <= leader.commit_index
        && (other.last_log_index <= leader.last_log_index || ends_in_earlier_term)
        && peer
            .match_index
            .is_none_or(|matched| matched <= other.flushed_index)
}

/// Chooses one status report per node, so that the reports shown together are consistent. Returns the index of each
/// node's report.
///
/// A node that takes no part in the cluster always shows its newest report. If the remaining nodes have no consistent
/// reports, they keep the ones that they show now.
fn choose_reports(nodes: &[TrackedNode]) -> Vec<usize> {
    let leads = |node: &TrackedNode| node.view.takes_part() && node.view.live_role() == Some(Role::Leader);
    let is_overdue = nodes.iter().any(|node| node.reports.is_overdue());
    let Some(leader) = nodes.iter().position(leads).filter(|_| !is_overdue) else {
        return nodes.iter().map(|node| node.reports.newest_index()).collect();
    };
    let cut_through = |(place, anchor): (usize, &Report)| {
        let places = nodes.iter().enumerate().map(|(index, node)| {
            if index == leader {
                Some(place)
            } else if node.view.takes_part() {
                let mut reports = node.reports.reports.iter();
                reports.rposition(|report| are_consistent(&anchor.status, &report.status))
            } else {
                Some(node.reports.newest_index())
            }
        });
        places.collect::<Option<Vec<usize>>>()
    };
    let kept = |node: &TrackedNode| {
        if node.view.takes_part() {
            0
        } else {
            node.reports.newest_index()
        }
    };
    let mut anchors = nodes[leader].reports.reports.iter().enumerate().rev();
    anchors
        .find_map(cut_through)
        .unwrap_or_else(|| nodes.iter().map(kept).collect())
}

impl TrackedNode {
    /// Returns the node as the browsers get it.
    pub(super) fn shown_view(&self) -> NodeView {
        let mut view = self.view.clone();
        if let Some(report) = self.reports.reports.front() {
            view.status = Some(report.status.clone());
            view.status_at_ms = Some(report.at_ms);
        }
        view
    }
}

impl ViewBuilder {
    /// Shows the newest reports at once, even if they contradict each other.
    pub(crate) fn show_newest(&mut self) {
        for node in &mut self.nodes {
            node.reports.show(node.reports.newest_index());
            node.throttle.raise_urgency(Urgency::Immediate);
        }
    }

    /// Recomputes which leaders have been replaced by a newer one, and which status report is shown for each node.
    pub(super) fn update_cut(&mut self) {
        self.mark_deposed();
        let places = choose_reports(&self.nodes);
        for (node, place) in self.nodes.iter_mut().zip(places) {
            node.reports.show(place);
            node.throttle
                .raise_urgency(std::mem::take(&mut node.reports.urgency));
        }
    }
}
