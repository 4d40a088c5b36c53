//! Connects the Raft engine to the other nodes.
//!
//! This module applies the engine's time limit (`hard_ttl`) to heartbeats and vote requests. The engine does not
//! enforce that limit: it would wait for an answer forever, and send no further heartbeat meanwhile.
//!
//! If there is no connection to the peer, a request fails with `Unreachable`, and the engine backs off before it
//! retries.

mod append_stream;
mod overlap;

use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, Stream};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use wiber_protocol::{
    ids::RaftId,
    membership::Member,
    rpc::{self, Request, Response, SnapshotChunk, TransferReply},
};

use super::{
    Candidacy, convert,
    snapshot_data::SnapshotData,
    types::{LogId, Snapshot, TypeConfig, Vote},
};
use crate::rpc::{
    link::{Link, LinkError},
    links::Links,
};

/// A snapshot is sent in chunks of this many bytes.
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// The lowest speed expected of a follower that installs a snapshot. The follower answers the last chunk only after the
/// installation, so the timeout grows with the snapshot's size at this rate.
const INSTALLED_BYTES_PER_S: u64 = 2 << 20;

/// Decides whether this node is allowed to send the engine's messages to a peer.
pub(crate) trait PeerCheck: Send + Sync + 'static {
    /// Waits until this node is allowed to send Raft messages to `peer`. Returns an error if this node must not act as
    /// the leader of `peer`. Has no timeout, so the caller must add one.
    fn admit(&self, link: &Link, peer: RaftId) -> impl Future<Output = Result<(), LinkError>> + Send;

    /// Returns the reason if Raft messages between this node and `peer` are blocked, or `None` if they are allowed.
    fn refusal(&self, peer: RaftId) -> Option<String>;

    /// Returns an error text if this node lacks a committed entry, and therefore must not become the leader.
    fn missing(&self) -> Option<String>;

    /// Sends a request to `peer` once [`Self::admit`] allows it. Waits up to `max_wait` for the answer.
    fn call(
        &self,
        link: &Link,
        peer: RaftId,
        request: Request,
        max_wait: Duration,
    ) -> impl Future<Output = Result<Response, LinkError>> + Send {
        async move {
            let answered = async {
                self.admit(link, peer).await?;
                link.await_response(link.send(request, Some(peer)).await).await
            };
            let answer = tokio::time::timeout(max_wait, answered).await;
            answer.unwrap_or_else(|_| Err(link.timed_out(max_wait)))
        }
    }
}

/// The log index that this node wants to purge its log up to. A leader's actual purge can lag behind this goal, because
/// the engine postpones a purge while it sends the affected entries to a follower.
#[derive(Default)]
pub(super) struct PurgeGoal(AtomicU64);

impl PurgeGoal {
    pub(super) fn raise(&self, index: u64) {
        self.0.fetch_max(index, Relaxed);
    }

    pub(super) fn is_after(&self, index: u64) -> bool {
        self.0.load(Relaxed) > index
    }
}

/// Creates the engine's connections to peers from the shared links.
pub(crate) struct Network<C> {
    pub links: Arc<Links>,
    pub check: Arc<C>,
    pub candidacy: Arc<Candidacy>,
    /// Set while this node's disk hangs. The node then sends no Raft messages, except to transfer leadership. See
    /// [`crate::cluster::hung_disk`].
    pub is_muted: Arc<AtomicBool>,
    /// The timeout for the answer to an append, see [`crate::timings::Timings::append`].
    pub append_timeout: Duration,
    pub(super) purge_goal: Arc<PurgeGoal>,
}

impl<C> Network<C> {
    pub(crate) fn new(links: Arc<Links>, check: Arc<C>, append_timeout: Duration) -> Self {
        Self {
            links,
            check,
            candidacy: Arc::default(),
            is_muted: Arc::default(),
            append_timeout,
            purge_goal: Arc::default(),
        }
    }
}

