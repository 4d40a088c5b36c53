//! Tests how long ended jobs are kept, and that none of their data remains afterwards.

use super::*;

fn purge(key: Option<&str>) -> TopicAction {
    TopicAction::Purge {
        before: None,
        key: key.map(Into::into),
    }
}

#[test]
fn data_and_result_are_kept_from_the_end_of_their_job() {
    let mut case = QueueFixture::new();
    case.send(job("a"));
    case.wait(5 * KEEP_DONE_MS);
    case.pull_and_answer(Verdict::Ack);
    for (ms, stored) in [
        (KEEP_DONE_MS - 1, [1, 1, 1]),
        (1, [0, 1, 1]),
        (KEEP_RESULT_MS - KEEP_DONE_MS - 1, [0, 1, 1]),
        (1, [0, 0, 0]),
    ] {
        case.wait(ms);
        assert_eq!(
            [
                case.records("q"),
                case.records(NOTES_TOPIC),
                case.state.ended_job_count()
            ],
            stored
        );
    }
    assert_eq!(
        (case.state.next_work_ms(), case.state.shortened_retention_ms("q")),
        (None, None)
    );
}

#[test]
fn a_record_stays_as_long_as_its_data_and_follows_a_new_keep_done() {
    let mut case = QueueFixture::new();
    case.send(job("a"));
    case.pull_and_answer(Verdict::Ack);
    case.declare(100 * KEEP_RESULT_MS);
    case.wait(10 * KEEP_RESULT_MS);
    assert_eq!(case.view("a").unwrap().result, StoredResult::Note(1));
    case.declare(0);
    assert_eq!((&*case.states("a"), case.records("q")), ("-", 0));
}

#[test]
fn a_dead_job_stays_with_its_letter_and_keeps_its_data_after_a_late_retry() {
    let mut case = QueueFixture::new();
    case.apply(["a", "b"].map(job).into());
    case.pull_and_answer(Verdict::Reject { error: None });
    case.pull_and_answer(Verdict::Reject { error: None });
    case.wait(100 * KEEP_RESULT_MS);
    assert_eq!(
        (&*case.states("a b"), case.records("q"), case.records(NOTES_TOPIC)),
        ("dead dead", 0, 2)
    );
    case.retry_or_cancel(Steering::Retry, &["a"]);
    case.pull_and_answer(Verdict::Ack);
    assert!(case.view("a").unwrap().data.is_some());
    case.wait(KEEP_RESULT_MS);
    case.change_topic(&queue_key().dead_topic(), purge(None));
    assert_eq!(
        (&*case.states("a b"), case.records(NOTES_TOPIC)),
        ("- cancelled", 0)
    );
}

#[test]
fn beyond_the_limit_the_jobs_that_ended_first_go() {
    let mut case = QueueFixture::new();
    case.upkeep(Upkeep::MaxEndedJobs(2));
    case.apply(["a", "b", "c", "d"].map(job).into());
    let slow = case.pull();
    for _ in 0..3 {
        case.pull_and_answer(Verdict::Ack);
        case.wait(1_000);
    }
    case.answer(slow, Verdict::Ack);
    assert_eq!(case.states("a b c d"), "done - - done");
    assert_eq!(
        (
            case.records("q"),
            case.records(NOTES_TOPIC),
            case.state.shortened_retention_ms("q")
        ),
        (2, 2, Some(2_000))
    );
}

#[test]
fn a_full_disk_spares_only_the_jobs_that_have_just_ended() {
    let mut case = QueueFixture::new();
    case.apply(["a", "b", "c"].map(job).into());
    for pause_ms in [60_000, 20_000, 1_000] {
        case.pull_and_answer(Verdict::Ack);
        case.wait(pause_ms);
    }
    for left in ["- done done", "- - done", "- - done"] {
        case.upkeep(Upkeep::FreeDone);
        assert_eq!(case.states("a b c"), left);
    }
}

#[test]
fn a_released_result_counts_as_an_ended_job_and_never_refuses_its_finish() {
    for (topics, last_result) in [(2, StoredResult::Released(12)), (1, StoredResult::NoRoom)] {
        let mut case = QueueFixture::in_format(
            5,
            ClusterLimits {
                topics,
                tracked_records: 3,
                ..ClusterLimits::default()
            },
        );
        case.upkeep(Upkeep::MaxEndedJobs(10));
        for id in (0..12).map(|number| format!("a{number}")) {
            case.send(job_with(&id, None, None));
            let (receipt, verdict) = (case.pull(), Verdict::Ack);
            let result = record("results.q", |extras| {
                (extras.key, extras.ttl_ms) = (Some(id.clone()), Some(KEEP_RESULT_MS));
            });
            case.apply(atomic([
                work_record(&queue_key(), WorkAction::Answer { receipt, verdict }),
                result,
            ]));
            case.wait(1);
            assert_eq!(case.states(&id), "done");
        }
        assert_eq!(
            (case.view("a11").unwrap().result, case.state.ended_job_count()),
            (last_result, 10)
        );
        let results = case.state.topics.get("results.q");
        assert!(results.is_none_or(|topic| topic.settings().is_some() && topic.records() == 5));
    }
}

#[test]
fn a_purge_deletes_results_and_errors_also_after_the_data_has_gone() {
    let mut case = QueueFixture::new();
    case.declare(0);
    case.apply(["a-secret", "b-secret", "a-other", "c-secret"].map(job).into());
    case.pull_and_answer(Verdict::Ack);
    case.pull_and_answer(Verdict::Ack);
    case.pull_and_answer(NACK);
    let ids = "a-secret b-secret a-other c-secret";
    case.change_topic("q", purge(Some("a")));
    assert_eq!(
        (&*case.states(ids), case.records(NOTES_TOPIC)),
        ("- done cancelled waiting", 1)
    );
    case.change_topic("q", purge(None));
    assert_eq!(
        (&*case.states(ids), case.records(NOTES_TOPIC)),
        ("- - cancelled cancelled", 0)
    );
    case.upkeep(Upkeep::Erase);
    assert!(!String::from_utf8_lossy(&case.state.snapshot().encode().unwrap()).contains("secret"));
}

#[test]
fn nothing_outlives_a_queue() {
    let mut case = QueueFixture::new();
    case.apply(
        (0..100)
            .map(|number| job_with(&format!("a{number}"), None, (number > 60).then_some(9)))
            .collect(),
    );
    case.pull_and_answer(Verdict::Ack);
    case.change_topic("q", TopicAction::Delete);
    assert_eq!(
        (case.state.jobs.encoded_bytes(), case.records(NOTES_TOPIC)),
        (0, 0)
    );
    assert_eq!(case.send(job("b")), PublishOutcome::NoSuchGroup);
}

#[test]
fn an_ended_job_takes_little_beyond_its_id() {
    let mut case = QueueFixture::new();
    case.apply((0..63).map(|number| job(&format!("{number:020}"))).collect());
    for _ in 0..63 {
        case.pull_and_answer(Verdict::Ack);
    }
    let bytes = case.state.jobs.encoded_bytes() - case.state.jobs.figures.bytes() as u64;
    assert!((20..=68).contains(&(bytes / 63)), "{bytes}");
}
