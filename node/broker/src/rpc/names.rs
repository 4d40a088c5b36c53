//! A table of the nodes' names by Raft id. This node learns the names from memberships and from the messages of other
//! nodes.
//!
//! The names are shown in log lines, in the status and in the trace. They also help to find mistyped names in an
//! operator's requests. Whether a frame is accepted depends on the ids alone.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use wiber_protocol::{ids::RaftId, membership::Membership};

/// Maximum number of names. Without a limit, the table would keep growing, because a node gets a new id with each new
/// data folder. When the table is full, the name with the smallest id is dropped.
const MAX_NAMES: usize = 256;

#[derive(Default)]
pub(crate) struct Names(RwLock<BTreeMap<RaftId, String>>);

impl Names {
    pub(crate) fn learn(&self, id: RaftId, name: &str) {
        if self.0.read().get(&id).is_some_and(|known| known == name) {
            return;
        }
        let mut names = self.0.write();
        if names.len() >= MAX_NAMES {
            names.pop_first();
        }
        names.insert(id, name.to_owned());
    }

    pub(crate) fn learn_all(&self, membership: &Membership) {
        for (id, member) in &membership.members {
            self.learn(*id, &member.name);
        }
    }

    /// Returns the known names, including those of former members.
    pub(crate) fn all(&self) -> BTreeSet<String> {
        self.0.read().values().cloned().collect()
    }

    /// Returns the name that belongs to `id`, or the id itself if the name is unknown.
    pub(crate) fn name_of(&self, id: RaftId) -> String {
        self.0.read().get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}
