//! After each log entry, compares the jobs in the oracle's model with those in the reference state. Every change of a
//! job must have a cause in the log, and every cause must take effect in time.

use std::collections::BTreeMap;

use wiber_protocol::{
    job_op::{NOTES_TOPIC, serial_at},
    jobs::{JobState, ListedJob},
};
use wiber_state::{Key, State};

use super::{Job, JobLifecycle, StepOracle, Wait, queues, require};
use crate::{count::Count, settings::Sweeps, world::World};

/// The audit looks up the step values of all jobs only once in this many batches.
const BATCHES_PER_SEARCH: u64 = 16;

/// Returns how many batches the state may take to react to a deletion or to the end of a parent job. By then, it must
/// have updated the jobs' stored details and the parents that wait for children.
fn allowed_delay_batches(world: &World) -> u64 {
    if world.settings().steps == Some(Sweeps::Tiny) {
        200
    } else {
        2
    }
}

/// Returns for how many batches `is_due` has been true without interruption. Stores the first of these batches in
/// `since`, and clears `since` when `is_due` is false.
fn batches_since_due(since: &mut Option<u64>, is_due: bool, batch: u64) -> u64 {
    *since = since.or(Some(batch)).filter(|_| is_due);
    since.map_or(0, |first| batch - first)
}

/// Returns the open and dead jobs of the groups, by queue and offset.
fn open_and_dead_jobs(state: &State) -> BTreeMap<(&'static str, u64), ListedJob> {
    let mut all = BTreeMap::new();
    for queue in queues() {
        let (key, mut jobs) = (Key::queue(queue), Vec::new());
        let Some(group) = state.consumers.get(&key) else {
            continue;
        };
        for wanted in [
            JobState::Dead,
            JobState::Waiting,
            JobState::Running,
            JobState::Retrying,
        ] {
            let wanted = (Some(wanted), 1..=u64::MAX - 1, usize::MAX);
            group.list_jobs(&key, &state.topics, state.clock_ms, wanted, &mut jobs);
        }
        all.extend(jobs.into_iter().map(|job| ((queue, job.offset), job)));
    }
    all
}

impl StepOracle {
    pub(super) fn audit(&mut self, world: &World, state: &State) -> Result<(), String> {
        let (starts, listed) = (self.check_starts(world, state)?, open_and_dead_jobs(state));
        let find = |job: &Job| listed.get(&(job.queue, job.offset?));
        for at in 0..self.jobs.len() {
            let job = &self.jobs[at];
            let is_delayed = job.offset.is_none()
                && !job.is_over()
                && state.delayed.get(&job.queue.into(), &job.id).is_some();
            let found = find(job).map(|listed| listed.state);
            self.apply_indirect_change(world, at, found.or(is_delayed.then_some(JobState::Waiting)))?;
            self.jobs[at].note_timeout(self.clock_ms);
            if let Some(retry) = self.jobs[at].retry.take() {
                self.reopen_joins(world, at, retry, state)?;
            }
        }
        for (at, delivery) in starts {
            let job = &mut self.jobs[at];
            (job.delivery, job.has_receipt, job.blamed) = (delivery, job.life == JobLifecycle::Open, None);
        }
        for at in 0..self.jobs.len() {
            self.check_sleep(
                world,
                at,
                find(&self.jobs[at]).is_some_and(|listed| listed.sleeping),
            )?;
            let (is_orphan, job) = (self.is_orphan(&self.jobs[at]), &mut self.jobs[at]);
            let late = batches_since_due(&mut job.orphan_since, is_orphan, self.batches);
            world
                .counters()
                .add_many(Count::OrphanAwaitsSweep, (late == 1).into());
            require(
                late <= allowed_delay_batches(world),
                "a child goes on after the end of its parent",
                job,
            )?;
        }
        self.check_completed_joins()?;
        if self.batches.is_multiple_of(BATCHES_PER_SEARCH) {
            self.check_notes(world, state)?;
        }
        Ok(())
    }

