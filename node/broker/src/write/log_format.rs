//! Knows the log's format, and which formats the members accept. `upgrade.rs` switches the format.
//!
//! A member accepts a format if its version supports the format and its pin ([`PIN_VARIABLE`]) allows it.

mod limits;

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::Mutex;
use wiber_protocol::{
    ids::RaftId,
    rpc::MaxFormat,
    upkeep::{NEWEST_LOG_FORMAT, PIN_VARIABLE, Upkeep},
};
use wiber_state::State;
use wiber_storage::Log;

use super::{PendingBatch, PublishResult};
use crate::{
    raft::{ProposalOutcome, Raft},
    rpc::local_node::LocalNode,
};

pub(crate) struct LogFormat {
    pub(crate) raft: Raft,
    pub(crate) log: Log,
    pub(crate) state: Arc<RwLock<State>>,
    pub(crate) local: Arc<LocalNode>,
    /// Held during a switch of the log format, and while a learner is added. Otherwise a node that cannot read the new
    /// format could join just after the switch has checked all members.
    pub(crate) members_lock: Mutex<()>,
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
    pub(crate) fn current(&self) -> u32 {
        self.state.read().log_format()
    }

    /// Returns whether this node, as the leader of `term`, has applied an entry of that term. Until then, its state can
    /// still lack records and log format changes from earlier terms.
    pub(crate) fn has_applied_own_term(&self, term: u64) -> bool {
        self.state.read().applied.is_some_and(|at| at.term >= term)
    }

    /// Returns each member's name, and the newest format that it accepts if that is known.
    fn members(&self) -> Vec<(String, Option<MaxFormat>)> {
        let own = self.local.identity.raft_id();
        let max_of = |id| {
            if id == own {
                Some(self.local.max_format)
            } else {
                self.local.peer_formats.max_format_of(id)
            }
        };
        self.raft.state(|state| {
            let members = state.members();
            members
                .map(|(id, member)| (member.name.clone(), max_of(id)))
                .collect()
        })
    }

    /// Returns which member prevents the switch to `format`.
    pub(crate) fn blocking_member(&self, format: u32) -> Option<BlockingMember> {
        let mut members = self.members().into_iter();
        members.find_map(|(name, max)| BlockingMember::for_member(&name, max, format))
    }

    /// Returns the newest format that all members accept, apart from those that this node has never heard from.
    pub(crate) fn newest_of_known_members(&self) -> u32 {
        let known = self.members().into_iter().filter_map(|(_, max)| max);
        known
            .map(|max| max.format)
            .fold(self.local.max_format.format, u32::min)
    }

    /// Returns a warning for each member that last ran a version that this node refuses.
    pub(crate) fn outdated_members(&self) -> impl Iterator<Item = String> {
        self.members()
            .into_iter()
            .filter_map(|(name, max)| max?.refusal(&name))
    }

    /// Returns the newest log format if the cluster could switch to it now. That is the case if the log has an older
    /// format and every member can read the newest one.
    pub(crate) fn available_newer_format(&self) -> Option<u32> {
        Some(NEWEST_LOG_FORMAT)
            .filter(|newest| self.current() < *newest && self.blocking_member(*newest).is_none())
    }

    /// Returns the error text for a client whose record needs the log format `format`.
    pub(crate) fn refusal(&self, format: u32) -> String {
        let obstacle = self
            .blocking_member(format)
            .map(|obstacle| format!(". That is not possible yet, because {obstacle}"));
        format!(
            "this request needs log format {format}: run `wiber switch-format`{}",
            obstacle.unwrap_or_default()
        )
    }

    /// Returns an error text if the node `id` must not become a member, because it does not accept the log's format.
    pub(crate) fn join_refusal(&self, id: RaftId, name: &str) -> Option<String> {
        // Take the format from the log files rather than from the state. During a switch, the files have the new format
        // before the state does.
        let format = self.log.version();
        let max = self.local.peer_formats.max_format_of(id);
        Some(match BlockingMember::for_member(name, max, format)? {
            pin @ BlockingMember::Pinned(..) => format!("this cluster uses log format {format}, but {pin}"),
            _ => format!(
                "this cluster uses log format {format}, which the version of {name} cannot read; upgrade {name}"
            ),
        })
    }

    pub(crate) async fn commit(&self, step: Upkeep, term: u64) -> bool {
        let decision = self.raft.commit(step.into(), term).await;
        matches!(decision, ProposalOutcome::Applied(_))
    }
}

impl PendingBatch {
    /// Refuses and removes each record that needs a newer log format than `format`. The later records of the same
    /// atomic batch are refused too. If no record is left, answers the submitters and returns `None`.
    pub(super) fn refuse_above_format(mut self, format: u32) -> Option<Self> {
        if format >= NEWEST_LOG_FORMAT {
            return Some(self);
        }
        let (mut kept, mut of_atomic_batch) = (0, None);
        self.records.retain(|record| {
            let refusal = of_atomic_batch.or(wiber_state::format_refusal(record, format));
            of_atomic_batch = refusal.filter(|_| record.extras().with_next);
            self.refused.extend(refusal.map(|outcome| (kept, outcome)));
            kept += usize::from(refusal.is_none());
            refusal.is_none()
        });
        if self.records.is_empty() {
            self.finish_each(Vec::new(), PublishResult::Committed);
            return None;
        }
        Some(self)
    }
}
