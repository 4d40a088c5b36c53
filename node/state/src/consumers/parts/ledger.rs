//! Counts the jobs of a consumer by their states, so that no job disappears uncounted.
//!
//! The *search* is the consumer's position in the topic: new jobs are looked for from there on. The ledger has its own
//! *cursor*. It is either at the search, or ahead of it at the next record that matches the filter. A *gap* is a range
//! of deleted offsets.
//!
//! Idle consumers are not updated when records are deleted, so the ledger must infer which jobs were deleted. It stores
//! the total number of the consumer's jobs. The jobs that are in no known state must have been deleted, and are called
//! *gone*. The topic counts its lost records, which is an upper bound for the lost jobs. Gone jobs count as lost up to
//! that bound, and as cancelled beyond it. For example, if 10 jobs are gone and the topic has lost 7 records, 7 jobs
//! count as lost and 3 as cancelled.
//!
//! The result is exact, except in two cases: both losses and cancellations happen between two calls of
//! [`Ledger::classify_deleted_jobs`], or the consumer's filter would have skipped some of the deleted records.

use std::{collections::VecDeque, ops::Range};

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader},
    jobs::JobState,
    put,
};

use super::backlog::{Backlog, max_search_steps};
use crate::{
    Topic,
    consumers::{context::RecordSource, job::PendingJob, key::Kind},
    mutant::{self, Mutant},
    paged::PagedMap,
};

/// After each change to a consumer with a filter, the cursor scans ahead for the next matching record. This is the most
/// records that one scan visits.
const MAX_LOOKAHEAD_RECORDS: usize = 256;
/// Maximum number of dead jobs that the ledger lists. It keeps the jobs with the highest offsets.
const MAX_LETTERS: usize = 262_144;
const MAX_MISSED_RANGES: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    /// The total number of jobs at offsets below `cursor`.
    ///
    /// The cursor counts every offset that it passes, even one that was deleted before counting began. Such offsets are
    /// not jobs, so their number is subtracted in advance.
    jobs: i64,
    /// The offset up to which the ledger has scanned the topic. This may be ahead of the consumer's own position, but
    /// none of the records in between match the consumer's filter.
    cursor: u64,
    /// Set if no record after the cursor matches the filter. The cursor is then treated as being at the topic's end,
    /// until a matching record arrives.
    is_quiet: bool,
    done: u64,
    cancelled: u64,
    lost: u64,
    /// The number of dead letters that are neither redriven nor dropped. A letter still counts after its record is
    /// deleted.
    dead: u64,
    /// The value of [`Topic::lost_and_cancelled`] when deleted jobs were last added to this ledger's counters.
    seen: (u64, u64),
    /// The offset where the consumer began to read the topic.
    first: u64,

    /// Maps the offset of each dead job to the offset of its dead letter, until that letter is redriven or dropped.
    letters: PagedMap<u64, u64>,
    /// How many records the dead-letter topic had already lost when `dead` last rose from 0. None of those can be a
    /// current dead letter, so this number is subtracted when counting lost dead letters.
    letters_lost_before: u64,
    /// The most recent offset ranges whose jobs were deleted before the cursor reached them. Each item has the form
    /// `((first, last), is_lost)`. If `is_lost` is false, the jobs count as cancelled.
    missed: VecDeque<((u64, u64), bool)>,
    /// The topic had no gaps from this offset on when counting began. So if a later offset is missing now, it was one
    /// of the consumer's jobs, unless the consumer has a filter.
    whole_from: u64,

    /// Collects the effects of the current change to the consumer, until `take_change_effects` removes them.
    news: ChangeEffects,
}

/// The effects of one change of a consumer, to be reported to the topics and to the jobs' history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangeEffects {
    /// `(offset, final state, attempts)` for each job that has ended.
    pub ends: Vec<(u64, JobState, u64)>,
    /// The offsets of the dead letters that were redriven or dropped, and that no job needs any more.
    pub letters: Vec<u64>,
    /// Set if the consumer's position was moved or its filter was changed. The consumer may then need different
    /// records.
    pub has_other_needs: bool,
}

