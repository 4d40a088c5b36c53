//! After each log entry, compares the expected jobs and their counts with the consumer group in the reference state.

use std::collections::BTreeMap;

use wiber_protocol::jobs::JobState::{self, Cancelled, Dead, Lost, Retrying, Running, Waiting};
use wiber_state::Consumer;

use super::{super::Records, CheckedEntry, GONE_STATES, Job, Jobs, OPEN_STATES, States, is_stored};
use crate::count::Count;

impl Jobs {
    /// Sets the expected end state of each job whose message this log entry deleted. `lost` lists the deletions other
    /// than purges.
    ///
    /// The consumer group is allowed to notice a deletion late in two cases. After a deletion by the cluster's
    /// retention (`is_cut`), it notices in a later entry.
    pub(in super::super) fn follow_deletions(
        &mut self,
        step: CheckedEntry<'_>,
        records: &Records,
        lost: &[u64],
        is_cut: bool,
    ) {
        let is_late = is_cut || self.counts.is_empty();
        let fate: States = match (records.purged.is_empty(), records.at_risk.is_empty()) {
            (true, _) if !is_late => &[Lost],
            (false, true) if !is_late => &[Cancelled],
            _ => GONE_STATES,
        };
        for offset in records.purged.iter().chain(lost) {
            if let Some(job) = self
                .all
                .get_mut(offset)
                .filter(|job| job.is_open() && job.letter.is_none())
            {
                job.fate = Some((fate, is_late));
                step.world.count(match fate {
                    _ if job.hold.is_some() => Count::RunningJobDeleted,
                    [Cancelled] => Count::JobPurged,
                    _ => Count::JobLost,
                });
            }
        }
    }

    /// Checks the group after an entry. `keeps_letters` is true if the group's topic has `retention: done`.
    pub(in super::super) fn audit(&mut self, step: CheckedEntry<'_>, records: &Records, keeps_letters: bool) {
        let Some(group) = step.state.consumers.get(&self.key) else {
            return step.world.fail(format!("{:?} has vanished", self.key));
        };
        self.deliver(step, group, group.members(), records);
        let (pending, dead): (BTreeMap<_, _>, _) = (group.open_records().collect(), self.key.dead_topic());
        let (mut faults, mut running) = (Vec::new(), Vec::new());
        for (&offset, job) in &mut self.all {
            match job.hold {
                Some(hold) if group.delivery_held_by(hold.token, offset) == Some(job.receipt) => {
                    // Two jobs with the same key may run concurrently only if both started before the setting `order:
                    // key` was turned on.
                    let is_rival = |(key, is_in_order): &(Option<String>, bool)| {
                        *key == job.key && (*is_in_order || hold.is_in_order)
                    };
                    if job.key.is_some() && running.iter().any(is_rival) {
                        faults.push((offset, "runs beside a job of its key"));
                    }
                    running.push((job.key.clone(), hold.is_in_order));
                }
                Some(hold) if hold.is_overdue => job.release(false),
                Some(_) => faults.push((offset, "is taken from its worker")),
                None => {}
            }
            if let Some((fate, is_late)) = job.fate
                && !(pending.contains_key(&offset) && (is_late || job.states.contains(&Running)))
            {
                job.end(fate);
            }
            if let Some(letter) = job.letter
                && (job.is_open() || job.states == [Dead])
                && !is_stored(step.state, &dead, letter)
            {
                faults
                    .extend((keeps_letters || job.is_open()).then_some((offset, "has lost its dead letter")));
                job.end(&[Lost]);
            }
        }
        if let Some((offset, fault)) = faults.first() {
            self.fail(step.world, *offset, fault);
        }
        self.queue_retries();
        self.check_counts(step, group);
        self.check_lanes(step, group, records);
    }

    /// Allows a retrying job to be in the state `Waiting` if another job might be blocking its key. With `order: key`,
    /// an older or running job with the same key does that.
    fn queue_retries(&mut self) {
        let is_behind = |offset: u64, key: &Option<String>| {
            let mut others = self
                .all
                .iter()
                .filter(|(at, other)| **at != offset && other.key == *key);
            others.any(|(at, other)| {
                other.hold.is_some() || (*at < offset && (other.is_open() || other.states == [Dead]))
            })
        };
        let retrying = self
            .all
            .iter()
            .filter(|(_, job)| self.has_had_order && job.key.is_some() && job.states.contains(&Retrying));
        let queued: Vec<_> = retrying
            .filter(|(offset, job)| is_behind(**offset, &job.key))
            .map(|(offset, _)| *offset)
            .collect();
        for offset in queued {
            let job = self.all.entry(offset).or_default();
            job.states = if job.states.contains(&Running) {
                OPEN_STATES
            } else {
                &[Waiting, Retrying]
            };
        }
    }

    fn check_counts(&mut self, CheckedEntry { world, state }: CheckedEntry<'_>, group: &Consumer) {
        let (key, counts) = (
            &self.key,
            group.counts(&self.key, &state.topics, state.clock_ms, None),
        );
        let (mut bounds, mut all) = ([(0, 0); 7], 0);
        for Job { states, .. } in self.all.values() {
            all += u64::from(!states.is_empty());
            for state in *states {
                let (least, most) = &mut bounds[*state as usize];
                (*least, *most) = (*least + u64::from(states.len() == 1), *most + 1);
            }
        }
        world.count(Count::StatesAddUp);
        let sum: u64 = counts.by_state().map(|(_, count)| count).sum();
        let fits =
            |((_, count), (least, most)): ((JobState, u64), (u64, u64))| (least..=most).contains(&count);
        if !(sum..=sum + self.unsure).contains(&all) || !counts.by_state().zip(bounds).all(fits) {
            world.fail(format!(
                "{key:?} counts {counts:?}, but by the log it has {all} jobs, in these ranges: {bounds:?}"
            ));
        }
        if self.counts.values().next_back() == Some(&counts) {
            return;
        }
        self.counts.insert(state.applied.map_or(0, |at| at.index), counts);
        let mut listed = Vec::new();
        group.list_jobs(
            key,
            &state.topics,
            state.clock_ms,
            (None, 1..=u64::MAX - 1, usize::MAX),
            &mut listed,
        );
        let listed: BTreeMap<_, _> = listed.iter().map(|job| (job.offset, job.state)).collect();
        // The list can omit a job that has ended, because the group remembers only some ended jobs.
        let is_right = |(offset, job): &(&u64, &Job)| match listed.get(offset) {
            Some(state) if *state <= Dead || job.is_open() => job.states.contains(state),
            _ => !job.is_open(),
        };
        if let Some((offset, _)) = self.all.iter().find(|job| !is_right(job)) {
            self.fail(world, *offset, &format!("is listed as {:?}", listed.get(offset)));
        }
    }
}
