//! Tests steps, signals and children.

mod mends;
mod names_and_keys;
mod random;
mod restored;
mod retries;
mod silence;

use std::sync::Arc;

use wiber_protocol::{
    job::{ChildQuery, MAX_EARLY_SIGNALS, MAX_LEVELS, MAX_STEPS, StepState, Stepped, WorkerInfo},
    job_op::{Piece, SignalOp, StepAction, StepOp, StepRefusal},
    work_op::{Joiner, WorkOutcome},
};

use super::*;

const VALUE_STEP: StepAction = StepAction::Value { ran_ms: 0 };
const WAIT_FOR_EVER: StepAction = StepAction::Wait { timeout_ms: None };
const REJECT: Verdict = Verdict::Reject { error: None };
const STORED: Answer = Ok(Stepped::Stored);
const SLEEPING: Answer = Ok(Stepped::Sleeping);

type Answer = Result<Stepped, StepRefusal>;

fn step_answer(outcome: PublishOutcome) -> Answer {
    match outcome {
        PublishOutcome::Published { .. } => STORED,
        PublishOutcome::Job(JobOutcome::Stepped(answer)) => Ok(answer),
        PublishOutcome::Job(JobOutcome::StepRefused(refusal)) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn hidden_topic_record(op: JobOp, body: &str) -> Record {
    Record {
        body: body.to_owned().into(),
        ..record(NOTES_TOPIC, |extras| extras.job_op = Some(op.into()))
    }
}

fn step(receipt: Receipt, name: &str, action: StepAction, messages: Vec<Record>) -> Vec<Record> {
    let op = StepOp {
        queue: "q".into(),
        receipt,
        name: name.to_owned(),
        action,
        progress: None,
        known: Vec::new(),
        stays: false,
    };
    let mut records = [
        vec![hidden_topic_record(
            JobOp::Step(op.into()),
            if action == VALUE_STEP { "value" } else { "" },
        )],
        messages,
    ]
    .concat();
    for record in records.iter_mut().rev().skip(1) {
        record.extras.get_or_insert_default().with_next = true;
    }
    records
}

fn children(ids: &str) -> Vec<Record> {
    let child = |id| {
        job_with(
            id,
            Some(Terms {
                is_sole: true,
                ..Terms::default()
            }),
            None,
        )
    };
    ids.split_whitespace().map(child).collect()
}

fn children_piece(from: u64, has_more: bool) -> StepAction {
    StepAction::Join(Piece {
        from,
        has_more,
        is_detached: false,
    })
}

fn from_step_capable_worker(action: WorkAction) -> Record {
    let (mut record, mut worker) = (work_record(&queue_key(), action), WorkerInfo::default());
    worker.knows_steps = true;
    record.extras.get_or_insert_default().job_op = Some(JobOp::Worker(Arc::new(worker)).into());
    record
}

fn join_action(token: u64) -> WorkAction {
    WorkAction::Join(Joiner {
        token,
        max_in_flight: 1,
        limit: u64::MAX,
        extends: false,
        address: None,
    })
}

impl QueueFixture {
    /// Returns a queue whose only job `p` runs.
    fn with_parent() -> (Self, Receipt) {
        Self::with_running_job(6, job("p"))
    }

    fn with_running_job(format: u32, job: Record) -> (Self, Receipt) {
        let mut case = Self::in_format(format, ClusterLimits::default());
        case.send(job);
        let receipt = case.pull_with_steps();
        (case, receipt)
    }

    fn switch_to_format_6(&mut self) {
        self.upkeep(Upkeep::Format(6, ClusterLimits::default()));
    }

    fn held_by(&self, token: u64) -> Option<Receipt> {
        let group = self.state.consumers.get(&queue_key())?;
        let grant = group.held_deliveries(group.holder(token)?, 0).next()?;
        Some(Receipt {
            consumer: group.id,
            offset: grant.offset,
            delivery: grant.sequence,
        })
    }

    fn pull_with_steps(&mut self) -> Receipt {
        let token = self.state.next_index();
        self.send(from_step_capable_worker(WorkAction::Pull { token, max: 1 }));
        self.held_by(token).expect("a job waits")
    }

    fn step(&mut self, receipt: Receipt, name: &str, action: StepAction, ids: &str) -> Answer {
        step_answer(self.apply(step(receipt, name, action, children(ids)))[0])
    }

    fn join(&mut self, receipt: Receipt, ids: &str) -> Answer {
        self.step(receipt, "j", children_piece(0, false), ids)
    }

    fn serial(&self) -> u64 {
        self.view("p").unwrap().details.serial.unwrap()
    }

    fn signal(&mut self, name: &str, data: &str) -> Answer {
        let op = SignalOp {
            queue: "q".into(),
            serial: self.serial(),
            id: "p".to_owned(),
            name: name.to_owned(),
        };
        step_answer(self.send(hidden_topic_record(JobOp::Signal(op), data)))
    }

    fn child_states(&self) -> String {
        let query = ChildQuery {
            join: "j".to_owned(),
            ..ChildQuery::default()
        };
        let (page, _) = self
            .state
            .children("q", self.serial(), &query, self.clock_ms)
            .unwrap();
        page.children
            .iter()
            .map(|child| child.state.word())
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn assert_everything_expires(&mut self) {
        self.wait(10 * KEEP_RESULT_MS);
        assert_eq!(self.listed_ids(None), "");
        assert_eq!(
            (
                self.records(NOTES_TOPIC),
                self.state.jobs.joins.iter().count(),
                self.state.step_usage()
            ),
            (0, 0, [0; 3])
        );
    }
}

#[test]
fn a_step_and_its_messages_are_stored_once_and_only_under_the_current_receipt() {
    let (mut case, stale) = QueueFixture::with_parent();
    case.wait(30_000);
    let receipt = case.pull_with_steps();
    let refused = case.apply(step(stale, "s", VALUE_STEP, children("a")))[0];
    assert!(matches!(refused, PublishOutcome::Work(WorkOutcome::Expired(_))));
    case.wait(20_000);
    assert_eq!(case.step(receipt, "s", VALUE_STEP, "b"), STORED);
    case.wait(20_000);
    assert_eq!(case.states("p"), "running", "a step extends its delivery");
    case.answer(receipt, REJECT);
    case.retry_or_cancel(Steering::Retry, &["p"]);
    let receipt = case.pull_with_steps();
    assert_eq!(case.step(receipt, "s", VALUE_STEP, "c"), Ok(Stepped::Known));
    assert_eq!(
        case.step(receipt, "t", VALUE_STEP, "d b"),
        Err(StepRefusal::IdTaken)
    );
    assert_eq!(case.listed_ids(None), "b p");
    case.answer(receipt, Verdict::Ack);
    case.pull_and_answer(Verdict::Ack);
    case.assert_everything_expires();
}

#[test]
fn a_wait_takes_an_early_signal_or_a_later_one_and_costs_no_attempt() {
    let mut case = QueueFixture::new();
    case.send(job_with("p", Some(Terms::default()), Some(5)));
    assert_eq!(
        ["x", "x", "y"].map(|data| case.signal("early", data)),
        [STORED, Ok(Stepped::Known), Err(StepRefusal::OtherSignal)]
    );
    case.wait(5);
    let receipt = case.pull_with_steps();
    assert_eq!(
        ["early", "late"].map(|name| case.step(receipt, name, WAIT_FOR_EVER, "")),
        [STORED, SLEEPING]
    );
    assert_eq!(
        (
            case.signal("other", ""),
            case.retry_or_cancel(Steering::Retry, &["p"])
        ),
        (STORED, (0, 0))
    );
    assert_eq!(
        (&*case.states("p"), case.state.consumers.next_wake_ms()),
        ("sleeping", None)
    );
    assert_eq!(case.signal("late", "z"), STORED);
    let receipt = case.pull_with_steps();
    assert_eq!(case.view("p").unwrap().details.attempts[1].attempt, 1);
    assert_eq!(case.step(receipt, "late", WAIT_FOR_EVER, ""), Ok(Stepped::Known));
    case.answer(receipt, Verdict::Ack);
    assert_eq!(case.signal("last", ""), Err(StepRefusal::JobEnded));
    case.assert_everything_expires();
}

#[test]
fn the_first_run_fixes_the_deadline_of_a_wait() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let ((mut case, receipt), wait) = (
        QueueFixture::with_parent(),
        StepAction::Wait {
            timeout_ms: Some(YEAR_MS),
        },
    );
    assert_eq!(case.step(receipt, "w", wait, ""), SLEEPING);
    case.wait(YEAR_MS - 1);
    assert_eq!(case.states("p"), "sleeping");
    case.wait(1);
    let receipt = case.pull_with_steps();
    assert_eq!(case.step(receipt, "w", wait, ""), STORED);
    assert_eq!(
        case.state.steps("q", case.serial())[0].0.state,
        StepState::TimedOut
    );
    assert_eq!(case.signal("w", ""), Err(StepRefusal::TimedOut));
}

#[test]
fn a_job_with_steps_goes_only_to_a_worker_that_knows_them() {
    for (way, lanes) in ["retry", "redrive", "move"]
        .into_iter()
        .flat_map(|way| [(way, 0), (way, 1)])
    {
        let ((mut case, receipt), mut changes) = (QueueFixture::with_parent(), QueueChanges::default());
        changes.group.lanes = Some(lanes);
        case.send(work_record(&queue_key(), WorkAction::Declare(changes)));
        assert_eq!(case.step(receipt, "s", VALUE_STEP, "a"), STORED);
        case.answer(receipt, if way == "redrive" { REJECT } else { NACK });
        case.retry_or_cancel(Steering::Retry, &["p"]);
        if way == "move" {
            case.send(group_op("q", GroupAction::Seek { next_offset: 1 }));
        }
        case.send(work_record(&queue_key(), join_action(901)));
        let other = case.held_by(901).unwrap();
        assert_eq!(other.offset, 2, "{way}");
        case.answer(other, Verdict::Ack);
        assert!(
            case.state
                .consumers
                .get(&queue_key())
                .unwrap()
                .lacks_worker_for_steps(0),
            "{way}"
        );
        case.send(from_step_capable_worker(join_action(902)));
        assert_eq!(
            [901, 902].map(|token| case.held_by(token).map(|of| of.offset)),
            [None, Some(1)],
            "{way}"
        );
    }
}

#[test]
fn a_missing_worker_blocks_a_job_only_once_it_is_due() {
    let mut case = QueueFixture::new();
    case.send(job("a"));
    case.pull_and_answer(Verdict::Nack {
        delay_ms: Some(3_600_000),
        error: None,
    });
    let mut reason_after = |ms| {
        case.wait(ms);
        let mut record = case.view("a").unwrap().details;
        case.state.add_blocking_reason("q", &mut record, case.clock_ms);
        record.held_up.unwrap()
    };
    assert_eq!(reason_after(1_800_000), "the job waits for its next attempt");
    assert_eq!(
        reason_after(1_800_000),
        "the job cannot start, because its queue has no worker"
    );
}

#[test]
fn a_parent_wakes_at_the_last_end_of_any_kind_and_its_join_is_then_final() {
    let (mut case, receipt) = QueueFixture::with_parent();
    case.send(work_record(
        &Key::queue("r"),
        WorkAction::Declare(QueueChanges::default()),
    ));
    let mut all = children("a b c d");
    all[3].topic = "r".into();
    assert_eq!(
        step_answer(case.apply(step(receipt, "j", children_piece(0, false), all.clone()))[0]),
        SLEEPING
    );
    case.pull_and_answer(Verdict::Ack);
    case.pull_and_answer(REJECT);
    case.retry_or_cancel(Steering::Cancel, &["c"]);
    case.wait(10 * KEEP_RESULT_MS);
    assert_eq!(
        case.states("p a c"),
        "sleeping done cancelled",
        "the children stay for their parent"
    );
    let mut record = case.view("p").unwrap().details;
    case.state.add_steps("q", &mut record, case.clock_ms, |_| true);
    assert_eq!(
        record.held_up.unwrap(),
        "the child d in r cannot start, because its queue has no worker"
    );
    case.change_topic("r", TopicAction::Delete);
    let receipt = case.pull_with_steps();
    assert_eq!(
        step_answer(case.apply(step(receipt, "j", children_piece(0, false), all))[0]),
        STORED
    );
    case.retry_or_cancel(Steering::Retry, &["b"]);
    case.pull_and_answer(Verdict::Ack);
    assert_eq!(case.child_states(), "done dead cancelled cancelled");
    case.answer(receipt, Verdict::Ack);
    case.assert_everything_expires();
}

#[test]
fn a_retried_parent_stores_only_its_missing_children_and_retries_the_dead_ones() {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.step(receipt, "j", children_piece(0, true), "a b c"), STORED);
    assert_eq!(
        case.step(receipt, "j", children_piece(4, true), "e"),
        Err(StepRefusal::Gap)
    );
    case.pull_and_answer(Verdict::Ack);
    case.pull_and_answer(REJECT);
    case.answer(receipt, REJECT);
    assert_eq!(case.states("p a b c"), "dead done dead waiting");
    case.retry_or_cancel(Steering::Retry, &["p"]);
    let receipt = case.pull_with_steps();
    assert_eq!(case.step(receipt, "j", children_piece(0, true), "a b"), STORED);
    assert_eq!(case.step(receipt, "j", children_piece(2, false), "c d"), SLEEPING);
    assert_eq!(
        (&*case.listed_ids(None), &*case.child_states()),
        ("d c b a p", "done waiting waiting waiting")
    );
}

#[test]
fn the_retry_of_a_parent_opens_its_join_again_unless_a_step_has_followed() {
    for (has_step, expected) in [(false, "done done waiting"), (true, "done dead dead")] {
        let (mut case, receipt) = QueueFixture::with_parent();
        assert_eq!(case.join(receipt, "a b c"), SLEEPING);
        for verdict in [Verdict::Ack, REJECT, REJECT] {
            case.pull_and_answer(verdict);
        }
        let receipt = case.pull_with_steps();
        assert_eq!(case.join(receipt, "a b c"), STORED);
        if has_step {
            assert_eq!(case.step(receipt, "s", VALUE_STEP, ""), STORED);
        }
        case.answer(receipt, REJECT);
        case.retry_or_cancel(Steering::Retry, &["b"]);
        case.pull_and_answer(Verdict::Ack);
        case.retry_or_cancel(Steering::Retry, &["p"]);
        assert_eq!(case.child_states(), expected);
        let receipt = case.pull_with_steps();
        assert_eq!(
            case.join(receipt, "a b c"),
            if has_step { Ok(Stepped::Known) } else { SLEEPING }
        );
    }
}

#[test]
fn a_join_stays_complete_before_a_later_one_although_the_date_has_gone_back() {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.join(receipt, "a"), SLEEPING);
    case.pull_and_answer(REJECT);
    let receipt = case.pull_with_steps();
    assert_eq!(case.join(receipt, "a"), STORED);
    // Simulate clocks that were an hour ahead until now, by moving the end of the first step an hour into the future.
    let (jobs, slot) = (&mut case.state.jobs, crate::jobs::Slot::Offset(receipt.offset));
    let number = jobs.register_number("q").unwrap();
    jobs.cards
        .edit(number, slot, |card| card.steps[0].end_ms = Some(3_600_000));
    assert_eq!(case.step(receipt, "later", children_piece(0, false), ""), STORED);
    case.answer(receipt, REJECT);
    case.retry_or_cancel(Steering::Retry, &["p"]);
    assert_eq!(case.states("p a"), "waiting dead");
}

