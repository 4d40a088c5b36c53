//! Elects a new leader as soon as the old one has failed, without waiting for Raft's election timeout.
//!
//! A follower suspects a failure when its connection to the leader breaks, or when the leader is silent for unusually
//! long (`wiber_time::phi`). The follower then asks the other voters whether they have lost the leader too. If a
//! majority has lost the leader, the voter with the longest log starts an election. Otherwise, the follower asks again
//! after a pause. Raft's election timeout still runs meanwhile.
//!
//! The old leader's lease may still be valid during the election. This is safe, because strong reads do not use the
//! lease.
//!
//! The question to the other voters is a pre-vote request that is marked as a leadership transfer. This module answers
//! that request itself, so the Raft engine never sees it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{
    ids::{LogId, RaftId, Vote},
    membership::{Member, Membership},
    rpc::{Request, Response, VoteReply, VoteRequest},
};

use crate::{
    observe::counters::{Counters, increment},
    raft::{ElectionCause, PeerCheck as _, RaftState},
    replica::{
        Replica,
        leader::{Leader, LeaderLoss},
    },
    rpc::names::Names,
};

/// The pause after the first failed [`campaign`] for leadership. The pause doubles with each further failure, up to
/// [`MAX_CAMPAIGN_BACKOFF`].
const FIRST_CAMPAIGN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_CAMPAIGN_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum number of consecutive elections in one [`campaign`].
const MAX_ELECTIONS: u64 = 3;

/// The last leader that this node followed, and the term of that leader.
struct LastLeader {
    id: RaftId,
    member: Member,
    term: u64,
}

/// Watches the leader and campaigns when the leader is lost. Runs until the engine stops.
pub(crate) async fn run(replica: Arc<Replica>, names: Arc<Names>, counters: Arc<Counters>) {
    let mut leadership = replica.raft.watch_leadership();
    let mut last: Option<LastLeader> = None;
    let mut reported = None;
    let mut pause = FIRST_CAMPAIGN_BACKOFF;
    loop {
        match replica.followed_leader() {
            Leader::Own { .. } => last = None,
            Leader::Other { id, member, term } => last = Some(LastLeader { id, member, term }),
            // No leader is known now, so keep watching the last known leader until there is a new one.
            Leader::Unknown => {}
        }
        let Some(leader) = &last else {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        };
        let loss = tokio::select! {
            biased;
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
                continue;
            }
            loss = replica.await_leader_loss(leader.id, &leader.member) => match loss {
                Some(loss) => loss,
                None => return,
            },
        };
        if reported.replace((leader.id, leader.term)) != Some((leader.id, leader.term)) {
            let name = names.name_of(leader.id);
            match loss {
                LeaderLoss::Process => {
                    tracing::info!(target: "raft", "the process of leader {name} has ended: starting failover");
                }
                LeaderLoss::Silent { suspicion } => {
                    increment(&counters.leaders_suspected);
                    tracing::info!(
                        target: "raft",
                        "leader {name} is suspected to have failed (phi {suspicion:.1}): starting failover"
                    );
                }
            }
            pause = FIRST_CAMPAIGN_BACKOFF;
        }
        if !campaign(&replica, leader, election_cause(&replica, leader.id, loss)).await {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_CAMPAIGN_BACKOFF);
        }
    }
}

fn election_cause(replica: &Replica, leader: RaftId, loss: LeaderLoss) -> ElectionCause {
    match (loss, replica.leader_silence()) {
        (LeaderLoss::Process, _) => ElectionCause::ProcessGone { leader },
        (LeaderLoss::Silent { suspicion }, Some(silence)) => ElectionCause::Silent {
            leader,
            silence,
            suspicion: Some(suspicion),
        },
        (LeaderLoss::Silent { .. }, None) => ElectionCause::NoLeaderSinceStart,
    }
}

