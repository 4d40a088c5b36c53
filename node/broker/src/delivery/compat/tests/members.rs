//! Tests how a group's records are distributed to its members, and how they are redelivered.

use wiber_state::GROUP_WINDOW;

use super::*;
use crate::delivery::compat::MemberLimits;

#[test]
fn members_take_turns_and_hold_at_most_their_limit() {
    let mut case = GroupFixture::with_records(9);
    let (a, b) = (case.core.join(2), case.core.join(3));
    let assignments = case.run_delivery_round();
    assert_eq!(assignments[&a], [(1, 1), (3, 1)]);
    assert_eq!(assignments[&b], [(2, 1), (4, 1), (5, 1)]);
    assert!(
        case.run_delivery_round().is_empty(),
        "all members are at their limit"
    );
    case.ack(3);
    assert_eq!(case.run_delivery_round(), BTreeMap::from([(a, vec![(6, 1)])]));
}

#[test]
fn the_next_record_is_planned_before_the_acknowledgement_is_committed() {
    let mut case = GroupFixture::with_records(9);
    let a = case.core.join(1);
    assert_eq!(case.run_delivery_round()[&a], [(1, 1)]);
    case.expect_ack(1..=2);
    assert!(
        case.plan().is_empty(),
        "the state will refuse this acknowledgement"
    );
    case.expect_ack(1..=1);
    let plan = case.plan();
    assert_eq!(plan.uncounted_ranges(), [2..=2]);
    assert!(
        case.plan().is_empty(),
        "a refused acknowledgement must free no place later"
    );
    case.ack(1);
    case.commit(&plan);
    assert_eq!(case.deliver(&plan)[&a].len(), 1);
    assert!(
        case.run_delivery_round().is_empty(),
        "the member is at its limit again"
    );
    assert_eq!(case.core.held_count(a), 1);
}

#[test]
fn a_last_attempt_waits_for_the_commit_of_the_acknowledgement() {
    let mut case = GroupFixture::with_records(2);
    let settings = GroupSettings {
        ack_timeout_ms: 1_000,
        max_deliveries: 1,
    };
    case.change(GroupAction::Configure { settings });
    let a = case.core.join(1);
    assert_eq!(case.run_delivery_round()[&a], [(1, 1)]);
    case.expect_ack(1..=1);
    assert!(case.plan().is_empty());
    case.ack(1);
    assert_eq!(case.run_delivery_round()[&a], [(2, 1)]);
}

#[test]
fn a_record_that_was_never_sent_keeps_its_attempt_unless_it_times_out() {
    let mut case = GroupFixture::with_records(1);
    for leaves_before_commit in [true, false, true, false] {
        let member = case.core.join(1);
        let plan = case.plan();
        if leaves_before_commit {
            case.core.leave(member);
        }
        case.commit(&plan);
        case.assign(&plan);
        case.core.leave(member);
    }
    assert_eq!(case.group().deliveries(1), 1);
    let slow = case.core.join(1);
    let plan = case.plan();
    case.commit(&plan);
    assert_eq!(case.assign(&plan)[&slow][0].delivery, 1);
    case.now += TIMEOUT;
    assert_eq!(case.run_delivery_round()[&slow], [(1, 2)]);
}

#[test]
fn a_late_nack_does_not_return_the_next_delivery_before_it_is_sent() {
    let mut case = GroupFixture::with_records(1);
    let member = case.core.join(1);
    assert_eq!(case.run_delivery_round()[&member], [(1, 1)]);
    case.now += TIMEOUT;
    let plan = case.plan();
    case.commit(&plan);
    assert_eq!(case.assign(&plan)[&member][0].delivery, 2);
    assert!(!case.core.nack(member, 1));
    assert!(
        case.run_delivery_round().is_empty(),
        "the second delivery would be sent twice"
    );
}

#[test]
fn a_record_that_times_out_is_redelivered_to_another_member() {
    let mut case = GroupFixture::with_records(1);
    let a = case.core.join(9);
    assert_eq!(case.run_delivery_round()[&a], [(1, 1)]);
    let b = case.core.join(9);
    case.now += Duration::from_millis(999);
    assert_eq!(case.core.next_deadline(case.now), Some(TIMEOUT));
    assert!(case.run_delivery_round().is_empty());
    case.now = TIMEOUT;
    assert_eq!(case.run_delivery_round(), BTreeMap::from([(b, vec![(1, 2)])]));
    // The first member's acknowledgement comes after the timeout, but still counts.
    case.ack(1);
    assert!(case.plan().is_empty());
    assert_eq!(case.core.next_deadline(case.now), None);
}

