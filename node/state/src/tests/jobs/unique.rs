//! Tests unique names.

use wiber_protocol::{
    job_op::{Cancellable, Replaceable, Unique},
    work_op::Letter,
};

use super::*;

fn terms(replaces: bool, max_delay_ms: Option<u64>) -> Terms {
    Terms {
        unique: Some(Unique {
            name: "u".to_owned(),
            replaces,
            max_delay_ms,
        }),
        ..Terms::default()
    }
}

pub(super) fn unique_job(id: &str) -> Record {
    job_with(id, Some(terms(false, None)), None)
}

pub(super) fn replacing_job(id: &str) -> Record {
    job_with(id, Some(terms(true, None)), None)
}

/// Returns a delayed job that `user` enqueues. If another job has the same unique name, the new job asks to replace it.
pub(super) fn replacing_job_of_user(id: &str, user: &str, may_replace: Replaceable) -> Record {
    let terms = Terms {
        user: Some(user.into()),
        may_replace,
        ..terms(true, None)
    };
    job_with(id, Some(terms), Some(9))
}

#[test]
fn the_job_of_another_user_that_arrives_before_the_commit_is_neither_cancelled_nor_replaced() {
    let cancel = |condition| {
        record("q", |extras| {
            extras.topic_op = Some(TopicAction::Cancel { id: "a".to_owned() });
            extras.job_op = Some(JobOp::CancelIf(condition).into());
        })
    };
    let mut case = QueueFixture::new();
    let at = |log_index| Cancellable::At {
        log_index,
        ordinal: 0,
    };
    let index = case.state.next_index();
    case.send(replacing_job_of_user("a", "ann", Replaceable::None));
    for condition in [at(index - 1), Cancellable::Own(Some("bob".into()))] {
        assert_eq!(case.send(cancel(condition)), PublishOutcome::NotDelayed);
    }
    assert_eq!(
        case.send(replacing_job_of_user("b", "bob", Replaceable::Undelayed)),
        PublishOutcome::Job(JobOutcome::NotOwner)
    );
    case.send(cancel(at(index)));
    assert_eq!(case.states("a b"), "cancelled -");
    case.send(replacing_job_of_user("c", "ann", Replaceable::None));
    case.wait(9);
    case.send(replacing_job_of_user("d", "bob", Replaceable::Undelayed));
    assert_eq!(case.states("c d"), "cancelled delayed");
}

#[test]
fn a_duplicate_stands_for_the_kept_job_also_after_its_end() {
    let (mut case, kept) = (
        QueueFixture::new(),
        PublishOutcome::Job(JobOutcome::Kept { serial: 2 }),
    );
    assert_eq!(case.apply(atomic([unique_job("a"), unique_job("b")]))[1], kept);
    let receipt = case.pull();
    assert_eq!(case.send(unique_job("c")), kept);
    case.answer(receipt, Verdict::Ack);
    assert_eq!(case.send(unique_job("c")), kept);
    case.send(unique_job("d"));
    assert_eq!(
        (&*case.listed_ids(None), &*case.view("c").unwrap().details.id),
        ("d a", "a")
    );
}

#[test]
fn the_last_replacement_of_a_started_job_runs_after_any_end() {
    let ends: [fn(&mut QueueFixture); 5] = [
        |case| case.pull_and_answer(Verdict::Ack),
        |case| case.pull_and_answer(Verdict::Reject { error: None }),
        |case| _ = case.retry_or_cancel(Steering::Cancel, &["b"]),
        |case| {
            case.change_topic(
                "q",
                TopicAction::Purge {
                    before: None,
                    key: None,
                },
            );
        },
        |case| _ = case.send(group_op("q", GroupAction::Seek { next_offset: 3 })),
    ];
    for end in ends {
        let mut case = QueueFixture::new();
        case.apply(["a", "b"].map(replacing_job).into());
        case.pull_and_answer(NACK);
        case.apply(["c", "d", "c"].map(replacing_job).into());
        case.retry_or_cancel(Steering::Retry, &["d"]);
        assert_eq!(case.states("a b c d"), "cancelled retrying cancelled delayed");
        assert_eq!(
            ["a", "c"].map(|id| case.view(id).unwrap().details.successor.unwrap()),
            ["b", "d"]
        );
        end(&mut case);
        assert_eq!(case.states("d"), "waiting");
    }
}

