//! The counters of a node, and the text of `/metrics` in the Prometheus format.

mod capacity;
mod clock;
mod groups;
mod integrity;
mod load;
mod members;
mod nats;
mod times;
mod verdict;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use wiber_protocol::status::{Activity, NodeStatus, PeerStatus, Role};
use wiber_telemetry::metrics::{Histogram, Kind, Page};

pub use self::times::render_older;

/// The counters since the process started. All of them only rise, except for those of open connections and waiting output.
#[derive(Debug, Default)]
pub struct Counters {
    /// The number of committed records that clients published on this node.
    pub publishes: AtomicU64,
    /// The number of publishes that repeated an earlier record with the same id. They were answered with the offset of
    /// that record.
    pub duplicates: AtomicU64,
    /// The number of publishes that were refused because an earlier record has the same id and different content.
    pub conflicts: AtomicU64,
    /// The number of records that this node forwarded to the leader and for which the leader returned a result.
    pub forwarded: AtomicU64,
    /// The number of publishes without a known result: they timed out, or the leader was lost.
    pub timeouts: AtomicU64,
    /// The number of records written to subscribers and to members of consumer groups.
    pub delivered: AtomicU64,
    pub connections_open: AtomicU64,
    pub connections_total: AtomicU64,
    /// The memory of the output that waits for the clients of all ports.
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
    /// The messages of streams that were sent to NATS clients.
    pub nats_deliveries: AtomicU64,
    /// For each record of this node's clients, the time until it was committed or timed out.
    pub publish_times: Histogram,
    /// For each batch that this node proposed, the time until it was applied.
    pub commit_times: Histogram,
    pub flush_times: Histogram,
}

impl Counters {
    pub fn activity(&self) -> Activity {
        Activity {
            flushes: self.flush_times.total(),
            publishes: self.publish_times.total(),
            delivered: self.delivered.load(Relaxed),
            clients: self.connections_open.load(Relaxed),
        }
    }
}

pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

pub fn count_many(counter: &AtomicU64, many: usize) {
    counter.fetch_add(many as u64, Relaxed);
}

/// Subtracts 1 from `counter`, which must count things that are open now, such as [`Counters::connections_open`].
pub fn uncount(counter: &AtomicU64) {
    counter.fetch_sub(1, Relaxed);
}

/// Returns the node's metrics. `rpcs_left_out` is the number of RPCs that are missing in the trace because of
/// sampling.
pub fn render(status: &NodeStatus, counters: &Counters, rpcs_left_out: u64) -> Page {
    let mut page = Page::default();
    identity(&mut page, status);
    positions(&mut page, status);
    members::render(&mut page, status);
    verdict::render(&mut page, status);
    peers(&mut page, &status.peers);
    topics(&mut page, status);
    groups::render(&mut page, status);
    storage(&mut page, status);
    integrity::render(&mut page, &status.storage);
    capacity::render(&mut page, status);
    clock::clock(&mut page, &status.clock);
    local_counters(&mut page, counters, rpcs_left_out);
    load::render(&mut page, counters);
    nats::render(&mut page, counters);
    times::render(&mut page, status, counters);
    page
}

fn identity(page: &mut Page, status: &NodeStatus) {
    let cluster = status.cluster_id.map(|id| id.to_string()).unwrap_or_default();
    let raft_id = status.raft_id.to_string();
    let labels = [
        ("id", status.id.as_str()),
        ("raft_id", raft_id.as_str()),
        ("cluster_id", cluster.as_str()),
    ];
    page.gauge("wiber_node_info", "Always 1. The labels identify the node.");
    page.sample("wiber_node_info", &labels, 1);
    page.gauge(
        "wiber_role",
        "1 for the node's current Raft role, 0 for the others.",
    );
    for role in [Role::Leader, Role::Follower, Role::Candidate, Role::Learner] {
        page.sample(
            "wiber_role",
            &[("role", role.as_str())],
            u8::from(role == status.role),
        );
    }
    let has_leader = u8::from(status.leader.is_some() && status.majority_lost_ms().is_none());
    page.single(
        Kind::Gauge,
        "wiber_has_leader",
        "1 if the node knows the current leader. 0 on a leader that no majority answers.",
        has_leader,
    );
    page.single(Kind::Gauge, "wiber_term", "The current Raft term.", status.term);
}

fn positions(page: &mut Page, status: &NodeStatus) {
    let positions = [
        (
            "wiber_first_log_index",
            "Index of the first entry in the log.",
            status.first_log_index,
        ),
        (
            "wiber_last_log_index",
            "Index of the last entry in the log.",
            status.last_log_index,
        ),
        (
            "wiber_flushed_index",
            "Index of the last entry flushed to this node's disk.",
            status.flushed_index,
        ),
        (
            "wiber_commit_index",
            "Index of the last entry known to be committed.",
            status.commit_index,
        ),
        (
            "wiber_applied_index",
            "Index of the last entry applied on this node.",
            status.applied_index,
        ),
    ];
    for (name, help, index) in positions {
        page.single(Kind::Gauge, name, help, index);
    }
    let records = status.record_count;
    page.single(
        Kind::Counter,
        "wiber_records_total",
        "Records stored since the log began, without duplicates.",
        records,
    );
}

