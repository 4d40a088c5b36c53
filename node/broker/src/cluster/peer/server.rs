//! Answers the requests of other nodes.
//!
//! Appends are answered in order. Other requests are answered as soon as their results are ready.
//!
//! Requests for another cluster or another Raft id are refused, and do not advance the Lamport clock. They can arrive
//! after this node's data folder was replaced, when peers still use its old ids. Discovery requests and hellos are
//! exempt from this check. A connection begins with a hello, and a version that is too old gets no other answer.

use std::sync::{Arc, OnceLock, atomic::Ordering::Relaxed};

use futures_util::{SinkExt, StreamExt};
use tokio::sync::{Notify, Semaphore, mpsc};
use wiber_protocol::{
    event::{EventKind, Leg, RpcKind},
    ids::RaftId,
    rpc::{Body, Frame, Header, Request, Response},
};
use wiber_state::mutant::{self, Mutant};

use super::{
    answers::{Answer, AnswerQueue},
    appends,
};
use crate::{
    cluster::peer::handlers,
    platform::transport::{Connection, FramesIn, FramesOut},
    replica::ReplicaCell,
    rpc::{
        frames,
        inbound::{InboundConnection, InboundConnections},
        link::{DISK_HANGS_REFUSAL, REQUEST_ARRIVING_NOTICE},
        local_node::LocalNode,
        names::Names,
    },
};

/// Maximum number of answers in the queue of one connection. When the queue is full, further answers wait until there
/// is space.
const QUEUED_ANSWERS: usize = 1_024;
/// Maximum number of requests of one connection that are handled at the same time. Appends and forwarded publishes do
/// not count.
const MAX_CONCURRENT_REQUESTS: usize = 64;

/// The parts of the node that are needed to serve other nodes' connections.
pub(crate) struct Server {
    pub local: Arc<LocalNode>,
    pub names: Arc<Names>,
    pub inbound: InboundConnections,
    pub replica: ReplicaCell,
    pub handlers: handlers::Handlers,
}

/// Serves one peer's connection until it ends. Returns why it ended.
pub(crate) async fn serve_connection(connection: Connection, server: Arc<Server>) -> String {
    let (answers, queue) = mpsc::channel(QUEUED_ANSWERS);
    let writer = write_answers(connection.frames_out, queue, server.clone());
    let (answers, first) = (AnswerQueue(answers), OnceLock::new());
    let reader = read_requests(connection.frames_in, answers.clone(), server.clone(), &first);
    tokio::select! {
        biased;
        reason = reader => reason,
        reason = report_receive_progress(&connection.arriving, &first, &answers, &server) => reason,
        reason = writer => reason,
    }
}

/// While a large request is still arriving, regularly sends the peer a progress notice, so that the peer keeps waiting
/// for the answer. The notice is a response with `rpc_id` 0, which matches no request. Every release treats it as proof
/// that this node is alive.
///
/// `first` is the header of the peer's first request.
async fn report_receive_progress(
    arriving: &Notify,
    first: &OnceLock<Header>,
    answers: &AnswerQueue,
    server: &Server,
) -> String {
    loop {
        arriving.notified().await;
        let Some(first) = first
            .get()
            .filter(|_| !mutant::is_broken(Mutant::ArrivalNotReported))
        else {
            continue;
        };
        // Count the arriving data as a sign of life from the leader, because its heartbeats are stuck behind this large
        // request.
        if let Some(replica) = server.replica.get()
            && replica.raft.state(|state| state.leader()) == Some(first.from)
        {
            replica.heard_from_leader();
        }
        let no_request = Header {
            rpc_id: 0,
            traced: false,
            ..*first
        };
        let notice = Response::Refused(REQUEST_ARRIVING_NOTICE.to_owned());
        if answers.send(no_request, RpcKind::Append, notice).await.is_none() {
            return "answers can no longer be sent".to_owned();
        }
        tokio::time::sleep(server.local.timings.heartbeat).await;
    }
}

