use std::time::Duration;

use wiber_api::view::MAX_CLUSTER_EVENTS;
use wiber_protocol::{event::EventKind, status::PeerStatus};

use super::*;
use crate::cluster::GatewayAction;

fn builder() -> ViewBuilder {
    let spec = |id: &str| NodeSpec {
        id: id.into(),
        host: "127.0.0.1".into(),
        port: 9101,
    };
    let mut builder = ViewBuilder::new(&[spec("n1"), spec("n2")], 0);
    for node in 0..2 {
        builder.set_process_state(
            node,
            ProcessState::Running {
                pid: 9,
                by_gateway: true,
            },
        );
    }
    builder
}

fn status(role: Role, commit_index: u64) -> NodeStatus {
    NodeStatus {
        id: "n1".into(),
        role,
        term: 3,
        commit_index,
        record_count: commit_index,
        ..NodeStatus::default()
    }
}

fn event(epoch: i64, seq: u64) -> TraceEvent {
    TraceEvent {
        seq,
        epoch,
        lamport: seq,
        log_index: Some(seq),
        ..TraceEvent::new("n1", EventKind::Commit, 3)
    }
}

fn batch(events: Vec<TraceEvent>) -> TraceBatch {
    TraceBatch {
        events,
        ..TraceBatch::default()
    }
}

#[test]
fn positions_are_throttled_and_a_role_is_not() {
    let mut builder = builder();
    let start = Instant::now();
    let at = |ms: u64| start + Duration::from_millis(ms);
    builder.update_status(0, status(Role::Follower, 1), 0, at(0));
    assert!(builder.take_due(at(0), 0).is_some());
    assert_eq!(builder.next_frame_time(at(1)), at(1_000), "a heartbeat");

    builder.update_status(0, status(Role::Follower, 2), 0, at(10));
    assert_eq!(builder.next_frame_time(at(10)), at(100));
    assert!(builder.take_due(at(10), 0).is_none());
    builder.update_status(0, status(Role::Follower, 3), 0, at(20));
    let (_, _, change) = builder.take_due(at(100), 0).unwrap();
    assert_eq!(change.nodes.len(), 1, "the other node did not change");
    assert_eq!(
        change.nodes[0].status.as_ref().unwrap().commit_index,
        3,
        "only the newest status is sent"
    );

    builder.update_status(0, status(Role::Leader, 3), 0, at(110));
    assert_eq!(builder.next_frame_time(at(110)), at(110));
    assert_eq!(
        builder.take_due(at(110), 0).unwrap().2.nodes[0].live_role(),
        Some(Role::Leader)
    );
    builder.mark_disconnected(0);
    assert_eq!(builder.take_due(at(111), 0).unwrap().2.nodes[0].live_role(), None);
}

#[test]
fn the_sent_changes_reproduce_the_view() {
    let mut builder = builder();
    let now = Instant::now();
    let mut browser = builder.view().clone();
    for step in 0..50 {
        builder.update_status(step % 2, status(Role::Follower, step as u64), 7, now);
        builder.add_trace_batch(0, batch(vec![event(1, step as u64)]));
        builder.record_action(1, &GatewayAction::Started { pid: 4 }, 7);
        let now = now + Duration::from_millis(step as u64 * 30);
        if let Some((seq, at_ms, change)) = builder.take_due(now, 7) {
            browser.apply(seq, at_ms, change).unwrap();
        }
        assert_eq!(&browser, builder.view());
    }
    assert!(
        builder.take_due(now + Duration::from_mins(1), 9).is_some(),
        "a heartbeat is sent without any change"
    );
}

