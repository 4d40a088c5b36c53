//! One client's connection: what it is doing, how much of the memory budget it uses, and whether its client reads.

use std::{
    fmt,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use wiber_api::service::ServiceError;
use wiber_client::{Holding, Meter, Need, Room};
use wiber_feeds::{Budget, Charge, Permit};

use super::{Connections, Waiting};

/// A connection receives no further record while this many bytes wait for its client.
const READ_AHEAD_BYTES: usize = 2 << 20;
/// Used instead of `READ_AHEAD_BYTES` while memory is scarce.
const SCARCE_READ_AHEAD_BYTES: usize = 8 << 10;
/// A client that has read nothing for this long is disconnected if other clients need its memory or its connection.
const STALL_GRACE: Duration = Duration::from_secs(2);
/// Used instead of `STALL_GRACE` for a client that has resumed reading after a pause. It is longer, because TCP shows a
/// slow reader's progress only in large steps, and the reader looks stalled in between.
const SLOW_READER_STALL_GRACE: Duration = Duration::from_secs(8);
/// The wait before a reader reconnects to a node grows by one step for every `CONNECTIONS_PER_BACKOFF_STEP` open connections.
const CONNECTIONS_PER_BACKOFF_STEP: usize = 1_000;
/// The upper limit on the reconnect delay, in steps. The delay grows with the number of clients. It need not grow
/// beyond this limit, because further clients share their subscriptions and so do not reconnect one by one.
const MAX_BACKOFF_STEPS: usize = 12;

/// The state of one client's connection. Each request carries it as an extension.
pub(crate) struct Connection {
    pub(crate) all: Arc<Connections>,
    peer: Option<SocketAddr>,
    /// The bytes of this connection that count towards the memory budget. `queued_bytes` is the part of them that is
    /// just waiting for the client to read it.
    held_bytes: AtomicUsize,
    queued_bytes: AtomicUsize,
    has_had_room: AtomicBool,
    catching_up: Semaphore,
    released: Notify,
    closed: CancellationToken,
    state: Mutex<State>,
}

struct State {
    /// The number of requests in progress. `places` is the number of `WaitingSlot`s that the connection holds.
    requests: usize,
    places: usize,
    /// When the connection was accepted, or its last request ended.
    idle_since: Instant,
    /// Since when writes to the socket have been blocked.
    blocked_since: Option<Instant>,
    /// When the socket last accepted a write after it had been blocked.
    resumed_at: Option<Instant>,
    /// Since when output has waited for the client to confirm earlier output.
    awaits_pong_since: Option<Instant>,
    is_excused: bool,
    is_slow_reader: bool,
}

/// The state of a client that does not read its output.
pub(super) struct Stall {
    pub bytes: usize,
    pub time: Duration,
    pub is_excused: bool,
    /// Whether the client has stopped reading for a long time. It can then be disconnected if other clients need its
    /// memory or its connection.
    pub is_long: bool,
}

impl Connection {
    /// Creates a connection that does not count towards any connection limit. A connection without a `peer` is a
    /// placeholder: it accounts for the memory of reads that belong to no single client.
    pub(crate) fn new(all: &Arc<Connections>, peer: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self {
            all: all.clone(),
            peer,
            held_bytes: AtomicUsize::new(0),
            queued_bytes: AtomicUsize::new(0),
            has_had_room: AtomicBool::new(false),
            catching_up: Semaphore::new(1),
            released: Notify::new(),
            closed: CancellationToken::new(),
            state: Mutex::new(State {
                requests: 0,
                places: 0,
                idle_since: Instant::now(),
                blocked_since: None,
                resumed_at: None,
                awaits_pong_since: None,
                is_excused: false,
                is_slow_reader: false,
            }),
        })
    }

    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Starts probing the client's machine. If the machine does not answer, the connection is closed within seconds.
    pub(crate) fn probe_peer(&self) {
        if let Some(peer) = self.peer {
            self.all.machines.suspect(peer);
        }
    }

    /// Waits until the connection must be closed or is already closed.
    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// Counts a request as in progress until the returned guard is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> RequestGuard {
        self.state.lock().requests += 1;
        RequestGuard(self.clone())
    }

    /// Takes a slot in the limit of waiting clients, or returns an error if none is free.
    pub(crate) fn acquire_waiting_slot(self: &Arc<Self>, kind: Waiting) -> Result<WaitingSlot, ServiceError> {
        let permits = self.all.places.take(kind)?;
        self.state.lock().places += 1;
        Ok(WaitingSlot {
            connection: self.clone(),
            _permits: permits,
        })
    }

    /// Charges `bytes` of existing output to the budget, even if this exceeds the limit.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        Charge::new(self.clone(), bytes)
    }

    /// Returns when the client last resumed reading, after a write to its socket had blocked.
    pub(crate) fn resumed_at(&self) -> Option<Instant> {
        self.state.lock().resumed_at
    }

    /// Suspends the send timeout while `is_excused` is true. Use it for a client that has a legitimate reason not to
    /// read, such as a busy worker.
    pub(crate) fn set_send_timeout_exempt(&self, is_excused: bool) {
        self.state.lock().is_excused = is_excused;
    }

    /// Notes that output waits for the client's pong, until the returned value is dropped. The client can then be
    /// disconnected if others need its memory, like one whose socket is blocked.
    pub(crate) fn await_pong(self: &Arc<Self>) -> PongWait {
        self.state.lock().awaits_pong_since = Some(Instant::now());
        self.all.blocked.fetch_add(1, Relaxed);
        PongWait(self.clone())
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if let Some(since) = state.blocked_since {
            state.is_slow_reader |= now - since >= STALL_GRACE / 2;
            state.resumed_at = Some(now);
        }
        state.blocked_since = is_blocked.then_some(now);
    }

    pub(super) fn stall(&self, now: Instant) -> Option<Stall> {
        let state = self.state.lock();
        let since = state
            .blocked_since
            .or(state.awaits_pong_since)
            .filter(|_| !self.closed.is_cancelled())?;
        // A pong comes only after a whole frame, which can take long on a slow link. The socket's pings limit this wait.
        let only_awaits_pong = state.blocked_since.is_none();
        Some(Stall {
            bytes: self.held_bytes.load(Relaxed),
            time: now - since,
            is_excused: state.is_excused || only_awaits_pong,
            is_long: now - since
                >= if state.is_slow_reader || only_awaits_pong {
                    SLOW_READER_STALL_GRACE
                } else {
                    STALL_GRACE
                },
        })
    }

    /// Returns when the connection became idle, or `None` if it is not idle. A connection is idle if it has no request,
    /// or if its client does not read the answer. An idle connection can be closed to make room for a new connection.
    pub(super) fn idle_since(&self, now: Instant) -> Option<Instant> {
        let (requests, since) = {
            let state = self.state.lock();
            (state.places == 0).then_some((state.requests, state.idle_since))?
        };
        match self.stall(now) {
            Some(stall) => stall.is_long.then_some(since),
            None => (requests == 0 && self.held_bytes.load(Relaxed) == 0).then_some(since),
        }
    }

    fn may_read_ahead(&self) -> bool {
        let queued = self.queued_bytes.load(Relaxed);
        queued < SCARCE_READ_AHEAD_BYTES || queued < READ_AHEAD_BYTES && !self.is_scarce(Holding::Queued)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a connection that holds {} bytes",
            self.held_bytes.load(Relaxed)
        )
    }
}