#[test]
fn a_run_that_lists_other_children_makes_its_job_dead() {
    for other in ["a", "b a", "a b c", ""] {
        let (mut case, receipt) = QueueFixture::with_parent();
        assert_eq!(case.join(receipt, "a b"), SLEEPING);
        case.retry_or_cancel(Steering::Cancel, &["a", "b"]);
        let receipt = case.pull_with_steps();
        assert_eq!(case.join(receipt, other), Err(StepRefusal::OtherChildren));
        assert_eq!(case.states("p c"), "dead -");
    }
}

#[test]
fn the_end_of_a_parent_cancels_all_below_it_and_none_starts_meanwhile() {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.join(receipt, "a b c"), SLEEPING);
    let receipt = case.pull_with_steps();
    assert_eq!(case.join(receipt, "d e f g h i j k"), SLEEPING);
    let cancel = JobOp::Steer {
        steering: Steering::Cancel,
        serials: vec![case.serial()],
    };
    let pull = from_step_capable_worker(WorkAction::Pull { token: 900, max: 4 });
    let outcomes = case.apply(vec![
        record("q", |extras| extras.job_op = Some(cancel.into())),
        pull,
        from_step_capable_worker(join_action(901)),
    ]);
    assert_eq!(
        (outcomes[1], case.held_by(901)),
        (PublishOutcome::Work(WorkOutcome::Done(0)), None)
    );
    assert_eq!(
        case.listed_ids(Some(JobStatus::Cancelled)),
        "k j i h g f e d c b a p"
    );
    case.assert_everything_expires();
}

