//! Tests the details that are stored for each job (its `Card`). After each log entry, the tests check the state, write
//! it to a snapshot, and continue with the state restored from that snapshot.

mod figures;
mod keeping;
mod programs;
mod steps;
mod unique;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    ids::LogId,
    job::{AttemptOutcome, HEADER_RESULT_TTL, JobFilter, JobRef, JobStatus, Steering},
    job_op::{JobOp, JobOutcome, NOTES_TOPIC, Terms},
    jobs::{QUEUE_GROUP, QueueChanges},
    record::{Batch, Delay, Record},
    rpc::PublishOutcome,
    topic_op::TopicAction,
    upkeep::{ClusterLimits, Upkeep},
    work_op::{Receipt, Verdict, WorkAction},
};

use super::random_log::{record, work_record};
use crate::{Change, DueTime, JobView, Key, Snapshot, State, StoredResult, Topic};

const KEEP_DONE_MS: u64 = 100_000;
const KEEP_RESULT_MS: u64 = 300_000;
const NACK: Verdict = Verdict::Nack {
    delay_ms: Some(0),
    error: None,
};

/// A state with the queue `q`, and a simulated leader that appends every entry that becomes due.
#[derive(Default)]
struct QueueFixture {
    state: State,
    clock_ms: u64,
    /// The enqueued records. The simulated leader publishes a copy of a delayed record when it is due.
    sent: Vec<Record>,
    stored: super::restores::Records,
}

fn queue_key() -> Key {
    Key::queue("q")
}

fn job_with(id: &str, terms: Option<Terms>, delay_ms: Option<u64>) -> Record {
    let message = record("q", |extras| {
        (extras.job_op, extras.delay) = (
            terms.map(|terms| JobOp::Enqueue(terms).into()),
            delay_ms.map(Delay::ForMs),
        );
        extras.key = Some(id[..1].to_owned());
    });
    Record {
        id: id.to_owned(),
        client_id: true,
        headers: vec![(HEADER_RESULT_TTL.to_owned(), KEEP_RESULT_MS.to_string())],
        ..message
    }
}

/// Returns a job whose key is the first letter of `id`.
fn job(id: &str) -> Record {
    job_with(id, Some(Terms::default()), None)
}

fn atomic<const N: usize>(mut records: [Record; N]) -> Vec<Record> {
    for record in &mut records[..N - 1] {
        record.extras.get_or_insert_default().with_next = true;
    }
    records.into()
}

fn note_record(receipt: Receipt) -> Record {
    let op = JobOp::Note {
        queue: "q".into(),
        receipt,
    };
    Record {
        body: "note".into(),
        ..record(NOTES_TOPIC, |extras| extras.job_op = Some(op.into()))
    }
}

fn group_op(topic: &str, action: GroupAction) -> Record {
    Record {
        group_op: Some(GroupOp {
            group: QUEUE_GROUP.to_owned(),
            action,
        }),
        ..record(topic, |_| ())
    }
}

impl QueueFixture {
    fn new() -> Self {
        Self::in_format(6, ClusterLimits::default())
    }

    fn in_format(format: u32, limits: ClusterLimits) -> Self {
        let mut case = Self::default();
        case.upkeep(Upkeep::Format(format, limits));
        case.declare(KEEP_DONE_MS);
        case
    }

    fn declare(&mut self, keep_done_ms: u64) {
        let mut changes = QueueChanges::default();
        (changes.keep_done_ms, changes.group.max_deliveries) = (Some(keep_done_ms), Some(20));
        self.send(work_record(&queue_key(), WorkAction::Declare(changes)));
    }

    fn change(&mut self, change: &Change) -> Vec<PublishOutcome> {
        let (state, term) = (&mut self.state, 1);
        let outcomes = state
            .apply(
                LogId {
                    term,
                    index: state.next_index(),
                },
                1,
                change,
            )
            .outcomes;
        assert_eq!(state.check(), Ok(()));
        self.stored.add_entry(state.next_index() - 1, change, &outcomes);
        *state = State::restore(
            state.limits,
            Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap(),
            [],
        )
        .unwrap();
        outcomes
    }

