//! Stores the schedules, each with its next run.
//!
//! Each run is stored only once, even if two leaders publish it. A published run names the schedule's current
//! *revision*, and applying the run changes that revision. So the second copy is outdated and refused.
//!
//! A topic and a name identify a schedule. Its *key* is its name, or `<name> <queue>` if it belongs to a queue. A space
//! sorts before every character of a name, so schedules with the same name are adjacent in key order.

mod scheduled;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use wiber_protocol::{
    job::{JOBS_FORMAT, JobStatus},
    schedule::{
        KEPT_RUNS, MAX_NAME_BYTES, MAX_SCHEDULES, MAX_SCHEDULES_BYTES, Plan, ScheduleAction, ScheduleOp,
        ScheduleOutcome, qualified_names,
    },
};

pub use self::scheduled::{PastRun, ScheduleOwner, ScheduleState};
use crate::{
    Invariant,
    invariant::CheckResult,
    journal::Journaled,
    mutant::{self, Mutant},
    now::Now,
    topic::WorkBudget,
};

/// The encoded size of a [`PastRun`] is at most this.
const MAX_PAST_RUN_BYTES: usize = 48;

/// All schedules of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedules {
    /// The schedules by their keys.
    pub(crate) by_name: Journaled<Arc<str>, ScheduleState>,
    by_topic: BTreeMap<String, TopicScheduleKeys>,
    /// The total size of the schedules' declarations, which [`MAX_SCHEDULES_BYTES`] limits.
    declared_bytes: usize,
    /// An upper bound for the encoded size of all schedules, including their keys and remembered runs.
    pub(crate) bytes: usize,
}

/// The keys of a topic's schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TopicScheduleKeys {
    keys: BTreeSet<Arc<str>>,
    /// Finds a schedule's key by the offset of a message that one of its recent runs has published.
    by_offset: BTreeMap<u64, Arc<str>>,
}

fn key_in_queue(queue: &str, name: &str) -> Arc<str> {
    format!("{name} {queue}").into()
}

fn name_of(key: &str) -> &str {
    key.split_once(' ').map_or(key, |(name, _)| name)
}

fn encoded_bytes(key: &str, known: &ScheduleState) -> usize {
    known.schedule.size_bytes() + key.len() - name_of(key).len() + known.runs.len() * MAX_PAST_RUN_BYTES
}

impl Schedules {
    pub(crate) fn new(by_name: Journaled<Arc<str>, ScheduleState>) -> Self {
        let mut schedules = Self::default();
        for (key, known) in by_name.iter() {
            schedules.add_to_indexes(key, known);
        }
        Self { by_name, ..schedules }
    }

    /// Returns the cluster-wide schedule called `name`. Ignores schedules that belong to a queue.
    pub fn get(&self, name: &str) -> Option<&ScheduleState> {
        self.by_name.get(name)
    }

    /// Returns the schedule `name` that publishes to `topic`. Finds both a queue's own schedules and cluster-wide ones.
    pub fn in_topic(&self, topic: &str, name: &str) -> Option<&ScheduleState> {
        self.by_name.get(&self.find_key(topic, name)?)
    }

    /// Returns the schedules of `topic`, sorted by name.
    pub fn of_topic(&self, topic: &str) -> impl Iterator<Item = (&str, &ScheduleState)> {
        let keys = self.by_topic.get(topic).into_iter().flat_map(|of| &of.keys);
        keys.map(|key| (name_of(key), &self.by_name[key]))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &ScheduleState)> {
        self.by_name.iter().map(|(key, known)| (name_of(key), known))
    }