impl<C: PeerCheck> RaftNetworkFactory<TypeConfig> for Network<C> {
    type Network = Peer<C>;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer<C> {
        Peer {
            link: self.links.link_to(node),
            check: self.check.clone(),
            candidacy: self.candidacy.clone(),
            is_muted: self.is_muted.clone(),
            target: RaftId(target),
            append_timeout: self.append_timeout,
            purge_goal: self.purge_goal.clone(),
            is_heartbeat: false,
            snapshot: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Peer<C> {
        Peer {
            is_heartbeat: true,
            ..self.new_client(target, node).await
        }
    }
}

/// The engine's connection to one member.
pub(crate) struct Peer<C> {
    pub(super) link: Link,
    check: Arc<C>,
    candidacy: Arc<Candidacy>,
    is_muted: Arc<AtomicBool>,
    pub(super) target: RaftId,
    append_timeout: Duration,
    pub(super) purge_goal: Arc<PurgeGoal>,
    /// Whether this connection sends heartbeats, which need not wait for earlier appends.
    is_heartbeat: bool,
    /// The snapshot that is being sent, as `(last log entry that it covers, bytes)`. It is cached for retries.
    snapshot: Option<(Option<LogId>, Bytes)>,
}

pub(super) type Rpc<T> = Result<T, RPCError<TypeConfig>>;

pub(super) fn to_rpc_error(error: &LinkError) -> RPCError<TypeConfig> {
    match error {
        // Report these as `Network` errors, so that the engine retries soon. The peer might still be running.
        LinkError::Timeout { .. } | LinkError::Broken(_) => RPCError::Network(NetworkError::new(error)),
        LinkError::NotConnected(_)
        | LinkError::Full(_)
        | LinkError::Refused { .. }
        | LinkError::Mismatch(_) => RPCError::Unreachable(Unreachable::new(error)),
    }
}

impl<C: PeerCheck> Peer<C> {
    fn check_not_muted(&self) -> Rpc<()> {
        if self.is_muted.load(Relaxed) {
            return Err(to_rpc_error(&LinkError::NotConnected(self.link.address().name)));
        }
        Ok(())
    }

    async fn call(&self, request: Request, max_wait: Duration) -> Rpc<Response> {
        self.check_not_muted()?;
        let answer = self.check.call(&self.link, self.target, request, max_wait).await;
        answer.map_err(|error| to_rpc_error(&error))
    }

    /// Waits up to `max_wait` until `PeerCheck::admit` allows this node to send to the peer. Fails at once if this node
    /// is muted.
    pub(super) async fn admit(&self, max_wait: Duration) -> Rpc<()> {
        self.check_not_muted()?;
        let admitted = tokio::time::timeout(max_wait, self.check.admit(&self.link, self.target)).await;
        let admitted = admitted.unwrap_or_else(|_| Err(self.link.timed_out(max_wait)));
        admitted.map_err(|error| to_rpc_error(&error))
    }

    /// Like [`Self::call`], but keeps waiting while the link makes progress.
    pub(super) async fn call_while_progressing(
        &self,
        request: Request,
        max_stall: Duration,
    ) -> Rpc<Response> {
        self.admit(max_stall).await?;
        let answer = self.link.transfer(request, self.target, max_stall).await;
        answer.map_err(|error| to_rpc_error(&error))
    }

    pub(super) fn append_request(&self, request: AppendEntriesRequest<TypeConfig>) -> Request {
        let append = convert::from_append(request);
        if self.is_heartbeat {
            Request::Heartbeat(append)
        } else {
            Request::Append(append)
        }
    }

    async fn load_snapshot(&mut self, snapshot: &Snapshot) -> Result<Bytes, LinkError> {
        let last = snapshot.meta.last_log_id;
        let kept = self.snapshot.take().filter(|(kept, _)| *kept == last);
        if !self.link.is_connected() {
            return Err(LinkError::NotConnected(self.link.address().name));
        }
        let loaded = match kept {
            Some((_, bytes)) => Ok(bytes),
            None => {
                snapshot
                    .snapshot
                    .clone()
                    .load(convert::from_log_ids(last.as_ref()))
                    .await
            }
        };
        let bytes = loaded.map_err(|error| self.link.refused(error.to_string()))?;
        self.snapshot = Some((last, bytes.clone()));
        Ok(bytes)
    }

    pub(super) fn unexpected_response<T>(&self) -> Rpc<T> {
        Err(to_rpc_error(&self.link.mismatch_error()))
    }

    async fn ask_vote(
        &self,
        wrap: fn(rpc::VoteRequest) -> Request,
        request: VoteRequest<TypeConfig>,
        max_wait: Duration,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        if let Some(reason) = self.check.missing() {
            return Err(to_rpc_error(&self.link.refused(reason)));
        }
        let request = wrap(rpc::VoteRequest {
            vote: convert::from_vote(&request.vote),
            last: convert::from_log_ids(request.last_log_id.as_ref()),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        });
        match self.call(request, max_wait).await? {
            Response::Vote(reply) | Response::PreVote(reply) => Ok(VoteResponse::new(
                convert::to_engine_vote(reply.vote),
                reply.last.map(convert::to_engine_log_id),
                reply.granted,
            )),
            _ => self.unexpected_response(),
        }
    }
}

impl<C: PeerCheck> RaftNetworkV2<TypeConfig> for Peer<C> {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        match self.call(self.append_request(request), option.soft_ttl()).await? {
            Response::Append(reply) => Ok(convert::append_result(&reply)),
            _ => self.unexpected_response(),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let answers: BoxStream<'s, _> = if self.is_heartbeat {
            Box::pin(append_stream::send_appends(self, input, option.hard_ttl()))
        } else {
            let appends = append_stream::without_replaced_notices(input, self.link.has_readers());
            Box::pin(append_stream::send_appends(self, appends, self.append_timeout))
        };
        async move { Ok(answers) }.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let term = convert::from_vote(&request.vote).term;
        let response = self.ask_vote(Request::Vote, request, option.hard_ttl()).await?;
        if response.vote_granted {
            self.candidacy.record_vote(term, self.target);
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.ask_vote(Request::PreVote, request, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut cancel = pin!(cancel);
        let mut rest = self
            .load_snapshot(&snapshot)
            .await
            .map_err(|error| to_rpc_error(&error))?;
        let total_bytes = rest.len() as u64;
        let max_wait = option.soft_ttl() + Duration::from_secs(total_bytes / INSTALLED_BYTES_PER_S);
        loop {
            let offset = total_bytes - rest.len() as u64;
            let data = rest.split_to(rest.len().min(SNAPSHOT_CHUNK_BYTES));
            let chunk = SnapshotChunk {
                vote: convert::from_vote(&vote),
                last: convert::from_log_ids(snapshot.meta.last_log_id.as_ref()),
                membership_log_id: convert::from_log_ids(snapshot.meta.last_membership.log_id().as_ref()),
                membership: convert::from_membership(snapshot.meta.last_membership.membership()),
                total_bytes,
                offset,
                data,
            };
            let response = tokio::select! {
                biased;
                closed = &mut cancel => return Err(closed.into()),
                response = self.call_while_progressing(Request::Snapshot(chunk), max_wait) => response?,
            };
            let Response::Snapshot(seen) = response else {
                return Err(to_rpc_error(&self.link.mismatch_error()).into());
            };
            let seen = convert::to_engine_vote(seen);
            if seen > vote || rest.is_empty() {
                return Ok(SnapshotResponse::new(seen));
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let request = Request::Transfer(rpc::TransferRequest {
            from_leader: convert::from_vote(request.from_leader()),
            to: RaftId(*request.to_node_id()),
            last: convert::from_log_ids(request.last_log_id()),
        });
        // Check only `refusal`, not the stricter `admit`. `admit` also fails if the target has committed entries that
        // this node lacks. A transfer of leadership must still work in that case.
        if let Some(reason) = self.check.refusal(self.target) {
            return Err(to_rpc_error(&self.link.refused(reason)));
        }
        let answer = self
            .link
            .call(request, Some(self.target), option.soft_ttl())
            .await;
        match answer.map_err(|error| to_rpc_error(&error))? {
            Response::Transfer(TransferReply::Accepted) => Ok(Ok(())),
            Response::Transfer(TransferReply::VoteChanged { expected, actual }) => {
                Ok(Err(TransferLeaderError::VoteChanged {
                    expected: convert::to_engine_vote(expected),
                    actual: convert::to_engine_vote(actual),
                }))
            }
            Response::Transfer(TransferReply::LogNotFlushed { expected, actual }) => {
                let log_id = |id: Option<wiber_protocol::ids::LogId>| -> Option<LogId> {
                    id.map(convert::to_engine_log_id)
                };
                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected: log_id(expected),
                    actual: log_id(actual),
                }))
            }
            _ => self.unexpected_response(),
        }
    }
}
