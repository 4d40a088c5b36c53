//! The text of `/metrics` in the Prometheus format.

mod capacity;
mod clock;
mod configuration;
mod groups;
mod integrity;
mod load;
mod members;
mod names;
mod nats;
mod times;
mod verdict;

use std::sync::atomic::Ordering::Relaxed;

use wiber_broker::observe::counters::Counters;
use wiber_protocol::status::{NodeStatus, PeerStatus, Role};
use wiber_telemetry::metrics::{Kind, Page};

pub(crate) use self::{
    groups::{add_troubled_groups, render_jobs, render_sleeping_jobs, render_troubles},
    names::render_names,
};

/// Returns the node's metrics. `rpcs_left_out` is the number of RPCs that are missing in the trace because of
/// sampling.
pub(crate) fn render(status: &NodeStatus, counters: &Counters, rpcs_left_out: u64) -> Page {
    let mut page = Page::default();
    render_identity(&mut page, status);
    render_log_positions(&mut page, status);
    members::render(&mut page, status);
    verdict::render(&mut page, status);
    render_peers(&mut page, &status.peers);
    render_topics(&mut page, status);
    groups::render(&mut page, status);
    render_storage(&mut page, status);
    integrity::render(&mut page, &status.storage);
    capacity::render(&mut page, status);
    configuration::render(&mut page, status);
    clock::render_clock(&mut page, &status.clock);
    render_local_counters(&mut page, counters, rpcs_left_out);
    load::render(&mut page, counters);
    nats::render(&mut page, counters);
    times::render(&mut page, status, counters);
    page
}

fn render_identity(page: &mut Page, status: &NodeStatus) {
    let cluster = status.cluster_id.map_or_default(|id| id.to_string());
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
    page.write_single_metric(
        Kind::Gauge,
        "wiber_has_leader",
        "1 if the node knows the current leader. 0 on a leader that no majority answers.",
        has_leader,
    );
    page.write_single_metric(Kind::Gauge, "wiber_term", "The current Raft term.", status.term);
}

fn render_log_positions(page: &mut Page, status: &NodeStatus) {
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
        page.write_single_metric(Kind::Gauge, name, help, index);
    }
    let records = status.record_count;
    page.write_single_metric(
        Kind::Counter,
        "wiber_records_total",
        "Records stored since the log began, without duplicates.",
        records,
    );
}

fn render_peers(page: &mut Page, peers: &[PeerStatus]) {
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

fn render_topics(page: &mut Page, status: &NodeStatus) {
    page.write_single_metric(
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

fn render_storage(page: &mut Page, status: &NodeStatus) {
    let storage = &status.storage;
    page.write_single_metric(
        Kind::Gauge,
        "wiber_log_segments",
        "Number of the log's segment files.",
        storage.segments,
    );
    page.write_single_metric(
        Kind::Gauge,
        "wiber_log_bytes",
        "Size of the log's segment files, in bytes.",
        storage.bytes,
    );
    page.write_single_metric(
        Kind::Gauge,
        "wiber_disk_full",
        "1 if the disk is full, so that this node takes no messages. Reads continue.",
        u8::from(storage.is_full),
    );
    page.write_single_metric(
        Kind::Gauge,
        "wiber_disk_hung",
        "1 if reads or writes of the disk do not return, so that this node is out of service.",
        u8::from(storage.is_hung),
    );
    page.write_single_metric(
        Kind::Counter,
        "wiber_fsyncs_total",
        "Flushes of the log to disk.",
        storage.fsync_count,
    );
}

fn render_local_counters(page: &mut Page, counters: &Counters, rpcs_left_out: u64) {
    let open = counters.connections_open.load(Relaxed);
    page.write_single_metric(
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
            "wiber_memory_refusals_total",
            "Records that this node refused as the leader, because a member was short of memory.",
            &counters.memory_refusals,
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
        page.write_single_metric(Kind::Counter, name, help, count.load(Relaxed));
    }
    let left_out = "RPCs that the trace skipped by sampling.";
    page.write_single_metric(
        Kind::Counter,
        "wiber_trace_rpcs_left_out_total",
        left_out,
        rpcs_left_out,
    );
}

#[cfg(test)]
mod tests;
