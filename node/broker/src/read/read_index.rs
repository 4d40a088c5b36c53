//! Finds the *read index*: the log index that a node must have applied before it answers a strong read. The leader
//! confirms this index with a majority.

use std::sync::atomic::Ordering;

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::timeout;
use wiber_protocol::{
    ids::{LogId, RaftId},
    membership::Member,
    rpc::{HistoryRequest, ReadIndexReply, Request, Response},
};
use wiber_state::mutant::{self, Mutant};

use crate::{
    history::can_compare,
    raft::PeerCheck as _,
    replica::{ReadIndexError, Replica, leader::Leader},
};

impl Replica {
    /// Waits until this node has applied every entry that was committed when the call began. Fails after
    /// [`crate::timings::Timings::read_index`].
    pub async fn await_read_index(&self) -> Result<(), ReadIndexError> {
        let mut missing = "no majority answered in time";
        let answered = async {
            let read_index = self.read_index().await?;
            missing = if self.log.log().has_disk_space() && !self.index.is_snapshot_refused() {
                "this node does not have the newest messages yet"
            } else {
                "the disk is full, so this node does not have the newest messages"
            };
            self.await_applied(read_index.index).await;
            Ok(())
        };
        let answered = timeout(self.timings.read_index, answered).await;
        answered.unwrap_or_else(|_| Err(ReadIndexError::Failed(missing.to_owned())))
    }

    /// Returns the id of a committed entry that is at least as new as every entry committed before this call.
    pub async fn read_index(&self) -> Result<LogId, ReadIndexError> {
        match self.leader() {
            Leader::Own { .. } if mutant::is_broken(Mutant::LeaderReadsAlone) => {
                self.log.committed().ok_or(ReadIndexError::NoLeader)
            }
            Leader::Own { .. } => self.own_read_index().await,
            Leader::Other { id, member, .. } => {
                // The leader counts a `FollowersRead` as a confirmation of its leadership, like an answer to a
                // heartbeat. So send one only if this node would accept a heartbeat from this leader.
                let request = if self.histories.refusal(id).is_none()
                    && self.out_of_service.borrow().reason().is_none()
                {
                    Request::FollowersRead {
                        term: self.log.voted_term(),
                    }
                } else {
                    Request::ReadIndex
                };
                self.leaders_read_index(id, &member, request).await
            }
            Leader::Unknown => Err(ReadIndexError::NoLeader),
        }
    }

    /// Returns the log position that this node must apply before a subscription starts (the read index). If the leader
    /// is unknown, asks all members.
    ///
    /// If no majority answers in time, falls back to the newest commit that another member reports. Returns `None` if
    /// this node has already applied that commit.
    pub(crate) async fn subscription_read_index(&self) -> Option<LogId> {
        let asked = async {
            match self.leader() {
                Leader::Own { .. } => self.own_read_index().await.ok(),
                _ => Some(self.find_read_index().await?.0),
            }
        };
        match timeout(self.timings.subscription_start, asked).await {
            Ok(Some(read_index)) => Some(read_index),
            Ok(None) | Err(_) => self.newest_peer_commit().await,
        }
    }

    async fn newest_peer_commit(&self) -> Option<LogId> {
        let ask = |(id, member): (RaftId, Member)| async move {
            let link = self
                .links
                .get(&member)
                .filter(|_| self.histories.refusal(id).is_none())?;
            link.connected().filter(|_| can_compare())?;
            let request = Request::History(HistoryRequest { at: Vec::new() });
            match link
                .call(request, Some(id), self.timings.subscription_start)
                .await
            {
                Ok(Response::History(reply)) => reply.committed,
                _ => None,
            }
        };
        let answers = join_all(self.other_members().into_iter().map(ask)).await;
        let newest = answers.into_iter().flatten().max_by_key(|at| at.index);
        newest.filter(|at| at.index > self.applied_index())
    }

    /// Asks the leader for the read index, or all other members if the leader is unknown. Returns
    /// `(read index, id of the member that answered, that member)`.
    pub(crate) async fn find_read_index(&self) -> Option<(LogId, RaftId, Member)> {
        let asked = match self.leader() {
            Leader::Other { id, member, .. } => vec![(id, member)],
            Leader::Own { .. } | Leader::Unknown => self.other_members(),
        };
        let ask = |(id, member)| async move {
            Some((
                self.leaders_read_index(id, &member, Request::ReadIndex)
                    .await
                    .ok()?,
                id,
                member,
            ))
        };
        let answers: FuturesUnordered<_> = asked.into_iter().map(ask).collect();
        answers.filter_map(std::future::ready).next().await
    }

    /// Asks a majority for the read index, as the leader. Fails if this node is not the leader.
    pub(crate) async fn own_read_index(&self) -> Result<LogId, ReadIndexError> {
        if self.heartbeats_paused.load(Ordering::Relaxed) {
            return Err(ReadIndexError::Failed("no majority answered".to_owned()));
        }
        let confirmed = self.raft.read_index().await;
        confirmed.map_err(|error| ReadIndexError::Failed(error.to_string()))
    }

    /// Returns the read index without a round of heartbeats, if this leader and `follower` together are a majority.
    /// `term` is the follower's term when it sent its request.
    ///
    /// This is safe without any clock. When the read arrived, neither of the two nodes had voted in a later term. Since
    /// they form a majority, no later leader could have been elected and committed anything by then.
    pub(crate) fn read_index_confirmed_by(&self, follower: RaftId, term: u64) -> Option<LogId> {
        let leads = matches!(self.leader(), Leader::Own { term: own } if own == term)
            && self.log.voted_term() == term
            && !self.heartbeats_paused.load(Ordering::Relaxed);
        let (last, state) = (self.log.last(), self.state.read());
        let is_majority = state.membership.1.is_majority(|id| {
            id == self.own || id == follower || mutant::is_broken(Mutant::ReadWithoutMajority)
        });
        // Answer only if the whole log is applied. Otherwise `is_majority` could be wrong, because an unapplied entry
        // may already have changed the voters.
        last.filter(|at| leads && is_majority && at.term == term && state.applied == last)
    }

    /// Asks the member `id` for the read index. Fails unless that member is the leader.
    pub(crate) async fn leaders_read_index(
        &self,
        id: RaftId,
        member: &Member,
        request: Request,
    ) -> Result<LogId, ReadIndexError> {
        let link = self.links.link_to(member);
        let answer = link.call(request, Some(id), self.timings.read_index).await;
        match answer.map_err(|error| ReadIndexError::Failed(error.to_string()))? {
            Response::ReadIndex(ReadIndexReply::Ready(log_id)) => Ok(log_id),
            Response::ReadIndex(ReadIndexReply::NotLeader) => Err(ReadIndexError::NoLeader),
            Response::ReadIndex(ReadIndexReply::Failed(reason)) => Err(ReadIndexError::Failed(reason)),
            _ => Err(ReadIndexError::Failed(link.mismatch_error().to_string())),
        }
    }
}
