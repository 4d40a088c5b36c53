//! Tests two things that a queue stores for worker programs: the settings that their code declares, and the crashes
//! that they must report.

use wiber_protocol::{job::CRASH_CLAIM_MS, jobs::Declarer, work_op::WorkOutcome};

use super::*;

impl QueueFixture {
    /// Declares `attempts` as the queue's `max_deliveries`, and returns the value that is in effect afterwards.
    fn declare_max_attempts(&mut self, by: Option<Declarer>, attempts: u64) -> u64 {
        let mut changes = QueueChanges::default();
        changes.group.max_deliveries = Some(attempts);
        let action = match by {
            Some(by) => WorkAction::DeclareBy(by, changes),
            None => WorkAction::Declare(changes),
        };
        self.send(work_record(&queue_key(), action));
        self.state
            .consumers
            .get(&queue_key())
            .unwrap()
            .definition
            .settings
            .max_deliveries
    }

    fn claim_crash(&mut self) -> u64 {
        let is_due = self.state.has_due_crash("q", self.clock_ms);
        let PublishOutcome::Work(WorkOutcome::Done(letter)) =
            self.send(work_record(&queue_key(), WorkAction::ClaimCrash))
        else {
            panic!("refused")
        };
        assert_eq!(is_due, letter > 0);
        letter
    }
}

#[test]
fn the_setting_of_an_operator_stays_until_that_of_the_code_changes() {
    let ([reader, first_use, declare], operator) = (Declarer::ALL.map(Some), None);
    let mut case = QueueFixture::new();
    let steps = [
        (first_use, 5),
        (operator, 9),
        (first_use, 5),
        (reader, 6),
        (first_use, 6),
        (operator, 9),
        (declare, 6),
    ];
    assert_eq!(
        steps.map(|(by, attempts)| case.declare_max_attempts(by, attempts)),
        [5, 9, 9, 9, 6, 9, 6]
    );
    case.change_topic("q", TopicAction::Delete);
    assert_eq!(
        [
            case.declare_max_attempts(reader, 6),
            case.declare_max_attempts(operator, 9),
            case.declare_max_attempts(first_use, 6)
        ],
        [6, 9, 9]
    );
}

#[test]
fn a_death_without_an_answer_is_offered_until_it_is_reported_and_at_most_three_times() {
    let mut case = QueueFixture::new();
    case.declare_max_attempts(None, 1);
    case.apply(["failed", "reported", "ignored", "retried"].map(job).into());
    case.pull_and_answer(NACK);
    for _ in 0..3 {
        case.pull();
    }
    case.wait(31_000);
    case.retry_or_cancel(Steering::Retry, &["retried"]);
    assert_eq!(case.states("failed reported ignored"), "dead dead dead");
    assert_eq!(
        [case.claim_crash(), case.claim_crash(), case.claim_crash()],
        [2, 3, 0]
    );
    case.send(work_record(&queue_key(), WorkAction::CrashReported { letter: 2 }));
    for letter in [3, 3, 0] {
        case.wait(CRASH_CLAIM_MS);
        assert_eq!([case.claim_crash(), case.claim_crash()], [letter, 0]);
    }
}