/// Asks the other voters whether the leader is lost, and starts an election if a majority agrees. Returns `true` if
/// there is a new leader.
///
/// If an election fails because another voter has a higher term, starts the next election in a higher term, up to
/// [`MAX_ELECTIONS`] in total.
async fn campaign(replica: &Replica, leader: &LastLeader, cause: ElectionCause) -> bool {
    if replica.disk_hangs() || !replica.histories.may_lead() {
        return false;
    }
    let (mut vote, membership) = replica.raft.state(|state| (state.vote(), state.membership()));
    let is_for_leader = (vote.term, vote.voted_for) == (leader.term, leader.id);
    if vote.committed && !is_for_leader || !is_voter(&membership, replica.own) {
        return false;
    }
    // This node has voted for another candidate. Give that candidate time to win before starting a new election.
    if !vote.committed
        && vote.voted_for != replica.own
        && await_new_leader(replica, vote.term.saturating_sub(1)).await
    {
        return true;
    }
    let last = replica.log.last();
    let request = VoteRequest {
        vote: Vote {
            term: vote.term + 1,
            voted_for: replica.own,
            committed: false,
        },
        last,
        leadership_transfer: true,
    };
    let others = membership
        .members
        .iter()
        .filter(|(id, _)| **id != replica.own && **id != leader.id && is_voter(&membership, **id));
    let began = Instant::now();
    let asked = others.map(|(id, member)| ask_if_leader_lost(replica, *id, member, request.clone()));
    let mut agreed = BTreeSet::from([replica.own]);
    let mut has_longest_log = true;
    let mut newest_term = vote.term;
    for (id, reply) in futures_util::future::join_all(asked).await {
        let Some(reply) = reply else { continue };
        has_longest_log &= (reply.last, id) < (last, replica.own);
        newest_term = newest_term.max(reply.vote.term);
        if reply.granted {
            agreed.insert(id);
        }
    }
    if !is_majority(&membership, &agreed) {
        return false;
    }
    if !has_longest_log && await_new_leader(replica, newest_term).await {
        return true;
    }
    // Give up if the suspected leader has sent a message since this campaign began.
    let silence = replica
        .leader_silence()
        .filter(|_| matches!(cause, ElectionCause::Silent { .. }));
    if silence.is_some_and(|silence| silence.ran + silence.starved < began.elapsed()) {
        return false;
    }
    for _ in 0..MAX_ELECTIONS {
        replica.candidacy.record_cause(vote.term + 1, cause);
        if !start_election(replica, vote, last).await {
            return false;
        }
        vote = Vote {
            term: vote.term + 1,
            voted_for: replica.own,
            committed: false,
        };
        if vote.term > newest_term {
            break;
        }
    }
    await_new_leader(replica, vote.term.saturating_sub(1)).await
}

/// Starts an election in the term after `vote.term`. Returns `false` if this node has changed its vote in the meantime,
/// or if the new term does not begin within [`crate::timings::Timings::election`].
async fn start_election(replica: &Replica, vote: Vote, last: Option<LogId>) -> bool {
    replica.raft.campaign(replica.own, vote, last).await
        && await_condition(replica, |state| state.term() > vote.term).await
}

async fn ask_if_leader_lost(
    replica: &Replica,
    id: RaftId,
    member: &Member,
    request: VoteRequest,
) -> (RaftId, Option<VoteReply>) {
    let link = replica.links.link_to(member);
    let longest = replica.timings.loss_answer;
    let answer = replica
        .histories
        .call(&link, id, Request::PreVote(request), longest);
    let reply = match answer.await {
        Ok(Response::PreVote(reply)) => Some(reply),
        _ => None,
    };
    (id, reply)
}

/// Waits up to [`crate::timings::Timings::election`] for a leader of a term after `term`.
async fn await_new_leader(replica: &Replica, term: u64) -> bool {
    await_condition(replica, |state| state.term() > term && state.leader().is_some()).await
}

/// Returns whether `condition` becomes true within [`crate::timings::Timings::election`].
async fn await_condition(replica: &Replica, condition: impl Fn(RaftState<'_>) -> bool) -> bool {
    let mut state = replica.raft.watch();
    let met = state.wait_for(|state| condition(state).then_some(()));
    matches!(
        tokio::time::timeout(replica.timings.election, met).await,
        Ok(Ok(()))
    )
}

/// Answers another voter that asks whether the leader is lost. Agrees if this node has lost the leader too, and if the
/// asking voter's log is at least as new as this node's. Logs are compared by last term, then by last index.
pub(crate) async fn answer_leader_lost_query(replica: &Replica, request: &VoteRequest) -> VoteReply {
    let is_leader_lost = match replica.followed_leader() {
        Leader::Own { .. } => false,
        Leader::Unknown => true,
        Leader::Other { id, member, .. } => {
            let loss = tokio::time::timeout(
                replica.timings.loss_detection,
                replica.await_leader_loss(id, &member),
            );
            loss.await.is_ok_and(|loss| loss.is_some())
        }
    };
    let vote = replica.raft.state(|state| state.vote());
    let last = replica.log.last();
    VoteReply {
        vote,
        last,
        // Agree even if the request has an old term. The other voter learns the current term from this answer.
        granted: is_leader_lost && request.last >= last,
    }
}

fn is_voter(membership: &Membership, id: RaftId) -> bool {
    membership.voter_sets.iter().any(|set| set.contains(&id))
}

/// Returns whether the nodes in `of` are a majority of each voter set. During a membership change, there are two sets.
fn is_majority(membership: &Membership, of: &BTreeSet<RaftId>) -> bool {
    let holds = |set: &BTreeSet<RaftId>| set.intersection(of).count() * 2 > set.len();
    membership.voter_sets.iter().all(holds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<const N: usize>(of: [u64; N]) -> BTreeSet<RaftId> {
        of.map(RaftId).into()
    }

    #[test]
    fn a_majority_is_required_in_every_voter_set() {
        let three = Membership {
            voter_sets: vec![ids([1, 2, 3])],
            ..Membership::default()
        };
        assert!(is_majority(&three, &ids([1, 2])));
        assert!(!is_majority(&three, &ids([1, 9])));
        let joint = Membership {
            voter_sets: vec![ids([1, 2, 3]), ids([2, 3, 4])],
            ..Membership::default()
        };
        assert!(is_majority(&joint, &ids([2, 3])));
        assert!(!is_majority(&joint, &ids([1, 2])));
    }
}
