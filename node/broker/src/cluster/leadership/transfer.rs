//! Hands leadership over to another voter, before this node stops or when its disk is full.

use wiber_protocol::ids::RaftId;

use crate::{replica::Replica, rpc::names::Names};

/// Hands leadership over to the available voter with the longest log, and waits until another node leads. Does
/// nothing if this node does not lead, or if no available voter has all committed entries. A node that lacks a
/// committed entry cannot be elected.
pub(crate) async fn hand_over(replica: &Replica, names: &Names) {
    hand_over_among(replica, names, |_| true).await;
}

/// Like [`hand_over`], but considers a voter only if `is_fit` returns true for it.
pub(super) async fn hand_over_among(replica: &Replica, names: &Names, is_fit: impl Fn(RaftId) -> bool) {
    let recent = replica.timings.election_timeout_min;
    let next = replica.raft.state(|state| {
        let is_available = |id: &RaftId| state.since_ack(*id).is_some_and(|age| age <= recent);
        let others = state
            .voters()
            .filter(|id| *id != replica.own && is_available(id) && is_fit(*id));
        let next = others.max_by_key(|id| state.match_index(*id));
        next.filter(|id| state.is_leader() && state.match_index(*id) >= state.commit_index())
    });
    let Some(next) = next else { return };
    tracing::info!(target: "raft", "handing leadership over to {}", names.name_of(next));
    if replica.raft.transfer_leadership(next).await.is_err() {
        return;
    }
    let mut state = replica.raft.watch();
    let other_leader = state.wait_for(|state| state.leader().filter(|leader| *leader != replica.own));
    // An error only means that the engine has stopped, so this node no longer leads.
    drop(other_leader.await);
}
