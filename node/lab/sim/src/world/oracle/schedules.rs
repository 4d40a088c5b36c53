//! Checks the runs of schedules, using only their ids and timestamps.
//!
//! - A run is stored once, and never early. It has the text of the schedule's newest declaration.
//! - Missed runs are not made up: after a run is stored, no other run that was already due is stored.
//! - While a schedule's times are unchanged, its runs stay aligned with its first run.
//! - A paused schedule runs only on request, once for each request.
//! - A schedule's name is unique within its topic. A request for another topic never deletes a queue's schedule.
//!
//! When cluster time goes back, a schedule's interval starts over.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    schedule::{Schedule, ScheduleAction, ScheduleOutcome, Times},
};
use wiber_state::State;

use super::Oracle;
use crate::{count::Count, topic_names::SCHEDULED_QUEUES, world::World};

struct DeclaredSchedule {
    schedule: Arc<Schedule>,
    /// The time of the first run since the schedule's times last changed.
    first_ms: i64,
    /// A lower bound for the time at which the last run was stored.
    stored_ms: i64,
    is_of_queue: bool,
    is_paused: bool,
}

#[derive(Default)]
pub(super) struct Schedules {
    /// By topic and name.
    by_name: BTreeMap<(Arc<str>, Arc<str>), DeclaredSchedule>,
    /// The tokens of the "run now" requests whose run is stored. Used to detect a run that is stored twice.
    tokens: BTreeSet<u64>,
    runs: u64,
}

impl Schedules {
    /// Updates the model of the schedules with a record. Returns whether the record concerns schedules: it is an
    /// operation on a schedule, or its topic is one of the `SCHEDULED_QUEUES`.
    pub(super) fn apply(
        &mut self,
        world: &World,
        record: &Record,
        outcome: PublishOutcome,
        lamport: &mut u64,
    ) -> bool {
        let Some(op) = &record.extras().schedule_op else {
            return SCHEDULED_QUEUES.contains(&&*record.topic);
        };
        let key = (record.topic.clone(), op.name.clone());
        match (&op.action, outcome) {
            (ScheduleAction::RunNow { token }, PublishOutcome::Published { .. }) => {
                *lamport = record.lamport.max(*lamport + 1);
                if !self.tokens.insert(*token) {
                    world.fail(format!("the requested run {} is stored twice", record.id));
                }
            }
            (
                ScheduleAction::Pause | ScheduleAction::Resume { .. },
                PublishOutcome::Schedule(ScheduleOutcome::Changed),
            ) if let Some(declared) = self.by_name.get_mut(&key) => {
                declared.is_paused = op.action == ScheduleAction::Pause;
            }
            (_, PublishOutcome::Published { .. }) => {
                *lamport = record.lamport.max(*lamport + 1);
                self.runs += u64::from(!SCHEDULED_QUEUES.contains(&&*record.topic));
                world.count(Count::ScheduleRun);
                let checked = self.by_name.get_mut(&key).ok_or("has no schedule");
                if let Err(fault) = checked.and_then(|declared| declared.check_run(record)) {
                    world.fail(format!("the run {} {fault}", record.id));
                }
            }
            (
                ScheduleAction::Set { schedule, plan, .. }
                | ScheduleAction::SetInQueue { schedule, plan, .. },
                PublishOutcome::Schedule(ScheduleOutcome::Changed),
            ) => {
                let is_of_queue = matches!(op.action, ScheduleAction::SetInQueue { .. });
                if !is_of_queue && !self.by_name.contains_key(&key) {
                    self.move_to(key.clone());
                }
                let declared = self.by_name.entry(key).or_insert(DeclaredSchedule {
                    schedule: schedule.clone(),
                    first_ms: plan.next_ms,
                    stored_ms: 0,
                    is_of_queue,
                    is_paused: false,
                });
                declared.is_of_queue |= is_of_queue;
                if std::mem::replace(&mut declared.schedule, schedule.clone()).times != schedule.times {
                    declared.first_ms = plan.next_ms;
                }
            }
            (ScheduleAction::Move { plan, .. }, PublishOutcome::Schedule(ScheduleOutcome::Changed))
                if let Some(declared) = self.by_name.get_mut(&key)
                    && plan.after_ms == earliest_ms(record) =>
            {
                (declared.first_ms, declared.stored_ms) =
                    (plan.next_ms, declared.stored_ms.min(plan.after_ms));
            }
            (ScheduleAction::Delete, PublishOutcome::Schedule(ScheduleOutcome::Changed)) => {
                self.by_name.remove(&key);
            }
            _ => {}
        }
        true
    }

    /// Moves a schedule to another topic and unpauses it. `key` is the new topic and the schedule's name. Schedules
    /// that belong to a queue are not moved.
    fn move_to(&mut self, key: (Arc<str>, Arc<str>)) {
        let moved = self
            .by_name
            .extract_if(.., |(_, name), of| *name == key.1 && !of.is_of_queue)
            .next();
        if let Some((_, mut declared)) = moved {
            declared.is_paused = false;
            self.by_name.insert(key, declared);
        }
    }

    /// Checks that the reference state contains exactly the declared schedules, and that the right schedules are
    /// paused.
    pub(super) fn audit(&self, world: &World, reference: &State) {
        let found = reference.schedules.iter();
        let mut found: Vec<_> = found
            .map(|(name, of)| (&*of.schedule.topic, name, of.is_paused))
            .collect();
        found.sort_unstable();
        let expected = self.by_name.iter();
        let expected: Vec<_> = expected
            .map(|((topic, name), of)| (&**topic, &**name, of.is_paused))
            .collect();
        if found != expected {
            world.fail(format!(
                "the schedules and their pauses are {found:?} instead of {expected:?}"
            ));
        }
    }
}

/// Returns the earliest cluster time at which a record can have been made.
fn earliest_ms(record: &Record) -> i64 {
    record.corrected_us.saturating_sub_unsigned(record.error_bound_us) / 1_000
}

impl DeclaredSchedule {
    fn check_run(&mut self, record: &Record) -> Result<(), &'static str> {
        let due = record
            .id
            .split_once('@')
            .and_then(|(_, ms)| ms.parse::<i64>().ok());
        let due_ms = due.ok_or("has no time in its id")?;
        let earliest_ms = earliest_ms(record);
        let period_ms = match self.schedule.times {
            Times::EveryMs(ms) => ms.cast_signed(),
            Times::Cron { .. } => 1_000,
        };
        if self.is_paused {
            Err("is stored during a pause")
        } else if !record.synchronised || earliest_ms < due_ms {
            Err("is early")
        } else if due_ms <= std::mem::replace(&mut self.stored_ms, earliest_ms) {
            Err("is stored twice, or after another one has made up for it")
        } else if (due_ms - self.first_ms) % period_ms != 0 {
            Err("is out of rhythm")
        } else if record.body != self.schedule.text {
            Err("has an old text")
        } else {
            Ok(())
        }
    }
}

/// Compares the schedules of a node that has applied the same entries as the reference.
pub(super) fn compare(world: &World, who: &str, state: &State, reference: &State) {
    let (found, expected) = (&state.schedules, &reference.schedules);
    if found != expected {
        world.fail(format!(
            "{who} has other schedules than a node that never restarted: {found:?} instead of {expected:?}"
        ));
    }
}

impl Oracle {
    pub(crate) fn stored_runs(&self) -> u64 {
        self.0.lock().schedules.runs
    }
}
