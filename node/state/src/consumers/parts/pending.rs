//! The pending jobs of a consumer, and the schedules in which they wait.
//!
//! A *schedule* is a set of jobs sorted by due time, so a dispatch finds the due jobs among millions without a scan.
//! Each waiting job is in exactly one schedule, which depends on the job's fields. A job is changed by removing it and
//! inserting it again, so no index can miss a change.

use std::{collections::BTreeSet, ops::Deref};

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    jobs::JobState,
    put, wire,
};

use crate::{
    DeliveryTerms, Invariant,
    consumers::{
        compat::FormatRules,
        job::{EndReason, Failure, PendingJob, PendingPlace, RareFields, StepUse},
    },
    mutant,
    paged::{PagedMap, PagedSet},
};

/// Pairs of a due time and an offset, the earliest first.
pub(crate) type Schedule = PagedSet<(u64, u64)>;

/// What a job in [`PendingPlace::Waiting`] or [`PendingPlace::Watched`] waits for. Each variant has a [`Schedule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The job waits for its next delivery. Any member or pull can receive it.
    Retry,
    /// The job is isolated: it waits for a worker that has no other job.
    Alone,
    /// The job has had its last attempt, and waits for its dead letter to be stored.
    Letter,
    /// The job is cancelled or its record is deleted ([`PendingJob::fate`]). It ends when it becomes due.
    End,
    /// The job counts as running, but no worker holds it any more ([`PendingPlace::Watched`]). It waits for its
    /// deadline, which ends the attempt.
    Deadline,
    /// The job sleeps, and is woken when it becomes due.
    Sleep,
    /// The job has stored steps, and waits for a worker that supports steps.
    KnowingWorker,
}

/// Counts and totals for a consumer's pending jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingCounts {
    states: [u64; 7],
    /// The number of running jobs that are assigned to a group member or a pull request.
    pub held: u64,
    /// The number of jobs that workers might still be processing. This includes jobs that were cancelled while they
    /// ran.
    pub at_workers: u64,
    pub error_bytes: u64,
    /// The number of sleeping jobs, which also count as retrying. `woken` counts the jobs that have woken and await
    /// delivery.
    pub sleeping: u64,
    pub woken: u64,
}

impl PendingCounts {
    pub(crate) fn count_in_state(&self, state: JobState) -> u64 {
        self.states[state as usize]
    }

    fn count_job(&mut self, pending: &PendingJob, adds: bool) {
        const BYTES_PER_TEXT: u64 = 80;
        let change = |sum: &mut u64, by: u64| *sum = if adds { *sum + by } else { *sum - by };
        let state = pending.state();
        change(&mut self.states[state as usize], 1);
        change(
            &mut self.held,
            (state == JobState::Running && pending.place == PendingPlace::Held).into(),
        );
        change(&mut self.at_workers, pending.is_at_worker().into());
        change(&mut self.sleeping, pending.is_asleep().into());
        change(
            &mut self.woken,
            (state == JobState::Waiting && pending.failure == Some(Failure::Woken)).into(),
        );
        let error = pending.error.as_ref();
        change(
            &mut self.error_bytes,
            error.map_or(0, |text| text.len() as u64 + BYTES_PER_TEXT),
        );
    }
}

/// The pending jobs and their indexes. Dereferences to the map from offsets to jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingJobs {
    format_rules: FormatRules,
    max_attempts: Option<u64>,
    all: PagedMap<u64, PendingJob>,
    tally: PendingCounts,
    /// The waiting jobs sorted by due time, in one set for each variant of [`WaitReason`].
    schedules: [Schedule; 7],
    parked: BTreeSet<u64>,
    /// The jobs that sleep while they hold, or wait for, the lock on their key ([`PendingJob::sleeps_with_key`]).
    locked_sleepers: PagedSet<u64>,
    /// The number of jobs that refer to their copy in the dead-letter topic ([`RareFields::copy`]). These are jobs sent
    /// back from that topic, and dead jobs that still block their key. While there are any, the consumer needs its dead
    /// letters.
    copies: u64,
}