/// A consumer's jobs that have not ended. The ledger subtracts them from its total to compute how many jobs were
/// deleted.
#[derive(Clone, Copy)]
pub(crate) struct OpenJobs<'a> {
    pub backlog: &'a Backlog,
    /// The number of jobs that have been delivered but have not ended. It includes messages that a NATS consumer has
    /// stopped redelivering. It excludes parked jobs, which have used up their attempts.
    pub others: u64,
    pub source: RecordSource<'a>,
}

/// The counts of ended jobs, by their final states.
#[derive(Clone, Copy)]
pub(crate) struct EndCounts {
    pub done: u64,
    pub cancelled: u64,
    pub lost: u64,
    pub dead: u64,
}

/// Counts the deleted offsets in `first..end`.
fn count_deleted(topic: &Topic, first: u64, end: u64) -> i64 {
    let end = end.min(topic.high_watermark + 1);
    (end.saturating_sub(first) - topic.count(first..end)).cast_signed()
}

/// Returns the ranges of deleted offsets within `offsets`: one range before each stored record, and one after the last
/// stored record. A range can be empty.
fn deleted_ranges(topic: &Topic, offsets: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = offsets.end.min(topic.high_watermark + 1);
    let stored = topic.records_from(offsets.start).map(|(offset, _)| offset);
    let ends = stored.take_while(move |offset| *offset < end).chain([end]);
    ends.scan(offsets.start, |first, end| {
        Some(std::mem::replace(first, end + 1)..end)
    })
}

impl Ledger {
    /// Creates the job counters for a consumer that began to read the topic at the offset `first`. `dead` is the
    /// consumer's number of dead jobs.
    pub(crate) fn open(dead: u64, first: u64, unended: OpenJobs<'_>) -> Self {
        let mut ledger = Self {
            dead,
            ..Self::default()
        };
        ledger.restart(unended);
        ledger.look_ahead(unended.backlog, unended.source);
        (ledger.first, ledger.news) = (first, ChangeEffects::default());
        ledger
    }

    /// Resets the counters after the consumer's position was moved or its filter was changed.
    pub(crate) fn restart(&mut self, unended: OpenJobs<'_>) {
        let OpenJobs { backlog, source, .. } = unended;
        let (topic, position) = (source.topic, backlog.position(source));
        let cancelled = backlog
            .cancelled(source)
            .filter(|offset| backlog.selects(*offset, source));
        (self.jobs, self.done, self.cancelled, self.lost) = (0, 0, cancelled.count() as u64, 0);
        (self.cursor, self.first, self.is_quiet) = (position, position, false);
        (self.seen, self.news.has_other_needs) = (topic.lost_and_cancelled(), true);
        let end = topic.high_watermark + 1;
        let first = topic
            .next_stored(position)
            .filter(|first| count_deleted(topic, *first, end) == 0);
        (self.missed, self.whole_from) = (VecDeque::new(), first.unwrap_or(end));
        self.jobs -= self.uncounted_deleted_jobs(unended);
    }