    /// Returns the name to show in listings, normally just `name`. For a queue's schedule, returns `<queue>/<name>` if
    /// another schedule has the same name.
    pub fn listed_name<'a>(&self, name: &'a str, known: &ScheduleState) -> Cow<'a, str> {
        if known.belongs_to_queue() && self.find_unique(name).is_none() {
            format!("{}/{name}", known.schedule.topic).into()
        } else {
            name.into()
        }
    }

    /// Finds a schedule by its [`Self::listed_name`]. For a queue's schedule, `<queue>/<name>` works even if the name
    /// is unique.
    pub fn find_by_listed_name<'a>(&self, listed: &'a str) -> Option<(&'a str, &ScheduleState)> {
        match self.get(listed).or_else(|| self.find_unique(listed)) {
            Some(known) => Some((listed, known)),
            None => qualified_names(listed)
                .find_map(|(queue, name)| Some((name, self.by_name.get(&key_in_queue(queue, name))?))),
        }
    }

    /// Returns the schedule called `name`. Returns `None` if no schedule or more than one has that name.
    fn find_unique(&self, name: &str) -> Option<&ScheduleState> {
        let later = self
            .by_name
            .range::<str, _>((Bound::Included(name), Bound::Unbounded));
        let mut named = later.take_while(|(key, _)| name_of(key) == name);
        let (_, first) = named.next()?;
        named.next().is_none().then_some(first)
    }

    fn find_key(&self, topic: &str, name: &str) -> Option<Arc<str>> {
        let keys = &self.by_topic.get(topic)?.keys;
        keys.get(name)
            .or_else(|| keys.get(&key_in_queue(topic, name)))
            .cloned()
    }

    /// Applies an operation that sets, deletes, pauses, moves or resumes a schedule of `topic`. Runs go through
    /// `record_run`.
    pub(crate) fn change(&mut self, log_index: u64, topic: &str, op: &ScheduleOp) -> ScheduleOutcome {
        let (name, known) = (&op.name, self.in_topic(topic, &op.name));
        match (&op.action, self.find_key(topic, name)) {
            (ScheduleAction::Set { schedule, plan, .. }, key)
                if known.is_some_and(ScheduleState::belongs_to_queue) =>
            {
                let new = ScheduleState::new(schedule.clone(), log_index, *plan, ScheduleOwner::Queue);
                return self.set(key.as_ref(), key_in_queue(topic, name), new);
            }
            (
                ScheduleAction::Set {
                    schedule,
                    plan,
                    old_topic,
                },
                key,
            ) if key.is_some()
                || self
                    .get(name)
                    .is_none_or(|old| Some(&old.schedule.topic) == old_topic.as_ref()) =>
            {
                let new = ScheduleState::new(schedule.clone(), log_index, *plan, ScheduleOwner::Cluster);
                return self.set(Some(name), name.clone(), new);
            }
            (
                ScheduleAction::SetInQueue {
                    schedule,
                    plan,
                    by_worker,
                },
                key,
            ) => {
                let owner = if *by_worker {
                    ScheduleOwner::Worker
                } else {
                    ScheduleOwner::Queue
                };
                let new = ScheduleState::new(schedule.clone(), log_index, *plan, owner);
                return self.set(key.as_ref(), key_in_queue(topic, name), new);
            }
            (ScheduleAction::Delete, Some(key)) => drop(self.remove(&key)),
            (ScheduleAction::Pause, Some(key)) => {
                self.by_name.edit(&key, |known| {
                    (known.revision, known.is_paused, known.awaits_group) = (log_index, true, false);
                });
            }
            (
                ScheduleAction::Move { revision, plan } | ScheduleAction::Resume { revision, plan },
                Some(key),
            ) if known.is_some_and(|known| known.revision == *revision) => {
                self.by_name.edit(&key, |known| {
                    (known.revision, known.plan) = (log_index, *plan);
                    known.is_paused &= matches!(op.action, ScheduleAction::Move { .. });
                    known.awaits_group &= known.is_paused;
                });
            }
            _ => return ScheduleOutcome::Outdated,
        }
        ScheduleOutcome::Changed
    }

    /// Adds a schedule from a backup, and pauses it. If its name is taken, appends a number to the name.
    pub(crate) fn restore(
        &mut self,
        log_index: u64,
        name: &str,
        mut known: ScheduleState,
    ) -> Result<(), ScheduleOutcome> {
        let (topic, mut free, mut number) = (&known.schedule.topic, name.to_owned(), 1);
        while self.find_key(topic, &free).is_some()
            || (!known.belongs_to_queue() && self.get(&free).is_some())
        {
            number += 1;
            free = format!(
                "{}-{number}",
                &name[..name.floor_char_boundary(MAX_NAME_BYTES - "-10000".len())]
            );
        }
        let key = if known.belongs_to_queue() {
            key_in_queue(topic, &free)
        } else {
            free.into()
        };
        known.awaits_group |= !known.is_paused;
        (known.revision, known.is_paused) = (log_index, true);
        match self.set(None, key, known) {
            ScheduleOutcome::Changed => Ok(()),
            refusal => Err(refusal),
        }
    }

    /// Resumes the schedules of `topic` that a restore has paused. If a schedule missed several runs while it was
    /// paused, it catches up with only one run. The same rule applies after an outage.
    pub(crate) fn resume_restored(&mut self, log_index: u64, topic: &str) {
        for key in self.by_topic.get(topic).into_iter().flat_map(|of| &of.keys) {
            if self.by_name[key].awaits_group {
                self.by_name.edit(key, |known| {
                    (known.revision, known.is_paused, known.awaits_group) = (log_index, false, false);
                });
            }
        }
    }

    fn set(&mut self, old_key: Option<&Arc<str>>, key: Arc<str>, mut new: ScheduleState) -> ScheduleOutcome {
        let (mut count, mut bytes) = (
            self.by_name.len() + 1,
            self.declared_bytes + new.schedule.size_bytes(),
        );
        if let Some(old) = old_key.and_then(|key| self.by_name.get(key)) {
            (count, bytes) = (count - 1, bytes - old.schedule.size_bytes());
            new.inherit_from(old);
            new.is_paused &= !mutant::is_broken(Mutant::DeclarationResumes);
        }
        if count > MAX_SCHEDULES || bytes > MAX_SCHEDULES_BYTES {
            return ScheduleOutcome::TooMany;
        }
        if let Some(old_key) = old_key {
            self.remove(old_key);
        }
        self.insert(key, new);
        ScheduleOutcome::Changed
    }

    /// Records the outcome of a run. `plan` says when the next run is due. It is `None` if this run was triggered by a
    /// request rather than by the schedule.
    pub(crate) fn record_run(&mut self, now: Now, topic: &str, name: &str, run: PastRun, plan: Option<Plan>) {
        let key = self.find_key(topic, name).expect("a run has found its schedule");
        let mut known = self.remove(&key).expect("each indexed key has a schedule");
        known.last_run = Some((run.at_ms, run.outcome));
        known.counts[run.kind() as usize] += 1;
        known.last_offset = run.offset().or(known.last_offset);
        if now.format.at_least(JOBS_FORMAT) {
            known.runs.drain(..known.runs.len().saturating_sub(KEPT_RUNS - 1));
            known.runs.push(run);
        }
        if let Some(plan) = plan
            && !(mutant::is_broken(Mutant::RunRepeated) && now.log_index.is_multiple_of(3))
        {
            (known.revision, known.plan) = (now.log_index, plan);
        }
        self.insert(key, known);
    }

    /// Records the final `status` of the job at `offset`, if a schedule lists that job among its recent runs. For any
    /// other job, the call does nothing and costs at most two lookups.
    pub fn record_job_status(&mut self, topic: &str, offset: u64, status: JobStatus) {
        if let Some(key) = self.by_topic.get(topic).and_then(|of| of.by_offset.get(&offset)) {
            self.by_name.edit(key, |known| {
                for run in known.runs.iter_mut().filter(|run| run.offset() == Some(offset)) {
                    run.end = Some(status);
                }
            });
        }
    }

    /// Removes schedules of `topic` until the budget `work` is used up. Returns true if all are removed.
    pub(crate) fn remove_some(&mut self, topic: &str, work: &mut WorkBudget) -> bool {
        while let Some(key) = self.by_topic.get(topic).and_then(|of| of.keys.first()).cloned() {
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.remove(&key);
        }
        true
    }

    fn insert(&mut self, key: Arc<str>, known: ScheduleState) {
        self.add_to_indexes(&key, &known);
        self.by_name.insert(key, known);
    }

    fn add_to_indexes(&mut self, key: &Arc<str>, known: &ScheduleState) {
        let of_topic = self.by_topic.entry(known.schedule.topic.clone()).or_default();
        of_topic.keys.insert(key.clone());
        for offset in known.runs.iter().filter_map(PastRun::offset) {
            of_topic.by_offset.insert(offset, key.clone());
        }
        self.declared_bytes += known.schedule.size_bytes();
        self.bytes += encoded_bytes(key, known);
    }

    fn remove(&mut self, key: &Arc<str>) -> Option<ScheduleState> {
        let known = self.by_name.remove(key)?;
        self.declared_bytes -= known.schedule.size_bytes();
        if !mutant::is_invariant_broken(Invariant::ScheduleList) {
            self.bytes -= encoded_bytes(key, &known);
        }
        if let Some(of_topic) = self.by_topic.get_mut(&known.schedule.topic) {
            for offset in known.runs.iter().filter_map(PastRun::offset) {
                of_topic.by_offset.remove(&offset);
            }
            if of_topic.keys.remove(key) && of_topic.keys.is_empty() {
                self.by_topic.remove(&known.schedule.topic);
            }
        }
        Some(known)
    }

    pub(crate) fn check(&self) -> CheckResult {
        let is_single = |of: &TopicScheduleKeys| of.keys.iter().is_sorted_by(|a, b| name_of(a) < name_of(b));
        let holds = *self == Self::new(self.by_name.clone()) && self.by_topic.values().all(is_single);
        Invariant::ScheduleList.require(holds, &[])
    }
}
