//! Switches the log to a newer format.
//!
//! Older versions cannot read a newer format, and a switch cannot be undone. So a cluster that has stored data switches
//! only on request, or when a batch uses a feature of a newer format ([`FormatRequirement`]). For a batch, the log switches to the
//! oldest format that has the feature.
//!
//! Every member must first report that it accepts the format. A member accepts a format if its version supports the
//! format and its pin ([`PIN_VARIABLE`]) allows it.

mod demand;
mod limits;
mod old_gateways;

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::Mutex;
use wiber_protocol::{
    ids::RaftId,
    rpc::MaxFormat,
    upkeep::{ClusterLimits, NEWEST_LOG_FORMAT, PIN_VARIABLE, Upkeep},
};
use wiber_storage::Log;

pub(crate) use self::{
    demand::{FormatRequirement, NewTopics, SwitchCause},
    old_gateways::{OldGateways, Release},
};
use wiber_protocol::job::JOBS_FORMAT;
use wiber_state::State;

use crate::{
    raft::{ProposalOutcome, Raft},
    rpc::local_node::LocalNode,
    timings::COMMIT_TIMEOUT,
};

/// Decides when the log switches to a newer format, and performs the switch.
pub(crate) struct LogFormat {
    pub(crate) raft: Raft,
    pub(crate) log: Log,
    pub(crate) state: Arc<RwLock<State>>,
    pub(crate) local: Arc<LocalNode>,
    /// The initial log format of a new cluster. A log that has no records yet switches to it automatically.
    pub(crate) first: u32,
    /// Held during a switch of the log format, and while a learner is added. Otherwise a node that cannot read the new
    /// format could join just after the switch has checked all members.
    pub(crate) members_lock: Mutex<()>,
    pub(crate) old_gateways: OldGateways,
}

/// The result of an attempt to switch the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Done,
    /// A member has not yet confirmed that it can read the new log format.
    Blocked,
    /// This node is not currently a leader with a majority.
    Undecided,
}

/// A member that prevents a switch of the log format, and the reason. Its text says what the operator can do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BlockingMember {
    #[error("{0} runs with {PIN_VARIABLE}={1}: restart it without this variable")]
    Pinned(String, u32),
    #[error("{0} runs an older version: upgrade it")]
    Older(String),
    #[error("the version of {0} is unknown: start it with this version, or run `wiber members remove {0}`")]
    Unknown(String),
}

impl BlockingMember {
    fn for_member(name: &str, max: Option<MaxFormat>, format: u32) -> Option<Self> {
        match max {
            Some(max) if max.format >= format => None,
            Some(max) if max.is_pinned => Some(Self::Pinned(name.to_owned(), max.format)),
            Some(_) => Some(Self::Older(name.to_owned())),
            None => Some(Self::Unknown(name.to_owned())),
        }
    }
}

impl LogFormat {
    /// Returns the limits in this node's `cluster.yaml`.
    pub(crate) fn configured_limits(&self) -> ClusterLimits {
        self.local.agreement.own_summary().limits
    }

    pub(crate) fn is_format_2(&self) -> bool {
        self.state.read().is_format_2()
    }

    pub(crate) fn current(&self) -> u32 {
        self.state.read().log_format()
    }

    /// Returns whether this node, as the leader of `term`, has applied an entry of that term. Until then, its state can
    /// still lack records and log format changes from earlier terms.
    pub(crate) fn has_applied_own_term(&self, term: u64) -> bool {
        self.state.read().applied.is_some_and(|at| at.term >= term)
    }

    /// Returns whether the cluster is new: its log has no records, and is not yet in the format for new clusters
    /// (`self.first`). After a restart, this can wrongly return true, so trust it only once
    /// [`Self::has_applied_own_term`] holds.
    pub(crate) fn is_new(&self) -> bool {
        let state = self.state.read();
        state.record_count == 0 && state.clock_ms == 0 && !state.is_format_2() && self.first > 1
    }

    /// Returns the initial format for a new log: the newest format that all members accept. Returns 1 if any member's
    /// version is too old for format 3.
    fn founding_format(&self) -> u32 {
        let mut format = self.first;
        while let Some(obstacle) = self.blocking_member(format).filter(|_| format > 1) {
            format = match obstacle {
                BlockingMember::Pinned(_, pin) => pin,
                BlockingMember::Older(_) if format > 3 => format - 1,
                _ => 1,
            };
        }
        format
    }