#[test]
fn a_nacked_record_is_redelivered_to_the_only_member() {
    let mut case = GroupFixture::with_records(1);
    let a = case.core.join(9);
    assert!(!case.core.nack(a, 1), "the member holds no record yet");
    case.run_delivery_round();
    assert!(!case.core.nack(a + 1, 1), "another member holds the record");
    assert!(case.core.nack(a, 1));
    assert!(
        !case.core.nack(a, 1),
        "the member has already returned the record"
    );
    assert_eq!(case.run_delivery_round(), BTreeMap::from([(a, vec![(1, 2)])]));
}

#[test]
fn the_records_of_a_member_that_leaves_are_redelivered_to_the_others() {
    let mut case = GroupFixture::with_records(4);
    let (a, b) = (case.core.join(9), case.core.join(9));
    case.run_delivery_round();
    case.core.leave(a);
    assert_eq!(
        case.run_delivery_round(),
        BTreeMap::from([(b, vec![(1, 2), (3, 2)])])
    );
}

#[test]
fn a_record_that_is_acknowledged_before_the_plan_is_committed_is_not_redelivered() {
    let mut case = GroupFixture::with_records(1);
    let a = case.core.join(9);
    case.run_delivery_round();
    case.core.nack(a, 1);
    let plan = case.plan();
    case.ack(1);
    case.commit(&plan);
    assert!(case.deliver(&plan).is_empty());
}

#[test]
fn a_seek_releases_all_held_records() {
    let mut case = GroupFixture::with_records(5);
    let a = case.core.join(9);
    case.run_delivery_round();
    case.change(GroupAction::Seek { next_offset: 4 });
    assert_eq!(
        case.run_delivery_round(),
        BTreeMap::from([(a, vec![(4, 1), (5, 1)])])
    );
    case.change(GroupAction::Seek { next_offset: 1 });
    assert_eq!(case.run_delivery_round()[&a].len(), 5);
}

#[test]
fn a_member_receives_at_most_its_total_limit_whatever_it_acknowledges_or_returns() {
    let mut case = GroupFixture::with_records(9);
    let few = MemberLimits {
        max_in_flight: 2,
        limit: 3,
    };
    let a = case.core.join(few);
    assert_eq!(case.run_delivery_round()[&a].len(), 2);
    case.ack(1);
    assert_eq!(case.run_delivery_round()[&a].len(), 1);
    case.ack(2);
    assert!(case.core.nack(a, 3));
    assert!(case.plan().is_empty());
    let b = case.core.join(9);
    assert_eq!(case.run_delivery_round()[&b].len(), 7);
}

#[test]
fn deleted_records_are_skipped_unless_a_member_holds_them() {
    let mut case = GroupFixture::with_records(20);
    let a = case.core.join(2);
    case.run_delivery_round();
    case.log_start_offset = 11;
    case.expect_ack(1..=2);
    assert!(case.plan().is_empty(), "1 and 2 may still be acknowledged");
    case.ack(1);
    case.ack(2);
    let plan = case.plan();
    assert_eq!(plan.skip, Some((3, 10)));
    assert_eq!(plan.uncounted_ranges(), [11..=12]);
    case.commit(&plan);
    assert_eq!(case.group().next_offset(), 11);
    assert_eq!(case.deliver(&plan)[&a].len(), 2);
}

#[test]
fn at_the_end_of_the_window_deliveries_wait_for_the_oldest_record() {
    let mut case = GroupFixture::with_records(3_000);
    let a = case.core.join(9_000);
    assert_eq!(case.run_delivery_round()[&a].len() as u64, GROUP_WINDOW);
    for offset in 2..=GROUP_WINDOW {
        case.ack(offset);
    }
    assert!(case.run_delivery_round().is_empty());
    case.ack(1);
    assert_eq!(case.run_delivery_round()[&a].len() as u64, GROUP_WINDOW);
}
