//! Lists the jobs of a consumer. Nothing here decides anything.

use std::{collections::BTreeMap, ops::RangeInclusive};

use wiber_protocol::jobs::{JobState, ListedJob};

use super::{
    Consumer, Failure, Key, Source,
    ledger::{gaps, gaps_in},
    pending::{Pending, Place},
};
use crate::Topics;

/// One step visits at most this many items of each kind.
const VISITS: usize = 8_192;

/// The jobs that one step has found.
struct Found {
    state: Option<JobState>,
    limit: usize,
    jobs: BTreeMap<u64, ListedJob>,
    /// The list may lack jobs from this offset on.
    end: u64,
}

impl Found {
    fn wants(&self, states: &[JobState]) -> bool {
        self.state.is_none_or(|state| states.contains(&state))
    }

    /// Visits rising offsets, each with its job or `None`. What was added earlier takes precedence.
    fn add(&mut self, visits: impl Iterator<Item = (u64, Option<ListedJob>)>) {
        let mut added = 0;
        for (at, (offset, job)) in visits.enumerate() {
            if offset >= self.end || at == VISITS || added == self.limit {
                self.end = self.end.min(offset);
                return;
            }
            if let Some(job) = job.filter(|job| self.wants(&[job.state])) {
                self.jobs.entry(offset).or_insert(job);
                added += 1;
            }
        }
    }
}

fn job(offset: u64, state: JobState) -> ListedJob {
    let mut job = ListedJob::default();
    (job.offset, job.state) = (offset, state);
    job
}

impl Consumer {
    /// Adds the first jobs among some offsets to `list`: up to a limit, and perhaps only those of a state. They lack their ids
    /// and keys, and their times are those of the replicated clock. Returns the offset at which to go on.
    pub fn list_jobs(
        &self,
        key: &Key,
        topics: &Topics,
        now_ms: u64,
        (state, offsets, limit): (Option<JobState>, RangeInclusive<u64>, usize),
        list: &mut Vec<ListedJob>,
    ) -> Option<u64> {
        let (source, first, end) = (Source::of(topics, key, self), *offsets.start(), offsets.end() + 1);
        let mut found = Found {
            state,
            limit,
            jobs: BTreeMap::new(),
            end,
        };
        if state != Some(JobState::Done) {
            let pending = self.pending.range(first..);
            found
                .add(pending.map(|(offset, pending)| (*offset, Some(self.listed(*offset, pending, now_ms)))));
        }
        if found.wants(&[JobState::Waiting]) {
            let from = self
                .locks
                .first_passed()
                .into_iter()
                .chain(self.lanes.as_ref().and_then(|lanes| lanes.low()))
                .fold(self.position(source), u64::min);
            let records = self.selector(source.name).scan(source.topic, from.max(first));
            found.add(records.map(|(offset, size)| {
                let is_waiting = size.is_some() && self.awaits(offset, source);
                (offset, is_waiting.then(|| job(offset, JobState::Waiting)))
            }));
        }
        if found.wants(&[JobState::Dead]) {
            self.list_dead(&mut found, first, key, topics);
        }
        if found.wants(&[JobState::Done, JobState::Cancelled, JobState::Lost]) {
            self.list_ended(&mut found, first, key, topics);
        }
        let mut jobs = found.jobs.into_values().take_while(|job| job.offset < found.end);
        list.extend(jobs.by_ref().take(limit));
        jobs.next()
            .map(|job| job.offset)
            .or((found.end < end).then_some(found.end))
    }

