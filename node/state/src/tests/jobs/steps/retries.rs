//! Tests how a parent job depends on its children's results, and what a retry of the parent does to the children.
//!
//! Log format 5 has bugs here, but is released and must not change. So the tests also check that it keeps these bugs.

use wiber_protocol::{job_op::HEADER_FAILED_JOIN, jobs::HEADER_RESULT_ERROR};

use super::*;

const FAILED_JOIN_HEADER: (&str, &str) = (HEADER_FAILED_JOIN, "j");
const DROPPED_RESULT_HEADER: (&str, &str) = (HEADER_RESULT_ERROR, "the disk was full");

impl QueueFixture {
    fn answer_with(&mut self, receipt: Receipt, verdict: Verdict, (name, value): (&str, &str)) {
        let note = Record {
            headers: vec![(name.to_owned(), value.to_owned())],
            body: "".into(),
            ..note_record(receipt)
        };
        self.apply(vec![
            work_record(&queue_key(), WorkAction::Answer { receipt, verdict }),
            note,
        ]);
    }

    /// Runs the parent job until it is past its wait for the child jobs `ids`.
    fn pass_join(&mut self, ids: &str) -> Receipt {
        let receipt = self.pull_with_steps();
        assert_eq!(self.join(receipt, ids), STORED);
        receipt
    }
}

#[test]
fn a_retry_reopens_the_blamed_join_of_a_dead_or_retrying_parent_despite_later_steps() {
    let backoff = Verdict::Nack {
        delay_ms: Some(3_600_000),
        error: None,
    };
    for (format, expected) in [(5, "dead dead"), (6, "done waiting")] {
        for verdict in [REJECT, backoff.clone()] {
            let (mut case, receipt) = QueueFixture::with_running_job(format, job("p"));
            assert_eq!(case.join(receipt, "a b"), SLEEPING);
            case.pull_and_answer(REJECT);
            case.pull_and_answer(REJECT);
            let receipt = case.pass_join("a b");
            assert_eq!(case.step(receipt, "s", VALUE_STEP, ""), STORED);
            case.answer_with(receipt, verdict, FAILED_JOIN_HEADER);
            case.retry_or_cancel(Steering::Retry, &["a"]);
            case.pull_and_answer(Verdict::Ack);
            case.retry_or_cancel(Steering::Retry, &["p"]);
            assert_eq!(case.child_states(), expected);
        }
    }
}

#[test]
fn a_retry_renews_only_the_children_without_results_also_from_before_the_switch() {
    const ALL_CHILDREN: &str = "a b c d e";
    let (mut case, receipt) = QueueFixture::with_running_job(5, job("p"));
    assert_eq!(case.join(receipt, ALL_CHILDREN), SLEEPING);
    let child = case.pull_with_steps();
    assert_eq!(case.step(child, "charge", VALUE_STEP, ""), STORED);
    assert_eq!(case.join(child, ""), STORED);
    case.answer_with(child, Verdict::Ack, DROPPED_RESULT_HEADER);
    case.switch_to_format_6();
    // The result of `b` is empty, but not missing.
    let child = case.pull_with_steps();
    case.answer_with(child, Verdict::Ack, ("content-type", "text/plain"));
    for verdict in [Verdict::Ack, REJECT] {
        case.pull_and_answer(verdict);
    }
    case.retry_or_cancel(Steering::Cancel, &["e"]);
    case.change_topic(
        "q",
        TopicAction::Purge {
            before: None,
            key: Some("c".to_owned()),
        },
    );
    let receipt = case.pass_join(ALL_CHILDREN);
    case.answer_with(receipt, REJECT, FAILED_JOIN_HEADER);
    assert_eq!(case.states(ALL_CHILDREN), "done done - dead cancelled");

    case.retry_or_cancel(Steering::Retry, &["p"]);
    let receipt = case.pull_with_steps();
    for _ in 0..2 {
        assert_eq!(case.step(receipt, "j", children_piece(0, true), "a b"), STORED);
    }
    assert_eq!(
        case.step(receipt, "j", children_piece(2, false), "c d e"),
        SLEEPING
    );
    assert_eq!(case.child_states(), "waiting done waiting waiting waiting");
    assert_eq!(case.listed_ids(Some(JobStatus::Waiting)), "e c a d");
    case.pull_and_answer(Verdict::Ack);
    let child = case.pull_with_steps();
    assert_eq!(case.step(child, "charge", VALUE_STEP, ""), Ok(Stepped::Known));
    // Drop the child's result a second time. The child must now stay done until the parent is retried again. Otherwise
    // a child whose result is always dropped would be rerun for ever.
    case.answer_with(child, Verdict::Ack, DROPPED_RESULT_HEADER);
    case.pull_and_answer(Verdict::Ack);
    case.pull_and_answer(Verdict::Ack);
    let receipt = case.pass_join(ALL_CHILDREN);
    case.answer(receipt, Verdict::Ack);
    case.assert_everything_expires();
}

