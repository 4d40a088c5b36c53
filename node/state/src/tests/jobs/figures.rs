//! Tests the statistics for each job name, and the other data that must outlive the stored state of individual jobs.

use wiber_protocol::{
    job::{Bucket, HEADER_JOB_NAME},
    schedule::{Plan, Schedule, ScheduleAction, ScheduleOp},
};

use super::*;

impl QueueFixture {
    /// Returns the statistics of the job name `name`: the done jobs, the failures, the count and sum of the waiting
    /// times, and the count and sum of the running times.
    pub(super) fn figures(&self, name: &str) -> Option<[u64; 6]> {
        let names = self.state.figure_totals("q")?.names;
        let Bucket {
            done,
            failed,
            waited,
            ran,
            ..
        } = names.iter().find(|(of, _)| of.as_deref() == Some(name))?.1.all;
        Some([done, failed, waited.count, waited.sum_ms, ran.count, ran.sum_ms])
    }
}

#[test]
fn a_job_waits_from_the_end_of_its_delay_or_backoff_and_the_figures_go_with_the_queue() {
    let (mut case, mut delayed) = (
        QueueFixture::new(),
        job_with("a", Some(Terms::default()), Some(60_000)),
    );
    delayed
        .headers
        .push((HEADER_JOB_NAME.to_owned(), "send".to_owned()));
    case.send(delayed);
    let nack = Verdict::Nack {
        delay_ms: Some(60_000),
        error: None,
    };
    for (waited_ms, ran_ms, verdict) in [(3, 500, nack), (40, 6_000, Verdict::Ack)] {
        case.wait(60_000);
        case.wait(waited_ms);
        let receipt = case.pull();
        case.wait(ran_ms);
        case.answer(receipt, verdict);
    }
    case.wait(86_400_000);
    assert_eq!(
        (case.figures("send"), case.figures("")),
        (Some([1, 1, 2, 43, 2, 6_500]), None)
    );
    case.change_topic("q", TopicAction::Delete);
    case.declare(KEEP_DONE_MS);
    assert_eq!(case.figures("send"), None);
}

#[test]
fn neither_an_unsent_delivery_nor_a_late_answer_counts_twice() {
    let mut case = QueueFixture::new();
    case.send(job("a"));
    case.wait(7);
    let (receipt, verdict) = (case.pull(), Verdict::Unsent);
    case.send(work_record(&queue_key(), WorkAction::Answer { receipt, verdict }));
    let receipt = case.pull();
    case.wait(30_000);
    case.answer(receipt, Verdict::Ack);
    assert_eq!(case.figures(""), Some([1, 1, 1, 7, 1, 30_000]));
    case.wait(2 * 86_400_000);
    assert_eq!(case.figures(""), None);
}

#[test]
fn a_job_that_is_cancelled_while_it_is_delayed_is_counted_once() {
    let mut case = QueueFixture::new();
    case.apply(vec![
        job("a"),
        job_with("b", Some(Terms::default()), Some(60_000)),
    ]);
    case.retry_or_cancel(Steering::Cancel, &["a", "b", "b"]);
    case.wait(86_400_000);
    assert_eq!(case.state.jobs.cancelled_delayed_count("q"), 1);
}

#[test]
fn a_schedule_knows_the_ends_of_its_runs_after_their_records_have_gone() {
    let change = |mut record: Record, action| {
        record.extras.get_or_insert_default().schedule_op = Some(
            ScheduleOp {
                name: "nightly".into(),
                action,
            }
            .into(),
        );
        record
    };
    let (mut case, schedule) = (
        QueueFixture::new(),
        Schedule::cron("q", "0 3 * * *", "UTC").into(),
    );
    let plan = Plan {
        after_ms: 0,
        next_ms: 1,
    };
    case.send(change(
        record("q", |_| ()),
        ScheduleAction::SetInQueue {
            schedule,
            plan,
            by_worker: false,
        },
    ));
    for (token, id, verdict) in [(1, "a", Verdict::Ack), (2, "b", Verdict::Reject { error: None })] {
        case.send(change(job_with(id, None, None), ScheduleAction::RunNow { token }));
        case.pull_and_answer(verdict);
    }
    case.wait(86_400_000);
    assert_eq!(case.states("a b"), "- dead");
    let runs = &case.state.schedules.in_topic("q", "nightly").unwrap().runs;
    assert_eq!(
        [runs[0].end, runs[1].end],
        [Some(JobStatus::Done), Some(JobStatus::Dead)]
    );
}