    fn listed(&self, offset: u64, pending: &Pending, now_ms: u64) -> ListedJob {
        let has_timed_out = pending.place == Place::Waiting && pending.due_ms <= now_ms;
        let mut job = match pending.state() {
            JobState::Running if has_timed_out => job(offset, JobState::Retrying),
            state => job(offset, state),
        };
        (job.attempt, job.error) = (pending.attempts, pending.error.as_deref().map(str::to_owned));
        job.dead_offset = pending.copy.filter(|_| job.state == JobState::Dead);
        job.next_attempt_ms = (job.state == JobState::Retrying && !self.is_exhausted(pending)).then(|| {
            self.deferred_until_ms(pending.due_ms)
                .unwrap_or(pending.due_ms)
                .cast_signed()
        });
        job.reason = matches!(job.state, JobState::Retrying | JobState::Dead).then(|| {
            match pending.failure {
                Some(Failure::Deferred) => "deferred",
                None if has_timed_out => Failure::reason(Some(Failure::Timeout)),
                failure => Failure::reason(failure),
            }
            .to_owned()
        });
        let holder = self
            .holders
            .get(pending.holder)
            .filter(|_| pending.place == Place::Held);
        job.worker = holder.map(|of| {
            of.address
                .as_deref()
                .or(of.node.as_deref())
                .unwrap_or("pull")
                .to_owned()
        });
        job
    }

    fn list_dead(&self, found: &mut Found, first: u64, key: &Key, topics: &Topics) {
        found.add(self.given_up(first).map(|offset| {
            let mut job = job(offset, JobState::Dead);
            job.attempt = self.definition.settings.max_deliveries;
            (offset, Some(job))
        }));
        let dead = topics
            .get(&key.dead_topic())
            .filter(|dead| dead.created_index == self.marks.scope);
        if let Some((ledger, dead)) = self.ledger.as_ref().zip(dead) {
            found.add(ledger.letters.range(first..).map(|(offset, letter)| {
                let mut job = job(*offset, JobState::Dead);
                job.dead_offset = Some(*letter);
                (*offset, dead.size_of(*letter).map(|_| job))
            }));
        }
    }

    fn list_ended(&self, found: &mut Found, first: u64, key: &Key, topics: &Topics) {
        let (source, topic) = (Source::of(topics, key, self), Source::of(topics, key, self).topic);
        let ends = self.history.ends(topic.created_index);
        found.add(ends.range(first..).map(|(&offset, &(state, attempt))| {
            // The consumer may have been moved back.
            let is_open = self.pending.contains_key(&offset)
                || (topic.size_of(offset).is_some() && self.awaits(offset, source));
            let mut job = job(offset, state);
            job.attempt = attempt;
            (offset, (!is_open).then_some(job))
        }));
        let Some(ledger) = &self.ledger else { return };
        let cancelled = ledger.cancelled_ahead.range(first..);
        found.add(cancelled.map(|offset| (*offset, Some(job(*offset, JobState::Cancelled)))));
        if !self.selects_all() || found.state == Some(JobState::Done) {
            return;
        }
        let state = |is_lost| {
            if is_lost {
                JobState::Lost
            } else {
                JobState::Cancelled
            }
        };
        let missed = ledger
            .missed
            .iter()
            .map(|((from, last), is_lost)| (*from..last + 1, state(*is_lost)));
        let from = ledger.cursor.max(ledger.whole_from).max(first);
        let ahead = gaps_in(topic, from..u64::MAX).take(if gaps(topic, from, u64::MAX) > 0 {
            usize::MAX
        } else {
            0
        });
        let ahead = ahead.flat_map(|gap| {
            let parts = topic
                .parts_of_gap(gap.clone())
                .into_iter()
                .filter(|part| !part.is_empty());
            // The empty range stands for the visit to a stored record.
            parts.chain(std::iter::once(gap.end..gap.end))
        });
        let wanted = found.state;
        let visits = missed
            .chain(ahead.map(|part| (part.clone(), topic.fate_of(part.start))))
            .flat_map(|(offsets, state)| {
                let is_wanted = !offsets.is_empty() && wanted.is_none_or(|wanted| wanted == state);
                let from = offsets.start.max(first);
                let end = if is_wanted { offsets.end } else { offsets.start + 1 };
                (from..end).map(move |offset| (offset, is_wanted.then(|| job(offset, state))))
            });
        found.add(visits.map(|(offset, job)| (offset, job.filter(|_| !ends.contains_key(&offset)))));
    }
}