    fn upkeep(&mut self, step: Upkeep) {
        self.change(&Change::Upkeep(step));
        self.wait(0);
    }

    fn apply(&mut self, records: Vec<Record>) -> Vec<PublishOutcome> {
        let clock_ms = self.clock_ms;
        self.sent.extend(records.iter().cloned());
        let outcomes = self.change(&Change::Records(Batch { clock_ms, records }));
        for _ in 0..100 {
            let (records, due_ms) = (
                self.due_leader_records(),
                self.state
                    .next_work_ms()
                    .into_iter()
                    .chain(self.state.consumers.next_wake_ms())
                    .min(),
            );
            if records.is_empty() && due_ms.is_none_or(|ms| ms > clock_ms) {
                return outcomes;
            }
            self.change(&Change::Records(Batch { clock_ms, records }));
        }
        panic!("the leader's work does not end");
    }

    /// Returns the records that a leader would append now: copies of the delayed jobs that are due, and the dead
    /// letters that are due.
    fn due_leader_records(&self) -> Vec<Record> {
        let due = self
            .state
            .delayed
            .of_topic("q", "")
            .filter(|(_, waiting)| waiting.due <= DueTime::ClockMs(self.clock_ms));
        let releases = due.map(|(id, waiting)| {
            let mut copy = self.sent.iter().rfind(|sent| sent.id == id).unwrap().clone();
            let extras = copy.extras.get_or_insert_default();
            (extras.delay, extras.with_next, extras.releases, copy.client_id) =
                (None, false, Some(waiting.origin), false);
            copy
        });
        let dying = self
            .state
            .consumers
            .get(&queue_key())
            .into_iter()
            .flat_map(|group| group.due_letters(self.clock_ms));
        let letters = dying.map(|of| {
            group_op(
                &queue_key().dead_topic(),
                GroupAction::DeadLetter {
                    topic: "q".to_owned(),
                    offset: of.offset,
                },
            )
        });
        releases.chain(letters).collect()
    }

    fn send(&mut self, record: Record) -> PublishOutcome {
        self.apply(vec![record])[0]
    }

    fn wait(&mut self, ms: u64) {
        self.clock_ms += ms;
        self.apply(Vec::new());
    }

    fn change_topic(&mut self, topic: &str, action: TopicAction) {
        self.send(record(topic, |extras| extras.topic_op = Some(action)));
    }

    fn pull(&mut self) -> Receipt {
        let token = self.state.next_index();
        self.send(work_record(&queue_key(), WorkAction::Pull { token, max: 1 }));
        let group = self.state.consumers.get(&queue_key()).unwrap();
        let grant = group
            .held_deliveries(group.holder(token).expect("a job waits"), 0)
            .next()
            .unwrap();
        Receipt {
            consumer: group.id,
            offset: grant.offset,
            delivery: grant.sequence,
        }
    }

    /// Sends a worker's answer with a note (a result or an error), and returns the outcome of storing the note.
    fn answer(&mut self, receipt: Receipt, verdict: Verdict) -> PublishOutcome {
        self.apply(vec![
            work_record(&queue_key(), WorkAction::Answer { receipt, verdict }),
            note_record(receipt),
        ])[1]
    }

    fn pull_and_answer(&mut self, verdict: Verdict) {
        let receipt = self.pull();
        self.answer(receipt, verdict);
    }

    /// Retries or cancels the jobs with these ids. Returns how many jobs were changed, and how many were skipped.
    fn retry_or_cancel(&mut self, steering: Steering, ids: &[&str]) -> (u32, u32) {
        let serials = ids
            .iter()
            .map(|id| self.view(id).unwrap().details.serial.unwrap())
            .collect();
        match self.send(record("q", |extras| {
            extras.job_op = Some(JobOp::Steer { steering, serials }.into());
        })) {
            PublishOutcome::Job(JobOutcome::Steered { count, skipped, .. }) => (count, skipped),
            other => panic!("{other:?}"),
        }
    }

