//! The schedules, each with its next run. The leader publishes a run with the schedule's *revision*, and applying the run
//! changes that. So a run is stored once, whichever leaders try.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use wiber_protocol::{
    codec::Compact,
    rpc::PublishOutcome,
    schedule::{
        MAX_SCHEDULES, MAX_SCHEDULES_BYTES, Plan, RunOutcome, Schedule, ScheduleAction, ScheduleOp,
        ScheduleOutcome,
    },
};

use crate::{
    Invariant,
    invariant::Checked,
    journal::Journaled,
    mutant::{self, Mutant},
    topic::Work,
};

/// A schedule, and what it has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scheduled {
    pub schedule: Arc<Schedule>,
    /// The log entry that last changed this value.
    pub revision: u64,
    pub plan: Plan,
    /// When the last run was due, and what became of it.
    pub last_run: Option<(i64, PublishOutcome)>,
    /// The offset of the newest run that the current topic has stored.
    pub last_offset: Option<u64>,
    /// The number of runs with each [`RunOutcome`].
    pub counts: [u64; 3],
}

wiber_protocol::wire! { Compact: struct Scheduled { schedule, revision, plan, last_run, last_offset, counts } }

fn run_outcome(outcome: PublishOutcome) -> RunOutcome {
    match outcome {
        PublishOutcome::Published { .. } => RunOutcome::Stored,
        PublishOutcome::Schedule(_) => RunOutcome::Skipped,
        _ => RunOutcome::Refused,
    }
}

impl Scheduled {
    pub fn last_outcome(&self) -> Option<RunOutcome> {
        self.last_run.map(|(_, outcome)| run_outcome(outcome))
    }
}

/// All schedules, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedules {
    pub(crate) by_name: Journaled<Arc<str>, Scheduled>,
    /// The names of each topic's schedules.
    by_topic: BTreeMap<String, BTreeSet<Arc<str>>>,
    /// The sum of [`Schedule::size_bytes`].
    pub(crate) bytes: usize,
}

impl Schedules {
    pub(crate) fn new(by_name: Journaled<Arc<str>, Scheduled>) -> Self {
        let mut schedules = Self::default();
        for (name, scheduled) in by_name.iter() {
            schedules.index(name, &scheduled.schedule);
        }
        Self { by_name, ..schedules }
    }

    pub fn get(&self, name: &str) -> Option<&Scheduled> {
        self.by_name.get(name)
    }

    /// Returns the schedules whose names sort after `name`.
    pub fn after(&self, name: &str) -> impl Iterator<Item = (&Arc<str>, &Scheduled)> {
        self.by_name
            .range::<str, _>((Bound::Excluded(name), Bound::Unbounded))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Scheduled)> {
        self.by_name.iter()
    }

    /// Returns a schedule if it has this revision.
    pub(crate) fn at_revision(&self, name: &str, revision: u64) -> Option<&Scheduled> {
        self.get(name).filter(|known| known.revision == revision)
    }

    /// Applies a record of `topic` that is no run.
    pub(crate) fn change(&mut self, log_index: u64, topic: &str, op: &ScheduleOp) -> ScheduleOutcome {
        let known_topic = self.get(&op.name).map(|known| known.schedule.topic.as_str());
        match &op.action {
            ScheduleAction::Set {
                schedule,
                plan,
                old_topic,
            } if known_topic.is_none_or(|known| known == topic || Some(known) == old_topic.as_deref()) => {
                return self.set(log_index, &op.name, schedule, *plan);
            }
            ScheduleAction::Delete if known_topic == Some(topic) => self.remove(&op.name),
            ScheduleAction::Move { revision, plan } if self.at_revision(&op.name, *revision).is_some() => {
                self.by_name.edit(&op.name, |known| {
                    (known.revision, known.plan) = (log_index, *plan);
                });
            }
            _ => return ScheduleOutcome::Outdated,
        }
        ScheduleOutcome::Changed
    }

    fn set(
        &mut self,
        log_index: u64,
        name: &Arc<str>,
        schedule: &Arc<Schedule>,
        plan: Plan,
    ) -> ScheduleOutcome {
        let mut new = Scheduled {
            schedule: schedule.clone(),
            revision: log_index,
            plan,
            last_run: None,
            last_offset: None,
            counts: [0; 3],
        };
        let (mut count, mut bytes) = (self.by_name.len() + 1, self.bytes + schedule.size_bytes());
        if let Some(old) = self.get(name) {
            (count, bytes) = (count - 1, bytes - old.schedule.size_bytes());
            (new.last_run, new.counts) = (old.last_run, old.counts);
            new.last_offset = old.last_offset.filter(|_| old.schedule.topic == schedule.topic);
            if old.schedule.times == schedule.times {
                new.plan = old.plan;
            }
            // Runs may have overtaken the record. The leader then moves the plan behind them.
            new.plan.after_ms = new.plan.after_ms.max(old.plan.after_ms);
        }
        if count > MAX_SCHEDULES || bytes > MAX_SCHEDULES_BYTES {
            return ScheduleOutcome::TooMany;
        }
        self.remove(name);
        self.index(name, schedule);
        self.by_name.insert(name.clone(), new);
        ScheduleOutcome::Changed
    }

    /// Notes what has become of the run that was due, and plans the next one.
    pub(crate) fn end_run(&mut self, log_index: u64, name: &Arc<str>, outcome: PublishOutcome, plan: Plan) {
        self.by_name.edit(name, |known| {
            known.last_run = Some((known.plan.next_ms, outcome));
            known.counts[run_outcome(outcome) as usize] += 1;
            if let PublishOutcome::Published { offset, .. } = outcome {
                known.last_offset = Some(offset);
            }
            if !(mutant::is_broken(Mutant::RunRepeated) && log_index.is_multiple_of(3)) {
                (known.revision, known.plan) = (log_index, plan);
            }
        });
    }

    /// Removes the schedules of a topic as far as `work` allows. Returns whether none is left.
    pub(crate) fn remove_some(&mut self, topic: &str, work: &mut Work) -> bool {
        while let Some(name) = self.by_topic.get(topic).and_then(BTreeSet::first).cloned() {
            if !work.take(Work::REMOVAL) {
                return false;
            }
            self.remove(&name);
        }
        true
    }

    fn index(&mut self, name: &Arc<str>, schedule: &Schedule) {
        let names = self.by_topic.entry(schedule.topic.clone()).or_default();
        names.insert(name.clone());
        self.bytes += schedule.size_bytes();
    }

    fn remove(&mut self, name: &Arc<str>) {
        let Some(Scheduled { schedule, .. }) = self.by_name.remove(name) else {
            return;
        };
        if !mutant::breaks(Invariant::ScheduleList) {
            self.bytes -= schedule.size_bytes();
        }
        if let Some(names) = self.by_topic.get_mut(&schedule.topic)
            && names.remove(name)
            && names.is_empty()
        {
            self.by_topic.remove(&schedule.topic);
        }
    }

    pub(crate) fn check(&self) -> Checked {
        Invariant::ScheduleList.require(*self == Self::new(self.by_name.clone()), &[])
    }
}
