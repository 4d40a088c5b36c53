//! Lists the jobs of a consumer, in steps of bounded work.

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

use wiber_protocol::{
    job::JobStatus,
    jobs::{JobState, ListedJob, MAX_CANCELLED_AHEAD},
};

use crate::{
    Topics,
    consumers::{
        consumer::Consumer,
        context::RecordSource,
        job::{Failure, PendingJob, PendingPlace},
        key::Key,
    },
};

/// Maximum number of offsets that one call of `FoundJobs::add` visits. This bounds the work of a listing step.
const MAX_VISITS: usize = 8_192;

/// The jobs that one step of a listing has found.
struct FoundJobs {
    state: Option<JobState>,
    limit: usize,
    jobs: BTreeMap<u64, ListedJob>,
    /// The search has covered only the offsets below `end`. Jobs from `end` on can be missing from the list.
    end: u64,
}

impl FoundJobs {
    fn wants(&self, states: &[JobState]) -> bool {
        self.state.is_none_or(|state| states.contains(&state))
    }

    /// Adds jobs from `visits`, which yields `(offset, job if any)` in rising order. A job already listed at an offset
    /// is not replaced.
    fn add(&mut self, visits: impl Iterator<Item = (u64, Option<ListedJob>)>) {
        let mut added = 0;
        for (at, (offset, job)) in visits.enumerate() {
            if offset >= self.end || at == MAX_VISITS || added == self.limit {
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

fn listed_job(offset: u64, state: JobState) -> ListedJob {
    let mut job = ListedJob::default();
    (job.offset, job.state) = (offset, state);
    job
}

impl Consumer {
    /// Appends jobs to `list`, sorted by offset. `wanted` is `(state to select, range of offsets, maximum number of
    /// jobs)`. Returns the offset where the next call should continue.
    ///
    /// This function does not fill in the jobs' ids and keys. The jobs' times are times of the replicated clock.
    pub fn list_jobs(
        &self,
        key: &Key,
        topics: &Topics,
        now_ms: u64,
        wanted: (Option<JobState>, RangeInclusive<u64>, usize),
        list: &mut Vec<ListedJob>,
    ) -> Option<u64> {
        self.list_jobs_with_cards(std::iter::empty(), (key, topics, now_ms), wanted, list)
    }

    /// Like [`Self::list_jobs`], but also lists the ended jobs in `recorded`, which come from the details that a queue
    /// stores for each job.
    pub(crate) fn list_jobs_with_cards(
        &self,
        recorded: impl Iterator<Item = (u64, Option<ListedJob>)>,
        (key, topics, now_ms): (&Key, &Topics, u64),
        (state, offsets, limit): (Option<JobState>, RangeInclusive<u64>, usize),
        list: &mut Vec<ListedJob>,
    ) -> Option<u64> {
        let (source, first, end) = (self.source(key, topics), *offsets.start(), offsets.end() + 1);
        let mut found = FoundJobs {
            state,
            limit,
            jobs: BTreeMap::new(),
            end,
        };
        if state != Some(JobState::Done) {
            let pending = self.pending().range(first..);
            found.add(
                pending.map(|(offset, pending)| {
                    (*offset, Some(self.describe_pending(*offset, pending, now_ms)))
                }),
            );
        }
        if found.wants(&[JobState::Waiting]) {
            let from = self.backlog.first_waiting(source);
            let records = self.selector(source.name).scan(source.topic, from.max(first));
            found.add(records.map(|(offset, size)| {
                let is_waiting = size.is_some() && self.backlog.awaits_first_delivery(offset, source);
                (offset, is_waiting.then(|| listed_job(offset, JobState::Waiting)))
            }));
        }
        if found.wants(&[JobState::Dead]) {
            self.list_dead(&mut found, first, key, topics);
        }
        if found.wants(&[JobState::Done, JobState::Cancelled, JobState::Lost]) {
            found.add(recorded);
            self.list_ended(&mut found, first, key, topics);
        }
        let mut jobs = found.jobs.into_values().take_while(|job| job.offset < found.end);
        list.extend(jobs.by_ref().take(limit));
        jobs.next()
            .map(|job| job.offset)
            .or((found.end < end).then_some(found.end))
    }

    /// Returns the job at `offset` if it is pending or waits in the backlog.
    pub(crate) fn open_job(&self, key: &Key, topics: &Topics, offset: u64, now_ms: u64) -> Option<ListedJob> {
        match self.pending().get(&offset) {
            Some(pending) => Some(self.describe_pending(offset, pending, now_ms)),
            None => self
                .is_in_backlog(offset, self.source(key, topics))
                .then(|| listed_job(offset, JobState::Waiting)),
        }
    }

    /// Returns the offset of the last pending or dead job below `end`, even if that job's record is deleted.
    pub(crate) fn last_pending_or_dead_below(&self, end: u64) -> Option<u64> {
        let dead = self
            .ledger
            .as_ref()
            .and_then(|ledger| ledger.letters().range(..end).next_back());
        let pending = self.pending().range(..end).next_back();
        dead.map(|(offset, _)| *offset)
            .max(pending.map(|(offset, _)| *offset))
    }

    /// Searches backwards from `end` for a job that could be in `state`, and returns its offset. The search never skips
    /// a job in `state`, but it can return a job in another state, so the caller must check the result. `state` must be
    /// an open state or `Dead`.
    pub(crate) fn candidate_below(
        &self,
        key: &Key,
        topics: &Topics,
        state: JobStatus,
        end: u64,
    ) -> Option<u64> {
        /// After skipping this many pending jobs, the search returns the next one as a candidate, to bound its work.
        const MAX_SKIPPED_JOBS: usize = 64;
        let may_be = |job: &PendingJob| match job.state() {
            _ if job.is_asleep() => state == JobStatus::Sleeping,
            // A job that is marked as running could be past its deadline. It then counts as retrying, so it is a
            // candidate for both states.
            JobState::Running => matches!(state, JobStatus::Running | JobStatus::Retrying),
            other => state == other.into(),
        };
        let source = self.source(key, topics);
        let other = match state {
            JobStatus::Waiting => source
                .topic
                .previous_stored(end)
                .filter(|offset| *offset >= self.backlog.first_waiting(source)),
            JobStatus::Dead => self
                .ledger
                .as_ref()
                .and_then(|ledger| Some(*ledger.letters().range(..end).next_back()?.0)),
            _ => None,
        };
        let mut pending = self.pending().range(other.unwrap_or(0)..end).rev().enumerate();
        let found = pending.find(|(passed, (_, job))| *passed == MAX_SKIPPED_JOBS || may_be(job));
        found.map(|(_, (offset, _))| *offset).or(other)
    }

    /// Returns whether the backlog has room to remember `more` additional cancelled jobs.
    pub(crate) fn can_cancel(&self, more: usize, key: &Key, topics: &Topics) -> bool {
        let fits = |cancelled: usize| cancelled + more <= MAX_CANCELLED_AHEAD;
        fits(self.backlog.all_cancelled_offsets().len())
            || fits(self.backlog.cancelled(self.source(key, topics)).count())
    }

    /// Returns whether the list of cancelled jobs is more than half full. If so, the caller should delete each job's
    /// record when it cancels the job, so that the list does not fill up.
    pub(crate) fn has_many_cancelled(&self) -> bool {
        self.backlog.all_cancelled_offsets().len() > MAX_CANCELLED_AHEAD / 2
    }

    fn describe_pending(&self, offset: u64, pending: &PendingJob, now_ms: u64) -> ListedJob {
        let has_timed_out = pending.place == PendingPlace::Waiting && pending.due_ms <= now_ms;
        let mut job = match pending.state() {
            JobState::Running if has_timed_out => listed_job(offset, JobState::Retrying),
            state => listed_job(offset, state),
        };
        (job.attempt, job.error) = (pending.attempts, pending.error.as_deref().map(str::to_owned));
        job.dead_offset = pending.copy.filter(|_| job.state == JobState::Dead);
        job.sleeping = pending.is_asleep();
        let is_endless = job.sleeping && pending.due_ms == u64::MAX;
        job.next_attempt_ms = (job.state == JobState::Retrying
            && !is_endless
            && !self.pending().is_exhausted(pending))
        .then(|| {
            self.deferred_until_ms(pending.due_ms)
                .unwrap_or(pending.due_ms)
                .cast_signed()
        });
        job.reason = matches!(job.state, JobState::Retrying | JobState::Dead).then(|| {
            match pending.failure {
                Some(Failure::Deferred | Failure::Sleeping) => "deferred",
                None if has_timed_out => Failure::dead_reason_header(Some(Failure::Timeout)),
                failure => Failure::dead_reason_header(failure),
            }
            .to_owned()
        });
        let holder = self
            .holders
            .get(pending.holder)
            .filter(|_| pending.place == PendingPlace::Held);
        job.worker = holder.map(|of| {
            of.address
                .as_deref()
                .or(of.node.as_deref())
                .unwrap_or("pull")
                .to_owned()
        });
        job
    }

    fn list_dead(&self, found: &mut FoundJobs, first: u64, key: &Key, topics: &Topics) {
        found.add(self.given_up_offsets(first).map(|offset| {
            let mut job = listed_job(offset, JobState::Dead);
            job.attempt = self.definition.settings.max_deliveries;
            (offset, Some(job))
        }));
        let dead = topics
            .get(&key.dead_topic())
            .filter(|dead| self.marks.belong_to(dead));
        if let Some((ledger, dead)) = self.ledger.as_ref().zip(dead) {
            found.add(ledger.letters().range(first..).map(|(offset, letter)| {
                let mut job = listed_job(*offset, JobState::Dead);
                job.dead_offset = Some(*letter);
                (*offset, dead.record_size(*letter).map(|_| job))
            }));
        }
    }

    fn list_ended(&self, found: &mut FoundJobs, first: u64, key: &Key, topics: &Topics) {
        let source @ RecordSource { topic, .. } = self.source(key, topics);
        let ends = self.observers.history.final_states(topic.created_index);
        found.add(ends.range(first..).map(|(&offset, &(state, attempt))| {
            // A job that has ended can be open again if the consumer was moved back. Do not list such a job as ended.
            let is_open = self.pending().contains_key(&offset)
                || (topic.record_size(offset).is_some()
                    && self.backlog.awaits_first_delivery(offset, source));
            let mut job = listed_job(offset, state);
            job.attempt = attempt;
            (offset, (!is_open).then_some(job))
        }));
        let Some(ledger) = &self.ledger else { return };
        let cancelled = self.backlog.all_cancelled_offsets().range(first..);
        found.add(cancelled.map(|offset| (*offset, Some(listed_job(*offset, JobState::Cancelled)))));
        if !self.backlog.selects_all() || found.state == Some(JobState::Done) {
            return;
        }

        let wanted = found.state;
        let visits = ledger
            .missed_job_ranges(first, topic)
            .flat_map(|(offsets, state)| {
                let is_wanted = !offsets.is_empty() && wanted.is_none_or(|wanted| wanted == state);
                let from = offsets.start.max(first);
                let end = if is_wanted { offsets.end } else { offsets.start + 1 };
                (from..end).map(move |offset| (offset, is_wanted.then(|| listed_job(offset, state))))
            });
        found.add(visits.map(|(offset, job)| (offset, job.filter(|_| !ends.contains_key(&offset)))));
    }

    /// Visits up to `most` pending jobs in `offsets`. Returns `(offsets of the retrying jobs, offset at which to
    /// continue)`.
    pub fn retrying_in(&self, offsets: Range<u64>, most: usize) -> (Vec<u64>, Option<u64>) {
        let mut all = self.pending().range(offsets);
        let retrying = all
            .by_ref()
            .take(most)
            .filter(|(_, of)| of.state() == JobState::Retrying && !of.is_asleep());
        (
            retrying.map(|(offset, _)| *offset).collect(),
            all.next().map(|(offset, _)| *offset),
        )
    }

    /// Returns the sorted offsets of the unfinished jobs whose record key is `of_key`, so that they can be cancelled.
    /// Returns `None` if there are more than can be cancelled at once.
    pub fn open_offsets_of_key(&self, key: &Key, topics: &Topics, of_key: &str) -> Option<Vec<u64>> {
        let source = self.source(key, topics);
        let versions = |range: Range<u64>| {
            let table = source.topic.table().into_iter();
            table.flat_map(move |table| table.versions_in(of_key, range.clone()))
        };
        let position = self.backlog.position(source);
        let first_ahead = self.backlog.first_of_key(of_key, source);
        let room = MAX_CANCELLED_AHEAD - self.backlog.cancelled(source).count();
        let is_selected = self.selector(source.name).matches(of_key);
        let ahead = versions(first_ahead..if is_selected { u64::MAX } else { first_ahead });
        let mut offsets: Vec<_> = ahead
            .filter(|offset| self.is_in_backlog(*offset, source))
            .take(room + 1)
            .collect();
        if offsets.len() > room {
            return None;
        }
        let first_pending = self
            .pending()
            .first()
            .map_or(position, |(offset, _)| position.min(*offset));
        offsets
            .extend(versions(first_pending..position).filter(|offset| self.pending().contains_key(offset)));
        let redriven = self
            .pending()
            .iter()
            .take(if self.pending().needs_dead_letters() {
                usize::MAX
            } else {
                0
            });
        let redriven = redriven.filter(|(offset, pending)| {
            pending.copy.is_some()
                && source
                    .record_key(**offset, pending.copy)
                    .is_some_and(|key| **key == *of_key)
        });
        offsets.extend(redriven.map(|(offset, _)| offset));
        offsets.sort_unstable();
        offsets.dedup();
        Some(offsets)
    }
}
