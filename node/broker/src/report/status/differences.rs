//! The warnings about differences between `cluster.yaml` and the cluster.

use wiber_protocol::membership::Member;

use super::StatusBoard;
use crate::raft::RaftState;

impl StatusBoard {
    /// Returns a warning for each node that is in `cluster.yaml` but not in the Raft membership, or the reverse.
    /// Returns nothing until this node is a voter, because a learner sees outdated memberships while it copies the log.
    pub(crate) fn membership_warnings(&self, state: RaftState<'_>) -> Vec<String> {
        let own = self.local.identity.raft_id();
        if state.voters().all(|id| id != own) {
            return Vec::new();
        }
        let members: Vec<&Member> = state.members().map(|(_, member)| member).collect();
        let mut found = Vec::new();
        for configured in &self.configured {
            if !members.iter().any(|member| member.name == configured.name) {
                found.push(format!(
                    "{} is in cluster.yaml but is not a member",
                    configured.name
                ));
            }
        }
        for member in members {
            if !self
                .configured
                .iter()
                .any(|configured| configured.name == member.name)
            {
                found.push(format!("{} is a member but is not in cluster.yaml", member.name));
            }
        }
        found
    }

    /// Returns a warning for each other node whose current address differs from its address in `cluster.yaml`.
    pub(crate) fn moved_address_warnings(&self) -> Vec<String> {
        let moved = |configured: &Member| {
            let now = self.links.current_address(configured)?;
            (now != *configured).then(|| {
                format!(
                    "{} is at {}:{}, but cluster.yaml said {}:{} when this node started; bring the file up to date on this \
                     machine",
                    now.name, now.host, now.port, configured.host, configured.port
                )
            })
        };
        self.configured.iter().filter_map(moved).collect()
    }
}
