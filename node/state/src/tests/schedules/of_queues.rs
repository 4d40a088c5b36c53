//! Tests the schedules that belong to queues.

use wiber_protocol::{
    job::JobStatus,
    jobs::{QUEUE_GROUP, QueueChanges},
    schedule::{KEPT_RUNS, Overlap, run_id},
    topic_op::TopicAction,
    work_op::{WorkAction, WorkOp},
};

use super::*;

fn record_with_extras(topic: &str, extras: Extras) -> Record {
    Record {
        topic: topic.into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

/// Returns a state with the queues `t` and `u`.
fn with_queues(format: u32) -> State {
    let mut state = state_in_format(format);
    for queue in ["t", "u"] {
        let (group, action) = (
            QUEUE_GROUP.to_owned(),
            WorkAction::Declare(QueueChanges::default()),
        );
        let extras = Extras {
            work_op: Some(Box::new(WorkOp { group, action })),
            ..Extras::default()
        };
        commit(&mut state, vec![record_with_extras(queue, extras)]);
    }
    state
}

fn set_in_queue_record(queue: &str) -> Record {
    let schedule = Schedule::every(queue, Duration::from_secs(1))
        .overlap(Overlap::Skip)
        .into();
    schedule_record(
        queue,
        "s",
        ScheduleAction::SetInQueue {
            schedule,
            plan: plan(0, 7),
            by_worker: true,
        },
    )
}

fn run_now(token: u64) -> Record {
    Record {
        id: run_id("s", 0, Some(token)),
        client_id: true,
        ..schedule_record("t", "s", ScheduleAction::RunNow { token })
    }
}

fn stored_schedule(state: &State) -> &ScheduleState {
    state.schedules.in_topic("t", "s").unwrap()
}

fn due_run_record(state: &State) -> Record {
    let (revision, plan) = (stored_schedule(state).revision, plan(7, 1_007));
    schedule_record("t", "s", ScheduleAction::Run { revision, plan })
}

fn listed_names(state: &State) -> Vec<String> {
    let all = &state.schedules;
    let names = all.iter().map(|(name, known)| {
        let listed = all.listed_name(name, known);
        assert_eq!(all.find_by_listed_name(&listed), Some((name, known)));
        listed.into_owned()
    });
    names.collect()
}

fn restored(state: &State) -> State {
    let snapshot = Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
    State::restore(state.limits, snapshot, []).unwrap()
}

#[test]
fn a_name_is_listed_with_its_queue_while_it_is_shared() {
    let mut state = with_queues(5);
    commit(
        &mut state,
        vec![
            set_in_queue_record("t"),
            set_in_queue_record("u"),
            set_record("s!", &every(1), 1),
        ],
    );
    assert_eq!(listed_names(&state), ["t/s", "u/s", "s!"]);
    assert_eq!(state.schedules.find_by_listed_name("s"), None);
    let deletion = Extras {
        topic_op: Some(TopicAction::Delete),
        ..Extras::default()
    };
    commit(&mut state, vec![record_with_extras("t", deletion)]);
    assert_eq!(listed_names(&state), ["s"]);
    commit(&mut state, vec![set_record("s", &every(1), 1)]);
    assert_eq!(listed_names(&state), ["s", "u/s"]);
}

#[test]
fn a_declaration_in_either_form_neither_doubles_nor_shifts_nor_resumes() {
    let mut state = with_queues(5);
    commit(&mut state, vec![set_record("s", &every(1), 1_000)]);
    let records = vec![
        schedule_record("t", "s", ScheduleAction::Pause),
        due_run_record(&state),
    ];
    assert_eq!(commit(&mut state, records), [CHANGED, OUTDATED]);
    for record in [
        set_in_queue_record("t"),
        set_record("s", &every(1), 5),
        set_in_queue_record("t"),
    ] {
        assert_eq!(commit(&mut state, vec![record]), [CHANGED]);
        state = restored(&state);
        assert_eq!(listed_names(&state), ["s"]);
        assert!(stored_schedule(&state).is_paused && stored_schedule(&state).belongs_to_queue());
        assert_eq!(stored_schedule(&state).plan, plan(0, 1_000));
    }
}

#[test]
fn a_requested_run_is_stored_once_and_holds_back_only_the_due_ones() {
    let mut state = with_queues(5);
    commit(&mut state, vec![set_in_queue_record("t")]);
    let records = vec![run_now(1), run_now(1), run_now(2), due_run_record(&state)];
    commit(&mut state, records);
    assert_eq!(
        (stored_schedule(&state).counts, stored_schedule(&state).runs.len()),
        ([2, 1, 0], 3)
    );
}

#[test]
fn the_last_runs_keep_the_ends_of_their_jobs() {
    let mut state = with_queues(5);
    commit(&mut state, vec![set_in_queue_record("t")]);
    commit(&mut state, (0..12).map(run_now).collect());
    for (topic, offset) in [("t", 1), ("t", 3), ("u", 4)] {
        state.schedules.record_job_status(topic, offset, JobStatus::Dead);
    }
    let runs = &stored_schedule(&state).runs;
    assert_eq!(
        (runs.len(), runs[0].end, runs[1].end),
        (KEPT_RUNS, Some(JobStatus::Dead), None)
    );
    assert_eq!(restored(&state).schedules, state.schedules);
}

#[test]
fn a_schedule_needs_its_queue_and_format_4_stores_nothing_new() {
    assert_eq!(
        commit(&mut with_queues(5), vec![set_in_queue_record("v")]),
        [PublishOutcome::NoSuchGroup]
    );
    let mut state = with_queues(4);
    commit(&mut state, vec![set_record("s", &every(1), 1)]);
    let records = vec![
        set_in_queue_record("t"),
        run_now(1),
        schedule_record("t", "s", ScheduleAction::Pause),
        due_run_record(&state),
    ];
    assert_eq!(
        commit(&mut state, records)[..3],
        [PublishOutcome::NeedsFormat(5); 3]
    );
    assert_eq!(
        (stored_schedule(&state).counts, stored_schedule(&state).runs.len()),
        ([1, 0, 0], 0)
    );
}
