//! Tests which failures use up one of a record's delivery attempts.

use super::*;

#[test]
fn waiting_in_a_buffer_costs_no_attempt_but_a_hung_job_times_out() {
    let mut case = GroupFixture::new("------", |_| {});
    case.join(1, 64);
    for (offset, verdict) in [
        (1, Verdict::Ack),
        (2, Verdict::Extend),
        (2, REJECT),
        (3, Verdict::Ack),
        (5, Verdict::Ack),
    ] {
        case.wait(TIMEOUT_MS - 1);
        case.answer(offset, verdict);
    }
    assert_eq!(case.held_records(1), [(4, 1), (6, 1)]);
    case.wait(1);
    assert_eq!(case.held_records(1), [(6, 1), (4, 2)]);
}

/// Processes the records of the member `token` until it reaches the record at the offset `poison`. Returns the highest
/// attempt number among the healthy records.
fn work_until(case: &mut GroupFixture, token: u64, poison: u64) -> u64 {
    let mut highest = 0;
    while let Some(&(offset, attempt)) = case
        .held_records(token)
        .first()
        .filter(|(offset, _)| *offset != poison)
    {
        highest = attempt.max(highest);
        case.answer(offset, Verdict::Ack);
    }
    highest
}

#[test]
fn a_crashing_job_costs_its_neighbours_at_most_two_attempts() {
    for (poison, max_deliveries) in [(1, 5), (7, 5), (1, 3)] {
        let mut case = GroupFixture::new(&"-".repeat(20), |changes| {
            changes.max_deliveries = Some(max_deliveries);
        });
        let mut dead = Vec::new();
        for token in 0..6 {
            case.join(token, 8);
            assert!(work_until(&mut case, token, poison) <= 3);
            case.crash(token);
            dead.extend(case.write_dead_letters());
        }
        assert_eq!(
            (dead, case.group().pending_count(), case.group().next_offset()),
            (vec![poison], 0, 21)
        );
    }
}

#[test]
fn a_job_that_crashes_or_hangs_a_puller_takes_no_neighbour_with_it() {
    for max_deliveries in [5, 4] {
        let mut case = GroupFixture::new("------", |changes| changes.max_deliveries = Some(max_deliveries));
        let mut dead = Vec::new();
        for token in 0..12 {
            case.apply_action(WorkAction::Pull { token, max: 6 });
            work_until(&mut case, token, 1);
            case.wait(TIMEOUT_MS);
            dead.extend(case.write_dead_letters());
        }
        assert_eq!((dead, case.group().pending_count()), (vec![1], 0));
    }
}

#[test]
fn a_frozen_member_spends_no_attempts_that_another_one_could_use() {
    let mut case = GroupFixture::new("----", |_| {});
    case.join(1, 3);
    case.join(2, 1);
    for _ in 0..12 {
        case.wait(TIMEOUT_MS - 1);
        case.answer(4, Verdict::Extend);
    }
    assert_eq!(work_until(&mut case, 2, 0), 2);
    assert_eq!(case.group().pending_count(), 0);
}

#[test]
fn a_timeout_ends_the_isolation_and_a_lost_node_starts_none() {
    let mut case = GroupFixture::new("---", |changes| changes.max_deliveries = Some(20));
    for token in 0..3 {
        case.join(token, 3);
        case.apply_action(WorkAction::Leave {
            token,
            parting: Parting::Dismissed { sent: u64::MAX },
        });
    }
    for token in 3..5 {
        case.join(token, 3);
        assert_eq!(case.held_records(token).len(), 3);
        case.crash(token);
    }
    case.join(5, 3);
    assert_eq!(case.held_records(5).len(), 1);
    case.wait(TIMEOUT_MS);
    assert_eq!(case.held_records(5).len(), 3);
}

#[test]
fn a_record_that_was_never_sent_keeps_its_attempt() {
    let mut case = GroupFixture::new("--", |_| {});
    case.join(1, 2);
    case.apply_action(WorkAction::Leave {
        token: 1,
        parting: Parting::Left { sent: 1 },
    });
    case.join(2, 2);
    assert_eq!(case.held_records(2), [(1, 2), (2, 1)]);
}

#[test]
fn a_detached_worker_keeps_what_it_was_sent_until_the_deadline() {
    let mut case = GroupFixture::in_format_4("--", |_| {});
    case.join(1, 2);
    case.apply_action(WorkAction::Leave {
        token: 1,
        parting: Parting::Detached { sent: 1 },
    });
    case.join(2, 2);
    case.wait(TIMEOUT_MS - 1);
    assert_eq!(
        (case.held_records(1), case.held_records(2)),
        (vec![(1, 1)], vec![(2, 1)])
    );
    case.answer(2, Verdict::Ack);
    case.wait(1);
    assert_eq!(case.held_records(2), [(1, 2)]);
}

