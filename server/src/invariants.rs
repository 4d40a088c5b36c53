//! Checks the cluster's safety properties (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
//! figure 3) on the nodes' own reports. Does no I/O and reads no clock.
//!
//! Reports are samples, and reports from different nodes arrive with arbitrary delays. So no check depends on when or
//! in what order reports arrive. A violation is a set of facts that contradict each other in every possible order. A
//! check that lacks some facts counts as neither passed nor failed.

mod acknowledged;
mod leaders;
mod logs;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use wiber_api::invariants::{Invariant, InvariantsReport, Light, Violation};
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    ids::ClusterId,
    status::{NodeStatus, Role},
};

/// `Ok` has the number of checks that a report passed. `Err` has the violation that the report revealed.
type Outcome = Result<u64, Violation>;

/// Checks the invariants on all nodes. A node is identified by its position in the view.
#[derive(Default)]
pub(crate) struct Checker {
    nodes: BTreeMap<usize, Reporter>,
    /// The checks of each cluster. An entry is removed when no node's newest report belongs to that cluster.
    clusters: BTreeMap<ClusterId, ClusterChecks>,
}

struct Reporter {
    newest: NodeStatus,
    /// The number of reports received on the current event stream. All of them come from the same process.
    reports: u64,
}

/// What the invariant checks have observed in one cluster, and their results.
#[derive(Default)]
struct ClusterChecks {
    leaders: leaders::Leaders,
    logs: logs::CommittedEntries,
    acknowledged: acknowledged::CommitClaims,
    /// The number of passed checks and the first violation.
    results: BTreeMap<Invariant, (u64, Option<Violation>)>,
}

impl Checker {
    /// Checks a status. Returns a sentence for each invariant that is now violated for the first time.
    pub(crate) fn check_status(&mut self, node: usize, status: &NodeStatus, at_ms: i64) -> Vec<String> {
        // Skip a node that has not opened its log yet, because it reports only zeros.
        let Some(cluster) = status.cluster_id.filter(|_| !status.members.is_empty()) else {
            self.on_disconnect(node);
            return Vec::new();
        };
        let identity = |status: &NodeStatus| (status.cluster_id, status.raft_id, status.pid);
        let known = self
            .nodes
            .remove(&node)
            .filter(|known| identity(&known.newest) == identity(status));
        let reports = known.as_ref().map_or(0, |known| known.reports);
        // Do not compare a node's second status report with its first. The node builds the first report of each
        // connection in a separate task, so the second report can hold older data.
        let before = known.as_ref().map(|known| &known.newest).filter(|_| reports > 1);
        let mut others = self.nodes.values().map(|other| &other.newest);
        let agreement = others.try_for_each(|other| progress::check_same_offsets(other, status));
        let ledger = self.clusters.entry(cluster).or_default();
        let mut outcomes = vec![
            (Invariant::EqualLogs, ledger.logs.check(status)),
            (Invariant::OnMajority, ledger.acknowledged.check(before, status)),
            (Invariant::GaplessOffsets, agreement.map(|()| 0)),
        ];
        if status.role == Role::Leader {
            outcomes.push((
                Invariant::OneLeader,
                ledger.leaders.check(&status.id, status.term),
            ));
        }
        if let Some(before) = before {
            outcomes.push((
                Invariant::CommitNeverBack,
                progress::check_commit_index(before, status),
            ));
            outcomes.push((
                Invariant::GaplessOffsets,
                progress::check_gapless_offsets(before, status),
            ));
        }
        let alarms = outcomes
            .into_iter()
            .filter_map(|(invariant, outcome)| ledger.record(invariant, outcome, at_ms))
            .collect();
        self.nodes.insert(
            node,
            Reporter {
                newest: status.clone(),
                reports: reports + 1,
            },
        );
        self.clusters.retain(|id, _| {
            self.nodes
                .values()
                .any(|node| node.newest.cluster_id == Some(*id))
        });
        alarms
    }

    /// Checks a trace event. Role events reveal even short-lived leaders, which were replaced before they sent a
    /// status.
    pub(crate) fn check_event(&mut self, node: usize, event: &TraceEvent) -> Option<String> {
        if event.kind != EventKind::Role || !event.detail.as_ref()?.starts_with("leads term") {
            return None;
        }
        let reporter = self.nodes.get(&node).filter(|reporter| reporter.reports > 0)?;
        let ledger = self.clusters.get_mut(&reporter.newest.cluster_id?)?;
        let outcome = ledger.leaders.check(&event.node, event.term);
        ledger.record(Invariant::OneLeader, outcome, event.corrected_us / 1_000)
    }

    /// Records that the node's event stream has ended. Its next report may come from another process, even with the
    /// same process id.
    pub(crate) fn on_disconnect(&mut self, node: usize) {
        self.nodes.entry(node).and_modify(|reporter| reporter.reports = 0);
    }

    pub(crate) fn remove(&mut self, node: usize) {
        self.nodes.remove(&node);
    }

    pub(crate) fn report(&self) -> InvariantsReport {
        let light = |invariant| {
            let mut results = self
                .clusters
                .values()
                .filter_map(|ledger| ledger.results.get(&invariant));
            Light {
                invariant,
                checks: results.clone().map(|(checks, _)| checks).sum(),
                violation: results.find_map(|(_, violation)| violation.clone()),
            }
        };
        InvariantsReport {
            lights: Invariant::ALL.map(light).into(),
        }
    }
}

impl ClusterChecks {
    fn record(&mut self, invariant: Invariant, outcome: Outcome, at_ms: i64) -> Option<String> {
        let (checks, first) = self.results.entry(invariant).or_default();
        match outcome {
            Ok(passed) => *checks += passed,
            Err(violation) if first.is_none() => {
                let facts = &first.insert(Violation { at_ms, ..violation }).facts;
                return Some(format!(
                    "The invariant “{}” is broken. {facts}",
                    invariant.title()
                ));
            }
            Err(_) => {}
        }
        None
    }
}

/// Creates a violation. [`ClusterChecks::record`] adds its time.
fn violation(facts: String, nodes: &[&str], log_index: Option<u64>) -> Violation {
    let mut nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    nodes.dedup();
    Violation {
        at_ms: 0,
        facts,
        nodes,
        log_index,
    }
}

/// Returns whether the end of a node's log contains this entry.
fn has_entry(status: &NodeStatus, index: u64, term: u64) -> bool {
    status
        .tail
        .iter()
        .any(|mark| (mark.index, mark.term) == (index, term))
}