    /// Returns whether the job must be cancelled because one of its ancestors has ended for good. Exception: a dead job
    /// that an operator retried after its parent had ended may still run.
    fn is_orphan(&self, job: &Job) -> bool {
        let dooms =
            |parent: &Job| (parent.is_over() && job.retried_at < parent.changed_at) || self.is_orphan(parent);
        job.life == JobLifecycle::Open && self.parent_of(job).is_some_and(dooms)
    }

    /// Checks the deliveries that the current log entry started. Returns `(index in self.jobs, delivery number)` for
    /// each.
    fn check_starts(&mut self, world: &World, state: &State) -> Result<Vec<(usize, u64)>, String> {
        let (pulls, mut starts) = (std::mem::take(&mut self.pulls), Vec::new());
        for queue in queues() {
            let Some(group) = state.consumers.get(&Key::queue(queue)) else {
                continue;
            };
            world
                .counters()
                .add_many(Count::SetAside, group.has_set_aside(state.clock_ms).into());
            for holder in group
                .members()
                .chain(pulls.iter().filter_map(|token| group.holder(*token)))
            {
                for grant in group.held_deliveries(holder, 0) {
                    let at = self.places[&(queue, serial_at(grant.offset))];
                    let job = &self.jobs[at];
                    if grant.sequence <= job.delivery {
                        continue;
                    }
                    let knows_steps = holder.worker.as_ref().is_some_and(|worker| worker.knows_steps);
                    require(
                        knows_steps || !job.has_steps(),
                        "a job with steps goes to a worker that does not know them",
                        job,
                    )?;
                    // A child job must not start after its parent has ended. The exception is a pull in the same log
                    // entry as the parent's end, because the pull might have come first. Group members get jobs only at
                    // the end of an entry, so the exception does not cover them.
                    let is_late =
                        self.is_orphan(job) && (holder.node.is_some() || job.orphan_since.is_some());
                    require(!is_late, "a child starts after the end of its parent", job)?;
                    starts.push((at, grant.sequence));
                }
            }
        }
        Ok(starts)
    }

    /// Checks a change of a job's state that no client requested directly, and applies it to the model. An example is
    /// the cancellation of a child job whose parent has ended.
    ///
    /// `found` is the job's state in its group, or `None` if the job is not in the group.
    fn apply_indirect_change(
        &mut self,
        world: &World,
        at: usize,
        found: Option<JobState>,
    ) -> Result<(), String> {
        let job = &self.jobs[at];
        let join = job
            .child_of
            .map(|join| &self.joins[join])
            .filter(|join| join.ends.is_none());
        let parent = join.map(|join| &self.jobs[join.parent]);
        let retried_at = join.map_or(0, |join| join.reopened_at.max(self.jobs[join.parent].retried_at));
        let life = match (job.life, found) {
            (JobLifecycle::Open | JobLifecycle::Dead, None) => {
                require(self.may_leave_group(job), "a job has vanished", job)?;
                match parent {
                    Some(parent) if parent.is_over() => world.count(Count::OrphanCancelled),
                    Some(_) if job.is_purged => world.count(Count::ChildPurged),
                    _ => {}
                }
                JobLifecycle::Gone
            }
            (JobLifecycle::Dead, Some(JobState::Dead)) => {
                let is_forgotten = |parent: &Job| {
                    parent.life == JobLifecycle::Open
                        && retried_at > job.changed_at
                        && self.batches > retried_at + allowed_delay_batches(world)
                };
                return require(
                    !parent.is_some_and(is_forgotten),
                    "a dead child is not retried with its parent",
                    job,
                );
            }
            (JobLifecycle::Dead, Some(_)) => {
                require(
                    retried_at > 0 && self.batches <= retried_at + allowed_delay_batches(world),
                    "a dead job runs again by itself",
                    job,
                )?;
                world.count(Count::ChildRetried);
                JobLifecycle::Open
            }
            (JobLifecycle::Open, Some(_)) | (_, None) => return Ok(()),
            (_, Some(_)) => return require(false, "a job is open again after its end", job),
        };
        self.jobs[at].transition_to(life, self.batches);
        Ok(())
    }