#[test]
fn a_full_disk_does_not_cost_a_job_its_last_attempt() {
    let mut case = GroupFixture::in_format_4("-", |changes| changes.max_deliveries = Some(1));
    case.join(1, 1);
    case.apply_action(WorkAction::Leave {
        token: 1,
        parting: Parting::Excused,
    });
    case.wait(TIMEOUT_MS);
    case.join(2, 1);
    assert_eq!(case.held_records(2), [(1, 1)]);
}

#[test]
fn a_nack_waits_for_its_delay_or_else_for_the_backoff() {
    let mut case = GroupFixture::new("-", |changes| changes.backoff_ms = Some(vec![10, 5_000]));
    case.join(1, 1);
    for (attempt, (delay_ms, waits_ms)) in (2..).zip([(None, 10), (None, 5_000), (Some(7), 7), (None, 5_000)])
    {
        case.answer(
            1,
            Verdict::Nack {
                delay_ms,
                error: None,
            },
        );
        case.wait(waits_ms - 1);
        assert_eq!(case.held_records(1), []);
        case.wait(1);
        assert_eq!(case.held_records(1), [(1, attempt)]);
    }
    case.answer(1, NACK);
    assert_eq!(case.write_dead_letters(), [1]);
}

#[test]
fn one_stuck_record_stops_no_other() {
    let mut case = GroupFixture::new(&"-".repeat(3_001), |_| {});
    case.join(1, 101);
    for first in (2..3_001).step_by(100) {
        case.apply_legacy_action(GroupAction::Ack {
            offsets: vec![first..=first + 99],
        });
    }
    assert_eq!(
        (case.held_records(1), case.group().next_offset()),
        (vec![(1, 1)], 3_002)
    );
}

#[test]
fn a_member_that_was_late_once_works_through_its_old_receipts_and_catches_up() {
    let mut case = GroupFixture::new("--------", |_| {});
    case.join(1, 64);
    let old: Vec<_> = (1..=8).map(|offset| case.receipt(offset)).collect();
    case.wait(TIMEOUT_MS);
    for receipt in old {
        case.wait(TIMEOUT_MS / 2);
        assert_eq!(
            case.apply_action(WorkAction::Answer {
                receipt,
                verdict: Verdict::Ack
            }),
            expired(Expiry::Redelivered)
        );
    }
    assert_eq!(work_until(&mut case, 1, 0), 2);
}

#[test]
fn a_worker_that_extends_keeps_its_running_job_when_its_node_is_lost() {
    let mut case = GroupFixture::new("--", |_| {});
    case.apply_action(WorkAction::Join(Joiner {
        token: 1,
        max_in_flight: 2,
        limit: u64::MAX,
        extends: true,
        address: None,
    }));
    case.join(2, 2);
    case.apply_action(WorkAction::Leave {
        token: 1,
        parting: Parting::Dismissed { sent: u64::MAX },
    });
    case.wait(TIMEOUT_MS - 1);
    case.answer(1, Verdict::Extend);
    case.wait(1);
    assert_eq!(case.held_records(2), [(2, 2)]);
}

#[test]
fn a_sole_member_that_hangs_does_not_empty_its_queue() {
    let mut case = GroupFixture::new(&"-".repeat(60), |_| {});
    case.join(1, 4);
    let mut dead = 0;
    for _ in 0..400 {
        case.wait(TIMEOUT_MS);
        dead += case.write_dead_letters().len();
    }
    assert!((4..=8).contains(&dead), "{dead} dead letters");
    case.publish_keys("-");
    work_until(&mut case, 1, 0);
    assert_eq!(
        (case.group().pending_count(), case.write_dead_letters()),
        (0, vec![])
    );
}

#[test]
fn a_retry_that_is_due_hides_no_later_one_from_the_leader() {
    let mut case = GroupFixture::new("--", |_| {});
    case.apply_action(WorkAction::Pull { token: 1, max: 2 });
    for (offset, delay_ms) in [(1, Some(1_000)), (2, Some(9_000))] {
        case.answer(
            offset,
            Verdict::Nack {
                delay_ms,
                error: None,
            },
        );
    }
    let retries_ms = [0, 1_000, 9_000].map(|clock_ms| case.state.consumers.upcoming_retry_ms(clock_ms));
    assert_eq!(retries_ms, [Some(1_000), Some(9_000), None]);
}
