//! Decides how soon a change is sent to the browsers. Does no I/O and reads no clock.
//!
//! | change | sent |
//! |---|---|
//! | new role, lost node | at once |
//! | trace events | at most 20 times a second |
//! | log positions | at most 10 times a second |
//! | values that change even in an idle cluster, such as ages | at most 4 times a second |
//!
//! The last limit keeps the CPU usage of a browser tab low while nothing happens.

use std::time::Duration;

use tokio::time::Instant;
use wiber_api::{live::pace::have_same_clock_state, view::HEARTBEAT_MS};
use wiber_protocol::{
    event::{RpcKind, TraceEvent},
    status::{NodeStatus, PeerStatus},
};

/// Minimum time between two frames to the browsers. Urgent changes do not wait for it.
pub(super) const FRAME_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time between two frames to the browsers. If nothing has changed by then, an empty change is sent.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(HEARTBEAT_MS);
/// Minimum time between two updates of one node's log positions.
pub(super) const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time between two updates of values that change even in an idle cluster, such as ages.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// How soon a change must be sent to the browsers. If several changes are waiting, the most urgent one decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// No change is waiting.
    #[default]
    None,
    /// Only ages changed, or other values that change even in an idle cluster.
    Idle,
    /// Log positions, peers or warnings changed.
    Progress,
    /// A role, a leader or a process state changed.
    Immediate,
}

/// Limits how often one part of the view is sent to the browsers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throttle {
    urgency: Urgency,
    sent_at: Option<Instant>,
    /// Minimum time between two frames with ordinary changes ([`Urgency::Progress`]).
    interval: Duration,
}

impl Throttle {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            urgency: Urgency::None,
            sent_at: None,
            interval,
        }
    }

    /// Adds a waiting change of this urgency.
    pub(super) fn raise_urgency(&mut self, urgency: Urgency) {
        self.urgency = self.urgency.max(urgency);
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.urgency == Urgency::Immediate
    }

    /// Returns when the waiting change must be sent, or `None` if no change is waiting.
    pub(super) fn next_send_time(&self, now: Instant) -> Option<Instant> {
        let interval = match self.urgency {
            Urgency::None => return None,
            Urgency::Idle => IDLE_INTERVAL,
            Urgency::Progress => self.interval,
            Urgency::Immediate => return Some(now),
        };
        Some(self.sent_at.map_or(now, |at| now.max(at + interval)))
    }

    /// Marks the waiting change as sent, even if it was not due yet.
    pub(super) fn mark_sent(&mut self, now: Instant) {
        (self.urgency, self.sent_at) = (Urgency::None, Some(now));
    }
}

/// Returns how urgently a node's new status must be sent.
pub(super) fn status_urgency(before: Option<&NodeStatus>, after: &NodeStatus) -> Urgency {
    let Some(before) = before else {
        return Urgency::Immediate;
    };
    let standing = |status: &NodeStatus| (status.role, status.term, status.pid);
    let leadership = |status: &NodeStatus| {
        (
            status.leader.clone(),
            status.voted_for.clone(),
            status.formation.clone(),
        )
    };
    if standing(before) != standing(after)
        || leadership(before) != leadership(after)
        || before.faults != after.faults
        || !have_same_clock_state(&before.clock, &after.clock)
    {
        return Urgency::Immediate;
    }
    let positions = |status: &NodeStatus| {
        [
            status.first_log_index,
            status.last_log_index,
            status.flushed_index,
            status.commit_index,
            status.applied_index,
            status.record_count,
        ]
    };
    let peers = |status: &NodeStatus| -> Vec<_> {
        let place = |peer: &PeerStatus| (peer.raft_id, peer.connected, peer.voter, peer.match_index);
        status.peers.iter().map(place).collect()
    };
    if positions(before) != positions(after)
        || peers(before) != peers(after)
        || before.warnings != after.warnings
    {
        return Urgency::Progress;
    }
    Urgency::Idle
}

/// Returns how urgently a trace event must be sent.
pub(super) fn event_urgency(event: &TraceEvent) -> Urgency {
    match &event.rpc {
        Some(rpc) if rpc.kind == RpcKind::Heartbeat => Urgency::Idle,
        _ => Urgency::Progress,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_due_by_its_urgency() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut throttle = Throttle::new(STATUS_INTERVAL);
        assert_eq!(throttle.next_send_time(at(0)), None);
        throttle.raise_urgency(Urgency::Idle);
        assert_eq!(
            throttle.next_send_time(at(0)),
            Some(at(0)),
            "the first change is sent at once"
        );
        throttle.mark_sent(at(0));
        throttle.raise_urgency(Urgency::Idle);
        assert_eq!(throttle.next_send_time(at(10)), Some(at(250)));
        throttle.raise_urgency(Urgency::Progress);
        throttle.raise_urgency(Urgency::Idle);
        assert_eq!(throttle.next_send_time(at(10)), Some(at(100)));
        throttle.raise_urgency(Urgency::Immediate);
        assert!(throttle.is_urgent());
        throttle.mark_sent(at(99));
        assert_eq!(throttle.next_send_time(at(500)), None, "no change is waiting");
    }
}
