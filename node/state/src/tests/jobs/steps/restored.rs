//! Tests the steps, sleeps and children of jobs that come back from a backup.

use wiber_protocol::work::GroupChanges;

use super::*;
use crate::{Address, Export, OmittedQueueLinks, tests::restores::CallbackRestoreIo};

impl QueueFixture {
    fn backup(&self, queues: &[&str], gap_ms: u64) -> Export {
        Export::new(
            self.state.clone(),
            queues
                .iter()
                .map(|name| ((*name).into(), (*name).into()))
                .collect(),
            gap_ms,
        )
        .unwrap()
    }

    /// Restores `export` into a new cluster, resumes the queue there, and returns that cluster's fixture.
    fn restored(&self, export: &Export) -> Self {
        let mut target = Self::new();
        target.wait(777_000);
        target.send(export.begin_record(1, false));
        let begun = target.state.restores.begin_info(1).unwrap();
        let send = |batch| {
            let others = vec![
                job_with("x", None, None),
                work_record(&queue_key(), WorkAction::Declare(QueueChanges::default())),
                from_step_capable_worker(join_action(1)),
            ];
            assert_eq!(target.apply(others), [PublishOutcome::TopicBusy; 3]);
            target.apply(batch);
            Ok(())
        };
        export
            .send(1, begun, &mut CallbackRestoreIo(&self.stored, send))
            .unwrap();
        assert_eq!(
            target.send(export.begin_record(2, false)),
            PublishOutcome::TopicExists
        );
        let mut changes = GroupChanges::default();
        changes.paused = Some(false);
        target.send(work_record(
            &queue_key(),
            WorkAction::Define { start: None, changes },
        ));
        target
    }
}

#[test]
fn a_restored_job_keeps_its_steps_and_signals_and_its_wait_counts_the_gap() {
    let (mut case, old) = QueueFixture::with_parent();
    let wait = StepAction::Wait {
        timeout_ms: Some(60_000),
    };
    assert_eq!(
        [
            case.step(old, "charge", VALUE_STEP, ""),
            case.signal("early", "data"),
            case.step(old, "w", wait, "")
        ],
        [STORED, STORED, SLEEPING]
    );
    let mut case = case.restored(&case.backup(&["q"], 50_000));
    let notes = case
        .state
        .steps("q", case.serial())
        .into_iter()
        .filter_map(|(_, note)| note);
    assert!(
        notes
            .map(|(offset, _)| case.stored.get(NOTES_TOPIC, Address::Offset(offset)).body.clone())
            .eq(["value", "data"])
    );
    case.wait(9_990);
    assert_eq!(case.states("p"), "sleeping");
    case.wait(10);
    let receipt = case.pull_with_steps();
    assert_eq!(
        [
            case.step(receipt, "charge", VALUE_STEP, ""),
            case.step(receipt, "w", wait, ""),
            case.step(receipt, "early", WAIT_FOR_EVER, "")
        ],
        [Ok(Stepped::Known), STORED, STORED]
    );
    case.answer(receipt, Verdict::Ack);
    case.assert_everything_expires();
}

#[test]
fn a_restored_parent_waits_only_for_restored_children() {
    let (mut case, parent) = QueueFixture::with_parent();
    case.send(work_record(
        &Key::queue("far"),
        WorkAction::Declare(QueueChanges::default()),
    ));
    let mut all = children("a b c");
    all[2].topic = "far".into();
    case.apply(step(parent, "j", children_piece(0, false), all.clone()));
    case.pull_and_answer(Verdict::Ack);
    case.pull_with_steps();
    assert_eq!(case.child_states(), "done running waiting");

    let mut both = case.restored(&case.backup(&["q", "far"], 0));
    both.pull_and_answer(Verdict::Ack);
    assert_eq!(
        (&*both.child_states(), &*both.states("p")),
        ("done done waiting", "sleeping")
    );
    both.change_topic("far", TopicAction::Delete);
    assert_eq!(both.states("p"), "waiting");

    let export = case.backup(&["q"], 0);
    assert_eq!(
        export.omitted_related_queues()["far"],
        OmittedQueueLinks {
            open_children: 1,
            ..OmittedQueueLinks::default()
        }
    );
    assert_eq!(case.backup(&["far"], 0).omitted_related_queues()["q"].orphans, 1);
    let mut alone = case.restored(&export);
    alone.pull_and_answer(Verdict::Ack);
    let parent = alone.pull_with_steps();
    assert_eq!(
        (
            step_answer(alone.apply(step(parent, "j", children_piece(0, false), all))[0]),
            &*alone.child_states()
        ),
        (STORED, "done done lost")
    );
    alone.answer(parent, Verdict::Ack);
    alone.assert_everything_expires();
}

#[test]
fn a_restore_that_is_given_up_after_any_record_leaves_no_join() {
    let (mut case, parent) = QueueFixture::with_parent();
    case.send(work_record(
        &Key::queue("far"),
        WorkAction::Declare(QueueChanges::default()),
    ));
    let mut all = children("a b c d e f g h i");
    for child in &mut all {
        child.topic = "far".into();
    }
    case.apply(step(parent, "j", children_piece(0, false), all));
    // The backup omits the queue `far`, so the child jobs in it can never finish. The restore must therefore arrange
    // for their waiting parent to be woken.
    assert_eq!(case.restored(&case.backup(&["q"], 0)).states("p"), "waiting");
    for queues in [&["q"][..], &["far", "q"]] {
        let (export, mut target, mut records) = (case.backup(queues, 0), QueueFixture::new(), Vec::new());
        target.send(export.begin_record(1, false));
        let keep = |batch| {
            records.extend(batch);
            Ok(())
        };
        let begun = target.state.restores.begin_info(1).unwrap();
        export
            .send(1, begun, &mut CallbackRestoreIo(&case.stored, keep))
            .unwrap();
        for record in records {
            let mut aborted = QueueFixture::new();
            aborted.state.clone_from(&target.state);
            aborted.send(export.abort_record(1));
            (0..30).for_each(|_| aborted.wait(1));
            assert_eq!(aborted.state.jobs.joins.iter().count(), 0);
            target.send(record);
        }
        assert_eq!(target.state.restores.was_complete(1), Some(true));
    }
}

#[test]
fn a_restore_that_cannot_fit_replaces_nothing() {
    let (mut case, limits) = (
        QueueFixture::new(),
        ClusterLimits {
            delayed_records: 1,
            ..ClusterLimits::default()
        },
    );
    let mut target = QueueFixture::in_format(5, limits);
    target.send(job_with("x", None, Some(9_000)));
    case.send(job_with("a", None, Some(9_000)));
    let fitting = case.backup(&["q"], 0);
    case.send(job_with("b", None, Some(9_000)));
    assert_eq!(
        target.send(case.backup(&["q"], 0).begin_record(1, true)),
        PublishOutcome::TooManyDelayed
    );
    assert_eq!(target.states("x"), "delayed");
    target.send(fitting.begin_record(2, true));
    assert_eq!(target.states("x"), "-");
}
