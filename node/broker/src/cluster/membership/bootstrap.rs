//! Starts a new cluster. Its first log entry is the list of the founding members. All of them know this list, so each
//! of them can write the entry.

use std::time::Duration;

use futures_util::future::join_all;
use wiber_protocol::{
    membership::{Member, Membership},
    rpc::{FormedCluster, Request},
};

use crate::replica::Replica;

/// The pause between two checks whether a member's engine is ready.
const READY_PAUSE: Duration = Duration::from_millis(10);

/// Writes the first log entry on this node, if the log is empty. The founder, which is the member with the smallest
/// name, writes the entry first and so wins the first election.
pub(crate) async fn bootstrap(replica: &Replica, own: &Member, formed: &FormedCluster) -> anyhow::Result<()> {
    if !formed.founding.members.contains_key(&replica.own) || replica.raft.is_initialized().await? {
        return Ok(());
    }
    let founder = formed.founding.members.values().map(|member| &member.name).min();
    if founder == Some(&own.name) {
        // Wait until the other members can vote. Otherwise, the first election fails, and the next one starts only
        // after a timeout.
        drop(
            tokio::time::timeout(
                replica.timings.founder_wait,
                others_ready(replica, own, &formed.founding),
            )
            .await,
        );
    } else {
        let mut state = replica.raft.watch();
        let heard = state.wait_for(|state| state.last_log_index());
        if tokio::time::timeout(replica.timings.founder_head_start, heard)
            .await
            .is_ok()
        {
            return Ok(());
        }
    }
    Ok(replica.raft.initialize(&formed.founding).await?)
}

/// Waits until the Raft engine of every other founding member answers requests.
async fn others_ready(replica: &Replica, own: &Member, founding: &Membership) {
    let others = founding.members.iter().filter(|(_, member)| *member != own);
    join_all(others.map(|(id, member)| async move {
        let link = replica.links.to(member);
        while link
            .call(Request::ReadIndex, Some(*id), replica.timings.founder_wait)
            .await
            .is_err()
        {
            tokio::time::sleep(READY_PAUSE).await;
        }
    }))
    .await;
}
