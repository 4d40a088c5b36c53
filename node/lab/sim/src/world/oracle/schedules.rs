//! Checks the runs of schedules, by their ids and their stamps alone.
//!
//! - A run is stored once, and never early. It has the text of the newest declaration.
//! - Of the runs that were due when one was stored, no further one follows.
//! - While its times stay the same, a schedule keeps its rhythm.
//!
//! An interval begins again when cluster time goes back.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    schedule::{SCHEDULES_FORMAT, Schedule, ScheduleAction, ScheduleOutcome, Times},
};
use wiber_state::State;

use super::Oracle;
use crate::{count::Count, world::World};

struct Declared {
    schedule: Arc<Schedule>,
    /// The time of the first run with the present times.
    first_ms: i64,
    /// The earliest time that it could be when the last run was stored.
    stored_ms: i64,
}

#[derive(Default)]
pub(super) struct Schedules {
    by_name: BTreeMap<Arc<str>, Declared>,
    runs: u64,
}

impl Schedules {
    /// Notes a record. Returns false if it concerns no schedule.
    pub(super) fn apply(
        &mut self,
        world: &World,
        record: &Record,
        outcome: PublishOutcome,
        lamport: &mut u64,
    ) -> bool {
        let Some(op) = &record.extras().schedule_op else {
            return false;
        };
        match (&op.action, outcome) {
            (_, PublishOutcome::Published { .. }) => {
                *lamport = record.lamport.max(*lamport + 1);
                self.runs += 1;
                world.count(Count::ScheduleRun);
                let checked = self.by_name.get_mut(&op.name).ok_or("has no schedule");
                if let Err(fault) = checked.and_then(|declared| declared.run(record)) {
                    world.fail(format!("the run {} {fault}", record.id));
                }
            }
            (
                ScheduleAction::Set { schedule, plan, .. },
                PublishOutcome::Schedule(ScheduleOutcome::Changed),
            ) => {
                let declared = self.by_name.entry(op.name.clone()).or_insert(Declared {
                    schedule: schedule.clone(),
                    first_ms: plan.next_ms,
                    stored_ms: 0,
                });
                if std::mem::replace(&mut declared.schedule, schedule.clone()).times != schedule.times {
                    declared.first_ms = plan.next_ms;
                }
            }
            (ScheduleAction::Move { plan, .. }, PublishOutcome::Schedule(ScheduleOutcome::Changed))
                if let Some(declared) = self.by_name.get_mut(&op.name)
                    && plan.after_ms == earliest_ms(record) =>
            {
                (declared.first_ms, declared.stored_ms) =
                    (plan.next_ms, declared.stored_ms.min(plan.after_ms));
            }
            (ScheduleAction::Delete, PublishOutcome::Schedule(ScheduleOutcome::Changed)) => {
                self.by_name.remove(&op.name);
            }
            _ => {}
        }
        true
    }
}

/// Returns the earliest cluster time at which a record can have been made.
fn earliest_ms(record: &Record) -> i64 {
    record.corrected_us.saturating_sub_unsigned(record.error_bound_us) / 1_000
}

impl Declared {
    fn run(&mut self, record: &Record) -> Result<(), &'static str> {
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
        if !record.synchronised || earliest_ms < due_ms {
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
    pub(crate) fn has_format_for_schedules(&self) -> bool {
        self.0.lock().reference.log_format() >= SCHEDULES_FORMAT
    }

    pub(crate) fn stored_runs(&self) -> u64 {
        self.0.lock().schedules.runs
    }
}