#[test]
fn a_done_child_does_not_run_again_if_the_last_attempt_has_failed_for_another_reason() {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.join(receipt, "a"), SLEEPING);
    let child = case.pull_with_steps();
    case.answer_with(child, Verdict::Ack, DROPPED_RESULT_HEADER);
    let receipt = case.pass_join("a");
    case.answer_with(receipt, NACK, FAILED_JOIN_HEADER);
    let receipt = case.pull_with_steps();
    case.answer(receipt, REJECT);
    case.retry_or_cancel(Steering::Retry, &["p"]);
    let receipt = case.pull_with_steps();
    assert_eq!(case.join(receipt, "a"), Ok(Stepped::Known));
}

#[test]
fn one_retry_renews_each_join_that_a_later_run_blames_once() {
    let (mut case, mut receipt) = QueueFixture::with_parent();
    let mut run_join = |case: &mut QueueFixture, name| {
        assert_eq!(case.step(receipt, name, children_piece(0, false), name), SLEEPING);
        let child = case.pull_with_steps();
        case.answer_with(child, Verdict::Ack, DROPPED_RESULT_HEADER);
        receipt = case.pull_with_steps();
        assert_eq!(case.step(receipt, name, children_piece(0, false), name), STORED);
        receipt
    };
    run_join(&mut case, "j");
    let receipt = run_join(&mut case, "k");
    case.answer_with(receipt, REJECT, FAILED_JOIN_HEADER);
    case.retry_or_cancel(Steering::Retry, &["p"]);
    for (name, expected) in [("j", "retrying"), ("k", "dead")] {
        let receipt = case.pull_with_steps();
        assert_eq!(case.step(receipt, name, children_piece(0, false), name), SLEEPING);
        case.pull_and_answer(Verdict::Ack);
        let receipt = case.pull_with_steps();
        assert_eq!(case.step(receipt, name, children_piece(0, false), name), STORED);
        case.answer_with(receipt, REJECT, (HEADER_FAILED_JOIN, "k"));
        assert_eq!(case.states("p"), expected);
    }
}

#[test]
fn a_result_outlasts_every_limit_while_its_parent_is_open() {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.join(receipt, "a b c"), SLEEPING);
    case.pull_and_answer(Verdict::Ack);
    case.pull_and_answer(Verdict::Ack);
    case.upkeep(Upkeep::MaxEndedJobs(1));
    case.wait(10 * KEEP_RESULT_MS);
    case.upkeep(Upkeep::FreeDone);
    assert_eq!(
        (&*case.states("a b"), case.records(NOTES_TOPIC)),
        ("done done", 2)
    );
}

#[test]
fn a_join_and_a_wait_do_not_include_the_wait_for_a_worker() {
    let wait = StepAction::Wait {
        timeout_ms: Some(300),
    };
    for (format, expected) in [(5, [8_020, 8_000]), (6, [20, 300])] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, job("p"));
        assert_eq!(case.join(receipt, "a"), SLEEPING);
        case.wait(20);
        case.pull_and_answer(Verdict::Ack);
        case.wait(8_000);
        let receipt = case.pass_join("a");
        assert_eq!(case.step(receipt, "w", wait, ""), SLEEPING);
        case.wait(8_000);
        let receipt = case.pull_with_steps();
        assert_eq!(case.step(receipt, "w", wait, ""), STORED);
        let steps = case.state.steps("q", case.serial());
        assert_eq!(
            [0, 1].map(|at| steps[at].0.ended_ms.unwrap() - steps[at].0.started_ms),
            expected
        );
    }
}

#[test]
fn one_retry_also_renews_the_children_that_were_cancelled_with_a_child() {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.join(receipt, "a"), SLEEPING);
    let child = case.pull_with_steps();
    assert_eq!(case.join(child, "b"), SLEEPING);
    case.retry_or_cancel(Steering::Cancel, &["a"]);
    let receipt = case.pass_join("a");
    case.answer_with(receipt, REJECT, FAILED_JOIN_HEADER);
    case.retry_or_cancel(Steering::Retry, &["p"]);
    for id in ["a", "b"] {
        let receipt = case.pull_with_steps();
        assert_eq!(case.join(receipt, id), SLEEPING);
    }
    case.pull_and_answer(Verdict::Ack);
    for id in ["b", "a"] {
        let receipt = case.pass_join(id);
        case.answer(receipt, Verdict::Ack);
    }
    case.assert_everything_expires();
}