impl Deref for PendingJobs {
    type Target = PagedMap<u64, PendingJob>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl PendingJobs {
    pub(crate) fn new(format_rules: FormatRules, max_attempts: Option<u64>) -> Self {
        Self {
            format_rules,
            max_attempts,
            ..Self::default()
        }
    }

    pub(crate) fn tally(&self) -> &PendingCounts {
        &self.tally
    }

    pub(crate) fn schedule_for(&self, wait: WaitReason) -> &Schedule {
        &self.schedules[wait as usize]
    }

    /// Returns the offsets of the jobs that wait for the reason `wait` and are due at `now_ms`, the earliest first.
    pub(crate) fn due_offsets(&self, wait: WaitReason, now_ms: u64) -> impl Iterator<Item = u64> {
        let due = self
            .schedule_for(wait)
            .iter()
            .take_while(move |(due_ms, _)| *due_ms <= now_ms);
        due.map(|(_, offset)| *offset)
    }

    pub(crate) fn first_due(&self, wait: WaitReason, now_ms: u64) -> Option<u64> {
        let &(due_ms, offset) = self.schedule_for(wait).first()?;
        (due_ms <= now_ms).then_some(offset)
    }

    /// Returns the earliest due time among the jobs that wait for the reason `wait`.
    pub(crate) fn earliest_due_ms(&self, wait: WaitReason) -> Option<u64> {
        self.schedule_for(wait).first().map(|(due_ms, _)| *due_ms)
    }

    pub(crate) fn latest_due_ms(&self, wait: WaitReason) -> Option<u64> {
        self.schedule_for(wait).last().map(|(due_ms, _)| *due_ms)
    }

    pub(crate) fn first_locked_sleeper(&self) -> Option<u64> {
        self.locked_sleepers.first().copied()
    }

    pub(crate) fn parked(&self) -> &BTreeSet<u64> {
        &self.parked
    }

    /// Returns whether any pending job refers to its copy in the dead-letter topic. Only two kinds do: jobs sent back
    /// from that topic, and dead jobs that still block their key.
    pub(crate) fn needs_dead_letters(&self) -> bool {
        self.copies > 0
    }

    pub(crate) fn has_redriven(&self) -> bool {
        self.copies > self.parked.len() as u64
    }

    /// Returns the offset of the dead letter that holds a copy of the redriven or parked job at `offset`.
    pub(crate) fn dead_letter_offset(&self, offset: u64) -> Option<u64> {
        self.all.get(&offset)?.copy
    }

    pub(crate) fn max_attempts_of(&self, job: &PendingJob) -> Option<u64> {
        job.terms
            .max_attempts
            .map(|own| own.get().into())
            .or(self.max_attempts)
    }

    /// Returns whether `job` must not be delivered again, because a worker has rejected it or it has used up its
    /// attempts.
    pub(crate) fn is_exhausted(&self, job: &PendingJob) -> bool {
        job.failure == Some(Failure::Rejected)
            || self.max_attempts_of(job).is_some_and(|max| job.attempts >= max)
    }

    /// Returns the jobs that could become exhausted, or stop being exhausted, if `max_attempts` changed to `new`. Skips
    /// jobs that set their own limit.
    pub(crate) fn affected_by_attempt_limit(&self, new: Option<u64>) -> impl Iterator<Item = u64> {
        let [new, old] = [new, self.max_attempts].map(|max| max.unwrap_or(u64::MAX));
        let all = self.all.iter().take(if new == old { 0 } else { usize::MAX });
        all.filter(move |(_, job)| (new.min(old)..new.max(old)).contains(&job.attempts))
            .filter(|(_, job)| job.terms.max_attempts.is_none())
            .map(|(offset, _)| *offset)
    }

    /// Sets the rules of the log format and the limit of attempts.
    ///
    /// These values decide which timer list (schedule) each job belongs in, but this function moves no job. So the
    /// caller must first remove every job that would have to move.
    pub(crate) fn set_rules(&mut self, format_rules: FormatRules, max_attempts: Option<u64>) {
        (self.format_rules, self.max_attempts) = (format_rules, max_attempts);
    }

    fn wait_reason(&self, job: &PendingJob) -> WaitReason {
        if job.place == PendingPlace::Watched {
            WaitReason::Deadline
        } else if job.fate.is_some() {
            WaitReason::End
        } else if job.is_asleep() {
            WaitReason::Sleep
        } else if self.format_rules.has_receipts() && self.is_exhausted(job) {
            WaitReason::Letter
        } else if job.steps == StepUse::SetAside {
            WaitReason::KnowingWorker
        } else if job.is_isolated() {
            WaitReason::Alone
        } else {
            WaitReason::Retry
        }
    }

    /// Normalizes the fields of a job before it is inserted.
    pub(crate) fn normalize_job(&self, job: &mut PendingJob) {
        self.format_rules.strip_unstored_fields(job);
        // A cancelled, deleted or exhausted job can no longer be delivered, so remove it from its lane's due jobs.
        if job.place == PendingPlace::Due && (job.fate.is_some() || self.is_exhausted(job)) {
            job.place = PendingPlace::Waiting;
        }
        // A cancelled or deleted job ends at once, unless a worker still has it.
        if job.fate.is_some() && !job.is_at_worker() && job.place == PendingPlace::Waiting {
            job.due_ms = 0;
        }
        job.drop_empty_fields();
    }

    /// Inserts a job. `offset` must not be pending yet, and [`Self::normalize_job`] must have normalized the job.
    pub(crate) fn insert(&mut self, offset: u64, job: PendingJob) {
        self.tally.count_job(&job, true);
        self.copies += u64::from(job.copy.is_some());
        if job.sleeps_with_key() {
            self.locked_sleepers.insert(offset);
        }
        match job.place {
            PendingPlace::Waiting
                if job.attempts > 0 && mutant::is_invariant_broken(Invariant::Schedules) => {}
            PendingPlace::Waiting | PendingPlace::Watched => {
                self.schedules[self.wait_reason(&job) as usize].insert((job.due_ms, offset));
            }
            PendingPlace::Parked => _ = self.parked.insert(offset),
            PendingPlace::Held | PendingPlace::Queued | PendingPlace::Due => {}
        }
        self.all.insert(offset, job);
    }

    pub(crate) fn remove(&mut self, offset: u64) -> Option<PendingJob> {
        let job = self.all.remove(&offset)?;
        self.tally.count_job(&job, false);
        self.copies -= u64::from(job.copy.is_some());
        if job.sleeps_with_key() {
            self.locked_sleepers.remove(&offset);
        }
        match job.place {
            PendingPlace::Waiting | PendingPlace::Watched => {
                self.schedules[self.wait_reason(&job) as usize].remove(&(job.due_ms, offset));
            }
            PendingPlace::Parked => _ = self.parked.remove(&offset),
            PendingPlace::Held | PendingPlace::Queued | PendingPlace::Due => {}
        }
        Some(job)
    }

    /// Removes all jobs, and returns them.
    pub(crate) fn clear(&mut self) -> PagedMap<u64, PendingJob> {
        std::mem::replace(self, Self::new(self.format_rules, self.max_attempts)).all
    }

    /// Calls `change` on the job at `offset`. The job is not rescheduled afterwards, so `change` must only set the
    /// job's key or lane.
    pub(crate) fn set_key_or_lane(&mut self, offset: u64, change: impl FnOnce(&mut PendingJob)) {
        if let Some(job) = self.all.get_mut(&offset) {
            change(job);
            if job.sleeps_with_key() {
                self.locked_sleepers.insert(offset);
            }
        }
    }

    /// Checks that the timers and counters match the jobs. It rebuilds them from the jobs, and compares the result with
    /// `self`.
    pub(crate) fn is_consistent(&self, format_rules: FormatRules, max_attempts: Option<u64>) -> bool {
        let mut rebuilt = Self::new(format_rules, max_attempts);
        for (offset, job) in self.all.iter() {
            let mut job = job.clone();
            rebuilt.normalize_job(&mut job);
            rebuilt.insert(*offset, job);
        }
        let listed: usize = self.schedules.iter().map(Schedule::len).sum();
        *self == rebuilt
            && listed
                == self
                    .all
                    .values()
                    .filter(|job| matches!(job.place, PendingPlace::Waiting | PendingPlace::Watched))
                    .count()
    }
}

wire! { Compact: enum PendingPlace [Waiting, Held, Queued, Parked, Due, Watched] }

const FAILURES: [Option<Failure>; 8] = [
    None,
    Some(Failure::Timeout),
    Some(Failure::Nacked),
    Some(Failure::MemberLeft),
    Some(Failure::Rejected),
    Some(Failure::Deferred),
    Some(Failure::Sleeping),
    Some(Failure::Woken),
];
const END_REASONS: [Option<EndReason>; 4] = [
    None,
    Some(EndReason::Cancelled),
    Some(EndReason::Purged),
    Some(EndReason::Lost),
];
/// The flag that says that an encoded job includes its `terms`. It shares a byte with the job's `failure` and `fate`
/// fields.
const HAS_TERMS: u8 = 32;
/// Multiplying by this puts a job's `steps` field, as an index into `STEP_USES`, in the top two bits of a byte.
const STEP_USE_MULTIPLIER: u8 = 64;
const STEP_USES: [StepUse; 3] = [StepUse::None, StepUse::Stored, StepUse::SetAside];

/// Encodes and decodes the pending jobs. Log format 2 stores only what `put_base` writes. Later formats also store what
/// `put_format_3_fields` writes.
impl PendingJobs {
    pub(crate) fn put_base(&self, out: &mut BytesMut) {
        put!(out, self.all.len() as u64);
        for (offset, job) in self.all.iter() {
            put!(out, *offset, job.attempts, job.sequence, job.due_ms);
        }
    }

