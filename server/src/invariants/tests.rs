//! Tests that each invariant check fails on contradictory reports, and never fails on reports that a correct cluster
//! can produce.

use wiber_api::invariants::Invariant::{CommitNeverBack, EqualLogs, GaplessOffsets, OnMajority, OneLeader};
use wiber_protocol::{
    ids::RaftId,
    status::{Audit, EntryMark, MemberStatus, PeerStatus, TopicStatus},
};

use super::*;

/// Returns a report of `node` with `index` committed entries. Each entry holds one record. n1 is the leader in term 1.
fn status_at(node: u64, index: u64) -> NodeStatus {
    let member = |id| MemberStatus {
        id: format!("n{id}"),
        raft_id: RaftId(id),
        voter: true,
        ..MemberStatus::default()
    };
    let peer = |id| PeerStatus {
        raft_id: RaftId(id),
        match_index: Some(index),
        ..PeerStatus::default()
    };
    let mark = |index| EntryMark {
        index,
        term: 1,
        checksum: Some(7),
        ..EntryMark::default()
    };
    NodeStatus {
        id: format!("n{node}"),
        raft_id: RaftId(node),
        cluster_id: Some(ClusterId(1)),
        role: if node == 1 { Role::Leader } else { Role::Follower },
        term: 1,
        last_log_index: index,
        flushed_index: index,
        commit_index: index,
        applied_index: index,
        record_count: index,
        tail: (1..=index).map(mark).collect(),
        members: (1..=3).map(member).collect(),
        peers: (1..=3).filter(|id| *id != node).map(peer).collect(),
        topics: vec![TopicStatus {
            name: "t".into(),
            high_watermark: index,
            ..TopicStatus::default()
        }],
        audit: Some(Audit {
            commit_index: index,
            voters_settled: true,
            applied_term: 1,
        }),
        ..NodeStatus::default()
    }
}

fn modified(mut status: NodeStatus, change: impl FnOnce(&mut NodeStatus)) -> NodeStatus {
    change(&mut status);
    status
}

fn feed(checker: &mut Checker, reports: &[NodeStatus]) -> Vec<String> {
    let check = |status: &NodeStatus| checker.check_status(status.raft_id.0.try_into().unwrap(), status, 0);
    reports.iter().flat_map(check).collect()
}

/// Returns a checker that has seen all nodes at entry 5.
fn running_checker() -> Checker {
    let mut checker = Checker::default();
    feed(&mut checker, &[1, 2, 3, 1, 2, 3].map(|node| status_at(node, 5)));
    checker
}

#[track_caller]
fn check_violations(reports: &[NodeStatus], expected: &[Invariant]) {
    let mut checker = running_checker();
    let alarms = feed(&mut checker, reports);
    let red = checker
        .report()
        .lights
        .into_iter()
        .filter(|light| light.violation.is_some());
    assert_eq!(
        red.map(|light| light.invariant).collect::<Vec<_>>(),
        expected,
        "{alarms:?}"
    );
    assert_eq!(alarms.len(), expected.len());
}

fn as_leader_of(status: NodeStatus, term: u64) -> NodeStatus {
    NodeStatus {
        role: Role::Leader,
        term,
        ..status
    }
}

#[test]
fn only_what_was_compared_is_counted() {
    let counts = |checker: &Checker| {
        checker
            .report()
            .lights
            .iter()
            .map(|light| light.checks)
            .collect::<Vec<_>>()
    };
    assert_eq!(counts(&Checker::default()), [0; 5]);
    let mut checker = running_checker();
    feed(&mut checker, &[status_at(1, 8)]);
    assert_eq!(counts(&checker), [3, 10, 1, 0, 3]);
    feed(&mut checker, &[status_at(2, 8)]);
    assert_eq!(counts(&checker), [3, 13, 2, 1, 6]);
}

#[test]
fn two_leaders_contradict_each_other_only_in_one_term() {
    check_violations(
        &[as_leader_of(status_at(2, 5), 1), as_leader_of(status_at(2, 5), 1)],
        &[OneLeader],
    );
    check_violations(&[as_leader_of(status_at(2, 5), 2), status_at(1, 5)], &[]);
}

#[test]
fn a_role_event_reveals_a_second_leader() {
    let json = r#"{"node":"n2","seq":1,"epoch":1,"lamport":1,"ts_us":1,"corrected_us":1,"kind":"role","term":1,"detail":"leads term 1"}"#;
    let (mut checker, event) = (running_checker(), serde_json::from_str(json).unwrap());
    assert!(running_checker().check_event(2, &event).is_some());
    checker.on_disconnect(2);
    assert_eq!(checker.check_event(2, &event), None);
}

