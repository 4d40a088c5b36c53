//! A model of the cluster, which works out what a set of faults does to publishing.
//!
//! The cluster's verdict says whether messages can be stored at all. This model adds how long a publish takes: the
//! leader needs answers from a majority, so it waits for the slowest node of the fastest majority. A heartbeat counts
//! only if it is answered within one heartbeat interval.

use wiber_api::{injected, node_state::ClusterSummary, sort::sort_by_key, view::NodeView};
use wiber_protocol::status::{self, Fault, FaultKind, Quorum};

/// If at least this percentage of round trips is lost, a leader often gets no answer before its lease expires.
const HEAVY_LOSS_PERCENT: i32 = 15;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    pub(super) nodes: Vec<String>,
    pub(super) voters: Vec<String>,
    /// The nodes that take part in the cluster, including those that would if they were not frozen.
    pub(super) running: Vec<String>,
    /// The nodes that accept faults.
    pub(super) allowing: Vec<String>,
    pub(super) leader: Option<String>,
    pub(super) heartbeat_ms: i32,
    pub(super) faults: Vec<Fault>,
    /// The observed state of the cluster. The model ignores the observed links, and works out from `faults` which links are
    /// up.
    pub(super) quorum: Quorum,
}

/// What happens to publishing.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PublishForecast<'a> {
    /// Publishing continues. `through` lists the voters that the leader reaches, including the leader. `is_lossy` is
    /// true if every possible majority loses packets.
    Continues {
        through: Vec<&'a str>,
        added_ms: i32,
        is_lossy: bool,
    },
    /// A majority answers, but only after the leader's timeouts have expired.
    Unstable,
    /// An election follows. Only the `candidates` can win it, because only they reach a majority. `is_late` is true if
    /// a candidate still receives the old leader's heartbeats, which delays the election.
    Election { candidates: Vec<&'a str>, is_late: bool },
    /// No node reaches a majority.
    Stops,
    /// No majority has disk space.
    DiskFull,
}

impl Model {
    pub(super) fn from_nodes(nodes: &[NodeView]) -> Self {
        let summary = ClusterSummary::of_nodes(nodes);
        let names = |keep: &dyn Fn(&NodeView) -> bool| {
            nodes
                .iter()
                .filter(|node| keep(node))
                .map(|node| node.id.clone())
                .collect()
        };
        let heartbeat_ms = nodes.iter().find_map(|node| {
            node.status
                .as_ref()?
                .faults
                .as_ref()?
                .heartbeat_ms
                .try_into()
                .ok()
        });
        Self {
            nodes: names(&|_| true),
            voters: names(&|node| summary.alive.contains(&node.id) || summary.lost.contains(&node.id)),
            running: names(&|node| node.takes_part() || node.frozen),
            allowing: names(&injected::accepts_faults),
            leader: summary.leader,
            quorum: summary.quorum,
            heartbeat_ms: heartbeat_ms.unwrap_or(i32::MAX),
            faults: nodes.iter().flat_map(injected::faults_of).collect(),
        }
    }

    /// Returns the model after `fault` is injected or healed.
    pub(super) fn with_fault(&self, fault: &Fault) -> Self {
        let mut after = self.clone();
        fault.clone().apply_to(&mut after.faults);
        after
    }

    pub(super) fn fault_amount(&self, kind: FaultKind, node: &str, to: Option<&str>) -> i32 {
        let found = self
            .faults
            .iter()
            .find(|fault| fault.kind == kind && fault.node == node && fault.to.as_deref() == to);
        found.map_or(0, |fault| fault.amount)
    }

    /// Returns the voters and the running learners.
    pub(super) fn members(&self) -> impl Iterator<Item = &String> {
        self.nodes
            .iter()
            .filter(|node| self.voters.contains(node) || self.running.contains(node))
    }

    pub(super) fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    pub(super) fn leads(&self, node: &str) -> bool {
        self.leader.as_deref() == Some(node)
    }

    pub(super) fn is_up(&self, node: &str) -> bool {
        self.running.iter().any(|id| id == node) && self.fault_amount(FaultKind::Freeze, node, None) == 0
    }

    fn can_send(&self, from: &str, to: &str) -> bool {
        self.is_up(from) && self.is_up(to) && self.fault_amount(FaultKind::Cut, from, Some(to)) == 0
    }

    /// Returns the voters that answer requests from `node`. If `node` is a voter, it is included.
    pub(super) fn reachable_voters(&self, node: &str) -> Vec<&str> {
        let voters = self.voters.iter().map(String::as_str);
        voters
            .filter(|voter| self.can_send(node, voter) && self.can_send(voter, node))
            .collect()
    }

    pub(super) fn publish_forecast(&self) -> PublishForecast<'_> {
        let leader = self.leader.as_deref().unwrap_or_default();
        let faulty = (self.quorum).supposing(&|node| self.is_up(node), &|from, to| self.can_send(from, to));
        let verdict = faulty.verdict();
        let voters_among = |names: &[String]| -> Vec<&str> {
            let voters = self.voters.iter().filter(|voter| names.contains(voter));
            voters.map(String::as_str).collect()
        };
        let through = match verdict.outlook {
            status::Outlook::Stores | status::Outlook::CatchingUp => voters_among(&verdict.storing),
            status::Outlook::DiskFull => return PublishForecast::DiskFull,
            status::Outlook::NoMajority | status::Outlook::Unknown => return PublishForecast::Stops,
            status::Outlook::Electing | status::Outlook::LeaderCutOff => {
                let candidates = voters_among(&verdict.candidates);
                let is_late = candidates
                    .iter()
                    .any(|candidate| self.can_send(leader, candidate));
                return PublishForecast::Election { candidates, is_late };
            }
        };
        let both_ways = |kind, voter: &str| {
            self.fault_amount(kind, leader, Some(voter)) + self.fault_amount(kind, voter, Some(leader))
        };
        let of_best_majority = |cost: &dyn Fn(&str) -> i32| {
            let mut costs: Vec<i32> = through.iter().map(|voter| cost(voter)).collect();
            sort_by_key(&mut costs, |cost| *cost);
            costs.into_iter().take(self.majority()).next_back().unwrap_or(0)
        };
        let is_late = |voter: &str| {
            both_ways(FaultKind::Delay, voter) >= self.heartbeat_ms
                || both_ways(FaultKind::Loss, voter) >= HEAVY_LOSS_PERCENT
        };
        if of_best_majority(&|voter| is_late(voter).into()) > 0 {
            return PublishForecast::Unstable;
        }
        PublishForecast::Continues {
            added_ms: of_best_majority(&|voter| {
                both_ways(FaultKind::Delay, voter) + self.fault_amount(FaultKind::Disk, voter, None)
            }),
            is_lossy: of_best_majority(&|voter| both_ways(FaultKind::Loss, voter)) > 0,
            through,
        }
    }
}
