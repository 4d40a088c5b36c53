//! Manages the connections of the gateway's clients. Limits their number and the memory of their answers, and
//! disconnects clients that do not read.
//!
//! These rules apply to every route, because they work on the TCP socket ([`socket`]), below TLS, HTTP and WebSockets.

mod budget;
mod connection;
mod places;
mod socket;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};
use wiber_net::{accept::LogInterval, vanished::ConnectionWatch};
use wiber_telemetry::metrics::{Kind, Page};

use self::{budget::Budget, places::WaitingPlaces};
pub(crate) use self::{
    connection::{Connection, PongWait, RequestGuard},
    places::Waiting,
    socket::CountedSocket,
};
use crate::connection_limits::ConnectionLimits;

/// The pause between two searches for clients that do not read.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// A connection must be idle for this long before it can be closed to make room for a new connection. This gives its
/// client time to send a request.
const IDLE_GRACE: Duration = Duration::from_millis(100);
/// How long a new connection waits to replace an idle connection.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of lagging clients that read a page of the log at the same time. The others wait, so that they do not
/// delay requests.
const MAX_CATCHING_UP: usize = 16;

#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    /// A client that reads none of its output for this long loses its connection.
    pub(crate) send: Duration,
    /// An HTTP connection is closed if no further request comes for this long.
    pub(crate) idle: Duration,
}

/// All connections of the gateway's port.
pub(crate) struct Connections {
    pub(crate) limits: ConnectionLimits,
    pub(crate) timeouts: Timeouts,
    /// `limits.max_message` in the gateway's own file.
    pub(crate) max_message_bytes: usize,
    pub(crate) machines: Arc<ConnectionWatch>,
    slots: Arc<Semaphore>,
    catching_up: Semaphore,
    places: WaitingPlaces,
    budget: Arc<Budget>,
    open: Mutex<BTreeMap<u64, Arc<Connection>>>,
    last_id: AtomicU64,
    /// The number of sockets that are currently blocked, because their send buffer or their window is full.
    blocked: AtomicUsize,
    timed_out: AtomicU64,
    evicted: AtomicU64,
}

/// Permission to open one file descriptor that is not a client's connection, such as a log file. While it is held, it
/// counts against the limit on waiting clients.
pub(crate) type DescriptorPermit = [OwnedSemaphorePermit; 2];

impl Connections {
    pub(crate) fn new(limits: ConnectionLimits, timeouts: Timeouts, max_message_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            limits,
            timeouts,
            machines: Arc::default(),
            slots: Arc::new(Semaphore::new(limits.connections())),
            catching_up: Semaphore::new(MAX_CATCHING_UP),
            places: WaitingPlaces::new(limits.waiting),
            budget: Budget::new(max_message_bytes).into(),
            max_message_bytes,
            open: Mutex::default(),
            last_id: AtomicU64::new(0),
            blocked: AtomicUsize::new(0),
            timed_out: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
        })
    }

    /// Returns a permit for one more connection. At the limit, makes room by closing the connection that has been idle
    /// longest. Returns `None` if no connection is idle.
    pub(crate) async fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let admitting = async {
            loop {
                if let Ok(slot) = self.slots.clone().try_acquire_owned() {
                    return Some(slot);
                }
                let now = Instant::now();
                let (since, idle) = {
                    let open = self.open.lock();
                    let idle = open
                        .values()
                        .filter_map(|open| Some((open.idle_since(now)?, open)));
                    let (since, idle) = idle.min_by_key(|(since, _)| *since)?;
                    (since, idle.clone())
                };
                let mut wait = (since + IDLE_GRACE).saturating_duration_since(now);
                if wait.is_zero() {
                    idle.close();
                    wait = ADMIT_TIMEOUT;
                }
                if let Ok(slot) = timeout(wait, self.slots.clone().acquire_owned()).await {
                    return slot.ok();
                }
            }
        };
        timeout(ADMIT_TIMEOUT, admitting).await.ok()?
    }

    /// Returns a permit to open a log file or a connection to a node. Each permit counts as one waiting client, so this
    /// returns `None` if the limit of waiting clients is reached.
    pub(crate) async fn acquire_descriptor(&self) -> Option<DescriptorPermit> {
        Some([self.places.take_any()?, self.admit().await?])
    }

    /// Closes the connections of clients that do not read. Never returns.
    pub(crate) async fn sweep_stalled_clients(self: Arc<Self>) {
        let mut logged = LogInterval::default();
        loop {
            let is_idle = self.blocked.load(Relaxed) == 0;
            crate::periods::await_period(SWEEP_INTERVAL * if is_idle { 2 } else { 1 }).await;
            let now = Instant::now();
            if self.blocked.load(Relaxed) > 0 && self.close_stalled(now) && logged.has_passed(now) {
                tracing::warn!("memory for answers is short: disconnecting clients that do not read");
            }
        }
    }

    /// Closes connections whose clients do not read. Returns true if at least one was closed to free memory for other
    /// clients.
    fn close_stalled(&self, now: Instant) -> bool {
        let mut blocked: Vec<_> = (self.open.lock().values())
            .filter_map(|open| Some((open.stall(now)?, open.clone())))
            .collect();
        blocked.sort_by_key(|(stall, _)| Reverse(stall.bytes));
        // Evict only connections that hold more than half the average, because closing a smaller one would free too
        // little memory.
        let worthwhile =
            blocked.iter().map(|(stall, _)| stall.bytes).sum::<usize>() / blocked.len().max(1) / 2;
        let (mut excess, mut has_evicted) = (self.budget.excess_bytes(), false);
        let is_overdrawn = self.budget.bytes() > budget::MAX_BYTES;
        for (stall, connection) in blocked {
            if stall.time >= self.timeouts.send && !stall.is_excused {
                self.timed_out.fetch_add(1, Relaxed);
            } else if excess > 0
                && stall.bytes > worthwhile
                && (stall.is_long || is_overdrawn && stall.time > SWEEP_INTERVAL)
            {
                self.evicted.fetch_add(1, Relaxed);
                has_evicted = true;
            } else {
                continue;
            }
            excess = excess.saturating_sub(stall.bytes);
            connection.close();
        }
        has_evicted
    }

    pub(crate) fn render_metrics(&self, page: &mut Page) {
        let limit = self.limits.connections();
        for (name, help, value) in [
            (
                "connections_open",
                "Open connections of clients.",
                self.open.lock().len(),
            ),
            ("connections_max", "Limit of open connections.", limit),
            (
                "output_bytes",
                "Memory of the answers and records that wait for clients.",
                self.budget.bytes(),
            ),
            ("output_max_bytes", "Budget for that memory.", budget::MAX_BYTES),
        ] {
            page.write_single_metric(Kind::Gauge, &format!("wiber_gateway_{name}"), help, value);
        }
        let name = "wiber_gateway_slow_clients_total";
        page.counter(
            name,
            "Clients that lost their connection because they did not read.",
        );
        for (cause, count) in [("timeout", &self.timed_out), ("memory", &self.evicted)] {
            page.sample(name, &[("cause", cause)], count.load(Relaxed));
        }
        self.places.render_metrics(page);
    }
}
