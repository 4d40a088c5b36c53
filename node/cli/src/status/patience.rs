//! Decides how long `wiber status --wait` waits.

use std::{collections::BTreeMap, time::Duration};

use wiber_protocol::{
    ids::RaftId,
    status::{NodeStatus, Role},
};

/// Without a time limit from the user, `--wait` gives up after this long if no node has reduced its lag.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) struct WaitLimit {
    /// The user's time limit for `--wait`, if any.
    limit: Option<Duration>,
    /// The smallest lag seen for each node, in entries. Only a new minimum counts as progress. So the command gives up
    /// on a node that keeps copying the log but never gets closer to its end.
    lowest_lags: BTreeMap<RaftId, u64>,
    progressed: Duration,
}

impl WaitLimit {
    pub(super) fn new(limit: Option<Duration>) -> Self {
        Self {
            limit,
            lowest_lags: BTreeMap::new(),
            progressed: Duration::ZERO,
        }
    }

    /// Records the nodes' `statuses` after the time `waited`, and returns whether to give up.
    pub(super) fn is_over(&mut self, statuses: &[&NodeStatus], waited: Duration) -> bool {
        // Take the commit index from a leader, because only a leader knows how far the log goes.
        let leaders = statuses.iter().filter(|status| status.role == Role::Leader);
        let committed = leaders.map(|status| status.commit_index).max();
        for (status, committed) in statuses.iter().filter_map(|status| Some((status, committed?))) {
            let lag = committed.saturating_sub(status.flushed_index)
                + committed.saturating_sub(status.applied_index);
            let lowest = self.lowest_lags.entry(status.raft_id).or_insert(lag);
            if lag < *lowest {
                (*lowest, self.progressed) = (lag, waited);
            }
        }
        waited >= self.limit.unwrap_or(self.progressed + NO_PROGRESS_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a wait, and returns its length in minutes. `positions(minute)` returns the log indexes of the leader
    /// and of another node in that minute.
    fn minutes_until_give_up(limit: Option<u64>, positions: impl Fn(u64) -> [u64; 2]) -> Option<u64> {
        let mut patience = WaitLimit::new(limit.map(Duration::from_mins));
        (0..100).find(|minute| {
            let [leader, other] = [0, 1].map(|at| {
                let index = positions(*minute)[at];
                NodeStatus {
                    raft_id: RaftId(at as u64),
                    role: [Role::Leader, Role::Learner][at],
                    flushed_index: index,
                    commit_index: index,
                    applied_index: index,
                    ..NodeStatus::default()
                }
            });
            patience.is_over(&[&leader, &other], Duration::from_mins(*minute))
        })
    }

    #[test]
    fn the_wait_lasts_while_a_copy_gains_unless_the_user_has_given_a_time() {
        let stops_after_30 = |minute: u64| [9_000, 1 + 100 * minute.min(30)];
        assert_eq!(minutes_until_give_up(None, stops_after_30), Some(35));
        assert_eq!(minutes_until_give_up(Some(2), stops_after_30), Some(2));
        assert_eq!(
            minutes_until_give_up(None, |minute| [9_000 + 200 * minute, 1 + 100 * minute]),
            Some(5)
        );
        assert_eq!(
            minutes_until_give_up(None, |minute| [1 + 100 * minute; 2]),
            Some(5)
        );
    }
}
