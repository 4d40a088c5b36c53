//! Tests dead letters, sending them back to their queue, and acknowledgements that also publish messages.

use super::*;

fn done_outcome(marked: u64) -> PublishOutcome {
    PublishOutcome::Work(WorkOutcome::Done(marked))
}

#[test]
fn a_redriven_record_waits_for_its_key_and_outlives_its_original() {
    let mut case = GroupFixture::new("aaa", set_order_by_key);
    case.join(1, 8);
    case.answer(1, REJECT);
    assert_eq!(
        (
            case.held_records(1),
            case.write_dead_letters(),
            case.held_records(1)
        ),
        (vec![], vec![1], vec![(2, 1)])
    );
    case.purge(2);
    assert_eq!(
        [case.redrive_or_drop(true, 1, 1), case.redrive_or_drop(true, 1, 1)],
        [done_outcome(1), done_outcome(0)]
    );
    let is_kept = |case: &GroupFixture| case.state.topics.get("dead.t.g").unwrap().settings().is_some();
    for (offset, needs_letter) in [(2, true), (1, true), (3, false)] {
        assert_eq!(
            (case.held_records(1), is_kept(&case)),
            (vec![(offset, 1)], needs_letter)
        );
        case.answer(offset, Verdict::Ack);
    }
    assert_eq!(case.group().unsettled_letter_count(), 0);
}

#[test]
fn from_log_format_4_on_an_offset_that_the_topic_has_not_had_is_not_redriven() {
    let mut case = GroupFixture::new("a", set_order_by_key);
    case.change(&Change::Upkeep(Upkeep::Format(4, ClusterLimits::default())));
    case.join(1, 8);
    case.answer(1, REJECT);
    case.write_dead_letters();
    assert_eq!(
        (case.redrive_or_drop(true, 1, 2), case.held_records(1)),
        (done_outcome(0), vec![])
    );
}

#[test]
fn a_parked_key_waits_for_a_redrive_or_a_drop() {
    let hold = |changes: &mut GroupChanges| changes.on_exhausted = Some(OnExhausted::Hold);
    let mut case = GroupFixture::new("abab", |_| {});
    assert_eq!(
        case.configure_group(hold),
        PublishOutcome::Work(WorkOutcome::HoldNeedsOrder)
    );
    case.configure_group(set_order_by_key);
    case.configure_group(hold);
    case.join(1, 8);
    case.answer(1, REJECT);
    case.answer(2, REJECT);
    case.write_dead_letters();
    case.apply_legacy_action(GroupAction::Ack { offsets: vec![1..=2] });
    case.wait(10 * TIMEOUT_MS);
    assert_eq!(case.held_records(1), []);
    case.redrive_or_drop(true, 1, 1);
    case.redrive_or_drop(false, 2, 2);
    assert_eq!(case.held_records(1), [(1, 1), (4, 1)]);
}

#[test]
fn a_finish_is_all_or_nothing_and_only_its_repeat_gets_the_first_answer() {
    let mut case = GroupFixture::new("-", |_| {});
    case.join(1, 1);
    let overtaken = case.receipt(1);
    case.wait(TIMEOUT_MS);
    let current = case.receipt(1);
    let finish = |case: &mut GroupFixture, receipt, body: &'static str, expect| {
        let mut ack = work_record(
            "g",
            WorkAction::Answer {
                receipt,
                verdict: Verdict::Ack,
            },
        );
        ack.extras.get_or_insert_default().with_next = true;
        case.apply(vec![
            ack,
            Record {
                body: body.into(),
                expect,
                ..record("out", Extras::default())
            },
        ])
    };
    assert_eq!(
        finish(&mut case, overtaken, "x", None)[0],
        expired(Expiry::Redelivered)
    );
    assert_eq!(
        finish(&mut case, current, "x", Some(9))[1],
        PublishOutcome::OffsetMismatch { end: 0 }
    );
    assert_eq!(case.held_records(1), [(1, 2)]);
    assert!(matches!(
        finish(&mut case, current, "x", None)[1],
        PublishOutcome::Published { offset: 1, .. }
    ));
    assert_eq!(
        finish(&mut case, current, "x", None),
        [
            PublishOutcome::Work(WorkOutcome::Repeated),
            PublishOutcome::Duplicate { offset: 1 }
        ]
    );
    assert_eq!(
        finish(&mut case, current, "other", None)[0],
        expired(Expiry::Done)
    );
    assert_eq!(finish(&mut case, overtaken, "x", None)[0], expired(Expiry::Done));
    case.wait(crate::WindowLimits::DEFAULT.age_ms + 1);
    assert_eq!(finish(&mut case, current, "x", None)[0], expired(Expiry::Done));
    assert_eq!(case.state.topics.high_watermark("out"), 1);
}

#[test]
fn a_redrive_after_a_seek_delivers_no_record_twice() {
    let mut case = GroupFixture::new("aa", set_order_by_key);
    case.join(1, 8);
    case.answer(1, Verdict::Ack);
    case.answer(2, REJECT);
    case.write_dead_letters();
    case.apply_legacy_action(GroupAction::Seek { next_offset: 1 });
    case.redrive_or_drop(true, 1, 2);
    case.answer(1, Verdict::Ack);
    case.answer(2, Verdict::Ack);
    assert_eq!(case.held_records(1), []);
}

#[test]
fn a_group_that_is_made_anew_has_only_its_own_dead_letters_open() {
    let mut case = GroupFixture::new("--", |_| {});
    case.change(&Change::Upkeep(Upkeep::Format(4, ClusterLimits::default())));
    let bury = |case: &mut GroupFixture, offset| {
        case.join(1, 8);
        case.answer(offset, REJECT);
        case.write_dead_letters();
    };
    let open = |case: &GroupFixture| {
        let (group, topics) = (case.group(), &case.state.topics);
        let first = group.next_unsettled(topics.get("dead.t.g").unwrap(), 1);
        (first, group.open_letter_count(&Key::group("t", "g"), topics))
    };
    bury(&mut case, 1);
    case.apply_legacy_action(GroupAction::Delete);
    case.configure_group(|_| {});
    bury(&mut case, 2);
    assert_eq!(open(&case), (2, 1));
    assert_eq!(
        (case.redrive_or_drop(true, 1, 1), open(&case)),
        (done_outcome(1), (2, 1))
    );
    assert_eq!(
        (case.redrive_or_drop(true, 2, 2), open(&case)),
        (done_outcome(1), (3, 0))
    );
}
