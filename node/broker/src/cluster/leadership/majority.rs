//! Sends the leader's heartbeats, and watches whether a majority answers.
//!
//! A leader without a majority accepts no records, but it stays the leader until it hears of a new leader. If it still
//! reaches a minority, it can block an election. Voters that hear its heartbeats vote for nobody else, and the other
//! nodes may need those votes for a majority. So a leader without a majority pauses its heartbeats from time to time.
//!
//! The Raft engine has its own option for these pauses (`quorum_loss_probe_interval`), but would pause as soon as the
//! lease expires. Then a leader that was only busy for a moment would lose its leadership.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use wiber_protocol::ids::RaftId;

use crate::{replica::Replica, rpc::names::Names};

/// How many heartbeat intervals a leader waits after its lease has expired, before it reports the loss of the majority.
const MAJORITY_LOSS_HEARTBEATS: u32 = 2;
/// How long the leader pauses its heartbeats, in maximum election timeouts. The pause must outlast the leader's lease,
/// an election timeout and two elections. The first election can fail, if the candidate's log is too short.
const PAUSE_IN_ELECTION_TIMEOUTS: u32 = 4;

/// Which voters have answered this leader within its lease.
struct VoterResponses {
    is_majority: bool,
    /// The other voters that have answered.
    heard: Vec<RaftId>,
    /// The other voters that have not answered.
    silent: Vec<RaftId>,
}

/// Reports when this leader loses its majority, and then pauses its heartbeats so that another leader can be elected.
/// Runs until the engine stops.
pub(crate) async fn run(replica: Arc<Replica>, names: Arc<Names>) {
    let mut leadership = replica.raft.watch_leadership();
    loop {
        send_heartbeats_while_leading(&replica, &names).await;
        replica.majority_lost.store(false, Ordering::Relaxed);
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Sends heartbeats and watches the majority until this node no longer leads.
async fn send_heartbeats_while_leading(replica: &Replica, names: &Names) {
    let timings = replica.timings;
    let ran = || Duration::from_micros(replica.running.running_us_at(replica.clock.monotonic_us()));
    let mut confirmed = ran();
    let mut lost_since = None;
    while replica.raft.state(|state| state.is_leader()) {
        if replica.raft.send_heartbeats().await.is_err() {
            return;
        }
        replica.await_period(timings.heartbeat).await;
        if replica.disk_hangs() || !replica.raft.state(|state| state.is_leader()) {
            confirmed = ran();
            continue;
        }
        let answers = voter_responses(replica);
        if answers.is_majority {
            confirmed = ran();
            if let Some(since) = lost_since.take() {
                replica.majority_lost.store(false, Ordering::Relaxed);
                let lasted = confirmed.saturating_sub(since).as_secs_f64();
                tracing::info!(target: "raft", "a majority answers this leader again after {lasted:.1} s: accepting messages");
            }
            continue;
        }
        let without = ran().saturating_sub(confirmed);
        if lost_since.is_none() && without >= timings.heartbeat * MAJORITY_LOSS_HEARTBEATS {
            lost_since = Some(confirmed);
            replica.majority_lost.store(true, Ordering::Relaxed);
            let silent: Vec<String> = answers.silent.iter().map(|id| names.name_of(*id)).collect();
            tracing::warn!(
                target: "raft",
                "no majority answers this leader, so it accepts no messages; no answer from {}",
                silent.join(", ")
            );
        }
        if without >= timings.election_timeout_max && !answers.heard.is_empty() {
            pause_heartbeats(replica).await;
            confirmed = ran();
        }
    }
}

fn voter_responses(replica: &Replica) -> VoterResponses {
    let lease = replica.timings.lease();
    replica.raft.state(|state| {
        let others = state.voters().filter(|id| *id != replica.own);
        let (heard, silent): (Vec<_>, Vec<_>) =
            others.partition(|id| state.since_ack(*id).is_some_and(|age| age < lease));
        VoterResponses {
            is_majority: state.since_quorum_ack().is_some_and(|age| age < lease),
            heard,
            silent,
        }
    })
}

/// Pauses the heartbeats, so that the voters that still hear this leader become free to vote for another node. Returns
/// early when this node no longer leads.
async fn pause_heartbeats(replica: &Replica) {
    replica.heartbeats_paused.store(true, Ordering::Relaxed);
    let mut state = replica.raft.watch();
    let lost = state.wait_for(|state| (!state.is_leader()).then_some(()));
    // An error only means that the engine has stopped.
    drop(
        tokio::time::timeout(
            replica.timings.election_timeout_max * PAUSE_IN_ELECTION_TIMEOUTS,
            lost,
        )
        .await,
    );
    replica.heartbeats_paused.store(false, Ordering::Relaxed);
}
