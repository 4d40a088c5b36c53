//! What a node counts, for `/metrics` and `/status`.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use wiber_protocol::status::Activity;
use wiber_telemetry::metrics::Histogram;

/// A node's counters since the process started. The counts of open connections and of buffered output can rise and
/// fall. All other counters only rise.
#[derive(Debug, Default)]
pub struct Counters {
    /// The number of committed records that clients published on this node.
    pub publishes: AtomicU64,
    /// The number of publishes that repeated an earlier record with the same id. They were answered with the offset of
    /// that record.
    pub duplicates: AtomicU64,
    /// The number of publishes that were refused because an earlier record has the same id and different content.
    pub conflicts: AtomicU64,
    /// The number of records that this node forwarded to the leader. A record is counted only once the leader has
    /// returned its result.
    pub forwarded: AtomicU64,
    /// The number of publishes without a known result: they timed out, or the leader was lost.
    pub timeouts: AtomicU64,
    /// The number of records that this node refused as the leader, because a member was short of memory.
    pub memory_refusals: AtomicU64,
    /// The number of records written to subscribers and to members of consumer groups.
    pub delivered: AtomicU64,
    pub connections_open: AtomicU64,
    pub connections_total: AtomicU64,
    /// The number of bytes that are buffered for sending to clients, across all ports.
    pub output_bytes: AtomicUsize,
    /// The number of clients of all ports that were disconnected because they read too slowly.
    pub slow_clients: AtomicU64,
    /// The number of RPC frames accepted from other nodes.
    pub rpc_received: AtomicU64,
    /// The number of refused RPC requests: they were for another cluster or Raft id, or this node was still starting.
    pub rpc_refused: AtomicU64,
    /// The number of elections in which this node was a candidate.
    pub elections_started: AtomicU64,
    /// The number of times that this node noticed a new leader.
    pub leader_changes: AtomicU64,
    /// How often this node suspected a silent leader to have failed, before the election timeout had passed.
    pub leaders_suspected: AtomicU64,
    pub nats_connections_open: AtomicU64,
    /// The number of messages that NATS clients published on this node.
    pub nats_messages: AtomicU64,
    /// The number of NATS messages that were dropped: the connection to another node was closed or too slow, or a
    /// queue group had no member left.
    pub nats_dropped: AtomicU64,
    /// The number of NATS clients that were disconnected because they read too slowly.
    pub nats_slow_consumers: AtomicU64,
    /// The number of stream messages that were sent to NATS clients.
    pub nats_deliveries: AtomicU64,
    /// The latency of each record that a client published on this node, measured until the commit or the timeout.
    pub publish_times: Histogram,
    /// For each batch that this node proposed, the time until it was applied.
    pub commit_times: Histogram,
    pub flush_times: Histogram,
}

impl Counters {
    pub(crate) fn activity(&self) -> Activity {
        Activity {
            flushes: self.flush_times.total(),
            publishes: self.publish_times.total(),
            delivered: self.delivered.load(Relaxed),
            clients: self.connections_open.load(Relaxed),
        }
    }
}

pub fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

pub fn increment_by(counter: &AtomicU64, many: usize) {
    counter.fetch_add(many as u64, Relaxed);
}

/// Decrements `counter`, which must be a gauge, such as [`Counters::connections_open`].
pub fn decrement(counter: &AtomicU64) {
    counter.fetch_sub(1, Relaxed);
}