    pub(crate) fn put_format_3_fields(&self, out: &mut BytesMut) {
        for job in self.all.values() {
            let has_terms = job.terms != DeliveryTerms::NONE;
            let failure = job.failure.map_or(0, |failure| failure as u8 + 1)
                + 8 * job.fate.map_or(0, |fate| fate as u8 + 1)
                + HAS_TERMS * u8::from(has_terms)
                + STEP_USE_MULTIPLIER * job.steps as u8;
            put!(out, job.place, failure, job.delivery, job.holder);
            put!(out, job.losses, job.key, job.error, job.copy);
            if has_terms {
                put!(out, job.terms.to_number());
            }
        }
    }

    pub(crate) fn read_base(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.count("pending messages")? {
            let mut number = || reader.varint("pending message");
            let offset = number()?;
            let job = PendingJob {
                attempts: number()?,
                sequence: number()?,
                due_ms: number()?,
                ..PendingJob::default()
            };
            self.insert(offset, job);
        }
        Ok(())
    }

    pub(crate) fn read_format_3_fields(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for offset in self.all.keys().copied().collect::<Vec<_>>() {
            let base = self.remove(offset).unwrap_or_default();
            let (place, both) = (reader.get("place")?, reader.u8("failure")?);
            let known = FAILURES
                .get(usize::from(both % 8))
                .zip(END_REASONS.get(usize::from(both % HAS_TERMS / 8)))
                .zip(STEP_USES.get(usize::from(both / STEP_USE_MULTIPLIER)));
            let ((&failure, &fate), &steps) = known.ok_or(DecodeError::unknown("failure", both))?;
            let mut job = PendingJob {
                place,
                failure,
                steps,
                fate,
                delivery: reader.varint("delivery")?,
                holder: reader.varint("holder")?,
                losses: reader.u8("losses")?,
                rare: RareFields {
                    key: reader.get("locked key")?,
                    error: reader.get("worker's error")?,
                    copy: reader.option("dead letter")?,
                    terms: if both & HAS_TERMS == 0 {
                        DeliveryTerms::NONE
                    } else {
                        let number = reader.varint("terms")?;
                        DeliveryTerms::from_number(number).ok_or(DecodeError::unknown("terms", number))?
                    },
                }
                .boxed_if_set(),
                ..base
            };
            self.normalize_job(&mut job);
            self.insert(offset, job);
        }
        Ok(())
    }
}