impl Budget for Connection {
    /// Takes two permits: first the connection's own, then one that all connections compete for. In this order, a client
    /// with many subscriptions waits only once in the shared queue.
    fn acquire_catch_up_permit(&self) -> BoxFuture<'_, Permit<'_>> {
        Box::pin(async {
            let own = self.catching_up.acquire().await;
            Box::new((own, self.all.catching_up.acquire().await)) as Permit<'_>
        })
    }
}

impl Meter for Connection {
    fn add(&self, holding: Holding, bytes: usize) {
        self.held_bytes.fetch_add(bytes, Relaxed);
        if holding == Holding::Queued {
            self.queued_bytes.fetch_add(bytes, Relaxed);
        }
        self.all.budget.add(holding, bytes);
    }

    fn release(&self, holding: Holding, bytes: usize) {
        self.held_bytes.fetch_sub(bytes, Relaxed);
        self.all.budget.release(holding, bytes);
        if holding == Holding::Queued
            && self.queued_bytes.fetch_sub(bytes, Relaxed) >= SCARCE_READ_AHEAD_BYTES
        {
            self.released.notify_waiters();
        }
    }

    fn is_scarce(&self, holding: Holding) -> bool {
        self.all.budget.is_scarce(holding)
    }

    fn pause(&self) -> Option<BoxFuture<'_, ()>> {
        let pause = async {
            loop {
                let released = self.released.notified();
                if self.may_read_ahead() {
                    return;
                }
                released.await;
            }
        };
        (!self.may_read_ahead()).then(|| pause.boxed())
    }

    fn room(&self, need: Need) -> BoxFuture<'_, Room> {
        let is_first = !self.has_had_room.swap(true, Relaxed);
        let reserving = self.all.budget.reserve(need, is_first);
        reserving.map(|room| Box::new(room) as Room).boxed()
    }

    fn backoff_factor(&self) -> u32 {
        let open = self.all.limits.connections() - self.all.slots.available_permits();
        u32::try_from(1 + (open / CONNECTIONS_PER_BACKOFF_STEP).min(MAX_BACKOFF_STEPS)).unwrap_or(1)
    }
}

/// A request is in progress until this value is dropped.
pub(crate) struct RequestGuard(Arc<Connection>);

impl RequestGuard {
    /// Wraps `part`, a part of the answer, so that it counts towards the budget until it is sent.
    pub(crate) fn charge_until_sent(&self, part: Bytes) -> Bytes {
        Bytes::from_owner(CountedBytes {
            _charge: self.0.charge(part.len()),
            part,
        })
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.requests -= 1;
        state.idle_since = Instant::now();
    }
}

/// See [`Connection::await_pong`].
pub(crate) struct PongWait(Arc<Connection>);

impl Drop for PongWait {
    fn drop(&mut self) {
        self.0.state.lock().awaits_pong_since = None;
        self.0.all.blocked.fetch_sub(1, Relaxed);
    }
}

/// Counts one waiting (long-lived) client towards the limit on such clients, until it is dropped.
pub(crate) struct WaitingSlot {
    connection: Arc<Connection>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Drop for WaitingSlot {
    fn drop(&mut self) {
        self.connection.state.lock().places -= 1;
    }
}

struct CountedBytes {
    part: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.part
    }
}
