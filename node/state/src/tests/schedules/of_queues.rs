//! Tests the schedules that belong to queues.

use wiber_protocol::{
    job::JobStatus,
    jobs::{QUEUE_GROUP, QueueChanges},
    schedule::{KEPT_RUNS, Overlap, run_id},
    topic_op::TopicAction,
    work_op::{WorkAction, WorkOp},
};

use super::*;

fn change_of(topic: &str, extras: Extras) -> Record {
    Record {
        topic: topic.into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

/// Returns a state with the queues `t` and `u`.
fn with_queues(format: u32) -> State {
    let mut state = in_format(format);
    for queue in ["t", "u"] {
        let (group, action) = (
            QUEUE_GROUP.to_owned(),
            WorkAction::Declare(QueueChanges::default()),
        );
        let extras = Extras {
            work_op: Some(Box::new(WorkOp { group, action })),
            ..Extras::default()
        };
        commit(&mut state, vec![change_of(queue, extras)]);
    }
    state
}

fn set_in(queue: &str) -> Record {
    let schedule = Schedule::every(queue, Duration::from_secs(1))
        .overlap(Overlap::Skip)
        .into();
    op(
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
        ..op("t", "s", ScheduleAction::RunNow { token })
    }
}

fn known(state: &State) -> &Scheduled {
    state.schedules.in_topic("t", "s").unwrap()
}

fn due(state: &State) -> Record {
    let (revision, plan) = (known(state).revision, plan(7, 1_007));
    op("t", "s", ScheduleAction::Run { revision, plan })
}

fn listed(state: &State) -> Vec<String> {
    let all = &state.schedules;
    let names = all.iter().map(|(name, known)| {
        let listed = all.listed_name(name, known);
        assert_eq!(all.listed_as(&listed), Some((name, known)));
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
        vec![set_in("t"), set_in("u"), set("s!", &every(1), 1)],
    );
    assert_eq!(listed(&state), ["t/s", "u/s", "s!"]);
    assert_eq!(state.schedules.listed_as("s"), None);
    let deletion = Extras {
        topic_op: Some(TopicAction::Delete),
        ..Extras::default()
    };
    commit(&mut state, vec![change_of("t", deletion)]);
    assert_eq!(listed(&state), ["s"]);
    commit(&mut state, vec![set("s", &every(1), 1)]);
    assert_eq!(listed(&state), ["s", "u/s"]);
}

#[test]
fn a_declaration_in_either_form_neither_doubles_nor_shifts_nor_resumes() {
    let mut state = with_queues(5);
    commit(&mut state, vec![set("s", &every(1), 1_000)]);
    let records = vec![op("t", "s", ScheduleAction::Pause), due(&state)];
    assert_eq!(commit(&mut state, records), [CHANGED, OUTDATED]);
    for record in [set_in("t"), set("s", &every(1), 5), set_in("t")] {
        assert_eq!(commit(&mut state, vec![record]), [CHANGED]);
        state = restored(&state);
        assert_eq!(listed(&state), ["s"]);
        assert!(known(&state).is_paused && known(&state).belongs_to_queue());
        assert_eq!(known(&state).plan, plan(0, 1_000));
    }
}

#[test]
fn a_requested_run_is_stored_once_and_holds_back_only_the_due_ones() {
    let mut state = with_queues(5);
    commit(&mut state, vec![set_in("t")]);
    let records = vec![run_now(1), run_now(1), run_now(2), due(&state)];
    commit(&mut state, records);
    assert_eq!((known(&state).counts, known(&state).runs.len()), ([2, 1, 0], 3));
}

#[test]
fn the_last_runs_keep_the_ends_of_their_jobs() {
    let mut state = with_queues(5);
    commit(&mut state, vec![set_in("t")]);
    commit(&mut state, (0..12).map(run_now).collect());
    for (topic, offset) in [("t", 1), ("t", 3), ("u", 4)] {
        state.schedules.note_state(topic, offset, JobStatus::Dead);
    }
    let runs = &known(&state).runs;
    assert_eq!(
        (runs.len(), runs[0].end, runs[1].end),
        (KEPT_RUNS, Some(JobStatus::Dead), None)
    );
    assert_eq!(restored(&state).schedules, state.schedules);
}

#[test]
fn a_schedule_needs_its_queue_and_format_4_stores_nothing_new() {
    assert_eq!(
        commit(&mut with_queues(5), vec![set_in("v")]),
        [PublishOutcome::NoSuchGroup]
    );
    let mut state = with_queues(4);
    commit(&mut state, vec![set("s", &every(1), 1)]);
    let records = vec![
        set_in("t"),
        run_now(1),
        op("t", "s", ScheduleAction::Pause),
        due(&state),
    ];
    assert_eq!(
        commit(&mut state, records)[..3],
        [PublishOutcome::NeedsFormat(5); 3]
    );
    assert_eq!((known(&state).counts, known(&state).runs.len()), ([1, 0, 0], 0));
}
