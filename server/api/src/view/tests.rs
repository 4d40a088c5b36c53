use wiber_protocol::event::{EventKind, Leg, RpcMessage};

use super::*;

fn event(seq: u64, kind: RpcKind) -> TraceEvent {
    TraceEvent {
        seq,
        lamport: seq,
        rpc: Some(RpcMessage {
            kind,
            id: format!("{seq:016x}"),
            leg: Leg::Request,
        }),
        ..TraceEvent::new("n1", EventKind::Send, 1)
    }
}

#[test]
fn repeated_requests_do_not_displace_other_trace_events() {
    let mut view = ClusterView::default();
    let mut trace = vec![event(1, RpcKind::Append)];
    trace.extend((2..3_000).map(|seq| event(seq, RpcKind::Heartbeat)));
    trace.extend((3_000..5_000).map(|seq| event(seq, RpcKind::Join)));
    trace.push(event(5_000, RpcKind::Vote));
    view.apply(
        1,
        0,
        Change {
            trace,
            ..Change::default()
        },
    )
    .unwrap();
    let seqs: Vec<u64> = view.trace.iter().map(|event| event.seq).collect();
    assert_eq!(seqs.len(), MAX_REPEATED_TRACE_EVENTS + 2);
    assert_eq!(
        (seqs[0], seqs[1], seqs[MAX_REPEATED_TRACE_EVENTS + 1]),
        (1, 5_000 - MAX_REPEATED_TRACE_EVENTS as u64, 5_000)
    );
}

#[test]
fn the_oldest_events_are_dropped_at_the_bound() {
    let mut view = ClusterView::default();
    let trace: Vec<TraceEvent> = (1..=3_000).map(|seq| event(seq, RpcKind::Append)).collect();
    view.apply(
        1,
        0,
        Change {
            trace,
            ..Change::default()
        },
    )
    .unwrap();
    assert_eq!(view.trace.len(), MAX_TRACE_EVENTS);
    assert_eq!(view.trace.front().unwrap().seq, 1_001);
}

#[test]
fn a_node_with_many_events_does_not_displace_those_of_others() {
    let mut view = ClusterView::default();
    let events = |node: &str, count: u64| {
        (1..=count)
            .map(move |seq| TraceEvent {
                node: node.into(),
                ..event(seq, RpcKind::Append)
            })
            .collect::<Vec<_>>()
    };
    let trace = [events("n2", 300), events("n1", 4_000), events("n3", 4_000)].concat();
    view.apply(
        1,
        0,
        Change {
            trace,
            ..Change::default()
        },
    )
    .unwrap();
    let kept = |node: &str| -> Vec<u64> {
        view.trace
            .iter()
            .filter(|event| event.node == node)
            .map(|event| event.seq)
            .collect()
    };
    assert_eq!(kept("n2").len(), 300);
    assert_eq!((kept("n1").len(), kept("n3").len()), (850, 850));
    assert_eq!((kept("n1")[0], *kept("n1").last().unwrap()), (3_151, 4_000));
}

#[test]
fn reads_do_not_displace_a_message() {
    let mut view = ClusterView::default();
    view.trace.push_back(event(1, RpcKind::Append));
    view.trace
        .extend((2..3_000).map(|seq| event(seq, RpcKind::ReadIndex)));
    view.keep_newest_trace(MAX_TRACE_EVENTS, MAX_REPEATED_TRACE_EVENTS);
    assert_eq!(
        (view.trace[0].seq, view.trace.len()),
        (1, MAX_REPEATED_TRACE_EVENTS + 1)
    );
}
