//! Answers the requests of other nodes.

mod incoming;

use std::{
    future::Future,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use wiber_folder::{atomic_file::is_disk_full, data_dir::REBUILD_ADVICE};
use wiber_protocol::{
    ids::{RaftId, Vote},
    membership::Member,
    record::Batch,
    rpc::{
        AppendReply, AppendRequest, ForwardReply, ForwardRequest, Hello, ProbeReply, ReadIndexReply, Request,
        Response, SnapshotChunk, VoteReply,
    },
};

use crate::{
    clock::Lamport,
    cluster::{
        divergence::conflict,
        leadership::failover,
        membership::joining::JoinHandler,
        refusal::Refusal,
        repair::copies::{self, ClosedLog},
    },
    platform::runtime,
    raft::{DecodedAppend, PeerCheck as _},
    read::ReadIndexError,
    replica::{Replica, ReplicaCell, leader::Leader},
    rpc::{links::Links, local_node::LocalNode},
    write::{PublishResult, Submission},
};

pub(crate) use incoming::IncomingSnapshot;

/// How long to wait for a process to answer a `Hello`. When a second process claims the same Raft id, this node sends a
/// `Hello` to the first process to check whether it still runs.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);

/// The parts of the node that are needed to answer requests of other nodes.
pub(crate) struct Handlers {
    pub local: Arc<LocalNode>,
    pub links: Arc<Links>,
    pub configured: Vec<Member>,
    pub replica: ReplicaCell,
    pub joining: Arc<JoinHandler>,
    pub incoming: Mutex<IncomingSnapshot>,
    pub closed_log: ClosedLog,
}

impl Handlers {
    /// Answers one request of the member `from`. Appends and forwarded publishes are handled elsewhere, because they
    /// must stay in order.
    pub(crate) async fn answer(&self, request: Request, from: RaftId) -> Response {
        match request {
            Request::Probe(_) => self.probe_reply(),
            Request::Found(formed) => {
                self.local.identity.announce(formed);
                self.probe_reply()
            }
            Request::Join(join) => Response::Join(self.joining.handle(join)),
            Request::Hello(hello) => self.answer_hello(hello).await,
            Request::Configuration { known } => self.local.agreement.answer_config_request(known),
            Request::Entries { from, to } => match self.replica.get() {
                Some(replica) => copies::answer(&replica, from..to).await,
                None => {
                    self.closed_log
                        .answer(self.local.identity.log_stamp(), from..to)
                        .await
                }
            }
            .unwrap_or_else(Response::from),
            Request::Cut { offset } => {
                let replica = self.replica.get();
                self.closed_log
                    .answer_cut(replica.as_deref(), offset)
                    .await
                    .unwrap_or_else(Response::from)
            }
            request => match self.replica.get() {
                Some(replica) => self
                    .answer_member_request(&replica, request, from)
                    .await
                    .unwrap_or_else(Response::from),
                None => Refusal::Starting.into(),
            },
        }
    }

    fn probe_reply(&self) -> Response {
        Response::Probe(ProbeReply {
            name: self.local.member.name.clone(),
            raft_id: self.local.identity.raft_id(),
            formed: self.local.identity.cluster_description(),
            configured: self.configured.clone(),
        })
    }

    /// Answers the `Hello` that another node sends on a new connection. If that node is a member, stores its address.
    async fn answer_hello(&self, hello: Hello) -> Response {
        let own_cluster = self.local.identity.ids().0;
        let Some(replica) = self.replica.get() else {
            // This node is still starting and does not know the members yet. Remember the address anyway, because a
            // peer sends it only once per connection.
            if own_cluster.is_none() || hello.cluster.is_none() || hello.cluster == own_cluster {
                self.links
                    .addresses
                    .record_non_member(hello.raft_id, hello.member);
            }
            return Response::Hello(self.local.hello());
        };
        let is_member = replica.raft.state(|state| state.member(hello.raft_id).is_some());
        if !is_member {
            self.links
                .addresses
                .record_non_member(hello.raft_id, hello.member);
        } else if hello.cluster == own_cluster {
            if let Some(other) = find_duplicate_process(&replica, &hello).await {
                let Member { name, host, port } = &hello.member;
                tracing::error!(
                    target: "rpc",
                    "refused {name} at {host}:{port}: its data folder is a copy of the one that {name} uses at {}:{}",
                    other.host, other.port
                );
                return Response::Refused(format!(
                    "this data folder is a copy: {name} already runs with the same identity at {}:{}. If the \
                     whole cluster was copied, change the addresses of all nodes in the copy's cluster.yaml. Otherwise, stop \
                     that process, or {REBUILD_ADVICE}",
                    other.host, other.port
                ));
            }
            self.links.addresses.announce_as(hello.raft_id, hello.member);
        }
        Response::Hello(self.local.hello())
    }

    async fn answer_member_request(
        &self,
        replica: &Replica,
        request: Request,
        from: RaftId,
    ) -> Result<Response, Refusal> {
        if replica.stopping.load(Ordering::Relaxed) {
            return Err(Refusal::Stopping);
        }
        let own_vote = replica.raft.state(|state| state.vote());
        self.incoming.lock().discard_before_term(own_vote.term);
        if !matches!(request, Request::History(_))
            && let Some(reason) = replica.histories.refusal(from)
        {
            return Err(Refusal::History(reason));
        }
        if matches!(request, Request::ReadIndex | Request::FollowersRead { .. }) {
            replica.note_reader_at(from);
        }
        match request {
            Request::Heartbeat(append) => heartbeat(replica, append, from).await,
            // Deny the vote if the candidate lacks an entry that is known to be committed. It does not matter whether
            // this node has that entry.
            Request::Vote(vote) if replica.histories.should_deny_vote(vote.last) => {
                Ok(Response::Vote(vote_denial(replica, own_vote)))
            }
            Request::PreVote(vote) if replica.histories.should_deny_vote(vote.last) => {
                Ok(Response::PreVote(vote_denial(replica, own_vote)))
            }
            Request::Vote(vote) => Ok(Response::Vote(replica.raft.vote(&vote).await?)),
            Request::PreVote(vote) if vote.leadership_transfer => Ok(Response::PreVote(
                failover::answer_leader_lost_query(replica, &vote).await,
            )),
            Request::PreVote(vote) => Ok(Response::PreVote(replica.raft.pre_vote(&vote).await?)),
            Request::Transfer(_) if !replica.histories.may_lead() => Err(Refusal::LacksEntry),
            Request::Transfer(transfer) => {
                if transfer.to == replica.own {
                    let term = transfer.from_leader.term.saturating_add(1);
                    let leader = transfer.from_leader.voted_for;
                    replica
                        .candidacy
                        .record_cause(term, crate::raft::ElectionCause::Handover { leader });
                }
                Ok(Response::Transfer(replica.raft.accept_transfer(&transfer).await?))
            }
            Request::Snapshot(chunk) if chunk.vote.term < own_vote.term => Ok(Response::Snapshot(own_vote)),
            Request::Snapshot(chunk) => self.receive_snapshot_chunk(replica, chunk, from).await,
            Request::Advance(request) => Ok(Response::Advance(
                store_advance_request(replica, request, from).unwrap_or(false),
            )),
            Request::Withdraw { receiver } => Ok(Response::Advance(replica.advances.withdraw(receiver))),
            Request::Grants { receiver } => Ok(Response::Grants(replica.deliveries.grants(receiver))),
            Request::FollowersRead { term } if let Some(at) = replica.read_index_confirmed_by(from, term) => {
                Ok(Response::ReadIndex(ReadIndexReply::Ready(at)))
            }
            Request::ReadIndex | Request::FollowersRead { .. } => {
                Ok(Response::ReadIndex(read_index(replica).await))
            }
            Request::DiskReport { spends_reserve } => Ok(Response::DiskReport(
                replica
                    .disk_space
                    .answer_disk_poll(from, spends_reserve, replica.timings),
            )),
            Request::MissingBackups { continuous, file } => {
                replica.backups.mark_missing(continuous, file);
                Ok(Response::MissingBackups)
            }
            Request::ShortOfMemory => {
                replica.memory.note_shortage(from);
                Ok(Response::ShortOfMemory)
            }
            Request::IsLocated => Ok(Response::IsLocated(replica.are_segments_located())),
            Request::History(history) => Ok(Response::History(replica.histories.answer(history).await?)),
            Request::Probe(_)
            | Request::Found(_)
            | Request::Join(_)
            | Request::Hello(_)
            | Request::Entries { .. }
            | Request::Configuration { .. }
            | Request::Cut { .. }
            | Request::Append(_)
            | Request::Forward(_) => Err(Refusal::Misdirected),
        }
    }

    async fn receive_snapshot_chunk(
        &self,
        replica: &Replica,
        chunk: SnapshotChunk,
        from: RaftId,
    ) -> Result<Response, Refusal> {
        let gives_up_log = replica.disk_space.accepts_snapshot_replacing_log(from);
        if !replica.log.log().has_disk_space() && !gives_up_log {
            return Err(Refusal::DiskFull);
        }
        let whole = self.incoming.lock().add_chunk(from, &chunk)?;
        let Some(whole) = whole else {
            if chunk.offset == 0 {
                // Reserve the disk space at the first chunk. If the disk is full, the leader then learns so at once,
                // instead of sending the whole snapshot again and again.
                reserve_snapshot_space(replica, chunk.total_bytes, gives_up_log).await?;
            }
            return Ok(Response::Snapshot(chunk.vote));
        };
        // Verify the snapshot before installing it. Network frames have no checksum, and a damaged snapshot would stop
        // the Raft engine.
        let verify = move || {
            let whole = whole.freeze();
            wiber_state::Snapshot::checkpoint_of(&whole).map(|_| whole)
        };
        let whole = runtime::blocking(verify)
            .await?
            .map_err(Refusal::DamagedSnapshot)?;
        conflict::check_snapshot(replica, &chunk, from).await?;
        reserve_snapshot_space(replica, chunk.total_bytes, gives_up_log).await?;
        Ok(Response::Snapshot(
            replica.raft.install_snapshot(&chunk, whole).await?,
        ))
    }
}

/// Reserves disk space for a snapshot. Fails only if the disk is full. Any other error is reported later, when the
/// snapshot is installed.
async fn reserve_snapshot_space(replica: &Replica, size_bytes: u64, may_borrow: bool) -> Result<(), Refusal> {
    let reserve = || async {
        let index = replica.index.clone();
        match runtime::blocking(move || index.reserve_for_install(size_bytes)).await {
            Ok(Err(error)) if is_disk_full(&error) => Err(Refusal::DiskFull),
            _ => Ok(()),
        }
    };
    let reserved = reserve().await;
    // If the disk had too little space, release the node's emergency reserve and try again. Do not release an intact
    // reserve that is smaller than the snapshot: that would not help, and other programs could take the space.
    let log = replica.log.log();
    if reserved.is_ok() || !may_borrow || (log.has_disk_space() && size_bytes > log.spare_bytes()) {
        return reserved;
    }
    let _loan = replica.index.borrow_from_reserve(Some(size_bytes)).await;
    reserve().await
}

/// Returns the address of another running process with the Raft id of `hello`, if there is one.
async fn find_duplicate_process(replica: &Replica, hello: &Hello) -> Option<Member> {
    let link = replica.links.get(&hello.member)?;
    let connected = link.connected()?;
    let known = &connected.hello;
    if known.raft_id != hello.raft_id || known.run == hello.run {
        return None;
    }
    // This node is already connected to another process with that Raft id. Check that it still answers, because it
    // might have just exited.
    let asked = Request::Hello(replica.links.hello());
    match link.call(asked, None, HELLO_TIMEOUT).await {
        Ok(Response::Hello(answer)) if answer.run == known.run => Some(connected.address.clone()),
        _ => None,
    }
}

/// Queues records that a follower has forwarded to this leader. The records are queued before this function returns.
/// The returned future only waits for the result.
pub(crate) fn queue_forwarded_records(
    replica: &ReplicaCell,
    lamport: &Lamport,
    forward: ForwardRequest,
    is_followed: bool,
) -> impl Future<Output = ForwardReply> + Send + use<> {
    let result = replica.get().and_then(|replica| {
        let mut batch = Batch::decode(forward.records).ok()?;
        for record in &mut batch.records {
            // Reset an implausibly high Lamport time, which would otherwise raise the log's Lamport time permanently.
            if !lamport.is_plausible(record.lamport) {
                record.lamport = 0;
            }
        }
        let is_serving = replica.out_of_service().is_none();
        if !is_serving || replica.leader() != (Leader::Own { term: forward.term }) {
            return None;
        }
        let (mut submission, result) = Submission::new(forward.term, batch.records);
        submission.is_followed = is_followed;
        replica.publisher.accept_forwarded(submission);
        Some(result)
    });
    async move {
        let Some(result) = result else {
            return ForwardReply::NotLeader;
        };
        match result.await {
            Ok(PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes)) => {
                ForwardReply::Done(outcomes)
            }
            Ok(PublishResult::NotLeader | PublishResult::Unreachable(_)) => ForwardReply::NotLeader,
            Ok(PublishResult::NoRoom) => ForwardReply::NoRoom,
            Ok(PublishResult::Unknown) | Err(_) => ForwardReply::Unknown("leadership was lost".to_owned()),
        }
    }
}