    fn view(&self, id: &str) -> Option<JobView> {
        self.state.job(
            "q",
            &JobRef {
                id: id.to_owned(),
                serial: None,
            },
            self.clock_ms,
        )
    }

    /// Returns the states of the jobs with these ids, with `-` for an unknown one.
    fn states(&self, ids: &str) -> String {
        let states = ids
            .split(' ')
            .map(|id| self.view(id).map_or("-", |view| view.details.state.word()));
        states.collect::<Vec<_>>().join(" ")
    }

    fn records(&self, topic: &str) -> u64 {
        self.state.topics.get(topic).map_or(0, Topic::records)
    }

    /// Searches the queue for jobs in `state`, two jobs per page, and returns the ids from all pages.
    fn listed_ids(&self, state: Option<JobStatus>) -> String {
        let (mut filter, mut ids, mut next) = (JobFilter::default(), Vec::new(), Some([u64::MAX; 3]));
        filter.state = state;
        while let Some(position) = next {
            let found;
            (found, next) = self.state.search_jobs("q", &filter, (position, 2), self.clock_ms);
            ids.extend(
                found
                    .into_iter()
                    .map(|(view, _)| format!("{:?<1}", view.details.id)),
            );
        }
        ids.join(" ")
    }
}

#[test]
fn a_record_keeps_the_first_attempt_and_the_last_ten() {
    let mut case = QueueFixture::new();
    case.send(job("a"));
    for _ in 0..14 {
        case.pull_and_answer(NACK);
    }
    let unsent = case.pull();
    case.send(work_record(
        &queue_key(),
        WorkAction::Answer {
            receipt: unsent,
            verdict: Verdict::Unsent,
        },
    ));
    let view = case.view("a").unwrap();
    let numbers: Vec<_> = view.details.attempts.iter().map(|of| of.attempt).collect();
    assert_eq!(numbers, [1, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14]);
    assert!(view.errors.into_iter().eq(numbers.into_iter().map(Some)));
    assert_eq!(case.records(NOTES_TOPIC), 11);
    assert_eq!(case.state.topics.iter().count(), 1, "the notes are hidden");
}

#[test]
fn only_the_answer_that_takes_effect_leaves_its_result() {
    let mut case = QueueFixture::new();
    case.send(job("a"));
    let stale = case.pull();
    case.wait(30_000);
    let late = case.pull();
    case.wait(30_000);
    let dropped = PublishOutcome::Job(JobOutcome::NoteDropped);
    assert_eq!(case.answer(stale, Verdict::Ack), dropped);
    assert_ne!(case.answer(late, Verdict::Ack), dropped);
    assert_eq!(case.answer(late, Verdict::Ack), dropped);
    let view = case.view("a").unwrap();
    let outcomes: Vec<_> = view.details.attempts.iter().filter_map(|of| of.outcome).collect();
    assert_eq!(outcomes, [AttemptOutcome::TimedOut, AttemptOutcome::Done]);
    assert_eq!(view.result, StoredResult::Note(1));
}

#[test]
fn a_duplicate_refuses_no_batch_whatever_verb_has_sent_the_first_job() {
    let mut case = QueueFixture::new();
    case.send(job_with("a", None, None));
    let outcomes = case.apply(atomic([job("b"), job("a"), job("b"), job("c")]));
    assert_eq!(
        outcomes[1..3],
        [2, 4].map(|serial| PublishOutcome::Job(JobOutcome::Repeated { serial }))
    );
    assert_eq!(case.listed_ids(None), "c b a");
    let other = Record {
        body: "other".into(),
        ..job("a")
    };
    assert_eq!(
        case.apply(atomic([job("d"), other])),
        [PublishOutcome::BatchRefused, PublishOutcome::Conflict]
    );
}

#[test]
fn an_id_names_its_newest_job_and_a_serial_keeps_to_its_own() {
    let mut case = QueueFixture::new();
    case.declare(10_000_000);
    case.send(job_with("a", Some(Terms::default()), Some(5)));
    let first = JobRef {
        id: "a".to_owned(),
        serial: case.view("a").unwrap().details.serial,
    };
    case.wait(700_000);
    case.pull_and_answer(Verdict::Ack);
    case.send(job("a"));
    case.wait(700_000);
    assert_eq!(case.states("a"), "waiting");
    assert_eq!(
        case.state.job("q", &first, 0).unwrap().details.state,
        JobStatus::Done
    );
}

