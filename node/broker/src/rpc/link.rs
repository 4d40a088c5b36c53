//! Sends requests to one peer over one connection, in queue order. Answers are matched to requests by id.
//!
//! While there is no connection, the link keeps trying to connect, with growing pauses between the attempts. A request
//! waits if an attempt is in progress, and fails at once during a pause. If a caller stops waiting for an answer, the
//! answer is dropped when it arrives.

mod introduce;
mod worker;

use std::{
    borrow::BorrowMut,
    collections::{BTreeMap, VecDeque},
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;
use wiber_protocol::{
    event::RpcKind,
    ids::RaftId,
    membership::Member,
    rpc::{Hello, Request, Response},
};

use self::worker::Worker;
use super::{addresses::Addresses, local_node::LocalNode};
use crate::platform::transport::Transport;

/// A node refuses requests with this text while its disk hangs. Peers match this exact text, so it must not change.
pub(crate) const DISK_HANGS_REFUSAL: &str = "the disk hangs";
/// The text of the notice that a node sends while it is still receiving a large request. Peers match this exact text,
/// so it must not change.
pub(crate) const REQUEST_ARRIVING_NOTICE: &str = "a request is arriving";
/// Maximum number of requests that wait to be sent to one peer. When this queue is full, callers wait.
const QUEUED_REQUESTS: usize = 256;
/// A link keeps this many of its most recent round-trip times.
const RTT_SAMPLES: usize = 16;
/// The round-trip samples count as stale if no new one has arrived for this long.
const RTT_MAX_AGE: Duration = Duration::from_secs(10);

/// The reason why a request got no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("{0} is not connected")]
    NotConnected(String),
    #[error("the connection to {0} broke before the answer came")]
    Broken(String),
    #[error("{peer} did not answer within {waited:?}")]
    Timeout { peer: String, waited: Duration },
    #[error("{0} has too many unanswered requests; try again later")]
    Full(String),
    #[error("{peer} refused: {reason}")]
    Refused { peer: String, reason: String },
    #[error("{0} sent an answer that does not match the request")]
    Mismatch(String),
}

/// The receiver of the answer to one request.
pub(crate) type Reply = oneshot::Receiver<Result<Response, LinkError>>;

struct QueuedRequest {
    is_followed: bool,
    request: Request,
    target: Option<RaftId>,
    reply: oneshot::Sender<Result<Response, LinkError>>,
}

struct UnansweredRequest {
    kind: RpcKind,
    traced: bool,
    sent_us: u64,
    reply: oneshot::Sender<Result<Response, LinkError>>,
}

/// The state of the peer's process, as inferred from the attempts to connect to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerProcessState {
    /// The peer does not answer, or this node has never been connected to it.
    Unknown,
    Connected,
    /// The peer's address refuses connections. The peer's process has probably ended, but a firewall can also be the
    /// cause.
    Refused,
}

/// The connection that a link has at the moment.
#[derive(Clone, Debug)]
pub(crate) struct Connected {
    /// Where the peer was reached.
    pub address: Member,
    /// A number that is different for each connection of this link.
    pub number: u64,
    /// The peer's handshake message.
    pub hello: Hello,
}

struct LinkState {
    name: String,
    /// The peer's last known address, from the membership or as reported by another node.
    stored: Mutex<Member>,
    connected: Mutex<Option<Arc<Connected>>>,
    presence: watch::Sender<PeerProcessState>,
    /// The unanswered requests by RPC id. If the connection is lost, they fail in this order.
    pending: Mutex<BTreeMap<u64, UnansweredRequest>>,
    rtts_us: Mutex<VecDeque<u64>>,
    /// When the newest round trip ended.
    measured_at: Mutex<Instant>,
    /// When a part of a large frame was last sent or received on this link.
    moved_at: Mutex<Instant>,
    disk_hangs: AtomicBool,
    /// Whether a client of the peer waits for new entries, as far as this node knows.
    has_readers: watch::Sender<bool>,
    /// When [`Link::note_reader`] was last called. The answer to an earlier append must not reset `has_readers`.
    reader_noted_us: AtomicU64,
}

impl LinkState {
    fn record_transfer_progress(&self) {
        *self.moved_at.lock() = Instant::now();
    }

    fn update_disk_hangs(&self, response: &Response) {
        match response {
            Response::Refused(reason) => self.disk_hangs.store(reason == DISK_HANGS_REFUSAL, Relaxed),
            Response::Append(_) | Response::History(_) => self.disk_hangs.store(false, Relaxed),
            _ => {}
        }
    }