async fn read_requests(
    mut input: FramesIn,
    answers: AnswerQueue,
    server: Arc<Server>,
    first: &OnceLock<Header>,
) -> String {
    let slots = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    // Passes appends to the engine. Dropping the queue tells the engine that no more appends will come.
    let mut append_queue = None;
    let mut registered: Option<InboundConnection> = None;
    // Why the peer's version is refused. `None` before its `Hello`.
    let mut version_refusal: Option<Option<String>> = None;
    loop {
        let frame = match input.next().await {
            None => return "the peer closed the connection".to_owned(),
            Some(Err(error)) => return error.to_string(),
            Some(Ok(bytes)) => match Frame::decode(bytes) {
                Ok(frame) => frame,
                Err(error) => {
                    tracing::warn!(target: "rpc", "a peer sent an invalid frame, closing its connection: {error}");
                    return error.to_string();
                }
            },
        };
        let Body::Request(request) = frame.body else {
            return "the peer sent an answer instead of a request".to_owned();
        };
        let header = frame.header;
        let kind = request.kind();
        let outdated = match (&request, &version_refusal) {
            // An older node would exit on a refused `Hello`, although it may still be part of a majority.
            (Request::Hello(hello), _) => {
                server
                    .local
                    .peer_formats
                    .record_max_format(header.from, hello.max_format);
                version_refusal = Some(hello.max_format.refusal(&hello.member.name));
                None
            }
            (_, Some(refusal)) => refusal.clone(),
            // The previous release omits its `Hello` after two broken connections, and says it on the next one.
            (_, None) => return "the peer has not named its version".to_owned(),
        };
        if let Some(reason) = outdated.or_else(|| refusal(&header, &request, &server)) {
            crate::observe::counters::increment(&server.local.counters.rpc_refused);
            let refused = Response::Refused(reason);
            if answers.send(header, kind, refused).await.is_none() {
                return "answers can no longer be sent".to_owned();
            }
            continue;
        }
        if registered
            .as_ref()
            .is_none_or(|registered| registered.peer != header.from)
        {
            registered = Some(server.inbound.register(header.from));
            first.get_or_init(|| header);
        }
        record_request(&header, &request, &server);
        match request {
            request if is_for_hung_disk(&request, &server) => {
                let response = match request {
                    // This request needs no disk, so answer it although the disk hangs. Answer it inline, because
                    // requests that are stuck on the disk might occupy all slots for concurrent requests.
                    Request::Configuration { known } => server.local.agreement.answer_config_request(known),
                    _ => Response::Refused(DISK_HANGS_REFUSAL.to_owned()),
                };
                if answers.send(header, kind, response).await.is_none() {
                    return "answers can no longer be sent".to_owned();
                }
            }
            Request::Append(append) => {
                let queue = append_queue
                    .get_or_insert_with(|| appends::start(server.replica.clone(), answers.clone()));
                if queue.send((header, append)).await.is_err() {
                    return "appends are no longer accepted".to_owned();
                }
            }
            Request::Forward(forward) => {
                // Queue the records here, so that they stay in order. Only the wait for the result runs in a task of
                // its own.
                let wait = handlers::queue_forwarded_records(
                    &server.replica,
                    &server.local.lamport,
                    forward,
                    header.traced,
                );
                let answers = answers.clone();
                crate::platform::runtime::spawn(async move {
                    let response = Response::Forward(wait.await);
                    answers.send(header, kind, response).await;
                });
            }
            request => {
                let Ok(slot) = slots.clone().acquire_owned().await else {
                    return "the node is stopping".to_owned();
                };
                let (server, answers) = (server.clone(), answers.clone());
                crate::platform::runtime::spawn(async move {
                    let response = server.handlers.answer(request, header.from).await;
                    answers.send(header, kind, response).await;
                    drop(slot);
                });
            }
        }
    }
}

