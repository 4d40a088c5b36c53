//! Records the cluster's members at each log index, and the leader of each term.

use std::collections::BTreeMap;

use wiber_protocol::{
    event::{EventKind, Leg, RpcKind, TraceEvent},
    status::{NodeStatus, Role},
};

/// Maximum number of terms, and of memberships. Beyond it, the oldest are forgotten.
const MAX_REMEMBERED: usize = 1_024;

/// Maps each member's name to whether that member is a voter.
pub(super) type Members = BTreeMap<String, bool>;

#[derive(Clone, Default)]
pub(super) struct Roster {
    pub(super) leaders: BTreeMap<u64, String>,
    /// The memberships by the index of their log entry.
    pub(super) memberships: BTreeMap<u64, Members>,
}

fn remember<T>(map: &mut BTreeMap<u64, T>, key: u64, value: impl FnOnce() -> T) {
    map.entry(key).or_insert_with(value);
    if map.len() > MAX_REMEMBERED {
        map.pop_first();
    }
}

impl Roster {
    pub(super) fn record_status(&mut self, status: &NodeStatus) {
        if status.role == Role::Leader {
            remember(&mut self.leaders, status.term, || status.id.clone());
        }
        if !status.members.is_empty() {
            let members = status
                .members
                .iter()
                .map(|member| (member.id.clone(), member.voter));
            remember(&mut self.memberships, status.membership_index, || {
                members.collect()
            });
        }
    }

    /// Records the leader of a term from its appends and heartbeats, which only the leader sends.
    pub(super) fn record_event(&mut self, event: &TraceEvent) {
        if let (Some(rpc), Some(peer)) = (&event.rpc, &event.peer)
            && rpc.leg == Leg::Request
            && matches!(rpc.kind, RpcKind::Append | RpcKind::Heartbeat)
        {
            let sender = if event.kind == EventKind::Send {
                &event.node
            } else {
                peer
            };
            remember(&mut self.leaders, event.term, || sender.clone());
        }
    }

    pub(super) fn leader(&self, term: u64) -> Option<&str> {
        self.leaders.get(&term).map(String::as_str)
    }

    /// Returns the members at the log index `index`. If `index` precedes all known memberships, returns the oldest
    /// known membership.
    pub(super) fn members(&self, index: u64) -> impl Iterator<Item = (&str, bool)> {
        let known = self
            .memberships
            .range(..=index)
            .next_back()
            .or(self.memberships.first_key_value());
        known
            .into_iter()
            .flat_map(|(_, members)| members)
            .map(|(id, is_voter)| (id.as_str(), *is_voter))
    }
}
