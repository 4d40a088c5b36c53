//! Tests a group's event history, and its report of which member holds which records.

use wiber_protocol::group_report::{GroupEventKind as Kind, OffsetRange};

use super::*;

#[test]
fn the_next_coordinator_tells_who_took_over_from_the_last_member() {
    let mut case = GroupFixture::with_records(3);
    let lost = case.core.join(3);
    case.run_delivery_round();
    case.ack(1);
    assert_eq!(case.core.held_by(lost, case.group()), [2, 3]);
    case.core.leave(lost);
    case.core.history = std::mem::take(&mut case.core).into_history();
    case.core.join(3);
    case.run_delivery_round();
    let [event] = &case.core.history.events.0[..] else {
        panic!("expected one event")
    };
    assert_eq!(
        (event.kind, event.from, event.member),
        (Kind::TookOver, Some(1), Some(2))
    );
    assert_eq!(event.offsets, [OffsetRange { first: 2, last: 3 }]);
}

#[test]
fn an_acknowledged_record_does_not_time_out() {
    let mut case = GroupFixture::with_records(2);
    case.core.join(2);
    case.run_delivery_round();
    case.ack(1);
    case.now += TIMEOUT;
    case.run_delivery_round();
    let events: Vec<_> = case
        .core
        .history
        .events
        .0
        .iter()
        .map(|event| (event.kind, event.count))
        .collect();
    assert_eq!(events, [(Kind::TimedOut, 1), (Kind::Redelivered, 1)]);
}

#[test]
fn a_flood_of_timeouts_is_bounded_and_keeps_a_lost_member() {
    let mut history = Coordinator::default().history;
    history.record_member_event(Duration::ZERO, Kind::Left, 1, None, &[1]);
    for step in 0..10_000 {
        history.record_event(
            Duration::from_millis(step * 10),
            Kind::TimedOut,
            Some(2),
            None,
            step * 2,
        );
    }
    assert_eq!(
        (history.events.0.len(), history.events.0[0].kind),
        (25, Kind::Left)
    );
    assert_eq!(
        (history.events.0[1].count, history.events.0[1].offsets.len()),
        (200, 8)
    );
}
