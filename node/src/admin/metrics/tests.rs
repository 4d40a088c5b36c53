//! Tests the text of `/metrics`.

use wiber_protocol::{
    ids::{ClusterId, RaftId},
    status::{GroupStatus, StorageStatus, TopicStatus},
};

use super::*;

#[test]
fn a_leader_without_a_majority_does_not_count() {
    let has_leader = |quorum_ack_ms| {
        let status = NodeStatus {
            leader: Some("n1".into()),
            quorum_ack_ms,
            ..NodeStatus::default()
        };
        render(&status, &Counters::default(), 0)
            .text
            .contains("\nwiber_has_leader 1\n")
    };
    assert!(has_leader(None) && has_leader(Some(150)));
    assert!(!has_leader(Some(5_001)));
}

#[test]
fn every_sample_follows_the_type_line_of_its_metric() {
    let peer = PeerStatus {
        id: "n2".into(),
        match_index: Some(4),
        rtt_ms: Some(0.25),
        ..PeerStatus::default()
    };
    let topic = TopicStatus {
        name: "a\"b\\c\nd".into(),
        high_watermark: 3,
        ..TopicStatus::default()
    };
    let group = GroupStatus {
        topic: "t".into(),
        group: "g".into(),
        lag: 5,
        ..GroupStatus::default()
    };
    let status = NodeStatus {
        id: "n1".into(),
        raft_id: RaftId(255),
        cluster_id: Some(ClusterId(1)),
        role: Role::Leader,
        commit_index: 9,
        peers: vec![peer],
        topics: vec![topic],
        groups: vec![group],
        storage: StorageStatus {
            damage: Some("1.seg".into()),
            repairs: 2,
            scrubs: 3,
            scrubbed_bytes: 4,
            ..StorageStatus::default()
        },
        ..NodeStatus::default()
    };
    let counters = Counters::default();
    counters.publishes.store(7, Relaxed);
    let text = render(&status, &counters, 5).text;
    let mut described = Vec::new();
    for line in text.lines() {
        match line.strip_prefix("# TYPE ") {
            Some(rest) => described.push(rest.split(' ').next().unwrap()),
            None if line.starts_with("# HELP ") => {}
            None => {
                let name = line.split(['{', ' ']).next().unwrap();
                let suffix = name.strip_prefix(described.last().unwrap());
                assert!(
                    matches!(suffix, Some("" | "_bucket" | "_sum" | "_count")),
                    "{line}"
                );
                assert!(line.rsplit(' ').next().unwrap().parse::<f64>().is_ok(), "{line}");
            }
        }
    }
    for expected in [
        "wiber_role{role=\"leader\"} 1\n",
        "wiber_role{role=\"follower\"} 0\n",
        "wiber_commit_index 9\n",
        "wiber_log_damaged 1\n",
        "wiber_log_repairs_total 2\n",
        "wiber_log_scrubs_total 3\n",
        "wiber_log_scrubbed_bytes_total 4\n",
        "wiber_log_tail_in_doubt 0\n",
        "wiber_peer_rtt_seconds{peer=\"n2\"} 0.00025\n",
        "wiber_topic_high_watermark{topic=\"a\\\"b\\\\c\\nd\"} 3\n",
        "wiber_group_lag{topic=\"t\",group=\"g\"} 5\n",
        "wiber_group_dead_letters_total{topic=\"t\",group=\"g\"} 0\n",
        "wiber_publishes_total 7\n",
        "wiber_trace_rpcs_left_out_total 5\n",
    ] {
        assert!(text.contains(expected), "{expected} not in\n{text}");
    }
}
