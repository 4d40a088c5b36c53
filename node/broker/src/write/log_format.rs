//! Switches the log to a newer format.
//!
//! Older versions cannot read a newer format, and there is no way back. So a cluster that has stored something switches
//! only on request or when a batch has a use for the format ([`Demand`]). It never switches before every member has said
//! that it reads the format.

mod demand;
mod limits;

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::Mutex;
use wiber_protocol::{
    ids::RaftId,
    upkeep::{ClusterLimits, NEWEST_LOG_FORMAT, Upkeep},
};
use wiber_storage::Log;

pub(crate) use self::demand::{Demand, NewTopics};
use wiber_state::State;

use crate::{
    raft::{Decision, Raft},
    rpc::link::Local,
    timings::COMMIT_TIMEOUT,
};

/// Decides about the format of one log.
pub(crate) struct LogFormat {
    pub(crate) raft: Raft,
    pub(crate) log: Log,
    pub(crate) state: Arc<RwLock<State>>,
    pub(crate) local: Arc<Local>,
    /// The limits in this node's `cluster.yaml`.
    pub(crate) configured: Arc<parking_lot::Mutex<ClusterLimits>>,
    /// The format to which a log without any record is switched.
    pub(crate) first: u32,
    /// Held during the switch and while a learner is added, so that an older node cannot join after the members were
    /// checked.
    pub(crate) members_lock: Mutex<()>,
}

/// The result of an attempt to switch the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Done,
    /// A member has not said that it reads the format.
    Blocked,
    /// This node does not lead with a majority yet, or no longer.
    Undecided,
}

impl LogFormat {
    pub(crate) fn configured(&self) -> ClusterLimits {
        *self.configured.lock()
    }

    pub(crate) fn is_format_2(&self) -> bool {
        self.state.read().is_format_2()
    }

    pub(crate) fn current(&self) -> u32 {
        self.state.read().log_format()
    }

    /// Returns whether the leader of `term` has applied an entry of its own. Until then, earlier switches and records may
    /// be missing in its state.
    pub(crate) fn has_applied(&self, term: u64) -> bool {
        self.state.read().applied.is_some_and(|at| at.term >= term)
    }

    /// Returns whether the log has stored nothing yet, and is not in the format of new clusters. After a start, a log with
    /// records also looks new until [`Self::has_applied`].
    pub(crate) fn is_new(&self) -> bool {
        let state = self.state.read();
        state.record_count == 0 && state.clock_ms == 0 && !state.is_format_2() && self.first > 1
    }

    /// Returns the format that the log should have, whatever is published.
    pub(crate) fn standing_demand(&self) -> u32 {
        if self.is_new() && self.obstacle(self.first).is_none() {
            self.first
        } else if self.configured() == ClusterLimits::default() {
            1
        } else {
            // Limits of its own in `cluster.yaml` take effect only from format 2 on.
            2
        }
    }

    /// Returns which member prevents the switch to `format`, and what to do.
    pub(crate) fn obstacle(&self, format: u32) -> Option<String> {
        let own = self.local.identity.raft_id();
        self.raft.state(|state| {
            state.members().filter(|(id, _)| *id != own).find_map(|(id, member)| {
                let name = &member.name;
                match self.local.peer_formats.newest_format(id) {
                    Some(newest) if newest >= format => None,
                    Some(_) => Some(format!("{name} runs an older version: upgrade it")),
                    None => Some(format!(
                        "the version of {name} is unknown: start it with this version, or run `wiber members remove {name}`"
                    )),
                }
            })
        })
    }

    /// Returns the newest format if the log is older and every member reads it.
    pub(crate) fn open_switch(&self) -> Option<u32> {
        Some(NEWEST_LOG_FORMAT)
            .filter(|newest| self.current() < *newest && !self.is_new() && self.obstacle(*newest).is_none())
    }

    /// Returns the reason for a client whose record needs the log format `format`.
    pub(crate) fn refusal(&self, format: u32) -> String {
        let obstacle = self.obstacle(format);
        let obstacle = obstacle
            .as_deref()
            .unwrap_or("the leader does not know that every member reads it: upgrade and start all members");
        format!("this request needs log format {format}, but {obstacle}")
    }

    /// Returns why the node `id` must not become a member.
    pub(crate) fn join_refusal(&self, id: RaftId, name: &str) -> Option<String> {
        // The files have the new version even while the switch is not applied yet.
        let format = self.log.version();
        (self.local.peer_formats.newest_format(id).unwrap_or(1) < format).then(|| {
            format!("this cluster uses log format {format}, which the version of {name} cannot read; upgrade {name}")
        })
    }

    /// Switches to `format` as the leader of `term`, unless the log has this format or a newer one.
    pub(crate) async fn switch(&self, term: u64, format: u32) -> Switch {
        let attempt = async {
            let _members = self.members_lock.lock().await;
            let is_current = self.has_applied(term);
            if self.current() >= format {
                return Switch::Done;
            }
            if !is_current {
                return Switch::Undecided;
            }
            if self.obstacle(format).is_some() {
                return Switch::Blocked;
            }
            let step = if format >= 3 {
                Upkeep::Format3
            } else {
                Upkeep::Limits
            };
            if !self.commit(step(self.configured()), term).await {
                return Switch::Undecided;
            }
            tracing::info!(target: "storage", "switched to log format {format}: older versions can no longer open this cluster's data");
            Switch::Done
        };
        tokio::time::timeout(COMMIT_TIMEOUT, attempt)
            .await
            .unwrap_or(Switch::Undecided)
    }

    pub(crate) async fn commit(&self, step: Upkeep, term: u64) -> bool {
        let decision = self.raft.commit(step.into(), term).await;
        matches!(decision, Decision::Applied(_))
    }
}
