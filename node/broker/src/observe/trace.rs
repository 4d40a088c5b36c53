//! The trace of a node: the events that `/events` streams.
//!
//! Every event has a Lamport time. The send and the receive of one RPC message have the same RPC id.
//!
//! Under load, only some RPCs are traced. The sender of a request decides ([`Trace::sample_rpc`]) and tells the
//! receiver in the frame. So the trace contains either all events of an RPC or none. Omitted events are counted. A few
//! publishes per second are traced completely, through every step on every node ([`followed`]).
//!
//! A new subscriber first gets the newest past events. A subscriber that reads too slowly loses the oldest events and
//! is told how many.

mod followed;
mod permits;
mod subscription;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use wiber_protocol::event::{EventKind, RpcKind, RpcMessage, TraceEvent};

pub use self::followed::lamport_range;
use self::permits::TraceRateLimits;
pub use self::subscription::TraceSubscription;
use crate::clock::{ClusterClock, Lamport};

/// Maximum number of past events that the node keeps. A new subscriber gets them first. A subscriber that falls further
/// behind loses the oldest events.
pub const RING_EVENTS: usize = 4_096;

/// When newer events push a Raft role change out of the ring buffer, it moves to `earlier_roles`. This is the maximum
/// length of that list. The oldest role change is dropped first.
const MAX_EARLIER_ROLE_EVENTS: usize = 32;

/// The trace of one node. Clones are handles to the same trace.
#[derive(Clone)]
pub struct Trace(Arc<Inner>);

struct Inner {
    node: String,
    epoch_us: i64,
    clock: Arc<ClusterClock>,
    lamport: Arc<Lamport>,
    /// The total number of events so far, whether they were recorded or omitted.
    seq: AtomicU64,
    next_rpc_id: AtomicU64,
    rpcs_left_out: AtomicU64,
    permits: TraceRateLimits,
    /// The log indexes of the newest entries that were chosen to be traced at every step, in ascending order.
    followed: Mutex<VecDeque<u64>>,
    /// The monotonic time of the last append or heartbeat from a leader. `u64::MAX` if none has arrived yet.
    leader_heard_us: AtomicU64,
    ring: Mutex<VecDeque<Arc<TraceEvent>>>,
    earlier_roles: Mutex<VecDeque<Arc<TraceEvent>>>,
    /// Sends events to the current subscribers. `ring` is locked during the send, so that a new subscriber neither
    /// misses an event nor gets one twice.
    live: broadcast::Sender<Arc<TraceEvent>>,
    /// Notifies after each event that belongs to neither a heartbeat nor a read index.
    notable: watch::Sender<()>,
}

impl Trace {
    /// Creates a trace. RPC ids count up from `first_rpc_id`, which must be random, so that the ids of two processes
    /// differ.
    pub fn new(
        node: String,
        epoch_us: i64,
        clock: Arc<ClusterClock>,
        lamport: Arc<Lamport>,
        first_rpc_id: u64,
    ) -> Self {
        Self(Arc::new(Inner {
            node,
            epoch_us,
            clock,
            lamport,
            seq: AtomicU64::new(0),
            next_rpc_id: AtomicU64::new(first_rpc_id),
            rpcs_left_out: AtomicU64::new(0),
            permits: TraceRateLimits::new(),
            followed: Mutex::default(),
            leader_heard_us: AtomicU64::new(u64::MAX),
            ring: Mutex::new(VecDeque::with_capacity(RING_EVENTS)),
            earlier_roles: Mutex::default(),
            live: broadcast::Sender::new(RING_EVENTS),
            notable: watch::Sender::new(()),
        }))
    }

    /// Records an event that is not an RPC message. `fill` sets the fields that are specific to `kind`. This function
    /// applies no rate limit, so call [`Self::allow_local_event`] first if `kind` is frequent.
    pub fn record_local_event(&self, kind: EventKind, term: u64, fill: impl FnOnce(&mut TraceEvent)) {
        let lamport = self.0.lamport.tick();
        let mut event = self.event(kind, lamport, term);
        fill(&mut event);
        self.record(event);
    }

