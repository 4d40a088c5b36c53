//! Switches the log to format 2, and keeps the limits in the log equal to those of the leader's `cluster.yaml`.
//!
//! Older versions cannot read format 2, and there is no way back. So the leader switches only when a batch has a use for
//! the format ([`Demand`]), and only if every member has said that it reads the format.

mod demand;
mod limits;

use std::{sync::Arc, time::Duration};

use parking_lot::RwLock;
use tokio::sync::Mutex;
use wiber_protocol::{
    ids::RaftId,
    upkeep::{ClusterLimits, Upkeep},
};
use wiber_storage::Log;

pub(crate) use self::demand::{Demand, NewTopics};
use crate::{
    leadership::Leader,
    publish::COMMIT_TIMEOUT,
    raft::{Decision, Raft},
    replica::Replica,
    rpc::link::Local,
    state::State,
};

/// How often the limits are checked.
const PERIOD: Duration = Duration::from_secs(1);

/// Decides about the format of one log.
pub struct LogFormat {
    pub(crate) raft: Raft,
    pub(crate) log: Log,
    pub(crate) state: Arc<RwLock<State>>,
    pub(crate) local: Arc<Local>,
    /// The limits in this node's `cluster.yaml`.
    pub(crate) configured: ClusterLimits,
    /// Held during the switch and while a learner is added, so that an older node cannot join after the members were
    /// checked.
    pub(crate) members_lock: Mutex<()>,
}

/// The result of an attempt to switch to format 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Done,
    /// A member has not said that it reads format 2.
    Blocked,
    /// This node does not lead with a majority yet, or no longer.
    Undecided,
}

impl LogFormat {
    pub(crate) fn is_format_2(&self) -> bool {
        self.state.read().is_format_2()
    }

    /// Returns whether `cluster.yaml` has limits of its own. They take effect only in format 2.
    pub(crate) fn has_own_limits(&self) -> bool {
        self.configured != ClusterLimits::default()
    }

    /// Returns which member prevents the switch, and what to do.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let own = self.local.identity.raft_id();
        self.raft.state(|state| {
            state.members().filter(|(id, _)| *id != own).find_map(|(id, member)| {
                let name = &member.name;
                match self.local.peer_formats.reads_format_2(id) {
                    Some(true) => None,
                    Some(false) => Some(format!("{name} runs an older version: upgrade it")),
                    None => Some(format!(
                        "the version of {name} is unknown: start it with this version, or run `wiber members remove {name}`"
                    )),
                }
            })
        })
    }

    /// Returns the reason for a client whose record had the outcome `NeedsFormat2`.
    pub fn refusal(&self) -> String {
        let obstacle = self.obstacle();
        let obstacle = obstacle
            .as_deref()
            .unwrap_or("the leader does not know that every member reads it: upgrade and start all members");
        format!("this request needs log format 2, but {obstacle}")
    }

    /// Returns why the node `id` must not become a member.
    pub(crate) fn join_refusal(&self, id: RaftId, name: &str) -> Option<String> {
        // The files have the new version even while the switch is not applied yet.
        (self.log.version() > 1 && self.local.peer_formats.reads_format_2(id) != Some(true)).then(|| {
            format!("this cluster uses log format 2, which the version of {name} cannot read; upgrade {name}")
        })
    }

    /// Switches to format 2 as the leader of `term`, unless the log has this format already.
    pub(crate) async fn switch(&self, term: u64) -> Switch {
        let attempt = async {
            let _members = self.members_lock.lock().await;
            // Until a leader has applied an entry of its own term, an earlier switch may still be unapplied.
            let is_current = self.state.read().applied.is_some_and(|at| at.term >= term);
            if self.is_format_2() {
                return Switch::Done;
            }
            if !is_current {
                return Switch::Undecided;
            }
            if self.obstacle().is_some() {
                return Switch::Blocked;
            }
            if !self.commit_limits(term).await {
                return Switch::Undecided;
            }
            tracing::info!(target: "storage", "switched to log format 2: older versions can no longer open this cluster's data");
            Switch::Done
        };
        tokio::time::timeout(COMMIT_TIMEOUT, attempt)
            .await
            .unwrap_or(Switch::Undecided)
    }

    async fn commit_limits(&self, term: u64) -> bool {
        let decision = self
            .raft
            .commit(Upkeep::Limits(self.configured).into(), term)
            .await;
        matches!(decision, Decision::Applied(_))
    }
}

/// Commits the configured limits whenever this node leads and the log has other limits. Logs each limit that is
/// nearly reached. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let format = &replica.log_format;
    let mut warned = Vec::new();
    loop {
        replica.await_period(PERIOD).await;
        let warnings = format.warnings();
        for (_, warning) in warnings.iter().filter(|(name, _)| !warned.contains(name)) {
            tracing::warn!(target: "node", "{warning}");
        }
        warned = warnings.into_iter().map(|(name, _)| name).collect();
        let Leader::Own { term } = replica.leader() else {
            continue;
        };
        let limits = replica.state.read().cluster_limits();
        if !format.is_format_2() {
            if format.has_own_limits() {
                format.switch(term).await;
            }
        } else if limits != format.configured && format.commit_limits(term).await {
            let ClusterLimits {
                topics,
                tracked_records,
                delayed_records,
            } = format.configured;
            tracing::info!(
                target: "node",
                "set the cluster's limits to those of this node's cluster.yaml: {topics} topics, {tracked_records} tracked \
                 records, {delayed_records} delayed records"
            );
        }
    }
}
