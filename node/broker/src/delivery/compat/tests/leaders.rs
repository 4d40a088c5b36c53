//! Tests consumer groups after a change of leader. The new leader knows how often each record was delivered, but not to
//! which member.

use tokio::time::Instant;

use super::*;
use crate::delivery::compat::Coordinators;

/// Creates a group with one member and one record, which an earlier leader has already delivered `times` times.
fn group_with_earlier_deliveries(times: u32) -> (GroupFixture, MemberId) {
    let mut case = GroupFixture::with_records(1);
    for _ in 0..times {
        case.change(GroupAction::Deliver { offsets: vec![1..=1] });
    }
    let member = case.core.join(9);
    (case, member)
}

fn last_attempt() -> (DeliveredRecord, Option<DeliveryFailure>) {
    let delivered = DeliveredRecord {
        offset: 1,
        delivery: MAX_DELIVERIES,
    };
    (delivered, None)
}

#[test]
fn a_record_with_attempts_left_is_redelivered_at_once() {
    let (mut case, member) = group_with_earlier_deliveries(MAX_DELIVERIES - 1);
    assert_eq!(case.run_delivery_round()[&member], [(1, MAX_DELIVERIES)]);
}

/// Regression test: a new leader moved a record to the dead letters while a member was still working on it.
#[test]
fn a_record_in_its_last_attempt_can_be_acknowledged_until_the_timeout() {
    let (mut case, _) = group_with_earlier_deliveries(MAX_DELIVERIES);
    assert!(case.plan().is_empty());
    case.now = TIMEOUT.saturating_sub(Duration::from_millis(1));
    assert!(case.plan().is_empty());
    case.ack(1);
    case.now = TIMEOUT;
    assert!(case.plan().is_empty());
    assert_eq!(case.group().dead_letters(), 0);
}

#[test]
fn a_record_in_its_last_attempt_becomes_a_dead_letter_after_the_timeout() {
    let (mut case, _) = group_with_earlier_deliveries(MAX_DELIVERIES);
    assert!(case.plan().is_empty());
    assert_eq!(case.core.next_deadline(case.now), Some(TIMEOUT));
    case.now = TIMEOUT;
    assert_eq!(case.plan().dead_letters, [last_attempt()]);
    assert_eq!(case.core.next_deadline(case.now), None);
}

/// The timeout for an earlier leader's deliveries starts when this node becomes the leader, even if the coordinator is
/// created later.
#[test]
fn the_timeout_counts_from_the_start_of_leadership() {
    let (mut case, _) = group_with_earlier_deliveries(MAX_DELIVERIES);
    let remaining = Duration::from_millis(300);
    case.core = Coordinator::new(TIMEOUT.saturating_sub(remaining));
    assert!(case.plan().is_empty());
    assert_eq!(case.core.next_deadline(case.now), Some(remaining));
    case.core = Coordinator::new(TIMEOUT);
    assert_eq!(case.plan().dead_letters, [last_attempt()]);
}

/// Regression test: two leaders delivered the same record with the same attempt number.
#[test]
fn a_record_that_another_leader_delivered_is_not_delivered_with_the_same_attempt() {
    let mut case = GroupFixture::with_records(2);
    let a = case.core.join(9);
    let plan = case.plan();
    case.change(GroupAction::Deliver { offsets: vec![1..=1] });
    case.commit(&plan);
    let assignments = case.deliver(&plan);
    assert_eq!(
        assignments[&a],
        [DeliveredRecord {
            offset: 2,
            delivery: 1
        }]
    );
    assert_eq!(case.run_delivery_round()[&a], [(1, 3)]);
}

#[test]
fn the_time_of_leadership_starts_again_with_each_term() {
    let all = Coordinators::default();
    let begun = Instant::now();
    assert_eq!(all.time_as_leader(3), Duration::ZERO);
    let led = loop {
        let led = all.time_as_leader(3);
        if led > Duration::ZERO {
            break led;
        }
    };
    assert!(led <= begun.elapsed());
    assert_eq!(all.time_as_leader(4), Duration::ZERO);
}