#[test]
fn only_committed_entries_must_be_equal() {
    check_violations(
        &[modified(status_at(2, 5), |s| s.tail[2].checksum = Some(8))],
        &[EqualLogs],
    );
    let stale = EntryMark {
        index: 6,
        ..EntryMark::default()
    };
    let uncommitted = modified(status_at(2, 5), |s| s.tail.push(stale));
    let after_snapshot = modified(status_at(2, 9), |s| (s.tail, s.flushed_index) = (vec![stale], 6));
    let older_version = modified(status_at(3, 9), |s| (s.audit, s.tail[0].checksum) = (None, None));
    check_violations(
        &[status_at(1, 9), uncommitted, after_snapshot, older_version],
        &[],
    );
}

#[test]
fn the_commit_index_may_fall_only_with_a_restart() {
    check_violations(&[status_at(2, 4)], &[CommitNeverBack]);
    check_violations(&[modified(status_at(2, 4), |s| s.pid = 2)], &[]);
    let mut checker = running_checker();
    checker.on_disconnect(2);
    assert!(feed(&mut checker, &[status_at(2, 4), status_at(2, 3)]).is_empty());
}

#[test]
fn a_commit_needs_a_majority_of_disks() {
    let unflushed = |node| modified(status_at(node, 9), |s| s.flushed_index = 5);
    let alone = modified(status_at(1, 9), |s| s.peers = status_at(1, 5).peers);
    check_violations(std::slice::from_ref(&alone), &[OnMajority]);
    check_violations(&[status_at(1, 9), unflushed(2), unflushed(3)], &[OnMajority]);
    check_violations(
        &[status_at(1, 9), as_leader_of(status_at(2, 5), 2)],
        &[OnMajority],
    );
    // None of these counts as a violation: a slow disk, outdated reports, or new voters.
    check_violations(&[unflushed(1), status_at(2, 9), status_at(3, 9)], &[]);
    check_violations(&[status_at(1, 9), status_at(2, 5), status_at(3, 6)], &[]);
    check_violations(
        &[modified(alone, |s| {
            s.audit.as_mut().unwrap().voters_settled = false;
        })],
        &[],
    );
}

#[test]
fn skipped_offsets_are_gaps_and_deleted_ones_are_not() {
    let ends_at = |status, offset| modified(status, |s| s.topics[0].high_watermark = offset);
    check_violations(&[ends_at(status_at(2, 6), 7)], &[GaplessOffsets]);
    check_violations(&[status_at(1, 7), ends_at(status_at(2, 7), 6)], &[GaplessOffsets]);
    let purged = modified(status_at(2, 6), |s| s.topics[0].log_start_offset = 7);
    let deleted = modified(status_at(2, 7), |s| s.topics.clear());
    check_violations(
        &[purged, deleted, status_at(2, 8), ends_at(status_at(2, 9), 1)],
        &[],
    );
}

#[test]
fn a_new_cluster_starts_without_the_facts_of_the_old_one() {
    let new = |status| {
        modified(status, |s| {
            (s.cluster_id, s.tail[0].checksum) = (Some(ClusterId(2)), Some(9));
        })
    };
    check_violations(
        &[
            new(as_leader_of(status_at(2, 1), 1)),
            status_at(1, 6),
            new(status_at(3, 1)),
        ],
        &[],
    );
    let mut checker = running_checker();
    assert_eq!(feed(&mut checker, &[status_at(2, 4)]).len(), 1);
    feed(&mut checker, &[1, 2, 3].map(|node| new(status_at(node, 1))));
    assert!(
        checker
            .report()
            .lights
            .iter()
            .all(|light| light.violation.is_none())
    );
}

#[tokio::test]
async fn a_violation_becomes_an_alarm_in_the_view() {
    let yaml = b"nodes:\n  - { id: n1, host: 127.0.0.1, port: 9101 }\n";
    let config = wiber_protocol::config::ConfigFile::parse_bytes(yaml, "cluster.yaml").unwrap();
    let cluster = crate::cluster::Cluster::new(&config.cluster());
    for index in [5, 5, 4] {
        cluster.update_status(0, status_at(1, index));
    }
    let is_listed = || {
        cluster
            .view()
            .cluster_events
            .iter()
            .any(|event| event.alarm && event.text.contains("fell from 5 to 4"))
    };
    let listed = async {
        while !is_listed() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), listed)
        .await
        .unwrap();
}
