//! Passes the requests of other nodes to the Raft engine and returns the answers in the protocol's types.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::raft::{AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest};
use wiber_protocol::{
    entry::Entry,
    ids::Vote,
    rpc::{
        AppendReply, AppendRequest, SnapshotChunk, TransferReply, TransferRequest, VoteReply, VoteRequest,
    },
};

use super::{
    convert::{from_log_id, from_log_ids, from_vote, to_engine_log_id, to_engine_membership, to_engine_vote},
    entry::LogEntry,
    handle::{EngineError, Raft},
    snapshot_data::SnapshotData,
    state::EngineStopped,
    types::{Snapshot, SnapshotMeta, StoredMembership, TypeConfig},
};

/// An append request whose entries are decoded and whose checksums are verified.
pub(crate) struct DecodedAppend(openraft::raft::AppendEntriesRequest<TypeConfig>);

impl DecodedAppend {
    /// Decodes the entries of `append`. Fails if an entry is damaged or cannot be decoded.
    pub(crate) fn decode(append: AppendRequest) -> io::Result<Self> {
        let mut entries = Vec::with_capacity(append.entries.len());
        for bytes in append.entries {
            let entry = Entry::decode(bytes).map_err(io::Error::other)?;
            entries.push(LogEntry::from_encoded(entry)?);
        }
        Ok(Self(openraft::raft::AppendEntriesRequest {
            vote: to_engine_vote(append.vote),
            prev_log_id: append.prev.map(to_engine_log_id),
            leader_commit: append.leader_commit.map(to_engine_log_id),
            entries,
        }))
    }

    pub(crate) fn vote(&self) -> Vote {
        from_vote(&self.0.vote)
    }
}

impl Raft {
    pub(crate) async fn vote(&self, request: &VoteRequest) -> Result<VoteReply, EngineError> {
        let mut asked = vote_request(request);
        if request.leadership_transfer {
            // The leader is handing over, so vote without waiting for its lease to expire. The Raft engine allows that
            // only if the request names the leader. Wiber's request does not, so fill in the leader that this node
            // follows.
            //
            // This is safe: the lease only prevents needless elections, and no read relies on it.
            let followed = self.0.with_raft_state(|state| *state.vote_ref()).await;
            asked.leadership_transfer_from = Some(followed.map_err(engine_stopped_error)?);
        }
        let reply = self.0.vote(asked).await;
        reply
            .map(|reply| vote_reply(&reply))
            .map_err(engine_stopped_error)
    }

    pub(crate) async fn pre_vote(&self, request: &VoteRequest) -> Result<VoteReply, EngineError> {
        let reply = self.0.pre_vote(vote_request(request)).await;
        reply
            .map(|reply| vote_reply(&reply))
            .map_err(engine_stopped_error)
    }

    /// Handles a leader's request to transfer its leadership. The named successor is either this node or another node.
    pub(crate) async fn accept_transfer(
        &self,
        request: &TransferRequest,
    ) -> Result<TransferReply, EngineError> {
        let request = TransferLeaderRequest::new(
            to_engine_vote(request.from_leader),
            request.to.0,
            request.last.map(to_engine_log_id),
        );
        let reply = self
            .0
            .handle_transfer_leader(request)
            .await
            .map_err(engine_stopped_error)?;
        Ok(match reply {
            Ok(()) => TransferReply::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => TransferReply::VoteChanged {
                expected: from_vote(&expected),
                actual: from_vote(&actual),
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => TransferReply::LogNotFlushed {
                expected: from_log_ids(expected.as_ref()),
                actual: from_log_ids(actual.as_ref()),
            },
        })
    }

    /// Handles a single append, such as a heartbeat.
    pub(crate) async fn append(&self, append: DecodedAppend) -> Result<AppendReply, EngineError> {
        self.0
            .append_entries(append.0)
            .await
            .map(|result| append_reply(&result))
            .map_err(engine_stopped_error)
    }

    /// Stores appends in order, and replies to each one when its entries are on disk. The stream of replies ends after
    /// the first append that could not be stored.
    pub(crate) fn append_stream(
        &self,
        appends: impl Stream<Item = DecodedAppend> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendReply, EngineStopped>> + Send {
        let replies = self.0.stream_append(appends.map(|append| append.0));
        replies.map(|reply| {
            reply
                .map(|result| append_reply(&result))
                .map_err(|_| EngineStopped)
        })
    }

    /// Replaces this node's state with the leader's snapshot `data`, which `chunk` describes. Returns this node's vote.
    pub(crate) async fn install_snapshot(
        &self,
        chunk: &SnapshotChunk,
        data: Bytes,
    ) -> Result<Vote, EngineError> {
        let snapshot = Snapshot {
            meta: SnapshotMeta {
                last_log_id: chunk.last.map(to_engine_log_id),
                last_membership: StoredMembership::new(
                    chunk.membership_log_id.map(to_engine_log_id),
                    to_engine_membership(&chunk.membership).map_err(engine_stopped_error)?,
                ),
            },
            snapshot: SnapshotData::InMemory(data),
        };
        let installed = self
            .0
            .install_full_snapshot(to_engine_vote(chunk.vote), snapshot)
            .await;
        installed
            .map(|response| from_vote(&response.vote))
            .map_err(engine_stopped_error)
    }
}

fn engine_stopped_error(error: impl std::fmt::Display) -> EngineError {
    EngineError::new(format_args!("the engine stopped: {error}"))
}

fn vote_request(from: &VoteRequest) -> openraft::raft::VoteRequest<TypeConfig> {
    openraft::raft::VoteRequest::new(to_engine_vote(from.vote), from.last.map(to_engine_log_id))
}

/// Converts the Raft engine's result into a reply. If the logs conflict, the engine adds a hint where they diverge, but
/// the reply has no field for it. So the leader finds the last common entry by binary search.
fn append_reply(result: &AppendResult<TypeConfig>) -> AppendReply {
    match result {
        Ok(log_id) => AppendReply::Stored(from_log_ids(log_id.as_ref())),
        Err(AppendError::Conflict { log_id, hint: _ }) => AppendReply::Conflict(from_log_id(log_id)),
        Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(from_vote(vote)),
    }
}

fn vote_reply(from: &openraft::raft::VoteResponse<TypeConfig>) -> VoteReply {
    VoteReply {
        vote: from_vote(&from.vote),
        last: from_log_ids(from.last_log_id.as_ref()),
        granted: from.vote_granted,
    }
}
