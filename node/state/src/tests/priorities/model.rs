//! Compares a queue with a plain list of its jobs, under random requests and changes of its lanes and its order.

use std::{cmp::Reverse, collections::BTreeMap};

use wiber_protocol::{jobs::JobState, lanes::lane_of, settings::Order};

use super::*;
use crate::{
    mutant::{self, Mutant},
    tests::random_log::RandomLog,
};

const KEYS: [&str; 6] = ["a.1", "a.1", "a.1", "a.2", "b.1", "b.2"];

#[derive(Clone, Copy, Debug)]
struct Job {
    key: Option<&'static str>,
    priority: i8,
    state: JobState,
    due_ms: u64,
    /// Whether the job's key may still be locked, although `order: key` is turned off.
    may_be_locked: bool,
}

impl Job {
    fn is_open(&self) -> bool {
        self.state < JobState::Dead
    }
}

struct Model {
    queue: Queue,
    dice: RandomLog,
    jobs: BTreeMap<u64, Job>,
}

impl Model {
    fn is_ordered_by_key(&self) -> bool {
        self.queue.group().definition.by_key()
    }

    fn random_key(&mut self) -> &'static str {
        self.dice.pick(KEYS).unwrap()
    }

    fn random_job_in_state(&mut self, state: JobState) -> Option<u64> {
        let jobs = self.jobs.iter().filter(|(_, job)| job.state == state);
        self.dice.pick(jobs.map(|(offset, _)| *offset))
    }

    fn set_state(&mut self, offset: u64, state: JobState) -> &mut Job {
        let job = self.jobs.get_mut(&offset).unwrap();
        job.state = state;
        job
    }

    fn enqueue(&mut self, has_priorities: bool) {
        let key = (!self.dice.one_in(6)).then(|| self.random_key());
        let priority = self
            .dice
            .pick(-2..=2)
            .filter(|_| has_priorities && !self.is_ordered_by_key())
            .unwrap_or(0);
        let may_be_locked = self
            .jobs
            .values()
            .any(|job| job.key == key && job.is_open() && job.may_be_locked);
        self.queue.enqueue_priorities(key, &[priority]);
        let job = Job {
            key,
            priority,
            state: JobState::Waiting,
            due_ms: 0,
            may_be_locked,
        };
        self.jobs.insert(self.queue.state.topics.high_watermark("t"), job);
    }

    /// Returns the jobs that can certainly start.
    fn startable_jobs(&self) -> impl Iterator<Item = (&u64, &Job)> {
        self.jobs.iter().filter(|(offset, job)| {
            let is_rival = |(at, other): (&u64, &Job)| {
                at != *offset
                    && other.key == job.key
                    && other.is_open()
                    && (at < *offset || other.state != JobState::Waiting)
            };
            let is_locked = if self.is_ordered_by_key() {
                job.key.is_some() && self.jobs.iter().any(is_rival)
            } else {
                job.may_be_locked
            };
            job.is_open() && job.state != JobState::Running && job.due_ms <= self.queue.clock_ms && !is_locked
        })
    }

    fn start(&mut self) -> Result<(), String> {
        // Pull up to 100 times if a job is ready, because one pull can use up its work budget before it finds the job.
        let pulls = if self.startable_jobs().next().is_some() {
            100
        } else {
            1
        };
        let Some(offset) = (0..pulls).find_map(|_| self.queue.pull(1).pop()) else {
            return self
                .startable_jobs()
                .next()
                .map_or(Ok(()), |job| Err(format!("{job:?} does not start")));
        };
        let (job, parts) = (self.jobs[&offset], self.queue.group().definition.settings.lanes);
        if !job.is_open() || job.state == JobState::Running || job.due_ms > self.queue.clock_ms {
            return Err(format!("offset {offset} starts, but is {job:?}"));
        }
        // Require offset order only for first attempts. Without lanes and priorities, retries are delivered by their
        // due times instead.
        let is_new = job.state == JobState::Waiting;
        let rank = |offset, job: &Job| {
            (
                Reverse(job.priority * i8::from(!self.is_ordered_by_key())),
                is_new.then_some(offset),
            )
        };
        let is_in_lane = |(_, other): &(&u64, &Job)| lane_of(other.key, parts) == lane_of(job.key, parts);
        let overtaken = self
            .startable_jobs()
            .filter(is_in_lane)
            .find(|(at, other)| rank(**at, other) < rank(offset, &job));
        if let Some(other) = overtaken.filter(|_| self.is_ordered_by_key() || !job.may_be_locked) {
            return Err(format!("offset {offset}, {job:?}, starts before {other:?}"));
        }
        self.set_state(offset, JobState::Running);
        Ok(())
    }

    fn answer(&mut self) {
        let Some(offset) = self.random_job_in_state(JobState::Running) else {
            return;
        };
        if self.dice.one_in(3) {
            let (delay_ms, error) = (self.dice.random_below(200), None);
            self.queue.answer(
                offset,
                Verdict::Nack {
                    delay_ms: Some(delay_ms),
                    error,
                },
            );
            self.set_state(offset, JobState::Retrying).due_ms = self.queue.clock_ms + delay_ms;
        } else {
            self.queue.answer(offset, Verdict::Ack);
            self.set_state(offset, JobState::Done);
        }
    }

    fn switch_order(&mut self) {
        let had_order = self.is_ordered_by_key();
        self.queue
            .configure_group(|group| group.order = Some(if had_order { Order::None } else { Order::Key }));
        for job in self.jobs.values_mut() {
            job.may_be_locked = had_order && job.key.is_some();
        }
    }

    fn purge(&mut self) {
        while self.random_job_in_state(JobState::Running).is_some() {
            self.answer();
        }
        let (before, key) = (
            self.random_job_in_state(JobState::Waiting),
            self.dice.one_in(2).then(|| self.random_key()),
        );
        self.queue.purge(before, key.map(Into::into));
        self.jobs.retain(|offset, job| {
            before.is_some_and(|before| *offset >= before) || (key.is_some() && job.key != key)
        });
    }

    /// Moves the queue's position to a random offset after the last cancelled job. An earlier offset would make the
    /// queue and the model differ, because only the model still remembers old cancellations.
    fn seek(&mut self) {
        let cancelled = self
            .jobs
            .iter()
            .rfind(|(_, job)| job.state == JobState::Cancelled);
        let first = cancelled.map_or(0, |(offset, _)| offset + 1);
        let Some(next_offset) = self
            .dice
            .pick(self.jobs.range(first..).map(|(offset, _)| *offset))
        else {
            return;
        };
        self.queue
            .apply_group_action(GroupAction::Seek { next_offset }, record("t", |_| ()));
        self.jobs = self.jobs.split_off(&next_offset);
        for job in self.jobs.values_mut() {
            (job.state, job.due_ms, job.may_be_locked) = (JobState::Waiting, 0, false);
        }
    }

    fn check_lists(&self) -> Result<(), String> {
        let (Queue { state, key, clock_ms }, group, mut listed) =
            (&self.queue, self.queue.group(), Vec::new());
        group.list_jobs(
            key,
            &state.topics,
            *clock_ms,
            (None, 1..=u64::MAX - 1, usize::MAX),
            &mut listed,
        );
        let listed: Vec<_> = listed
            .iter()
            .filter(|job| job.state < JobState::Dead)
            .map(|job| job.offset)
            .collect();
        let open: Vec<_> = self
            .jobs
            .iter()
            .filter(|(_, job)| job.is_open())
            .map(|(offset, _)| *offset)
            .collect();
        let of_key: Vec<_> = open
            .iter()
            .copied()
            .filter(|offset| self.jobs[offset].key == Some(KEYS[0]))
            .collect();
        let counts = group.counts(key, &state.topics, *clock_ms, None);
        let found = (
            counts.waiting + counts.running + counts.retrying,
            counts.lost,
            listed,
            group.open_offsets_of_key(key, &state.topics, KEYS[0]),
        );
        let expected = (open.len() as u64, 0, open, Some(of_key));
        if found == expected {
            Ok(())
        } else {
            Err(format!("the queue has {found:?} instead of {expected:?}"))
        }
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut model = Model {
        queue: Queue::new(|group| group.max_deliveries = Some(1_000)),
        dice: RandomLog::new(seed),
        jobs: BTreeMap::new(),
    };
    let first_priority = model.dice.random_below(100);
    for step in 0..400 {
        model.queue.clock_ms += 1 + model.dice.random_below(30);
        match model.dice.random_below(100) {
            0..30 => model.enqueue(step >= first_priority),
            30..58 => model.start()?,
            58..62 => {
                let parts = model.dice.random_below(3);
                model.queue.configure_group(|group| group.lanes = Some(parts));
            }
            62..67 if seed % 2 == 1 => model.switch_order(),
            67..70 if let Some(offset) = model.random_job_in_state(JobState::Waiting) => {
                model.queue.apply_action(WorkAction::Cancel {
                    offsets: vec![offset],
                });
                model.set_state(offset, JobState::Cancelled);
            }
            70 if model.dice.one_in(2) => model.purge(),
            71 if model.dice.one_in(2) => model.seek(),
            72..76 => model.queue.restart(),
            _ => model.answer(),
        }
        model.check_lists()?;
    }
    Ok(())
}

/// Set `WIBER_CHECK_SEEDS=10000` to try more seeds.
#[test]
fn within_a_lane_no_job_starts_before_a_higher_one_that_may_start() {
    let seeds = std::env::var("WIBER_CHECK_SEEDS").map_or(40, |seeds| seeds.parse().unwrap());
    let failures: Vec<_> = (0..seeds)
        .filter_map(|seed| Some(format!("seed {seed}: {}", run(seed).err()?)))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_model_notices_an_ignored_priority() {
    mutant::set_active_mutant(Some(Mutant::PriorityIgnored));
    assert!(run(0).is_err_and(|failure| failure.contains("starts before")));
}
