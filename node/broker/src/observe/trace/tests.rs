//! Tests which trace events a subscriber receives, and that it learns how many it missed.

use std::{path::Path, time::Duration};

use wiber_folder::atomic_file::OsFiles;
use wiber_protocol::event::{Leg, TraceBatch};

use super::*;
use crate::clock::{Clock, ManualClock};

fn trace() -> (tempfile::TempDir, Arc<ManualClock>, Trace) {
    let folder = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::new(1_000));
    let lamport = Arc::new(Lamport::open(&folder.path().join(Path::new("lamport")), OsFiles).unwrap());
    let trace = Trace::new(
        "n1".into(),
        17,
        ClusterClock::standalone(Arc::clone(&clock) as Arc<dyn Clock>),
        lamport,
        u64::MAX,
    );
    (folder, clock, trace)
}

fn record(trace: &Trace, count: u64) {
    for n in 0..count {
        trace.record_local_event(EventKind::Append, 2, |event| event.log_index = Some(n));
    }
}

/// Reads batches until there are `count` events.
async fn read(subscription: &mut TraceSubscription, count: usize) -> TraceBatch {
    let mut all = TraceBatch::default();
    while all.events.len() < count {
        let batch = subscription.next_batch().await;
        assert!(!batch.events.is_empty());
        all.events.extend(batch.events);
        (all.rpcs_left_out, all.lagged) = (batch.rpcs_left_out, batch.lagged);
    }
    all
}

#[tokio::test]
async fn an_event_contains_its_node_its_time_and_its_details() {
    let (_folder, clock, trace) = trace();
    let rpc = RpcMessage {
        kind: RpcKind::Vote,
        id: "00000000000000ff".into(),
        leg: Leg::Request,
    };
    trace.record_local_event(EventKind::Role, 3, |event| {
        event.detail = Some("candidate".into());
    });
    clock.advance_us(5);
    trace.record_rpc_event(EventKind::Send, 40, "n2", rpc.clone(), 3, |event| {
        event.records = Some(1);
    });
    let events = read(&mut trace.subscribe(), 2).await.events;
    let (role, send) = (&events[0], &events[1]);
    assert_eq!(
        (role.node.as_str(), role.epoch, role.seq, role.lamport, role.ts_us),
        ("n1", 17, 1, 1, 1_000)
    );
    assert_eq!(
        (role.kind, role.term, role.detail.as_deref()),
        (EventKind::Role, 3, Some("candidate"))
    );
    assert_eq!(
        (send.seq, send.lamport, send.ts_us, send.records),
        (2, 40, 1_005, Some(1))
    );
    assert_eq!(
        (send.peer.as_deref(), send.rpc.as_ref()),
        (Some("n2"), Some(&rpc))
    );
}

#[tokio::test]
async fn a_subscriber_gets_the_ring_and_then_every_event_once() {
    let (_folder, _, trace) = trace();
    record(&trace, 1_000);
    let writer = std::thread::spawn({
        let trace = trace.clone();
        move || record(&trace, 1_000)
    });
    let mut subscription = trace.subscribe();
    let batch = read(&mut subscription, 2_000).await;
    writer.join().unwrap();
    let seqs: Vec<u64> = batch.events.iter().map(|event| event.seq).collect();
    assert_eq!(seqs, (1..=2_000).collect::<Vec<_>>());
    assert_eq!(batch.lagged, 0);
}

#[tokio::test]
async fn the_ring_keeps_the_newest_events() {
    let (_folder, _, trace) = trace();
    record(&trace, RING_EVENTS as u64 + 10);
    let events = read(&mut trace.subscribe(), RING_EVENTS).await.events;
    assert_eq!((events.len(), events[0].seq), (RING_EVENTS, 11));
}

#[tokio::test]
async fn a_slow_subscriber_is_told_how_many_events_it_lost() {
    let (_folder, _, trace) = trace();
    let mut subscription = trace.subscribe();
    record(&trace, RING_EVENTS as u64 + 100);
    let batch = read(&mut subscription, RING_EVENTS).await;
    assert_eq!((batch.lagged, batch.events[0].seq), (100, 101));
}

#[tokio::test]
async fn a_cancelled_read_loses_no_event() {
    let (_folder, _, trace) = trace();
    let mut subscription = trace.subscribe();
    record(&trace, 1);
    // `next_batch` receives one event and waits for more. The timeout cancels it during that wait.
    let cancelled = tokio::time::timeout(Duration::from_millis(1), subscription.next_batch()).await;
    assert!(cancelled.is_err());
    record(&trace, 1);
    assert_eq!(read(&mut subscription, 2).await.events.len(), 2);
}

#[tokio::test]
async fn events_that_sampling_omits_are_counted() {
    let (_folder, _, trace) = trace();
    let sampled = (0..1_000).filter(|_| trace.sample_rpc(RpcKind::Append)).count() as u64;
    assert!((1..1_000).contains(&sampled));
    let allowed = (0..1_000)
        .filter(|_| trace.allow_local_event(EventKind::Apply))
        .count() as u64;
    record(&trace, 1);
    let batch = read(&mut trace.subscribe(), 1).await;
    assert_eq!(batch.rpcs_left_out, 1_000 - sampled);
    assert_eq!(batch.events[0].seq, (1_000 - sampled) + (1_000 - allowed) + 1);
}

#[test]
fn rpc_ids_wrap_around_after_the_largest() {
    let (_folder, _, trace) = trace();
    assert_eq!(
        (trace.next_rpc_id(), trace.next_rpc_id(), trace.next_rpc_id()),
        (u64::MAX, 0, 1)
    );
}

#[tokio::test]
async fn a_followed_entry_is_traced_when_the_permits_are_used_up() {
    let (_folder, _, trace) = trace();
    while trace.allow_local_event(EventKind::Flush) {}
    trace.follow_entry(9);
    trace.follow_entry(5);
    for entries in [1..=3, 4..=6, 7..=9] {
        trace.record_entries_event(EventKind::Flush, 0, entries, |_| {});
    }
    let events = read(&mut trace.subscribe(), 1).await.events;
    assert_eq!(
        (events.len(), events[0].first_index, events[0].log_index),
        (1, Some(4), Some(6))
    );
}