fn peers(page: &mut Page, peers: &[PeerStatus]) {
    page.gauge(
        "wiber_peer_connected",
        "1 while this node's connection to the peer is open.",
    );
    for peer in peers {
        page.sample(
            "wiber_peer_connected",
            &[("peer", &peer.id)],
            u8::from(peer.connected),
        );
    }
    page.gauge(
        "wiber_peer_match_index",
        "Index of the last entry known to be on the peer's disk (leader only).",
    );
    for (peer, index) in peers.iter().filter_map(|peer| Some((peer, peer.match_index?))) {
        page.sample("wiber_peer_match_index", &[("peer", &peer.id)], index);
    }
}

fn topics(page: &mut Page, status: &NodeStatus) {
    page.single(
        Kind::Gauge,
        "wiber_topics",
        "Number of topics.",
        status.topic_count,
    );
    page.gauge(
        "wiber_topic_high_watermark",
        "Offset of the newest record. Only for recent topics, unless ?topics=all.",
    );
    for topic in &status.topics {
        page.sample(
            "wiber_topic_high_watermark",
            &[("topic", &topic.name)],
            topic.high_watermark,
        );
    }
    page.gauge(
        "wiber_topic_log_start_offset",
        "Oldest stored offset. Only for recent topics, unless ?topics=all.",
    );
    for topic in &status.topics {
        page.sample(
            "wiber_topic_log_start_offset",
            &[("topic", &topic.name)],
            topic.log_start_offset,
        );
    }
    page.gauge(
        "wiber_topic_bytes",
        "Size of the stored message bodies, in bytes. Only for recent topics, unless ?topics=all.",
    );
    for topic in &status.topics {
        page.sample("wiber_topic_bytes", &[("topic", &topic.name)], topic.bytes);
    }
}

fn storage(page: &mut Page, status: &NodeStatus) {
    let storage = &status.storage;
    page.single(
        Kind::Gauge,
        "wiber_log_segments",
        "Number of the log's segment files.",
        storage.segments,
    );
    page.single(
        Kind::Gauge,
        "wiber_log_bytes",
        "Size of the log's segment files, in bytes.",
        storage.bytes,
    );
    page.single(
        Kind::Gauge,
        "wiber_disk_full",
        "1 if the disk is full, so that this node takes no messages. Reads continue.",
        u8::from(storage.is_full),
    );
    page.single(
        Kind::Counter,
        "wiber_fsyncs_total",
        "Flushes of the log to disk.",
        storage.fsync_count,
    );
}

fn local_counters(page: &mut Page, counters: &Counters, rpcs_left_out: u64) {
    let open = counters.connections_open.load(Relaxed);
    page.single(
        Kind::Gauge,
        "wiber_connections_open",
        "Open client connections.",
        open,
    );
    let totals = [
        (
            "wiber_publishes_total",
            "Committed records that clients published on this node.",
            &counters.publishes,
        ),
        (
            "wiber_duplicates_total",
            "Publishes answered with an earlier record of the same id.",
            &counters.duplicates,
        ),
        (
            "wiber_conflicts_total",
            "Publishes refused because the id was used with different content.",
            &counters.conflicts,
        ),
        (
            "wiber_forwarded_total",
            "Records that this node forwarded to the leader and that the leader answered.",
            &counters.forwarded,
        ),
        (
            "wiber_timeouts_total",
            "Publishes without a known result: they timed out, or the leader was lost.",
            &counters.timeouts,
        ),
        (
            "wiber_delivered_total",
            "Records written to subscribers and to members of consumer groups.",
            &counters.delivered,
        ),
        (
            "wiber_connections_total",
            "Client connections accepted.",
            &counters.connections_total,
        ),
        (
            "wiber_rpc_received_total",
            "RPC frames accepted from other nodes.",
            &counters.rpc_received,
        ),
        (
            "wiber_rpc_refused_total",
            "RPC requests refused: for another cluster or node, or while this node was starting.",
            &counters.rpc_refused,
        ),
        (
            "wiber_elections_started_total",
            "Elections in which this node was a candidate.",
            &counters.elections_started,
        ),
        (
            "wiber_leaders_suspected_total",
            "Silent leaders that this node suspected to have failed before the election timeout.",
            &counters.leaders_suspected,
        ),
        (
            "wiber_leader_changes_total",
            "Changes to another leader that this node noticed.",
            &counters.leader_changes,
        ),
    ];
    for (name, help, count) in totals {
        page.single(Kind::Counter, name, help, count.load(Relaxed));
    }
    let left_out = "RPCs that the trace skipped by sampling.";
    page.single(
        Kind::Counter,
        "wiber_trace_rpcs_left_out_total",
        left_out,
        rpcs_left_out,
    );
}

#[cfg(test)]
mod tests;