    fn set_has_readers(&self, has_readers: bool) {
        self.has_readers
            .send_if_modified(|known| std::mem::replace(known, has_readers) != has_readers);
    }

    fn note_rtt(&self, rtt_us: u64) {
        let before = std::mem::replace(&mut *self.measured_at.lock(), Instant::now());
        let mut samples = self.rtts_us.lock();
        if before.elapsed() > RTT_MAX_AGE {
            samples.clear();
        } else if samples.len() == RTT_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(rtt_us);
    }
}

/// A handle to the connection to one peer. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Link {
    shared: Arc<LinkState>,
    requests: mpsc::Sender<QueuedRequest>,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "link to {}", self.shared.name)
    }
}

impl Link {
    pub(super) fn start(
        member: Member,
        local: Arc<LocalNode>,
        transport: Arc<dyn Transport>,
        addresses: Arc<Addresses>,
        stop: CancellationToken,
    ) -> Self {
        let (requests, queue) = mpsc::channel(QUEUED_REQUESTS);
        let shared = Arc::new(LinkState {
            name: member.name.clone(),
            stored: Mutex::new(member),
            connected: Mutex::new(None),
            presence: watch::Sender::new(PeerProcessState::Unknown),
            pending: Mutex::new(BTreeMap::new()),
            rtts_us: Mutex::new(VecDeque::new()),
            measured_at: Mutex::new(Instant::now()),
            moved_at: Mutex::new(Instant::now()),
            disk_hangs: AtomicBool::new(false),
            has_readers: watch::Sender::new(true),
            reader_noted_us: AtomicU64::new(0),
        });
        let worker = Worker {
            shared: shared.clone(),
            local,
            transport,
            addresses,
            queue,
            connections: 0,
        };
        crate::platform::runtime::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = worker.run() => {}
            }
        });
        Self { shared, requests }
    }

    /// Returns the current connection. `None` while the link is not connected.
    pub(crate) fn connected(&self) -> Option<Arc<Connected>> {
        self.shared.connected.lock().clone()
    }

    /// Returns the peer's address on the current connection. Without a connection, returns its last known address.
    pub(crate) fn address(&self) -> Member {
        self.connected_to()
            .unwrap_or_else(|| self.shared.stored.lock().clone())
    }

    pub(super) fn connected_to(&self) -> Option<Member> {
        self.connected().map(|connected| connected.address.clone())
    }

    /// Returns whether another `Link` handle shares this connection.
    pub(super) fn is_shared(&self) -> bool {
        self.requests.strong_count() > 1
    }

    /// Stores the peer's address as listed in the Raft membership. The next attempt to connect also tries this address.
    pub(super) fn store_address(&self, member: &Member) {
        let mut stored = self.shared.stored.lock();
        if *stored != *member {
            *stored = member.clone();
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        *self.shared.presence.borrow() == PeerProcessState::Connected
    }

    /// Returns whether the peer's latest answers say that its disk hangs.
    pub(crate) fn disk_hangs(&self) -> bool {
        self.is_connected() && self.shared.disk_hangs.load(Relaxed)
    }

    /// Returns a receiver that reports whether a client of the peer waits for new entries.
    pub(crate) fn has_readers(&self) -> watch::Receiver<bool> {
        self.shared.has_readers.subscribe()
    }

    /// Notes that the peer has a reader, before its next answer to an append can say so.
    pub(crate) fn note_reader(&self, now_us: u64) {
        self.shared.reader_noted_us.store(now_us, Relaxed);
        self.shared.set_has_readers(true);
    }

    /// Returns a receiver that reports whether the peer's process runs, as far as this node knows.
    pub(crate) fn presence(&self) -> watch::Receiver<PeerProcessState> {
        self.shared.presence.subscribe()
    }

    /// Returns the median round-trip time of the latest heartbeats, votes and probes, in milliseconds. `None` if there
    /// was no round trip yet.
    pub(crate) fn rtt_ms(&self) -> Option<f64> {
        let samples = self.sorted_rtts_us();
        #[expect(
            clippy::cast_precision_loss,
            reason = "round trips are far below 2^52 microseconds"
        )]
        samples.get(samples.len() / 2).map(|us| *us as f64 / 1000.0)
    }

    /// Returns the 25th percentile of the latest round-trip times. A few slow answers from a briefly busy peer hardly
    /// change this value. `None` if there are too few recent samples.
    pub(crate) fn lower_quartile_rtt(&self) -> Option<Duration> {
        let samples = self.sorted_rtts_us();
        let is_recent = self.shared.measured_at.lock().elapsed() <= RTT_MAX_AGE;
        (is_recent && samples.len() == RTT_SAMPLES).then(|| Duration::from_micros(samples[RTT_SAMPLES / 4]))
    }

    fn sorted_rtts_us(&self) -> Vec<u64> {
        let mut samples: Vec<u64> = self.shared.rtts_us.lock().iter().copied().collect();
        samples.sort_unstable();
        samples
    }

    /// Queues a request. Requests of one caller are sent in the order of these calls.
    pub(crate) async fn send(&self, request: Request, target: Option<RaftId>) -> Reply {
        self.send_with_tracing(request, target, false).await
    }

    /// Like [`Self::send`], but also traces the request if `is_followed`. Set that flag if the request carries a
    /// publish that is traced step by step.
    pub(crate) async fn send_with_tracing(
        &self,
        request: Request,
        target: Option<RaftId>,
        is_followed: bool,
    ) -> Reply {
        let (reply, wait) = oneshot::channel();
        let outgoing = QueuedRequest {
            is_followed,
            request,
            target,
            reply,
        };
        if let Err(mpsc::error::SendError(refused)) = self.requests.send(outgoing).await {
            drop(refused.reply.send(Err(self.not_connected())));
        }
        wait
    }

    /// Sends a request and waits up to `max_wait` for its answer. Returns [`LinkError::Timeout`] after that.
    pub(crate) async fn call(
        &self,
        request: Request,
        target: Option<RaftId>,
        max_wait: Duration,
    ) -> Result<Response, LinkError> {
        let answered = async { self.await_response(self.send(request, target).await).await };
        timeout(max_wait, answered)
            .await
            .unwrap_or_else(|_| Err(self.timed_out(max_wait)))
    }

    /// Like [`Self::call`], but for a large request or answer. Keeps waiting while the transfer makes progress, see
    /// [`Self::await_unless_stalled`].
    pub(crate) async fn transfer(
        &self,
        request: Request,
        target: RaftId,
        max_stall: Duration,
    ) -> Result<Response, LinkError> {
        let answered = async { self.await_response(self.send(request, Some(target)).await).await };
        self.await_unless_stalled(Instant::now(), max_stall, answered)
            .await
    }

    /// Waits for `answer` until `since + max_stall`. Extends the deadline whenever a part of a large frame is sent or
    /// received. With a fixed timeout, a transfer over a slow link could time out on every retry and never finish.
    pub(crate) async fn await_unless_stalled(
        &self,
        mut since: Instant,
        max_stall: Duration,
        answer: impl Future<Output = Result<Response, LinkError>>,
    ) -> Result<Response, LinkError> {
        let mut answer = pin!(answer);
        loop {
            if let Ok(answer) = timeout_at(since + max_stall, &mut answer).await {
                return answer;
            }
            let moved_at = *self.shared.moved_at.lock();
            if moved_at <= since {
                return Err(self.timed_out(max_stall));
            }
            since = moved_at;
        }
    }

    /// Waits for the answer to a request. Returns an error if the peer refuses the request.
    pub(crate) async fn await_response(
        &self,
        mut reply: impl BorrowMut<Reply>,
    ) -> Result<Response, LinkError> {
        match reply.borrow_mut().await {
            Ok(Ok(Response::Refused(reason))) => Err(LinkError::Refused {
                peer: self.shared.name.clone(),
                reason,
            }),
            Ok(answer) => answer,
            Err(_) => Err(self.not_connected()),
        }
    }

    pub(crate) fn timed_out(&self, waited: Duration) -> LinkError {
        LinkError::Timeout {
            peer: self.shared.name.clone(),
            waited,
        }
    }

    pub(crate) fn mismatch_error(&self) -> LinkError {
        LinkError::Mismatch(self.shared.name.clone())
    }

    /// Returns the error for a peer that stored only some of the entries that it received.
    pub(crate) fn partial_append_error(&self) -> LinkError {
        self.refused("it stored only some of the entries".to_owned())
    }

    pub(crate) fn refused(&self, reason: String) -> LinkError {
        LinkError::Refused {
            peer: self.shared.name.clone(),
            reason,
        }
    }

    fn not_connected(&self) -> LinkError {
        LinkError::NotConnected(self.shared.name.clone())
    }
}
