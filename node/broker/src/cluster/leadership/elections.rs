//! Prevents needless elections when the leader only seems silent because this node's own process was stalled.
//!
//! On an overloaded or suspended machine, the engine's election timeout passes while the leader's heartbeats wait in
//! this node's sockets. Without this module, the engine would start an election before it reads them. If several nodes
//! share the machine, they would all miss the heartbeats, and the election would succeed. So this module counts the
//! leader's silence only while this process runs, and forbids elections until that silence is long enough.
//!
//! It also forbids elections if this node cannot become the leader: because it was removed, because its disk hangs, or
//! because its committed log conflicts with other members' logs.

use std::sync::Arc;

use crate::{clock::TICK, replica::Replica};

/// Regularly records that this process is running, and allows or forbids elections in the Raft engine. Never returns.
pub(crate) async fn run(replica: Arc<Replica>) {
    let (mut were_allowed, mut interval) = (true, TICK / 2);
    loop {
        replica.await_period(interval).await;
        let now_us = replica.clock.monotonic_us();
        interval = replica.running.beat(now_us);
        let are_allowed = may_start_election(&replica, now_us);
        if std::mem::replace(&mut were_allowed, are_allowed) != are_allowed {
            replica.raft.allow_elections(are_allowed);
        }
    }
}

fn may_start_election(replica: &Replica, now_us: u64) -> bool {
    if replica.out_of_service.borrow().not_a_member.is_some()
        || replica.disk_hangs()
        || !replica.histories.may_lead()
    {
        return false;
    }
    match replica.raft.state(|state| state.leader()) {
        // The cluster has had no election yet. Wait for `founder_head_start`, so that the founder is the only candidate
        // and the vote does not split.
        None if replica.raft.state(|state| state.term()) == 0 => {
            return replica.started.elapsed() >= replica.timings.founder_head_start;
        }
        None => return true,
        // A leader must not start an election, because during a slow handover it would compete with its successor.
        Some(leader) if leader == replica.own => return false,
        Some(_) => {}
    }
    let silent = match replica.leader_silence() {
        Some(silence) => silence.ran,
        None => std::time::Duration::from_micros(replica.running.running_us_at(now_us)),
    };
    // Allow elections once the leader has been silent for the duration of its lease. Waiting that long delays no
    // election, because the engine's election timeout is longer than the lease.
    silent >= replica.timings.lease()
}
