//! Compares the logs of two nodes by their terms. Does no I/O.
//!
//! If two logs have an entry with the same index and term, they are equal up to that entry (Ongaro and Ousterhout, "In
//! Search of an Understandable Consensus Algorithm", 5.3). So this module finds the newest term that both logs contain.
//! The logs diverge after the shorter of their two runs of that term. Comparing only the lengths of the logs would not
//! show this.

use wiber_protocol::status::{NodeStatus, Role, TermRun};

use crate::view::NodeView;

/// Consecutive entries of a log. There is at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entries {
    pub first_index: u64,
    pub count: u64,
}

/// Returns the known terms of the node's log, oldest first. Terms that are missing from `status.terms` are taken from
/// the newest log entries (`status.tail`).
pub fn terms(status: &NodeStatus) -> Vec<TermRun> {
    let listed_from = status.terms.first().map_or(u64::MAX, |run| run.term);
    let mut runs: Vec<TermRun> = Vec::new();
    for entry in status.tail.iter().filter(|entry| entry.term < listed_from) {
        match runs.last_mut() {
            Some(run) if run.term == entry.term => run.last_index = entry.index,
            _ => runs.push(TermRun {
                term: entry.term,
                first_index: entry.index,
                last_index: entry.index,
            }),
        }
    }
    runs.extend_from_slice(&status.terms);
    runs
}

fn last_term(status: &NodeStatus) -> u64 {
    terms(status).last().map_or(0, |run| run.term)
}

/// Returns the index of the last entry that both logs have, or `None` if they have no known term in common.
pub(crate) fn last_shared_index(one: &[TermRun], other: &[TermRun]) -> Option<u64> {
    one.iter().rev().find_map(|own| {
        let same = other.iter().find(|run| run.term == own.term)?;
        Some(own.last_index.min(same.last_index))
    })
}

/// Returns the uncommitted entries that the node of `status` has and another node lacks. `log` and `term` are that
/// other node's log and current term.
fn entries_missing_from(log: &[TermRun], term: u64, status: &NodeStatus) -> Option<Entries> {
    let shared = last_shared_index(&terms(status), log)?.max(status.commit_index);
    // Extra entries count only if the log in `status` ends in a term before `term`. If it ends in `term` itself, they
    // only show that `status` is the more recent report.
    (shared < status.last_log_index && last_term(status) < term).then(|| Entries {
        first_index: shared + 1,
        count: status.last_log_index - shared,
    })
}

/// Returns the uncommitted entries that a node has deleted between two of its reports.
pub fn discarded_entries(before: &NodeStatus, after: &NodeStatus) -> Option<Entries> {
    if before.last_log_index <= before.commit_index
        || (before.raft_id, before.cluster_id) != (after.raft_id, after.cluster_id)
    {
        return None;
    }
    entries_missing_from(&terms(after), after.term, before)
}

/// The log that all other logs are compared with. It is the leader's log or, without a leader, the most up-to-date log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferenceLog {
    terms: Vec<TermRun>,
    pub last_index: u64,
    /// If this log is the leader's, the leader's term.
    pub led_term: Option<u64>,
}

impl ReferenceLog {
    /// Returns `None` if no member has reported yet.
    pub fn from_nodes(nodes: &[NodeView]) -> Option<Self> {
        let members = nodes.iter().filter(|node| node.standing.takes_part());
        let logs = members.filter_map(|node| {
            let status = node.status.as_ref()?;
            Some((
                (node.live_role() == Some(Role::Leader)).then_some(status.term),
                status,
            ))
        });
        let (led_term, status) =
            logs.max_by_key(|(led_term, status)| (*led_term, last_term(status), status.last_log_index))?;
        Some(Self {
            terms: terms(status),
            last_index: status.last_log_index,
            led_term,
        })
    }

    /// Returns how many entries of this log the node lacks. If the logs have no term in common, only the node's committed
    /// entries count as present.
    pub fn entries_behind(&self, status: &NodeStatus) -> u64 {
        let shared = last_shared_index(&terms(status), &self.terms).unwrap_or(0);
        self.last_index.saturating_sub(shared.max(status.commit_index))
    }

    /// Returns the node's entries that the leader will replace. Returns `None` without a leader, because any entry
    /// could then still be committed.
    pub fn entries_to_be_replaced(&self, status: &NodeStatus) -> Option<Entries> {
        entries_missing_from(&self.terms, self.led_term?, status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{at_positions, live_node};

    /// Returns a node whose log has one entry per digit of `digits`, starting at index 1. Each digit is its entry's
    /// term. Like an older version, the node's status lists only its newest entries (`tail`).
    fn node(role: Role, term: u64, digits: &str) -> NodeView {
        let mut node = at_positions(live_node("n1", role, term), [1, 1, 1, digits.len() as u64]);
        let tail = &mut node.status.as_mut().unwrap().tail;
        tail.remove(0);
        for (entry, digit) in tail.iter_mut().zip(digits.bytes()) {
            entry.term = (digit - b'0').into();
        }
        node
    }

    fn follower(term: u64, digits: &str) -> NodeStatus {
        node(Role::Follower, term, digits).status.unwrap()
    }

    fn check(reference: &[NodeView], digits: &str, behind: u64, doomed: u64) {
        let (reference, status) = (ReferenceLog::from_nodes(reference).unwrap(), follower(7, digits));
        let count = reference
            .entries_to_be_replaced(&status)
            .map_or(0, |entries| entries.count);
        assert_eq!(
            (reference.entries_behind(&status), count),
            (behind, doomed),
            "{digits}"
        );
    }

    #[test]
    fn the_logs_of_figure_7_of_the_raft_paper_are_told_apart() {
        let leader = [node(Role::Leader, 8, "1114455666")];
        check(&leader, "111445566", 1, 0);
        check(&leader, "1114", 6, 0);
        check(&leader, "11144556666", 0, 1);
        check(&leader, "111445566677", 0, 2);
        check(&leader, "1114444", 5, 2);
        check(&leader, "11122233333", 7, 8);
    }

    #[test]
    fn nothing_is_doomed_by_a_late_report_or_without_a_leader() {
        check(&[node(Role::Leader, 2, "112")], "11222", 0, 0);
        check(
            &[node(Role::Follower, 3, "112"), node(Role::Follower, 3, "11111")],
            "11111",
            1,
            0,
        );
    }

    #[test]
    fn a_divergence_far_before_the_leaders_tail_is_found() {
        let mut leader = at_positions(live_node("n2", Role::Leader, 2), [9_000; 4]);
        let run = |term, first_index, last_index| TermRun {
            term,
            first_index,
            last_index,
        };
        leader.status.as_mut().unwrap().terms = vec![run(1, 1, 2), run(2, 3, 9_000)];
        check(&[leader], "11111", 8_998, 3);
    }

    #[test]
    fn entries_are_discarded_by_a_truncation_and_not_by_an_append() {
        let (before, three) = (
            follower(1, "11111"),
            Some(Entries {
                first_index: 3,
                count: 3,
            }),
        );
        assert_eq!(discarded_entries(&before, &follower(2, "11")), three);
        assert_eq!(discarded_entries(&before, &follower(2, "1122222")), three);
        assert_eq!(discarded_entries(&before, &follower(2, "1111122")), None);
    }
}