#[test]
fn a_cancelled_job_keeps_its_name_until_it_has_left_its_worker() {
    let mut case = QueueFixture::new();
    case.send(unique_job("a"));
    let receipt = case.pull();
    case.retry_or_cancel(Steering::Cancel, &["a"]);
    case.send(unique_job("b"));
    assert_eq!(case.states("a b"), "cancelled delayed");
    case.answer(receipt, Verdict::Ack);
    assert_eq!(case.states("a b"), "cancelled waiting");
}

#[test]
fn a_series_of_replacements_is_due_at_its_max_delay_and_then_counts_as_started() {
    let mut case = QueueFixture::new();
    for id in ["a", "b", "c", "d"] {
        case.send(job_with(id, Some(terms(true, Some(1_000))), Some(500)));
        case.wait(340);
    }
    case.wait(10_000);
    assert_eq!(case.states("a b c d"), "cancelled cancelled waiting delayed");
}

#[test]
fn a_finish_frees_the_name_for_its_own_successor() {
    let mut case = QueueFixture::new();
    case.send(unique_job("a"));
    let (receipt, verdict) = (case.pull(), Verdict::Ack);
    case.apply(
        [
            atomic([
                work_record(&queue_key(), WorkAction::Answer { receipt, verdict }),
                unique_job("b"),
            ]),
            vec![note_record(receipt)],
        ]
        .concat(),
    );
    assert_eq!(
        (&*case.states("a b"), case.view("a").unwrap().result),
        ("done waiting", StoredResult::Note(1))
    );
}

#[test]
fn a_refused_replacement_cancels_nothing() {
    let mut case = QueueFixture::in_format(
        5,
        ClusterLimits {
            delayed_records: 1,
            ..ClusterLimits::default()
        },
    );
    case.send(replacing_job_of_user("a", "ann", Replaceable::None));
    assert_eq!(
        case.send(replacing_job_of_user("b", "bob", Replaceable::None)),
        PublishOutcome::Job(JobOutcome::NotOwner)
    );
    assert_eq!(
        case.apply(atomic([
            replacing_job_of_user("c", "ann", Replaceable::None),
            job_with("x", None, Some(9))
        ]))[1],
        PublishOutcome::TooManyDelayed
    );
    assert_eq!(case.states("a b c"), "delayed - -");
    case.apply(vec![
        replacing_job_of_user("d", "ann", Replaceable::None),
        replacing_job_of_user("e", "bob", Replaceable::All),
    ]);
    assert_eq!(case.states("a d e"), "cancelled cancelled delayed");
}

#[test]
fn only_one_dead_job_of_a_name_is_retried() {
    let mut case = QueueFixture::new();
    for id in ["a", "b", "c"] {
        case.send(unique_job(id));
        case.pull_and_answer(Verdict::Reject { error: None });
    }
    assert_eq!(case.retry_or_cancel(Steering::Retry, &["c", "b", "a"]), (1, 2));
    case.pull_and_answer(Verdict::Ack);
    let scope = case
        .state
        .topics
        .get(&queue_key().dead_topic())
        .unwrap()
        .created_index;
    let letters = [1, 2]
        .map(|offset| Letter {
            dead_offset: offset,
            offset,
        })
        .into();
    case.send(work_record(
        &queue_key(),
        WorkAction::Settle {
            redrives: true,
            scope,
            letters,
        },
    ));
    assert_eq!(case.states("a b c"), "waiting dead done");
}

#[test]
fn the_successor_in_a_finish_meets_the_limits_of_any_new_job() {
    let mut case = QueueFixture::in_format(
        5,
        ClusterLimits {
            delayed_records: 0,
            ..ClusterLimits::default()
        },
    );
    case.send(unique_job("a"));
    let (receipt, verdict) = (case.pull(), Verdict::Ack);
    let finish = |job| {
        atomic([
            work_record(
                &queue_key(),
                WorkAction::Answer {
                    receipt,
                    verdict: verdict.clone(),
                },
            ),
            job,
        ])
    };
    assert_eq!(
        case.apply(finish(job_with("b", Some(terms(false, None)), Some(9))))[1],
        PublishOutcome::TooManyDelayed
    );
    case.apply(finish(replacing_job("c")));
    assert_eq!(case.states("a b c"), "done - waiting");
}
