//! Tests that a member still receives jobs with steps after it has missed a deadline once.

use super::*;

const PAST_DEADLINE_MS: u64 = 40_000;

/// Returns a queue with a sleeping job `p` and one worker, 902. The worker has stayed silent past the deadline of its
/// job `a`.
fn with_silent_member() -> QueueFixture {
    let (mut case, receipt) = QueueFixture::with_parent();
    assert_eq!(case.step(receipt, "w", WAIT_FOR_EVER, ""), SLEEPING);
    case.send(from_step_capable_worker(join_action(902)));
    case.send(job("a"));
    case.retry_or_cancel(Steering::Cancel, &["a"]);
    case.wait(PAST_DEADLINE_MS);
    case
}

#[test]
fn a_sleeper_does_not_prolong_the_silence_of_a_member() {
    let mut case = with_silent_member();
    case.wait(3 * 86_400_000);
    case.signal("w", "yes").unwrap();
    assert_eq!(case.held_by(902).map(|job| job.offset), Some(1));
}

#[test]
fn an_older_worker_does_not_keep_a_job_with_steps_from_a_silent_member() {
    let mut case = QueueFixture::new();
    case.send(from_step_capable_worker(join_action(902)));
    case.send(job("p"));
    let first = case.held_by(902).unwrap();
    assert_eq!(case.step(first, "s", VALUE_STEP, ""), STORED);
    case.send(work_record(&queue_key(), join_action(901)));
    case.wait(PAST_DEADLINE_MS);
    case.wait(5_000);
    assert!(case.held_by(902).is_some_and(|job| job.delivery > first.delivery));
}