/// Returns the reason to refuse a frame. `None` if the frame is accepted.
fn refusal(header: &Header, request: &Request, server: &Server) -> Option<String> {
    let (cluster, own) = server.local.identity.ids();
    if matches!(
        request,
        Request::Probe(_) | Request::Found(_) | Request::Join(_) | Request::Hello(_)
    ) {
        return None;
    }
    if header.cluster.is_none() || header.cluster != cluster {
        let name = |id: Option<wiber_protocol::ids::ClusterId>| {
            id.map_or("no cluster".to_owned(), |id| id.to_string())
        };
        return Some(format!(
            "the frame is for cluster {}, this node is in {}",
            name(header.cluster),
            name(cluster)
        ));
    }
    if header.target != Some(own) {
        let target = header.target.unwrap_or(RaftId(0));
        return Some(format!("the frame is for {target}, this node is {own}"));
    }
    // A starting node still answers repair requests, so that nodes with damaged logs can repair each other.
    if server.replica.get().is_none() && !matches!(request, Request::Cut { .. } | Request::Entries { .. }) {
        return Some("this node is still starting".to_owned());
    }
    None
}

/// Returns whether to skip the request's normal handler because this node's disk hangs. The handler could block on the
/// disk, or its answer could make the sender believe that this node works.
fn is_for_hung_disk(request: &Request, server: &Server) -> bool {
    let Some(replica) = server.replica.get().filter(|replica| replica.disk_hangs()) else {
        return false;
    };
    // The heartbeat will be refused, but still record that the leader is alive. Otherwise this node would start an
    // election as soon as its disk works again.
    if matches!(request, Request::Heartbeat(append) if append.vote.term >= replica.log.voted_term()) {
        replica.heard_from_leader();
    }
    !matches!(
        request,
        Request::Probe(_) | Request::Join(_) | Request::Hello(_) | Request::Forward(_)
    )
}

/// Counts and traces an accepted request, and updates the Lamport clock.
fn record_request(header: &Header, request: &Request, server: &Server) {
    let local = &server.local;
    crate::observe::counters::increment(&local.counters.rpc_received);
    match request {
        Request::Probe(probe) => server.names.learn(header.from, &probe.name),
        Request::Join(join) => server.names.learn(header.from, &join.member.name),
        Request::Hello(hello) => server.names.learn(header.from, &hello.member.name),
        Request::Append(_) | Request::Heartbeat(_) => local.trace.record_leader_contact(),
        _ => {}
    }
    let lamport = local.lamport.observe(header.lamport);
    if header.traced {
        let rpc = frames::traced_message(request.kind(), header.rpc_id, Leg::Request);
        let peer = server.names.name_of(header.from);
        local.trace.record_rpc_event(
            EventKind::Receive,
            lamport,
            &peer,
            rpc,
            frames::term_of(request),
            |event| {
                frames::describe_request(request, &local.trace, event);
            },
        );
    }
}

async fn write_answers(mut out: FramesOut, mut queue: mpsc::Receiver<Answer>, server: Arc<Server>) -> String {
    while let Some(answer) = queue.recv().await {
        let mut next = Some(answer);
        while let Some(answer) = next {
            let frame = answer_frame(answer, &server);
            if let Err(error) = out.feed(frame.encode()).await {
                return error.to_string();
            }
            next = queue.try_recv().ok();
        }
        if let Err(error) = out.flush().await {
            return error.to_string();
        }
    }
    "the connection is over".to_owned()
}

fn answer_frame(answer: Answer, server: &Server) -> Frame {
    let Answer {
        request,
        kind,
        response,
    } = answer;
    let local = &server.local;
    let mut header = local.header(Some(request.from), request.rpc_id, request.traced);
    header.has_no_readers = kind == RpcKind::Append
        // NATS clients count as readers: their publishes are routed by this node's streams, which must be current.
        && local.counters.nats_connections_open.load(Relaxed) == 0
        && server.replica.get().is_some_and(|replica| !replica.has_readers());
    if request.traced && !matches!(response, Response::Refused(_)) {
        let rpc = frames::traced_message(kind, request.rpc_id, Leg::Response);
        let peer = server.names.name_of(request.from);
        local
            .trace
            .record_rpc_event(EventKind::Send, header.lamport, &peer, rpc, 0, |event| {
                frames::describe_response(&response, event);
            });
    }
    Frame {
        header,
        body: Body::Response(response),
    }
}
