//! Holds the first election of a new cluster. The founder, which is the member with the smallest name, becomes a candidate
//! at once. The other members wait until the founder's head start is over, see [`crate::cluster::leadership::elections`].

use std::time::Duration;

use futures_util::future::join_all;
use wiber_protocol::{
    membership::{Member, Membership},
    rpc::{FormedCluster, Request},
};

use crate::replica::Replica;

/// The pause between two checks whether a member's engine is ready.
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Holds the first election of a new cluster. The member with the smallest name (the founder) starts it, and the others
/// wait for it. Returns when the election has begun, or when the wait for the founder times out.
pub(crate) async fn bootstrap(replica: &Replica, own: &Member, formed: &FormedCluster) -> anyhow::Result<()> {
    let has_begun = || replica.raft.state(|state| state.term()) > 0;
    if !formed.founding.members.contains_key(&replica.own) || has_begun() {
        return Ok(());
    }
    let founder = formed.founding.members.values().map(|member| &member.name).min();
    if founder == Some(&own.name) {
        // Wait until the other members can vote. Otherwise, the first election fails, and the next one starts only
        // after a timeout.
        drop(
            tokio::time::timeout(
                replica.timings.founder_wait,
                await_others_ready(replica, own, &formed.founding),
            )
            .await,
        );
        if !has_begun() {
            replica.raft.elect().await?;
        }
    } else {
        let mut state = replica.raft.watch();
        let heard = state.wait_for(|state| state.leader());
        drop(tokio::time::timeout(replica.timings.founder_head_start, heard).await);
    }
    Ok(())
}

/// Waits until the Raft engine of every other founding member answers requests.
async fn await_others_ready(replica: &Replica, own: &Member, founding: &Membership) {
    let others = founding.members.iter().filter(|(_, member)| *member != own);
    join_all(others.map(|(id, member)| async move {
        let link = replica.links.link_to(member);
        while link
            .call(Request::ReadIndex, Some(*id), replica.timings.founder_wait)
            .await
            .is_err()
        {
            tokio::time::sleep(READINESS_POLL_INTERVAL).await;
        }
    }))
    .await;
}