    pub(crate) fn start_offset(&self) -> u64 {
        self.first
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Moves the cursor to `offset`. Call it just before a record that matches the filter is stored there.
    pub(crate) fn resume_at(&mut self, offset: u64) {
        (self.cursor, self.is_quiet) = (offset, false);
    }

    pub(crate) fn last_deletion_counts(&self) -> (u64, u64) {
        self.seen
    }

    /// Adds `jobs` to the total, after the consumer's search has found that many new jobs.
    pub(crate) fn count_found(&mut self, jobs: i64) {
        self.jobs += jobs;
    }

    /// Updates the counts when the job at `offset` ends. `job` is `None` if the job is not pending.
    pub(crate) fn count_end(&mut self, offset: u64, state: JobState, job: Option<&PendingJob>) {
        let state = if job.is_some_and(PendingJob::is_cancelled) {
            JobState::Cancelled
        } else {
            state
        };
        match state {
            JobState::Dead => self.dead += 1,
            JobState::Cancelled => self.cancelled += 1,
            JobState::Lost if mutant::is_broken(Mutant::LossNotCounted) => self.jobs -= 1,
            JobState::Lost => self.lost += 1,
            _ => self.done += 1,
        }
        self.news
            .ends
            .push((offset, state, job.map_or(0, |job| job.attempts)));
        self.news.letters.extend(job.and_then(|job| job.copy));
    }

    /// Counts a job as lost because the consumer has reached its limit of tracked jobs and dropped it. The job's record
    /// stays in the topic, because the topic is not told that the job ended.
    pub(crate) fn count_forgotten(&mut self) {
        self.lost += 1;
    }

    /// Subtracts one message from the done count. A message that needs no acknowledgement is counted as done as soon as
    /// it is delivered; this function reverses that.
    pub(crate) fn uncount_done(&mut self) {
        if self.done > 0 {
            self.done -= 1;
        } else {
            self.jobs += 1;
        }
    }

    pub(crate) fn letters(&self) -> &PagedMap<u64, u64> {
        &self.letters
    }

    /// Remembers that the newest record in the dead-letter topic `dead` belongs to the job at `offset`. Must be called
    /// before that job is counted as dead.
    pub(crate) fn record_dead_letter(&mut self, offset: u64, dead: &Topic) {
        if self.dead == 0 {
            self.letters_lost_before = dead.lost_and_cancelled().0;
        }
        self.letters.insert(offset, dead.high_watermark);
        while let Some((&first, letter)) = self.letters.first()
            && (self.letters.len() > MAX_LETTERS || dead.record_size(*letter).is_none())
        {
            self.letters.remove(&first);
        }
    }

    /// Clears the offsets of dead letters, because their topic was deleted and created again.
    pub(crate) fn forget_letters(&mut self) {
        self.letters = PagedMap::default();
    }

    /// Updates the counts after the dead job at `offset` was redriven or dropped. `copy` is the offset of its dead
    /// letter, or `None` if the letter was deleted.
    ///
    /// Dead letters up to the offset `inherited` were written before this consumer existed, so `dead` never counted
    /// them.
    pub(crate) fn count_redriven_or_dropped(&mut self, offset: u64, copy: Option<u64>, inherited: u64) {
        if copy.is_none_or(|copy| copy > inherited) && self.dead > 0 {
            self.dead -= 1;
        } else {
            self.jobs += 1;
        }
        if (self.letters.get(&offset)).is_some_and(|letter| copy.is_none_or(|copy| copy == *letter)) {
            self.letters.remove(&offset);
        }
    }

    /// Updates the counts when a job stops being dead without returning to the queue.
    ///
    /// If it was dropped, it counts as cancelled. If it was redriven, the same job was already waiting or pending, so
    /// the total had counted it twice.
    pub(crate) fn count_not_requeued(&mut self, is_redriven: bool) {
        if is_redriven {
            self.jobs -= 1;
        } else {
            self.cancelled += 1;
        }
    }

    /// Marks these dead letters as no longer needed by any job. They are reported with the effects of the current
    /// change.
    pub(crate) fn release_letters(&mut self, letters: impl IntoIterator<Item = u64>) {
        self.news.letters.extend(letters);
    }

    pub(crate) fn take_change_effects(&mut self) -> ChangeEffects {
        std::mem::take(&mut self.news)
    }

    /// Recycles the allocation of `ends` for the next change, unless its capacity is large. Most acknowledgements then
    /// need no allocation.
    pub(crate) fn recycle_ends_buffer(&mut self, mut ends: Vec<(u64, JobState, u64)>) {
        if ends.capacity() <= 4 {
            ends.clear();
            self.news.ends = ends;
        }
    }

    /// Returns how many jobs were deleted before their delivery and have not been counted as lost or cancelled yet.
    fn uncounted_deleted_jobs(
        &self,
        OpenJobs {
            backlog,
            others,
            source,
        }: OpenJobs<'_>,
    ) -> i64 {
        let ahead = if self.is_quiet {
            0
        } else {
            count_deleted(source.topic, self.cursor, u64::MAX)
        };
        let ended = self.done + self.cancelled + self.lost + self.dead;
        let open = backlog.count_skipped_records(source).0 + others;
        let twice = backlog.cancelled(source).count() as u64;
        self.jobs + ahead + twice.cast_signed() - (ended + open).cast_signed()
    }

    /// Splits `gone`, the number of jobs that were deleted before their delivery, into `(lost jobs, cancelled jobs)`.
    fn lost_and_cancelled(&self, gone: i64, unended: OpenJobs<'_>) -> (u64, u64) {
        let gone = gone.max(0).cast_unsigned();
        let (all_lost, all_cancelled) = unended.source.topic.lost_and_cancelled();
        let lost = gone.min(all_lost.saturating_sub(self.seen.0));
        let cancelled = (gone - lost).min(all_cancelled.saturating_sub(self.seen.1));
        // The rest of `gone` are records that were deleted because other consumers had finished them. If this consumer
        // has no filter, they were its jobs too, so count them as lost.
        if unended.backlog.selects_all() {
            (gone - cancelled, cancelled)
        } else {
            (lost, cancelled)
        }
    }

    /// Counts each deleted job as either lost or cancelled. A job that is in no known state is assumed to be deleted.
    pub(crate) fn classify_deleted_jobs(&mut self, unended: OpenJobs<'_>) {
        let gone = self.uncounted_deleted_jobs(unended);
        let (lost, cancelled) = self.lost_and_cancelled(gone, unended);
        (self.lost, self.cancelled) = (self.lost + lost, self.cancelled + cancelled);
        self.jobs += (lost + cancelled).cast_signed() - gone;
        self.seen = unended.source.topic.lost_and_cancelled();
    }

    pub(crate) fn has_dead(&self) -> bool {
        self.dead > 0
    }

    /// Counts the ended jobs by state. `open_letters` is the number of dead jobs that can still be redriven or dropped.
    pub(crate) fn end_counts(
        &self,
        unended: OpenJobs<'_>,
        dead: Option<&Topic>,
        open_letters: u64,
    ) -> EndCounts {
        let (lost, cancelled) = self.lost_and_cancelled(self.uncounted_deleted_jobs(unended), unended);
        // If a dead letter is deleted before it is redriven or dropped, its job counts as lost or cancelled.
        let deleted = self.dead.saturating_sub(open_letters);
        let all_lost = dead.map_or(0, |dead| dead.lost_and_cancelled().0);
        let lost_letters = deleted.min(all_lost.saturating_sub(self.letters_lost_before));
        EndCounts {
            done: self.done,
            cancelled: self.cancelled + cancelled + deleted - lost_letters,
            lost: self.lost + lost + lost_letters,
            dead: self.dead - deleted,
        }
    }

    /// Advances the ledger's cursor to the consumer's position. If the consumer has a filter, also skips the records
    /// that do not match.
    ///
    /// Skipping them early keeps the counts accurate. A deleted record cannot be tested against the filter, so each
    /// record deleted ahead of the cursor counts as a lost or cancelled job.
    pub(crate) fn look_ahead(&mut self, backlog: &Backlog, source: RecordSource<'_>) {
        if self.is_quiet {
            return;
        }
        let (topic, selector, old) = (source.topic, backlog.selector(source.name), self.cursor);
        let (mut cursor, end) = (old.max(backlog.position(source)), topic.high_watermark + 1);
        if !selector.filters.is_empty() && cursor < end {
            let most = selector.max_visits(MAX_LOOKAHEAD_RECORDS);
            let mut visits = selector.scan(topic, cursor).enumerate();
            cursor = match visits.find(|(at, (_, size))| size.is_some() || *at == most) {
                Some((_, (offset, Some(_)))) => offset,
                Some((_, (offset, None))) => selector.skip_unwanted(topic, offset),
                None => end,
            };
        }
        let is_quiet = !selector.filters.is_empty() && cursor == end;
        if cursor > old || is_quiet {
            let missed = count_deleted(topic, old, cursor);
            (self.jobs, self.cursor, self.is_quiet) = (self.jobs + missed, cursor, is_quiet);
            // For a NATS consumer, remember the deleted ranges only if the topic counts some of its records as lost.
            // Other deletions are routine: for example, a watcher of a key-value bucket constantly skips replaced
            // records.
            let is_of_interest = || backlog.kind() == Kind::Group || topic.lost_and_cancelled().0 > 0;
            if missed > 0 && backlog.selects_all() && is_of_interest() {
                self.record_deleted_ranges(old..cursor, topic);
            }
        }
    }

    /// Records which ranges of `offsets` were deleted before the ledger's cursor reached them.
    fn record_deleted_ranges(&mut self, offsets: Range<u64>, topic: &Topic) {
        let gaps = deleted_ranges(topic, offsets.start.max(self.whole_from)..offsets.end);
        for gap in gaps
            .take(max_search_steps().max(MAX_LOOKAHEAD_RECORDS))
            .flat_map(|gap| topic.split_gap_by_state(gap))
            .filter(|gap| !gap.is_empty())
        {
            let is_lost = topic.deleted_job_state(gap.start) == JobState::Lost;
            match self.missed.back_mut() {
                Some(((_, last), same)) if *last + 1 == gap.start && *same == is_lost => *last = gap.end - 1,
                _ => self.missed.push_back(((gap.start, gap.end - 1), is_lost)),
            }
            if self.missed.len() > MAX_MISSED_RANGES {
                self.missed.pop_front();
            }
        }
    }

    /// Returns `(offsets, state)` for the jobs that were deleted before their delivery, from the offset `first` on.
    /// Call this only for a consumer without a filter.
    ///
    /// The iterator also yields an empty range for each stored record that it visits. So a caller can limit the work by
    /// limiting the number of items.
    pub(crate) fn missed_job_ranges<'a>(
        &'a self,
        first: u64,
        topic: &'a Topic,
    ) -> impl Iterator<Item = (Range<u64>, JobState)> {
        let state = |is_lost| {
            if is_lost {
                JobState::Lost
            } else {
                JobState::Cancelled
            }
        };
        let behind =
            (self.missed.iter()).map(move |((from, last), is_lost)| (*from..last + 1, state(*is_lost)));
        let from = self.cursor.max(self.whole_from).max(first);
        let most = if count_deleted(topic, from, u64::MAX) > 0 {
            usize::MAX
        } else {
            0
        };
        let ahead = deleted_ranges(topic, from..u64::MAX).take(most).flat_map(|gap| {
            let parts = topic
                .split_gap_by_state(gap.clone())
                .into_iter()
                .filter(|part| !part.is_empty());
            parts.chain(std::iter::once(gap.end..gap.end))
        });
        behind.chain(ahead.map(|part| (part.clone(), topic.deleted_job_state(part.start))))
    }
}

