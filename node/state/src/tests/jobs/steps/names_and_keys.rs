//! Tests that a job keeps its unique name and its key while its handler runs, and that names and keys never make two
//! jobs wait for each other.
//!
//! The released log format 5 breaks these rules. Its behaviour must not change, so the tests also check that it still
//! breaks them.

use wiber_protocol::{
    job_op::Replaceable,
    settings::TopicSettings,
    work::{GroupChanges, OnExhausted, Order},
    work_op::{Expiry, Parting},
};

use super::{
    super::unique::{replacing_job, replacing_job_of_user, unique_job},
    *,
};

const CHANGED: PublishOutcome = PublishOutcome::Work(WorkOutcome::Done(0));

impl QueueFixture {
    fn configure_group(&mut self, change: impl FnOnce(&mut GroupChanges)) -> PublishOutcome {
        let mut changes = GroupChanges::default();
        change(&mut changes);
        self.send(work_record(
            &queue_key(),
            WorkAction::Define { start: None, changes },
        ))
    }

    pub(super) fn set_order(&mut self, order: Order) -> PublishOutcome {
        self.configure_group(|changes| changes.order = Some(order))
    }

    fn extend(&mut self, receipt: Receipt) -> PublishOutcome {
        self.send(work_record(
            &queue_key(),
            WorkAction::Answer {
                receipt,
                verdict: Verdict::Extend,
            },
        ))
    }
}

#[test]
fn a_cancelled_job_keeps_its_name_while_its_worker_extends_it_even_after_a_timeout() {
    for (format, expected) in [(5, "waiting"), (6, "delayed")] {
        for silence_ms in [0, 30_000] {
            let (mut case, receipt) = QueueFixture::with_running_job(format, unique_job("a"));
            case.wait(silence_ms);
            case.extend(receipt);
            case.retry_or_cancel(Steering::Cancel, &["a"]);
            case.send(replacing_job("b"));
            for _ in 0..3 {
                case.wait(20_000);
                assert!(matches!(
                    case.extend(receipt),
                    PublishOutcome::Work(WorkOutcome::Expired(_))
                ));
            }
            assert_eq!(case.states("b"), expected);
            case.wait(30_000);
            assert_eq!(case.states("a b"), "cancelled waiting");
        }
    }
}

#[test]
fn a_purged_job_keeps_its_name_until_its_worker_answers() {
    let (mut case, receipt) = QueueFixture::with_running_job(6, unique_job("a"));
    case.change_topic(
        "q",
        TopicAction::Purge {
            before: None,
            key: None,
        },
    );
    case.send(replacing_job("b"));
    for _ in 0..3 {
        case.wait(20_000);
        case.extend(receipt);
    }
    assert_eq!(case.states("b"), "delayed");
    case.answer(receipt, NACK);
    assert_eq!(case.states("a b"), "cancelled waiting");
}

#[test]
fn a_step_enqueues_the_successor_of_its_own_job() {
    for (format, expected) in [(5, ""), (6, "b")] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, unique_job("a"));
        case.apply(step(
            receipt,
            "s",
            VALUE_STEP,
            vec![unique_job("b"), unique_job("c")],
        ));
        assert_eq!(case.listed_ids(Some(JobStatus::Delayed)), expected);
        case.answer(receipt, Verdict::Ack);
        assert_eq!(case.listed_ids(Some(JobStatus::Waiting)), expected);
    }
}

#[test]
fn a_parked_job_is_retried_before_the_job_that_has_its_name_and_waits_for_its_key() {
    for (format, next, is_retried) in [(5, "a2", false), (6, "b", false), (6, "a2", true)] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, unique_job("a"));
        case.configure_group(|changes| {
            (changes.order, changes.on_exhausted) = (Some(Order::Key), Some(OnExhausted::Hold));
        });
        case.answer(receipt, REJECT);
        case.send(unique_job(next));
        assert_eq!(
            case.retry_or_cancel(Steering::Retry, &["a"]),
            (is_retried.into(), (!is_retried).into())
        );
        if is_retried {
            let receipt = case.pull_with_steps();
            case.send(replacing_job("c"));
            assert_eq!(case.states("a a2 c"), "running cancelled delayed");
            case.answer(receipt, Verdict::Ack);
            assert_eq!(case.states("c"), "waiting");
        }
    }
}

#[test]
fn a_retried_job_keeps_its_receipt_when_a_full_disk_excuses_its_attempt() {
    for (format, expected) in [
        (5, WorkOutcome::Expired(Expiry::Done)),
        (6, WorkOutcome::Done(30_000)),
    ] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, job("p"));
        case.answer(receipt, REJECT);
        case.retry_or_cancel(Steering::Retry, &["p"]);
        case.send(from_step_capable_worker(join_action(901)));
        let receipt = case.held_by(901).unwrap();
        case.send(work_record(
            &queue_key(),
            WorkAction::Leave {
                token: 901,
                parting: Parting::Excused,
            },
        ));
        assert_eq!(case.extend(receipt), PublishOutcome::Work(expected));
    }
}

