//! Tests what log format 7 decides differently about jobs. The released format 6 must keep its behaviour.

use wiber_protocol::work::Order;

use super::{
    super::unique::{replacing_job, unique_job},
    *,
};
use crate::HEADER_PURGE_JOBS;

fn purge_with_jobs() -> Record {
    let all = TopicAction::Purge {
        before: None,
        key: None,
    };
    Record {
        headers: vec![(HEADER_PURGE_JOBS.to_owned(), String::new())],
        ..record("q", |extras| extras.topic_op = Some(all))
    }
}

fn finish(receipt: Receipt, successor: Record) -> Vec<Record> {
    let verdict = Verdict::Ack;
    atomic([
        work_record(&queue_key(), WorkAction::Answer { receipt, verdict }),
        successor,
    ])
}

/// With 20 jobs of each kind, the purge takes many entries. The answers and releases are in its first one.
#[test]
fn nothing_that_comes_from_an_earlier_job_outlives_a_purge() {
    for (format, count) in [(6, 1), (7, 1), (7, 20)] {
        let (mut case, mut receipts) = (
            QueueFixture::in_format(format, ClusterLimits::default()),
            Vec::new(),
        );
        for number in 0..count {
            case.send(job(&format!("r{number}")));
            receipts.push(case.pull_with_steps());
            case.send(job_with(&format!("d{number}"), Some(Terms::default()), Some(9)));
        }
        case.clock_ms += 9;
        let mut records = vec![purge_with_jobs()];
        records.extend(case.due_leader_records().into_iter().rev());
        for (number, receipt) in receipts.into_iter().enumerate().rev() {
            let successor = job(&format!("s{number}"));
            records.extend(if number % 2 == 0 {
                finish(receipt, successor)
            } else {
                step(receipt, "s", VALUE_STEP, vec![successor])
            });
        }
        records.push(job("new"));
        case.apply(records);
        case.wait(60_000);
        let expected = if format == 6 { "d0 s0 new" } else { "new" };
        let mut waiting: Vec<_> = case
            .listed_ids(Some(JobStatus::Waiting))
            .split(' ')
            .map(str::to_owned)
            .collect();
        waiting.sort_by_key(|id| expected.find(id));
        assert_eq!(waiting.join(" "), expected);
        assert_eq!(case.listed_ids(Some(JobStatus::Delayed)), "");
    }
}

/// The key of a job is the first letter of its id.
#[test]
fn a_replacement_keeps_its_place_among_the_jobs_of_its_key() {
    for (format, expected) in [(6, ["k-delete", "k-save2"]), (7, ["k-save2", "k-delete"])] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, unique_job("k-save0"));
        case.answer(receipt, NACK);
        case.set_order(Order::Key);
        let receipt = case.pull_with_steps();
        case.apply(vec![
            replacing_job("k-save1"),
            replacing_job("k-save2"),
            job("k-delete"),
        ]);
        assert_eq!(case.states("k-save0 k-save1"), "running cancelled");
        if format == 7 {
            assert_eq!(
                case.set_order(Order::None),
                PublishOutcome::Work(WorkOutcome::UniqueJobsRun)
            );
        }
        case.answer(receipt, Verdict::Ack);
        for id in expected {
            let receipt = case.pull_with_steps();
            assert_eq!(case.states(id), "running");
            case.answer(receipt, Verdict::Ack);
        }
    }
}

#[test]
fn a_replacement_with_another_key_waits_for_the_name() {
    let mut case = QueueFixture::in_format(7, ClusterLimits::default());
    case.set_order(Order::Key);
    case.send(unique_job("a"));
    let receipt = case.pull_with_steps();
    case.apply(vec![replacing_job("a2"), replacing_job("b")]);
    assert_eq!(case.states("a a2 b"), "running cancelled delayed");
    case.answer(receipt, Verdict::Ack);
    assert_eq!(case.states("b"), "waiting");
}

#[test]
fn a_cancelled_job_outlasts_the_limit_of_ended_jobs_until_its_handler_stops() {
    for format in [6, 7] {
        let (mut case, receipt) = QueueFixture::with_running_job(format, job("a"));
        case.upkeep(Upkeep::MaxEndedJobs(2));
        case.retry_or_cancel(Steering::Cancel, &["a"]);
        let run_others = |case: &mut QueueFixture, prefix| {
            for number in 0..5 {
                case.wait(1);
                case.send(job(&format!("{prefix}{number}")));
                case.pull_and_answer(Verdict::Ack);
            }
        };
        run_others(&mut case, "b");
        assert_eq!(
            case.view("a")
                .is_some_and(|view| view.details.attempts.len() == 1),
            format == 7
        );
        case.answer(receipt, NACK);
        run_others(&mut case, "c");
        assert!(case.view("a").is_none());
    }
}
