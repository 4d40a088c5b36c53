//! Tests the changes and the runs of schedules.

mod of_queues;

use std::time::Duration;

use wiber_protocol::{
    record::Extras,
    schedule::{MAX_SCHEDULES, MAX_TEXT_BYTES, Plan, Schedule, ScheduleAction, ScheduleOp, ScheduleOutcome},
};

use super::*;
use crate::mutant::Mutant;

const CHANGED: PublishOutcome = PublishOutcome::Schedule(ScheduleOutcome::Changed);
const OUTDATED: PublishOutcome = PublishOutcome::Schedule(ScheduleOutcome::Outdated);
const TOO_MANY: PublishOutcome = PublishOutcome::Schedule(ScheduleOutcome::TooMany);

pub(super) fn state_in_format(number: u32) -> State {
    let mut state = State::default();
    let switch = Change::Upkeep(Upkeep::Format(number, ClusterLimits::default()));
    state.apply(LogId { term: 1, index: 0 }, 100, &switch);
    state
}

/// Encodes and decodes the records, and then applies them as the next entry.
fn commit(state: &mut State, records: Vec<Record>) -> Vec<PublishOutcome> {
    let batch = Batch::decode(Batch { clock_ms: 0, records }.encode()).unwrap();
    apply(state, state.next_index(), batch.records)
}

fn schedule_record(topic: &str, name: &str, action: ScheduleAction) -> Record {
    let name = name.into();
    let extras = Extras {
        schedule_op: Some(Box::new(ScheduleOp { name, action })),
        ..Extras::default()
    };
    Record {
        topic: topic.into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

fn plan(after_ms: i64, next_ms: i64) -> Plan {
    Plan { after_ms, next_ms }
}

fn every(seconds: u64) -> Schedule {
    Schedule::every("t", Duration::from_secs(seconds))
}

fn set_record(name: &str, schedule: &Schedule, next_ms: i64) -> Record {
    let action = ScheduleAction::Set {
        schedule: schedule.clone().into(),
        plan: plan(0, next_ms),
        old_topic: None,
    };
    schedule_record(&schedule.topic, name, action)
}

fn run_record(state: &State, plan: Plan) -> Record {
    let revision = state.schedules.get("s").unwrap().revision;
    schedule_record("t", "s", ScheduleAction::Run { revision, plan })
}

#[test]
fn a_run_that_two_leaders_publish_is_stored_once_also_after_a_snapshot() {
    let mut state = state_in_format(4);
    commit(
        &mut state,
        vec![set_record("s", &every(1).key("k").header("a", "b"), 1_000)],
    );
    let run = run_record(&state, plan(1_000, 2_000));
    let outcomes = commit(&mut state, vec![run.clone(), run.clone()]);
    assert!(matches!(
        outcomes[..],
        [PublishOutcome::Published { offset: 1, .. }, OUTDATED]
    ));
    let snapshot = Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
    let mut restored = State::restore(state.limits, snapshot, []).unwrap();
    assert_eq!(restored.schedules, state.schedules);
    assert_eq!(commit(&mut restored, vec![run]), [OUTDATED]);
}

#[test]
fn only_new_times_move_the_next_run_and_never_before_the_last_one() {
    let mut state = state_in_format(4);
    let planned = |state: &State| state.schedules.get("s").unwrap().plan;
    commit(&mut state, vec![set_record("s", &every(1), 1_000)]);
    let overtaken = run_record(&state, plan(1_000, 2_000));
    let outcomes = commit(
        &mut state,
        vec![set_record("s", &every(1).text("new"), 1_500), overtaken],
    );
    assert_eq!(
        (outcomes, planned(&state)),
        (vec![CHANGED, OUTDATED], plan(0, 1_000))
    );
    let run = run_record(&state, plan(1_000, 2_000));
    commit(&mut state, vec![run, set_record("s", &every(5), 1_000)]);
    assert_eq!(planned(&state), plan(1_000, 1_000));
}

#[test]
fn a_change_does_not_reach_a_schedule_of_a_topic_whose_rights_were_not_checked() {
    let mut state = state_in_format(4);
    let other = Schedule::every("other", Duration::from_secs(1));
    let records = vec![
        set_record("s", &every(1), 1),
        set_record("s", &other, 1),
        schedule_record("other", "s", ScheduleAction::Delete),
    ];
    assert_eq!(commit(&mut state, records), [CHANGED, OUTDATED, OUTDATED]);
}

#[test]
fn the_number_and_the_size_of_the_schedules_are_limited() {
    for (schedule, most) in [
        (every(1), MAX_SCHEDULES),
        (every(1).text("x".repeat(MAX_TEXT_BYTES)), 254),
    ] {
        let mut state = state_in_format(4);
        let all = (0..=most).map(|number| set_record(&number.to_string(), &schedule, 1));
        assert_eq!(commit(&mut state, all.collect())[most - 1..], [CHANGED, TOO_MANY]);
        let records = vec![
            set_record("0", &schedule, 1),
            schedule_record("t", "1", ScheduleAction::Delete),
            set_record("new", &schedule, 1),
        ];
        assert_eq!(commit(&mut state, records), [CHANGED; 3]);
    }
}

#[test]
fn an_older_format_has_no_schedules() {
    let outcomes = commit(&mut state_in_format(3), vec![set_record("s", &every(1), 1)]);
    assert_eq!(outcomes, [PublishOutcome::NeedsFormat(4)]);
}

#[test]
fn a_wrong_sum_of_the_schedules_is_named() {
    mutant::set_active_mutant(Some(Mutant::Breaks(Invariant::ScheduleList)));
    let mut state = state_in_format(4);
    commit(
        &mut state,
        vec![
            set_record("s", &every(1), 1),
            schedule_record("t", "s", ScheduleAction::Delete),
        ],
    );
    assert_eq!(state.check().unwrap_err().invariant, Invariant::ScheduleList);
}
