//! Completes changes of voters that an earlier leader left unfinished.
//!
//! A change of voters needs two log entries, unless every old majority overlaps every new majority. If the leader fails
//! after the first entry, the Raft engine does not write the second entry by itself. So this module writes it on the
//! next leader. Until then, every decision needs both a majority of the old voters and a majority of the new voters.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::ids::RaftId;

use crate::{raft::MembershipId, replica::Replica};

/// Completes unfinished membership changes whenever this node leads. Runs until the engine stops.
pub(crate) async fn complete_unfinished_changes(replica: Arc<Replica>) {
    let mut leadership = replica.raft.watch_leadership();
    loop {
        let Some(change) = unfinished_change(&replica) else {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        };
        tokio::time::sleep(replica.timings.membership_change).await;
        if unfinished_change(&replica).as_ref() != Some(&change) {
            continue;
        }
        let (voters, known) = change;
        tracing::info!(target: "raft", "completing a membership change that a former leader left unfinished");
        if let Err(error) = replica.raft.set_voters(&voters, &known).await {
            tracing::warn!(target: "raft", "could not complete a membership change, trying again: {error}");
        }
    }
}

/// Returns the new voters of an unfinished membership change. `None` if there is no such change or this node does not
/// lead.
fn unfinished_change(replica: &Replica) -> Option<(BTreeSet<RaftId>, MembershipId)> {
    replica.raft.state(|state| {
        let voters = state.next_voters().filter(|_| state.is_leader())?;
        Some((voters, state.membership_id()))
    })
}