    /// Checks that a sleeping job wakes when it should, and only then. `sleeps` is true if the consumer group lists the
    /// job as sleeping.
    fn check_sleep(&mut self, world: &World, at: usize, sleeps: bool) -> Result<(), String> {
        let job = &self.jobs[at];
        let Some(name) = &job.sleeps_in else {
            self.jobs[at].wakes_since = None;
            return require(!sleeps, "a job sleeps without a request", &self.jobs[at]);
        };
        let (is_due, allowed, count, [early, late]) = if let Some(join) = job.joins.get(name) {
            let lives = || {
                self.joins[*join]
                    .children
                    .iter()
                    .map(|child| self.jobs[*child].life)
            };
            // The parent job must wake in the same commit in which its last child ends. Allow a delay only if a
            // deletion is involved, because that can take several log entries.
            let has_sweep = world.settings().steps == Some(Sweeps::Tiny)
                || lives().any(|life| matches!(life, JobLifecycle::Gone));
            (
                lives().all(|life| life != JobLifecycle::Open),
                if has_sweep {
                    allowed_delay_batches(world)
                } else {
                    0
                },
                Count::ParentWoken,
                [
                    "a parent wakes before its children have ended",
                    "a parent sleeps on although its children have ended",
                ],
            )
        } else {
            let (is_due, count) = match job.waits[name] {
                Wait::Until(ms) => (ms <= self.clock_ms, Count::WokenByTime),
                _ => (true, Count::WokenBySignal),
            };
            (
                is_due,
                0,
                count,
                [
                    "a job wakes without its signal or timeout",
                    "a job sleeps on after its signal or timeout",
                ],
            )
        };
        let job = &mut self.jobs[at];
        let is_in_time = batches_since_due(&mut job.wakes_since, is_due && sleeps, self.batches) < allowed;
        if sleeps {
            return require(!is_due || is_in_time, late, job);
        }
        // Tolerate a job that seems to wake early if the queue has ever been ordered by key. When that order is turned
        // on, a sleeping job can end up behind a running job with the same key. It is then listed as waiting, though it
        // still sleeps.
        if !is_due && self.rules.get(job.queue).is_some_and(|rules| rules.has_had_order) {
            return Ok(());
        }
        require(is_due, early, job)?;
        world.count(count);
        job.sleeps_in = None;
        Ok(())
    }

    /// Checks that no parent job continued before its children had ended. A child that the model still shows as open
    /// must have left its group earlier in the same log entry.
    fn check_completed_joins(&mut self) -> Result<(), String> {
        for join in &mut self.joins {
            let ends = join.ends.iter_mut().flatten().zip(&join.children);
            for (end, child) in ends.filter(|(end, _)| **end == JobLifecycle::Open) {
                *end = self.jobs[*child].life;
                require(
                    matches!(end, JobLifecycle::Gone),
                    "a parent goes on before its children have ended",
                    &self.jobs[join.parent],
                )?;
            }
        }
        Ok(())
    }

    /// Checks that a job's step values and signals are kept while the job can run, and are deleted with the job's
    /// details.
    fn check_notes(&mut self, world: &World, state: &State) -> Result<(), String> {
        let topic = state.topics.get(NOTES_TOPIC);
        let is_stored = |offset: &u64| topic.and_then(|topic| topic.next_stored(*offset)) == Some(*offset);
        for job in self.jobs.iter_mut().filter(|job| !job.notes.is_empty()) {
            if !job.is_over() {
                require(
                    job.notes.iter().all(is_stored),
                    "a value has gone before its job",
                    job,
                )?;
            } else if job.notes.iter().any(is_stored) {
                let is_removed = job.offset.is_some_and(|offset| {
                    state
                        .job_at(job.queue, serial_at(offset), state.clock_ms)
                        .is_none()
                });
                let late = batches_since_due(&mut job.removed_since, is_removed, self.batches);
                require(
                    late <= allowed_delay_batches(world),
                    "a value outlives its job",
                    job,
                )?;
            } else {
                world.count(Count::StepsRemoved);
                job.notes.clear();
            }
        }
        Ok(())
    }
}
