//! Decides which of the nodes' reports are still valid. An open connection does not prove this, because a frozen
//! process keeps its connections open. A node's own report does not prove it either, because a leader that is cut off
//! keeps reporting that it leads.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::status::{NodeStatus, Role};

use super::{TrackedNode, ViewBuilder, causal_order::TermPhase};
use crate::cluster::pace::Urgency;

/// A node's silence is counted in timer ticks of this length, not in elapsed time. If the gateway itself is suspended,
/// the whole pause counts as one tick, so the nodes are not wrongly marked as silent.
pub(crate) const SILENCE_TICK_MS: u64 = 500;
/// A node counts as silent after this many ticks without a status, which take at least 2 s. A healthy node reports at
/// least once a second.
pub(super) const SILENT_TICKS: u32 = 5;
/// When a later term begins, the old leader counts as silent if its last status is at least this old. The value lies
/// between the report interval of a leader that lacks answers and the election timeout. So it catches a failed leader,
/// but not one that is cut off.
const OUTDATED_LEADER_AGE: Duration = Duration::from_millis(180);

/// Tracks when the gateway last received a status from a node.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The arrival of the last status. `None` while the event stream is closed.
    last: Option<Instant>,
    quiet_ticks: u32,
    /// The id of the node's process, if a cluster event has reported that process as silent.
    silent_pid: Option<u32>,
    /// The node's term, if the node was the leader at its last status. Reset to `None` when a cluster event reports the
    /// loss of the node.
    pub(super) led_term: Option<u64>,
}

impl Liveness {
    pub(super) fn disconnect(&mut self) {
        self.last = None;
    }
}

fn leads_earlier_term(status: &NodeStatus, later: &NodeStatus) -> bool {
    status.role == Role::Leader && status.cluster_id == later.cluster_id && status.term < later.term
}

impl TrackedNode {
    pub(super) fn set_live(&mut self, live: bool) {
        if std::mem::replace(&mut self.view.live, live) != live {
            self.throttle.raise_urgency(Urgency::Immediate);
        }
    }

    pub(super) fn set_repair(&mut self, repair: Option<String>) {
        if self.view.repair != repair {
            self.view.repair = repair;
            self.throttle.raise_urgency(Urgency::Immediate);
        }
    }

    pub(super) fn remember_led_term(&mut self) {
        let leads = self.view.live_role() == Some(Role::Leader);
        self.liveness.led_term = self
            .view
            .status
            .as_ref()
            .filter(|_| leads)
            .map(|status| status.term);
    }
}

impl ViewBuilder {
    /// Records that the process `pid` has sent a status.
    pub(super) fn record_status_arrival(&mut self, node: usize, pid: u32, at_ms: i64, now: Instant) {
        let liveness = &mut self.nodes[node].liveness;
        (liveness.last, liveness.quiet_ticks) = (Some(now), 0);
        if liveness.silent_pid.take() == Some(pid) {
            let text = self.event_context().describe_return(node, at_ms);
            self.add_event(Some(node), at_ms, text);
        }
    }

    /// Counts one tick of [`SILENCE_TICK_MS`]. Returns whether a node has fallen silent.
    pub(crate) fn tick(&mut self) -> bool {
        let mut has_changed = false;
        for node in 0..self.nodes.len() {
            let TrackedNode { liveness, view, .. } = &mut self.nodes[node];
            liveness.quiet_ticks = liveness.quiet_ticks.saturating_add(1);
            if liveness.quiet_ticks == SILENT_TICKS
                && liveness.last.is_some()
                && view.process.is_running()
                && !view.frozen
                && let (Some(status), Some(since_ms)) = (&view.status, view.status_at_ms)
                // Do not report a node in term 0 as silent, because a new node can stall while it creates its files on
                // a busy disk.
                && status.term > 0
            {
                liveness.silent_pid = Some(status.pid);
                let led_term = liveness.led_term.take();
                self.nodes[node].set_live(false);
                let text = self.event_context().describe_silence(node, led_term);
                let step = led_term.map(|_| TermPhase::LeaderLost);
                self.add_step(Some(node), since_ms * 1_000, text, step);
                self.update_cut();
                has_changed = true;
            }
        }
        has_changed
    }

    /// When a node first reports a later term, marks the leaders of earlier terms as not live. A leader that has sent a
    /// status within `OUTDATED_LEADER_AGE` is left alone. So is a leader whose probes still reach the reporting node,
    /// because an idle leader that hands over has no recent status.
    pub(super) fn suspect_earlier_leaders(&mut self, node: usize, status: &NodeStatus, now: Instant) {
        let before = self.nodes[node].view.status.as_ref();
        if before.is_none_or(|before| before.term >= status.term) {
            return;
        }
        for other in &mut self.nodes {
            let is_outdated = other
                .liveness
                .last
                .is_some_and(|last| now.duration_since(last) >= OUTDATED_LEADER_AGE);
            let is_heard = status.peers.iter().any(|peer| {
                peer.id == other.view.id && peer.connected && peer.suspicion.is_some() && !peer.is_suspected()
            });
            if is_outdated
                && !is_heard
                && other
                    .view
                    .status
                    .as_ref()
                    .is_some_and(|own| leads_earlier_term(own, status))
            {
                other.set_live(false);
            }
        }
    }

    /// Updates each node's `deposed` flag. A leader is deposed once another member's status shows that the leader's
    /// term is over.
    pub(super) fn mark_deposed(&mut self) {
        for node in 0..self.nodes.len() {
            let members = self.nodes.iter().filter(|other| other.view.takes_part());
            let mut reports = members.filter_map(|other| other.view.status.as_ref());
            let is_deposed = self.nodes[node]
                .view
                .status
                .as_ref()
                .is_some_and(|own| reports.any(|later| own.is_deposed_by(later)));
            let tracked = &mut self.nodes[node];
            if std::mem::replace(&mut tracked.view.deposed, is_deposed) != is_deposed {
                tracked.throttle.raise_urgency(Urgency::Immediate);
            }
        }
    }
}