#[test]
fn retry_and_cancel_follow_the_state_of_each_job() {
    for (steering, expected) in [
        (Steering::Retry, "done waiting retrying running waiting waiting"),
        (
            Steering::Cancel,
            "done cancelled cancelled cancelled cancelled cancelled",
        ),
    ] {
        let mut case = QueueFixture::new();
        case.apply(["a", "b", "c", "d", "e"].map(job).into());
        case.send(job_with("f", None, Some(9_000)));
        case.pull_and_answer(Verdict::Ack);
        case.pull_and_answer(Verdict::Reject { error: None });
        case.pull_and_answer(Verdict::Nack {
            delay_ms: Some(9_000),
            error: None,
        });
        case.pull();
        assert_eq!(
            case.states("a b c d e f"),
            "done dead retrying running waiting delayed"
        );
        assert_eq!(
            [None, Some(JobStatus::Delayed), Some(JobStatus::Dead)].map(|state| case.listed_ids(state)),
            ["f e d c b a", "f", "b"]
        );
        let (count, _) = case.retry_or_cancel(steering, &["a", "b", "c", "d", "e", "f"]);
        assert_eq!(case.states("a b c d e f"), expected);
        assert_eq!(count, if steering == Steering::Retry { 3 } else { 5 });
    }
}

#[test]
fn the_jobs_from_before_the_switch_get_records() {
    let mut case = QueueFixture::in_format(4, ClusterLimits::default());
    case.apply(
        [("a", None), ("b", None), ("c", None), ("d", Some(9_000))]
            .map(|(id, delay_ms)| job_with(id, None, delay_ms))
            .into(),
    );
    case.pull_and_answer(Verdict::Reject { error: None });
    let running = case.pull();
    case.upkeep(Upkeep::Format(5, ClusterLimits::default()));
    assert_eq!(
        (&*case.states("a b c d"), &*case.listed_ids(None)),
        ("dead running waiting delayed", "d ? ? ?")
    );
    case.answer(running, Verdict::Ack);
    assert_eq!(case.view("b").unwrap().result, StoredResult::Note(1));
    assert_eq!(case.retry_or_cancel(Steering::Retry, &["a", "d"]), (2, 0));
    assert_eq!(case.states("a b c d"), "waiting done waiting waiting");
}

#[test]
fn the_records_follow_a_move_of_the_group() {
    let mut case = QueueFixture::new();
    case.apply(["a", "b", "c"].map(job).into());
    case.pull_and_answer(Verdict::Ack);
    case.send(group_op("q", GroupAction::Seek { next_offset: 3 }));
    assert_eq!(
        (&*case.states("a b c"), case.state.ended_job_count()),
        ("done cancelled waiting", 2)
    );
    case.send(group_op("q", GroupAction::Seek { next_offset: 1 }));
    assert_eq!(
        (&*case.states("a b c"), case.state.ended_job_count()),
        ("waiting waiting waiting", 0)
    );
    assert_eq!(case.records(NOTES_TOPIC), 0);
}

#[test]
fn a_search_finds_each_delayed_job_once_although_it_becomes_due_meanwhile() {
    let mut case = QueueFixture::new();
    case.apply(
        ["a", "b", "c", "d"]
            .map(|id| job_with(id, Some(Terms::default()), Some(500)))
            .into(),
    );
    let (mut ids, mut next) = (Vec::new(), Some([u64::MAX; 3]));
    while let Some(position) = next {
        let found;
        (found, next) = case
            .state
            .search_jobs("q", &JobFilter::default(), (position, 1), case.clock_ms);
        ids.extend(found.into_iter().map(|(view, _)| view.details.id));
        case.wait(500);
    }
    assert_eq!(ids, ["d", "a", "b", "c"]);
}