    /// Returns the lowest log format that the cluster needs regardless of client requests, and the reason for needing
    /// it.
    pub(crate) fn minimum_required_format(&self) -> (u32, SwitchCause) {
        if self.is_new()
            && let format @ 2.. = self.founding_format()
        {
            (format, SwitchCause::Founding)
        } else {
            // Require format 2 if `cluster.yaml` sets limits other than the defaults, because format 1 cannot apply
            // them.
            let has_limits = self.configured_limits() != ClusterLimits::default();
            (if has_limits { 2 } else { 1 }, SwitchCause::Limits)
        }
    }

    /// Returns which member prevents the switch to `format`.
    pub(crate) fn blocking_member(&self, format: u32) -> Option<BlockingMember> {
        let own = self.local.identity.raft_id();
        self.raft.state(|state| {
            state.members().find_map(|(id, member)| {
                let max = if id == own {
                    Some(self.local.max_format)
                } else {
                    self.local.peer_formats.max_format_of(id)
                };
                BlockingMember::for_member(&member.name, max, format)
            })
        })
    }

    /// Returns the newest log format if the cluster could switch to it now. That is the case if the log has an older
    /// format and every member can read the newest one.
    pub(crate) fn available_newer_format(&self) -> Option<u32> {
        Some(NEWEST_LOG_FORMAT).filter(|newest| {
            self.current() < *newest && !self.is_new() && self.blocking_member(*newest).is_none()
        })
    }

    /// Returns the error text for a client whose record needs the log format `format`.
    pub(crate) fn refusal(&self, format: u32) -> String {
        // A request never makes the cluster switch to `JOBS_FORMAT` or a later log format. An operator must do that.
        if format >= JOBS_FORMAT {
            let obstacle = self
                .blocking_member(format)
                .map(|obstacle| format!(". That is not possible yet, because {obstacle}"));
            return format!(
                "this request needs log format {format}: run `wiber switch-format`{}",
                obstacle.unwrap_or_default()
            );
        }
        let obstacle = self.blocking_member(format).map_or_else(
            || {
                "the leader does not know that every member reads it: upgrade and start all members"
                    .to_owned()
            },
            |obstacle| obstacle.to_string(),
        );
        format!("this request needs log format {format}, but {obstacle}")
    }

    /// Returns an error text if the node `id` must not become a member, because it does not accept the log's format.
    pub(crate) fn join_refusal(&self, id: RaftId, name: &str) -> Option<String> {
        // Take the format from the log files rather than from the state. During a switch, the files have the new format
        // before the state does.
        let format = self.log.version();
        let max = self
            .local
            .peer_formats
            .max_format_of(id)
            .unwrap_or(MaxFormat::of_frames(1));
        Some(match BlockingMember::for_member(name, Some(max), format)? {
            pin @ BlockingMember::Pinned(..) => format!("this cluster uses log format {format}, but {pin}"),
            _ => format!(
                "this cluster uses log format {format}, which the version of {name} cannot read; upgrade {name}"
            ),
        })
    }

    /// Switches to `format` as the leader of `term`, unless the log has this format or a newer one.
    pub(crate) async fn switch(&self, term: u64, format: u32, cause: &SwitchCause) -> Switch {
        let attempt = async {
            let _members = self.members_lock.lock().await;
            let is_current = self.has_applied_own_term(term);
            if self.current() >= format {
                return Switch::Done;
            }
            if !is_current {
                return Switch::Undecided;
            }
            if self.blocking_member(format).is_some() {
                return Switch::Blocked;
            }
            // A new cluster goes straight to its configured initial log format, even if this request needs only a lower
            // one. A periodic task normally makes that switch, but a request can arrive before the task runs.
            let (format, cause) = match self.minimum_required_format() {
                (first, SwitchCause::Founding) if first > format => (first, &SwitchCause::Founding),
                _ => (format, cause),
            };
            // Format 1 stores no limits, so take them from this node's `cluster.yaml`. If the other members' files
            // differ, the leader corrects the limits when it next compares the files.
            let limits = if self.is_format_2() {
                self.state.read().cluster_limits()
            } else {
                self.configured_limits()
            };
            let step = match format {
                2 => Upkeep::Limits(limits),
                _ => Upkeep::Format(format, limits),
            };
            if !self.commit(step, term).await {
                return Switch::Undecided;
            }
            tracing::info!(target: "storage", "switched to log format {format}: older versions can no longer open this cluster's data; the cause is {cause}");
            Switch::Done
        };
        tokio::time::timeout(COMMIT_TIMEOUT, attempt)
            .await
            .unwrap_or(Switch::Undecided)
    }

    pub(crate) async fn commit(&self, step: Upkeep, term: u64) -> bool {
        let decision = self.raft.commit(step.into(), term).await;
        matches!(decision, ProposalOutcome::Applied(_))
    }
}