    /// Records that a message of a sampled RPC was sent or received. `lamport` is the Lamport time of this event.
    pub fn record_rpc_event(
        &self,
        kind: EventKind,
        lamport: u64,
        peer: &str,
        rpc: RpcMessage,
        term: u64,
        fill: impl FnOnce(&mut TraceEvent),
    ) {
        let mut event = self.event(kind, lamport, term);
        event.peer = Some(peer.to_owned());
        event.rpc = Some(rpc);
        fill(&mut event);
        self.record(event);
    }

    /// Decides whether the next RPC is traced. The sender of the request calls this once for each RPC.
    pub(crate) fn sample_rpc(&self, kind: RpcKind) -> bool {
        let sampled = self.0.permits.allow_rpc(kind, self.monotonic_us());
        if !sampled {
            self.0.rpcs_left_out.fetch_add(1, Relaxed);
            self.0.seq.fetch_add(1, Relaxed);
        }
        sampled
    }

    /// Returns whether the rate limit allows a local event of this kind now. If not, the event counts as omitted.
    pub fn allow_local_event(&self, kind: EventKind) -> bool {
        let allowed = self.0.permits.allow_local(kind, self.monotonic_us());
        if !allowed {
            self.0.seq.fetch_add(1, Relaxed);
        }
        allowed
    }

    /// Returns an id for a new RPC. It is unique among all RPCs of the cluster.
    pub(crate) fn next_rpc_id(&self) -> u64 {
        self.0.next_rpc_id.fetch_add(1, Relaxed)
    }

    /// Returns the number of RPCs that were not traced because of sampling, since the process started.
    pub fn rpcs_left_out(&self) -> u64 {
        self.0.rpcs_left_out.load(Relaxed)
    }

    /// Subscribes to the trace: first the events in the ring, then every new event.
    pub(crate) fn subscribe(&self) -> TraceSubscription {
        let ring = self.0.ring.lock();
        let live = self.0.live.subscribe();
        TraceSubscription::new(self.clone(), ring.iter().cloned().collect(), live)
    }

    /// Stores the current time as the arrival time of the last message from a leader. The trace's events do not show
    /// this time, because most of these messages are not traced.
    pub(crate) fn record_leader_contact(&self) {
        self.0.leader_heard_us.store(self.monotonic_us(), Relaxed);
    }

    /// Returns the time since the last message from a leader ([`Self::record_leader_contact`]), or `None` if none has arrived
    /// yet.
    pub(crate) fn leader_silence_us(&self) -> Option<u64> {
        let heard_us = self.0.leader_heard_us.load(Relaxed);
        self.monotonic_us().checked_sub(heard_us)
    }

    fn monotonic_us(&self) -> u64 {
        self.0.clock.clock().monotonic_us()
    }

    /// Returns the role events that have dropped out of the ring buffer, oldest first. They show a new subscriber how
    /// the current leader was elected.
    pub(crate) fn earlier_roles(&self) -> Vec<TraceEvent> {
        let earlier = self.0.earlier_roles.lock();
        earlier.iter().map(|event| TraceEvent::clone(event)).collect()
    }

    fn event(&self, kind: EventKind, lamport: u64, term: u64) -> TraceEvent {
        let moment = self.0.clock.moment();
        TraceEvent {
            epoch: self.0.epoch_us,
            lamport,
            ts_us: moment.ts_us,
            corrected_us: moment.corrected_us,
            ..TraceEvent::new(self.0.node.clone(), kind, term)
        }
    }

    fn record(&self, mut event: TraceEvent) {
        let mut ring = self.0.ring.lock();
        event.seq = self.0.seq.fetch_add(1, Relaxed) + 1;
        let is_routine = event
            .rpc
            .as_ref()
            .is_some_and(|rpc| matches!(rpc.kind, RpcKind::Heartbeat | RpcKind::ReadIndex));
        let event = Arc::new(event);
        if ring.len() == RING_EVENTS
            && let Some(oldest) = ring.pop_front()
            && oldest.kind == EventKind::Role
        {
            let mut earlier = self.0.earlier_roles.lock();
            if earlier.len() == MAX_EARLIER_ROLE_EVENTS {
                earlier.pop_front();
            }
            earlier.push_back(oldest);
        }
        ring.push_back(Arc::clone(&event));
        // Ignore the result, because sending fails only if there are no subscribers.
        let _ = self.0.live.send(event);
        if !is_routine {
            self.0.notable.send_replace(());
        }
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace")
            .field("node", &self.0.node)
            .field("seq", &self.0.seq)
            .finish_non_exhaustive()
    }
}