/// Stores an *advance request* from the member `from`. An advance request asks for a NATS consumer's next messages
/// before they exist (see `write/advances.rs`). Returns whether the request was stored, or `None` if it is invalid or
/// `from` is not a member.
fn store_advance_request(replica: &Replica, request: ForwardRequest, from: RaftId) -> Option<bool> {
    let record = Batch::decode(request.records).ok()?.records.pop()?;
    let link = replica
        .links
        .get(&replica.raft.state(|state| state.member(from).cloned())?)?;
    let until = tokio::time::Instant::now() + replica.timings.advance_request_lifetime();
    Some(
        replica
            .advances
            .store_request(&replica.state.read(), record, request.term, until, Some(link)),
    )
}

fn vote_denial(replica: &Replica, vote: Vote) -> VoteReply {
    VoteReply {
        vote,
        last: replica.log.last(),
        granted: false,
    }
}

async fn heartbeat(replica: &Replica, append: AppendRequest, from: RaftId) -> Result<Response, Refusal> {
    if let Err(answer) = conflict::check_append(replica, &append, from).await {
        return Ok(answer);
    }
    let request = DecodedAppend::decode(append)?;
    if request.vote() == replica.raft.state(|state| state.vote()) {
        // Count the heartbeat before the engine answers, because a slow disk can delay the answer.
        replica.heard_from_leader();
    }
    let reply = replica.raft.append(request).await?;
    if !matches!(reply, AppendReply::HigherVote(_)) {
        replica.heard_from_leader();
    }
    Ok(Response::Append(reply))
}

async fn read_index(replica: &Replica) -> ReadIndexReply {
    if !matches!(replica.leader(), Leader::Own { .. }) {
        return ReadIndexReply::NotLeader;
    }
    match replica.own_read_index().await {
        Ok(log_id) => ReadIndexReply::Ready(log_id),
        Err(ReadIndexError::NoLeader) => ReadIndexReply::NotLeader,
        Err(ReadIndexError::Failed(reason)) => ReadIndexReply::Failed(reason),
    }
}