/// Encodes and decodes the ledger. The ledger is stored in three pieces, because other fields of the consumer lie
/// between them.
impl Ledger {
    pub(crate) fn encoded_bytes(&self) -> usize {
        64 + 8 * (self.letters.len() + self.missed.len())
    }

    pub(crate) fn put_counts(&self, out: &mut BytesMut) {
        put!(out, self.jobs, self.cursor, self.is_quiet, self.first, self.seen);
        put!(out, self.done, self.cancelled, self.lost, self.dead);
    }

    pub(crate) fn put_letters(&self, out: &mut BytesMut) {
        put!(out, self.letters, self.letters_lost_before);
    }

    pub(crate) fn put_missed(&self, out: &mut BytesMut) {
        put!(out, self.missed, self.whole_from);
    }

    pub(crate) fn read_counts(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            jobs: reader.get("jobs")?,
            cursor: reader.get("cursor")?,
            is_quiet: reader.get("cursor")?,
            first: reader.get("first job")?,
            seen: reader.get("deletions")?,
            done: reader.get("done jobs")?,
            cancelled: reader.get("cancelled jobs")?,
            lost: reader.get("lost jobs")?,
            dead: reader.get("dead jobs")?,
            ..Self::default()
        })
    }

    pub(crate) fn read_letters(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        (self.letters, self.letters_lost_before) = reader.get("dead jobs")?;
        Ok(())
    }

    pub(crate) fn read_missed(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        (self.missed, self.whole_from) = reader.get("deleted jobs")?;
        Ok(())
    }
}