#[test]
fn children_that_nobody_waits_for_outlive_their_parent() {
    let (mut case, receipt) = QueueFixture::with_parent();
    let detached = StepAction::Join(Piece {
        is_detached: true,
        ..Piece::default()
    });
    assert_eq!(
        [(); 2].map(|()| case.step(receipt, "j", detached, "a")),
        [STORED, Ok(Stepped::Known)]
    );
    case.answer(receipt, Verdict::Ack);
    case.wait(10 * KEEP_RESULT_MS);
    assert_eq!(case.states("p a"), "- waiting");
    case.pull_and_answer(Verdict::Ack);
    case.assert_everything_expires();
}

#[test]
fn each_limit_refuses_and_leaves_the_job_running() {
    let (mut case, mut receipt) = QueueFixture::with_parent();
    for level in 0..MAX_LEVELS {
        assert_eq!(case.join(receipt, &format!("c{level}")), SLEEPING);
        receipt = case.pull_with_steps();
    }
    assert_eq!(case.join(receipt, "x"), Err(StepRefusal::TooDeep));
    for number in 0..4 {
        assert_eq!(case.step(receipt, "w", WAIT_FOR_EVER, ""), SLEEPING);
        case.send(job(&format!("s{number}")));
        receipt = case.pull_with_steps();
    }
    assert_eq!(
        case.step(receipt, "w", WAIT_FOR_EVER, ""),
        Err(StepRefusal::TooManySleepers)
    );
    let delayed = job_with(
        "x",
        Some(Terms {
            is_sole: true,
            ..Terms::default()
        }),
        Some(5),
    );
    assert_eq!(
        step_answer(case.apply(step(receipt, "j", children_piece(0, true), vec![delayed]))[0]),
        Err(StepRefusal::BadChild)
    );
    for number in 0..MAX_EARLY_SIGNALS {
        assert_eq!(case.signal(&number.to_string(), ""), STORED);
    }
    assert_eq!(case.signal("more", ""), Err(StepRefusal::TooManySignals));
    let outcomes = case.apply(
        (0..=MAX_STEPS)
            .flat_map(|number| step(receipt, &number.to_string(), VALUE_STEP, Vec::new()))
            .collect(),
    );
    assert_eq!(
        [MAX_STEPS - 1, MAX_STEPS].map(|at| step_answer(outcomes[at])),
        [STORED, Err(StepRefusal::TooManySteps)]
    );
    assert_eq!(case.states("s3 x"), "running -");
}

#[test]
fn a_sleep_counts_neither_as_waiting_nor_as_running() {
    let (mut case, receipt) = QueueFixture::with_parent();
    case.wait(20);
    case.join(receipt, "a").unwrap();
    case.wait(3_600_000);
    case.retry_or_cancel(Steering::Cancel, &["a"]);
    case.wait(5);
    let receipt = case.pull_with_steps();
    case.wait(300);
    case.answer(receipt, Verdict::Ack);
    assert_eq!(case.figures(""), Some([1, 0, 2, 5, 2, 320]));
}
