//! Records the first join of each *awaited* node: a node that was left out when the cluster was formed.
//!
//! An awaited node may join without an operator's request, but only once. Otherwise it would rejoin by itself after
//! being removed.

use std::{sync::Arc, time::Duration};

use wiber_folder::identity::IdentityError;

use crate::{platform::runtime, raft::RaftState, replica::Replica, rpc::shared_identity::SharedIdentity};

/// The pause after an error, for example because the disk is full.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// Records the first join of each node that was left out when the cluster was formed. Runs until all of these nodes
/// have joined or the engine stops.
pub(crate) async fn run(replica: Arc<Replica>, identity: SharedIdentity) {
    let mut state = replica.raft.watch();
    while identity.awaits_any() {
        let joined = |state: RaftState<'_>| {
            let mut names = state.members().map(|(_, member)| &member.name);
            let joined = names.find(|name| identity.is_awaited(name)).cloned();
            joined.filter(|_| state.is_membership_committed())
        };
        let Ok(name) = state.wait_for(joined).await else {
            return;
        };
        if let Err(error) = record_join(identity.clone(), name).await {
            tracing::warn!(target: "node", "cannot store which nodes have joined, trying again later: {error}");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn record_join(identity: SharedIdentity, name: String) -> Result<(), IdentityError> {
    runtime::blocking(move || identity.note_joined(&name)).await?
}