#[test]
fn the_order_by_key_is_refused_while_a_parent_may_wait_for_a_child_with_a_key() {
    let refused = PublishOutcome::Work(WorkOutcome::KeyedChildren);
    let ((mut case, receipt), mut changes) = (QueueFixture::with_parent(), QueueChanges::default());
    assert_eq!(case.join(receipt, "p1"), SLEEPING);
    changes.group.order = Some(Order::Key);
    assert_eq!(
        case.send(work_record(&queue_key(), WorkAction::Declare(changes))),
        refused
    );
    case.pull_and_answer(REJECT);
    let receipt = case.pull_with_steps();
    assert_eq!(case.join(receipt, "p1"), STORED);
    case.answer(receipt, REJECT);
    assert_eq!(case.set_order(Order::Key), refused);
    case.retry_or_cancel(Steering::Cancel, &["p"]);
    assert_eq!(case.set_order(Order::Key), CHANGED);
}

#[test]
fn without_the_order_a_parent_unlocks_its_key_at_its_sleep_at_the_change_and_at_the_switch() {
    let ways = ["switch on off join", "join on switch off", "on off join switch"];
    for (way, lanes) in ways.into_iter().flat_map(|way| [(way, 0), (way, 1)]) {
        let (mut case, receipt) = QueueFixture::with_running_job(5, job("p"));
        case.configure_group(|changes| changes.lanes = Some(lanes));
        for event in way.split(' ') {
            case.send(from_step_capable_worker(WorkAction::Pull {
                token: 900,
                max: (event != "on").into(),
            }));
            assert_eq!(case.held_by(900), None, "{way}");
            match event {
                "switch" => case.switch_to_format_6(),
                "on" => assert_eq!(case.set_order(Order::Key), CHANGED),
                "off" => assert_eq!(case.set_order(Order::None), CHANGED),
                _ => assert_eq!(case.join(receipt, "p1"), SLEEPING),
            }
        }
        case.apply(vec![job("p2"), job("p3")]);
        case.pull_and_answer(Verdict::Ack);
        for receipt in [case.pull_with_steps(), case.pull_with_steps()] {
            case.answer(receipt, Verdict::Ack);
        }
        case.pull_and_answer(Verdict::Ack);
        assert_eq!(case.states("p p1 p2 p3"), "done done done done", "{way}");
    }
}

#[test]
fn a_child_does_not_displace_its_parent() {
    let refused = Err(StepRefusal::ChildReplacesParent);
    for (format, expected) in [(5, (SLEEPING, "cancelled")), (6, (refused, "running"))] {
        let ((mut case, receipt), mut settings) = (
            QueueFixture::with_running_job(format, job("p")),
            TopicSettings::DEFAULT,
        );
        settings.keep_per_key = Some(1);
        case.change_topic("q", TopicAction::Set(settings.all()));
        assert_eq!((case.join(receipt, "a p1"), &*case.states("p")), expected);
    }
}

#[test]
fn a_queue_is_not_moved_while_a_unique_job_runs() {
    let refused = PublishOutcome::Work(WorkOutcome::UniqueJobsRun);
    let (moved, seek) = (
        PublishOutcome::GroupChanged,
        group_op("q", GroupAction::Seek { next_offset: 2 }),
    );
    for (format, first, expected) in [
        (5, unique_job("a"), moved),
        (6, job("a"), moved),
        (6, unique_job("a"), refused),
    ] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, first);
        assert_eq!(case.send(seek.clone()), expected);
        case.answer(receipt, NACK);
        assert_eq!(case.send(seek.clone()), moved);
    }
}

#[test]
fn the_retry_of_a_parked_job_holds_its_successor_even_if_that_is_on_its_way() {
    let (mut case, receipt) = QueueFixture::with_running_job(6, unique_job("a"));
    case.configure_group(|changes| {
        (changes.order, changes.on_exhausted) = (Some(Order::Key), Some(OnExhausted::Hold));
    });
    case.answer(receipt, REJECT);
    case.send(replacing_job_of_user("b", "ann", Replaceable::None));
    case.clock_ms += 9;
    let release = case.due_leader_records();
    assert_eq!(case.retry_or_cancel(Steering::Retry, &["a"]), (1, 0));
    assert_eq!(case.apply(release), [PublishOutcome::NotDelayed]);
    assert_eq!(case.states("a b"), "waiting delayed");
    case.pull_and_answer(Verdict::Ack);
    assert_eq!(case.states("a b"), "done waiting");
}

#[test]
fn the_order_by_key_is_refused_for_a_cancelled_child_only_if_that_has_a_key() {
    for (key, expected) in [
        (None, CHANGED),
        (Some("k"), PublishOutcome::Work(WorkOutcome::KeyedChildren)),
    ] {
        let ((mut case, receipt), mut all) = (QueueFixture::with_parent(), children("a"));
        all[0].extras.get_or_insert_default().key = key.map(str::to_owned);
        case.apply(step(receipt, "j", children_piece(0, false), all.clone()));
        case.retry_or_cancel(Steering::Cancel, &["a"]);
        let receipt = case.pull_with_steps();
        case.apply(step(receipt, "j", children_piece(0, false), all));
        assert_eq!(case.set_order(Order::Key), expected);
    }
}

#[test]
fn many_sleepers_unlock_their_keys_over_several_entries() {
    let mut case = QueueFixture::new();
    case.set_order(Order::Key);
    for id in ["a", "b", "c", "d", "e"] {
        case.send(job(id));
        let receipt = case.pull_with_steps();
        assert_eq!(case.step(receipt, "w", WAIT_FOR_EVER, ""), SLEEPING);
    }
    case.send(job("e2"));
    let before = case.state.next_index();
    case.set_order(Order::None);
    assert!(case.state.next_index() >= before + 3);
    case.pull_and_answer(Verdict::Ack);
    assert_eq!(case.states("e2"), "done");
}