#[test]
fn repeated_trace_events_are_skipped_and_those_of_a_new_run_are_not() {
    let mut builder = builder();
    builder.add_trace_batch(0, batch(vec![event(1, 1), event(1, 2)]));
    builder.add_trace_batch(0, batch(vec![event(1, 1), event(1, 2), event(1, 5)]));
    builder.add_trace_batch(0, batch(vec![event(3, 1)]));
    // A later run with a lower `epoch`: the node's wall clock was set back before it restarted.
    builder.add_trace_batch(0, batch(vec![event(2, 1), event(2, 2)]));
    let (_, _, change) = builder.take_due(Instant::now(), 0).unwrap();
    let places: Vec<_> = change
        .trace
        .iter()
        .map(|event| (event.epoch, event.seq))
        .collect();
    assert_eq!(places, [(1, 1), (1, 2), (1, 5), (3, 1), (2, 1), (2, 2)]);
}

#[test]
fn waiting_events_are_limited_and_the_newest_are_kept() {
    let mut builder = builder();
    let many = MAX_TRACE_EVENTS as u64 + 10;
    builder.add_trace_batch(0, batch((1..=many).map(|seq| event(1, seq)).collect()));
    for _ in 0..MAX_CLUSTER_EVENTS + 10 {
        builder.record_action(0, &GatewayAction::Started { pid: 4 }, 0);
    }
    let (_, _, change) = builder.take_due(Instant::now(), 0).unwrap();
    assert_eq!((change.trace.len(), change.trace[0].seq), (MAX_TRACE_EVENTS, 11));
    assert_eq!(
        (change.cluster_events.len(), change.cluster_events[0].seq),
        (MAX_CLUSTER_EVENTS, 11)
    );
}

#[test]
fn an_event_has_its_cluster_time_and_not_the_time_of_the_nodes_clock() {
    let mut builder = builder();
    let won = TraceEvent {
        kind: EventKind::Role,
        detail: Some("leads term 3".into()),
        ts_us: 9_000_000,
        corrected_us: 4_000_000,
        ..event(1, 1)
    };
    builder.add_trace_batch(0, batch(vec![won]));
    let (_, _, change) = builder.take_due(Instant::now(), 0).unwrap();
    assert_eq!(change.cluster_events[0].at_ms, 4_000);
}

#[test]
fn an_outwon_clock_is_reported_at_once_for_its_own_node() {
    let mut builder = builder();
    let now = Instant::now();
    builder.update_status(0, status(Role::Leader, 1), 0, now);
    builder.take_due(now, 0);
    let mut outwon = status(Role::Leader, 1);
    outwon.clock.falsetickers = vec![wiber_protocol::status::Falseticker {
        id: "n2".into(),
        ..Default::default()
    }];
    builder.update_status(0, outwon, 0, now);
    let (_, _, change) = builder.take_due(now, 0).unwrap();
    assert_eq!(change.cluster_events[0].node.as_deref(), Some("n2"));
    assert!(change.cluster_events[0].alarm);
}

#[test]
fn a_node_whose_process_has_ended_is_not_live() {
    let mut builder = builder();
    builder.set_process_state(
        0,
        ProcessState::Exited {
            how: "exit status 1".into(),
            at_ms: 0,
            expected: false,
        },
    );
    builder.update_status(0, status(Role::Leader, 1), 0, Instant::now());
    builder.take_due(Instant::now(), 0);
    assert!(!builder.view().nodes[0].live);
}

#[test]
fn an_idle_leader_stays_live_in_a_later_term_unless_it_is_suspected() {
    for (suspicion, is_live) in [(0.0, true), (20.0, false)] {
        let (mut builder, start) = (builder(), Instant::now());
        builder.update_status(0, status(Role::Leader, 1), 0, start);
        builder.update_status(1, status(Role::Follower, 1), 0, start);
        let mut candidate = status(Role::Candidate, 1);
        candidate.term += 1;
        candidate.peers.push(PeerStatus {
            id: "n1".into(),
            connected: true,
            suspicion: Some(suspicion),
            ..PeerStatus::default()
        });
        builder.update_status(1, candidate, 900, start + Duration::from_millis(900));
        assert_eq!(builder.nodes[0].view.live, is_live);
    }
}
