//! Tracks which members are short of memory. While there are any, the leader refuses records that would add topics or
//! rows ([`super::growth`]).
//!
//! Every member holds the whole state, and the kernel kills a process that outgrows its limit. So one member is enough
//! to stop the growth. A full disk needs a majority, because its node merely falls behind.
//!
//! A member that is short of memory tells all other members, and repeats that notice while the shortage lasts
//! (`broker/watch_memory.rs`). So a new leader knows of a shortage at once, and a healthy cluster sends nothing. A notice
//! expires, so a member that is down or cut off does not block the cluster. An older release sends no notice.

pub(crate) mod level;

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::{ids::RaftId, status::MemoryStatus};

use self::level::Level;
use crate::raft::Raft;

/// A member counts as short of memory for this long after its last notice.
const NOTICE_LIFETIME: Duration = Duration::from_secs(10);
const REFUSED: &str = "new topics, conversations, rooms, participants and blocks";

/// What this node knows about its own memory and that of the other members.
#[derive(Default)]
pub(crate) struct Memory {
    /// This node's last measurement.
    pub(crate) own: Mutex<Option<(MemoryStatus, Level)>>,
    /// When each member, including this node, last said that it is short of memory.
    notices: Mutex<BTreeMap<RaftId, Instant>>,
}

impl Memory {
    pub(crate) fn note_shortage(&self, member: RaftId) {
        self.notices.lock().insert(member, Instant::now());
    }

    /// Returns the sorted names of the members that are short of memory.
    pub(crate) fn short_members(&self, raft: &Raft) -> Vec<String> {
        let ids: Vec<RaftId> = {
            let mut notices = self.notices.lock();
            notices.retain(|_, at| at.elapsed() < NOTICE_LIFETIME);
            notices.keys().copied().collect()
        };
        let name_of = |id| raft.state(|state| Some(state.member(id)?.name.clone()));
        let mut names: Vec<String> = ids.into_iter().filter_map(name_of).collect();
        names.sort();
        names
    }

    /// Returns the error text for a record that the leader has refused for lack of memory.
    pub(crate) fn refusal(&self, raft: &Raft) -> String {
        let names = self.short_members(raft);
        // The leader can have a notice that has not reached this node.
        let nodes = if names.is_empty() {
            "a node".to_owned()
        } else {
            names.join(" and ")
        };
        format!(
            "the cluster refuses {REFUSED}, because memory is short on {nodes}; add memory there, or delete topics and restart"
        )
    }
}
