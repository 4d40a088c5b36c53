//! Repairs a log that does not open because a segment is damaged.
//!
//! If another node has the damaged entries, they are replaced in place. If no node has them, they were either never
//! committed or already deleted on the other nodes. This node then truncates its log at the damage, and the leader
//! sends the rest again.

use std::time::Duration;

use anyhow::bail;
use tokio::time::sleep;
use wiber_folder::data_dir::REBUILD_ADVICE;
use wiber_protocol::{ids::LogId, membership::Member};
use wiber_storage::{Damage, LogOptions};

use super::{
    Repairs,
    copies::{self, Answers, ClosedLog},
};
use crate::{platform::runtime, rpc::links::Links, timings::Timings};

/// The pause between two rounds of requests to the other nodes.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The other nodes' silence is not reported during the first rounds of requests, because connecting takes a moment.
/// This is the number of those rounds.
const ROUNDS_BEFORE_WARNING: u32 = 5;
/// When the other nodes' logs grow, they must have a leader. This node then assumes that they still have one for this
/// many rounds of requests.
const ROUNDS_ASSUMING_LEADER: u32 = 100;

/// The inputs for repairing the log while the node starts.
pub(crate) struct StartupRepair<'a> {
    pub log: ClosedLog,
    pub options: &'a LogOptions,
    pub links: &'a Links,
    /// The other nodes in `cluster.yaml`. They stand in for the cluster's real members, which are unknown until the log
    /// is open.
    pub others: Vec<Member>,
    pub timings: &'a Timings,
    pub repairs: &'a Repairs,
}

impl StartupRepair<'_> {
    /// Repairs `damage`, the first damaged range of the log. `text` describes the damage. If a node that might have the
    /// entries does not answer, keeps waiting for that node.
    pub(crate) async fn repair(&self, damage: Damage, text: &str) -> anyhow::Result<()> {
        let (gap, from) = (damage.gap.as_ref(), damage.lost.from);
        self.links.addresses.enable_non_member_fallback();
        let mut others = PeerLogGrowth::default();
        for round in 0.. {
            let found = match gap.and_then(|gap| gap.patch(&[])) {
                Some(header) => Ok((header, "the rest of the log".to_owned())),
                None => copies::find_intact_copy(self.links, &self.others, gap, self.timings).await,
            };
            match (found, gap) {
                (Ok((patch, source)), Some(gap)) => {
                    let disk = self.log.disk.clone();
                    runtime::blocking(move || patch.write_closed(&*disk)).await??;
                    self.repairs.report_repaired_gap(gap, &source);
                    break;
                }
                (Err(answers), _) if !may_cut(&damage, &answers) => {
                    others.observe(&answers);
                    let give_up = last_resort_advice(from, &answers);
                    if answers.silent.is_empty() {
                        let rebuild = if self.others.is_empty() {
                            String::new()
                        } else {
                            format!("; {REBUILD_ADVICE}")
                        };
                        bail!("{text}, and no other node can send a copy{rebuild}. {give_up}");
                    }
                    if round >= ROUNDS_BEFORE_WARNING {
                        let silent = answers.silent.join(" or ");
                        let way_out = if others.had_leader_recently() {
                            format!(
                                "The cluster works without this node. Let it reach the leader, or {REBUILD_ADVICE}"
                            )
                        } else {
                            give_up
                        };
                        self.repairs.report_unrepaired(&format!(
                            "{text}; waiting for a copy from {silent}. {way_out}"
                        ));
                    }
                    sleep(RETRY_PAUSE).await;
                }
                _ => {
                    tracing::warn!(target: "storage", "{text}: deleting the log from entry {from} on");
                    let (ClosedLog { dir, disk, .. }, options) = (self.log.clone(), self.options.clone());
                    runtime::blocking(move || damage.cut(&dir, &options, &*disk)).await??;
                    self.repairs.status.lock().repairs += 1;
                    break;
                }
            }
        }
        self.repairs.clear_damage_report();
        Ok(())
    }
}

/// Tracks whether the other nodes' logs grow between rounds, which shows that they have a leader.
#[derive(Default)]
struct PeerLogGrowth {
    /// The node with the longest log in the previous round, and its last entry.
    longest: Option<(String, LogId)>,
    /// For how many more polls this node assumes that the other nodes have a leader. Starts again whenever their
    /// longest log grows.
    rounds_left: u32,
}

impl PeerLogGrowth {
    fn observe(&mut self, answers: &Answers) {
        let longest = answers.longest.clone().zip(answers.last);
        self.rounds_left = match (&self.longest, &longest) {
            (Some(before), Some(now)) if before.0 == now.0 && before.1 < now.1 => ROUNDS_ASSUMING_LEADER,
            _ => self.rounds_left.saturating_sub(1),
        };
        self.longest = longest;
    }

    /// Returns whether the other nodes had a leader a moment ago. If so, their cluster still works, and the operator
    /// must not be advised to force a new cluster.
    fn had_leader_recently(&self) -> bool {
        self.rounds_left > 0
    }
}

/// Returns advice for the operator in case the log entry at index `from` cannot be recovered: how to continue with the
/// least loss of data.
fn last_resort_advice(from: u64, answers: &Answers) -> String {
    let longer = answers.last.zip(answers.longest.as_ref());
    match longer.filter(|(last, _)| last.index >= from) {
        Some((last, node)) => format!(
            "If no intact copy is left, restore a backup, or stop all nodes and start {node} with --force-new-cluster: its \
             log goes further, to entry {}",
            last.index
        ),
        None => format!(
            "If no intact copy is left, restore a backup, or stop all nodes, save a copy of the data folder and start this \
             node with --force-new-cluster --give-up-entry {from}, which deletes this log entry and all later ones"
        ),
    }
}

/// Returns whether it is safe to truncate the log at the damage. It is safe if the other nodes have every committed
/// entry that the truncation would delete.
fn may_cut(damage: &Damage, answers: &Answers) -> bool {
    let committed = damage.committed.map(|(term, index)| LogId { term, index });
    let have_all_answered = answers.silent.is_empty() && answers.last.is_some();
    (answers.has_leader || have_all_answered) && answers.last >= committed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_count_as_working_while_the_log_of_one_of_them_grows() {
        let mut others = PeerLogGrowth::default();
        let mut observe = |longest: Option<(&str, u64)>| {
            others.observe(&Answers {
                longest: longest.map(|(name, _)| name.to_owned()),
                last: longest.map(|(_, index)| LogId { term: 1, index }),
                ..Answers::default()
            });
            others.had_leader_recently()
        };
        assert!(!observe(Some(("n2", 5))));
        assert!(!observe(Some(("n3", 9))), "another node has started");
        assert!(observe(Some(("n3", 10))));
        assert!((1..ROUNDS_ASSUMING_LEADER).all(|_| observe(Some(("n3", 10)))));
        assert!(!observe(Some(("n3", 10))), "the leader may be lost");
    }
}
