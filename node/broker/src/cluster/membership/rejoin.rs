//! Keeps this node a member: repeats its request to join until it is a voter, and notices when it was removed.
//!
//! One request is not always enough, because the leader that accepted it may fail before the join is complete. A removed
//! node does not receive the log entry that removes it. So a voter that hears no leader also asks to join. If the
//! leader refuses, the node goes out of service until a leader contacts it again.

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::time::timeout_at;

use crate::{
    cluster::membership::discovery::{Discovery, JoinAnswer},
    replica::{Replica, leader::Leader},
};

/// The pause between two join requests.
const JOIN_REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// A leader that has had no majority for this long sends a join request, to find out whether it is still a member. No
/// node contacts a removed leader, so without this request it would never learn of its removal or of the newer term.
const MEMBERSHIP_CHECK_AFTER: Duration = Duration::from_secs(5);

/// Asks to join the cluster whenever this node is not a voter, or does not hear from a leader. Runs until the engine
/// stops, and then returns an error.
pub(crate) async fn run(replica: &Arc<Replica>, discovery: &Discovery) -> anyhow::Result<Infallible> {
    let state = replica.raft.watch();
    let mut leadership = replica.raft.watch_leadership();
    let mut refused_us = None;
    loop {
        let is_voter = state.read(|state| state.voters().any(|id| id == replica.own));
        let is_deserted = state.read(|state| {
            state
                .since_quorum_ack()
                .is_some_and(|age| age > MEMBERSHIP_CHECK_AFTER)
        });
        let is_led = match replica.leader() {
            Leader::Own { .. } => !is_deserted,
            _ => replica.hears_leader(),
        };
        if is_led && refused_us.is_some_and(|refused_us| has_heard_leader_since(replica, refused_us)) {
            tracing::info!(target: "node", "the leader has accepted this node as a member again");
            replica.out_of_service.send_modify(|out| out.not_a_member = None);
            refused_us = None;
        }
        if (!is_voter || !is_led) && !replica.disk_hangs() {
            let members = state.read(|state| state.members().map(|(_, member)| member.clone()).collect());
            if let JoinAnswer::Refused(reason) = discovery.ask_to_become_voter(members).await {
                refused_us = Some(leave_service(replica, reason));
            }
        }
        if let Ok(Err(stopped)) =
            timeout_at(replica.period_end(JOIN_REQUEST_INTERVAL), leadership.changed()).await
        {
            match state.read(|state| state.failure()) {
                Some(reason) => anyhow::bail!(reason),
                None => return Err(stopped.into()),
            }
        }
    }
}

/// Takes this node out of service because the leader has refused it. Returns the current monotonic time in
/// microseconds.
fn leave_service(replica: &Replica, reason: String) -> u64 {
    replica.out_of_service.send_if_modified(|out| {
        let is_new = out.not_a_member.as_ref() != Some(&reason);
        if is_new {
            tracing::error!(target: "node", "out of service: {reason}");
            out.not_a_member = Some(reason);
        }
        is_new
    });
    replica.clock.monotonic_us()
}

fn has_heard_leader_since(replica: &Replica, since_us: u64) -> bool {
    let heard = *replica.leader_heard.lock();
    heard.is_some_and(|heard| heard.at_us > since_us)
}
