//! Tests the child results that a parent needs, and what a retry of the parent repairs. The same scenarios in log
//! format 5 must still show the faults of that released format.

use wiber_protocol::{job_op::HEADER_FAILED_JOIN, jobs::HEADER_RESULT_ERROR};

use super::*;

const BLAME: (&str, &str) = (HEADER_FAILED_JOIN, "j");
const DROPPED: (&str, &str) = (HEADER_RESULT_ERROR, "the disk was full");

impl Case {
    fn answer_with(&mut self, receipt: Receipt, verdict: Verdict, (name, value): (&str, &str)) {
        let note = Record {
            headers: vec![(name.to_owned(), value.to_owned())],
            body: "".into(),
            ..note(receipt)
        };
        self.apply(vec![work(&key(), WorkAction::Answer { receipt, verdict }), note]);
    }

    /// Runs the parent until it has got past its join.
    fn pass_join(&mut self, ids: &str) -> Receipt {
        let receipt = self.take();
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
            let (mut case, receipt) = Case::running(format, job("p"));
            assert_eq!(case.join(receipt, "a b"), SLEEPING);
            case.run(REJECT);
            case.run(REJECT);
            let receipt = case.pass_join("a b");
            assert_eq!(case.step(receipt, "s", VALUE, ""), STORED);
            case.answer_with(receipt, verdict, BLAME);
            case.steer(Steering::Retry, &["a"]);
            case.run(Verdict::Ack);
            case.steer(Steering::Retry, &["p"]);
            assert_eq!(case.joined(), expected);
        }
    }
}

#[test]
fn a_retry_renews_only_the_children_without_results_also_from_before_the_switch() {
    const ALL: &str = "a b c d e";
    let (mut case, receipt) = Case::running(5, job("p"));
    assert_eq!(case.join(receipt, ALL), SLEEPING);
    let child = case.take();
    assert_eq!(case.step(child, "charge", VALUE, ""), STORED);
    assert_eq!(case.join(child, ""), STORED);
    case.answer_with(child, Verdict::Ack, DROPPED);
    case.switch();
    // The result of `b` is empty, but not missing.
    let child = case.take();
    case.answer_with(child, Verdict::Ack, ("content-type", "text/plain"));
    for verdict in [Verdict::Ack, REJECT] {
        case.run(verdict);
    }
    case.steer(Steering::Cancel, &["e"]);
    case.change_topic(
        "q",
        TopicAction::Purge {
            before: None,
            key: Some("c".to_owned()),
        },
    );
    let receipt = case.pass_join(ALL);
    case.answer_with(receipt, REJECT, BLAME);
    assert_eq!(case.states(ALL), "done done - dead cancelled");

    case.steer(Steering::Retry, &["p"]);
    let receipt = case.take();
    for _ in 0..2 {
        assert_eq!(case.step(receipt, "j", piece(0, true), "a b"), STORED);
    }
    assert_eq!(case.step(receipt, "j", piece(2, false), "c d e"), SLEEPING);
    assert_eq!(case.joined(), "waiting done waiting waiting waiting");
    assert_eq!(case.listed(Some(JobStatus::Waiting)), "e c a d");
    case.run(Verdict::Ack);
    let child = case.take();
    assert_eq!(case.step(child, "charge", VALUE, ""), Ok(Stepped::Known));
    // Drop the child's result a second time. The child must not be rerun without another retry, or it could run for
    // ever.
    case.answer_with(child, Verdict::Ack, DROPPED);
    case.run(Verdict::Ack);
    case.run(Verdict::Ack);
    let receipt = case.pass_join(ALL);
    case.answer(receipt, Verdict::Ack);
    case.assert_all_goes();
}

#[test]
fn a_done_child_does_not_run_again_if_the_last_attempt_has_failed_for_another_reason() {
    let (mut case, receipt) = Case::with_parent();
    assert_eq!(case.join(receipt, "a"), SLEEPING);
    let child = case.take();
    case.answer_with(child, Verdict::Ack, DROPPED);
    let receipt = case.pass_join("a");
    case.answer_with(receipt, NACK, BLAME);
    let receipt = case.take();
    case.answer(receipt, REJECT);
    case.steer(Steering::Retry, &["p"]);
    let receipt = case.take();
    assert_eq!(case.join(receipt, "a"), Ok(Stepped::Known));
}

#[test]
fn one_retry_renews_each_join_that_a_later_run_blames_once() {
    let (mut case, mut receipt) = Case::with_parent();
    let mut run_join = |case: &mut Case, name| {
        assert_eq!(case.step(receipt, name, piece(0, false), name), SLEEPING);
        let child = case.take();
        case.answer_with(child, Verdict::Ack, DROPPED);
        receipt = case.take();
        assert_eq!(case.step(receipt, name, piece(0, false), name), STORED);
        receipt
    };
    run_join(&mut case, "j");
    let receipt = run_join(&mut case, "k");
    case.answer_with(receipt, REJECT, BLAME);
    case.steer(Steering::Retry, &["p"]);
    for (name, expected) in [("j", "retrying"), ("k", "dead")] {
        let receipt = case.take();
        assert_eq!(case.step(receipt, name, piece(0, false), name), SLEEPING);
        case.run(Verdict::Ack);
        let receipt = case.take();
        assert_eq!(case.step(receipt, name, piece(0, false), name), STORED);
        case.answer_with(receipt, REJECT, (HEADER_FAILED_JOIN, "k"));
        assert_eq!(case.states("p"), expected);
    }
}

#[test]
fn a_result_outlasts_every_limit_while_its_parent_is_open() {
    let (mut case, receipt) = Case::with_parent();
    assert_eq!(case.join(receipt, "a b c"), SLEEPING);
    case.run(Verdict::Ack);
    case.run(Verdict::Ack);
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
        let (mut case, receipt) = Case::running(format, job("p"));
        assert_eq!(case.join(receipt, "a"), SLEEPING);
        case.wait(20);
        case.run(Verdict::Ack);
        case.wait(8_000);
        let receipt = case.pass_join("a");
        assert_eq!(case.step(receipt, "w", wait, ""), SLEEPING);
        case.wait(8_000);
        let receipt = case.take();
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
    let (mut case, receipt) = Case::with_parent();
    assert_eq!(case.join(receipt, "a"), SLEEPING);
    let child = case.take();
    assert_eq!(case.join(child, "b"), SLEEPING);
    case.steer(Steering::Cancel, &["a"]);
    let receipt = case.pass_join("a");
    case.answer_with(receipt, REJECT, BLAME);
    case.steer(Steering::Retry, &["p"]);
    for id in ["a", "b"] {
        let receipt = case.take();
        assert_eq!(case.join(receipt, id), SLEEPING);
    }
    case.run(Verdict::Ack);
    for id in ["b", "a"] {
        let receipt = case.pass_join(id);
        case.answer(receipt, Verdict::Ack);
    }
    case.assert_all_goes();
}
