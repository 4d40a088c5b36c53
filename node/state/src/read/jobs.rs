//! Looks up the jobs of a queue. A lookup combines the job's stored state (its *card*) with the state of the queue's
//! consumer group and topic.
//!
//! A job's data, result and errors are in the log, so a lookup returns a [`JobView`] that says where to read them.
//!
//! Earlier releases store a result as a message in the topic `results.<queue>`. The code calls that a *released
//! result*.

mod overview;
mod search;
mod steps;

use std::{ops::RangeInclusive, sync::Arc};

use wiber_protocol::{
    job::{Attempt, JobRecord, JobRef, JobStatus},
    job_op::NOTES_TOPIC,
    jobs::{JobState, ListedJob, RESULTS_PREFIX},
    record::{Origin, Record},
};

pub use self::overview::QueueTotals;
pub use self::search::{SearchCandidate, SearchPosition, SearchStep};
use crate::{
    State,
    consumers::Key,
    delayed::DueTime,
    jobs::{Card, Register, Slot, StoredResult},
    table::Row,
    topic::Topic,
};

/// How long [`State::shortened_retention_ms`] keeps reporting that a job was removed early.
const EARLY_REMOVAL_NOTICE_MS: u64 = 3_600_000;

/// The state's information about one job, including where its data, result and errors are stored in the log.
#[derive(Clone, Debug, Default)]
pub struct JobView {
    /// The job's description for the client. The caller must still add the data, the result and the full error texts
    /// from the log. If the id is empty, the caller must read it from the job's message.
    pub details: JobRecord,
    pub data: Option<JobData>,
    pub result: StoredResult,
    /// For each attempt in `details`, the offset of the record that stores its error text, if there is one.
    pub errors: Vec<Option<u64>>,
    /// The reason for the last attempt's failure, in the form of [`ListedJob::reason`]. For a dead job, the caller must
    /// read the reason from the dead letter at `letter` instead.
    pub reason: Option<String>,
    /// The offset of the job's dead letter, which holds the last part of the last error text. `None` if that error has
    /// its own record (see `errors`).
    pub letter: Option<u64>,
    pub due: Option<DueTime>,
    /// How long the job was delayed before it received its offset.
    pub delayed_ms: u64,
    /// For an ended job, `(approximate enqueue time, end time)` by the replicated clock.
    pub lifetime_ms: Option<(u64, u64)>,
    /// The size of the job's data. `note_bytes` is the total size of its result and errors.
    pub data_bytes: u64,
    pub note_bytes: u64,
    /// How long to keep the result, if the job has set this option. Otherwise 0.
    pub keep_result_ms: u64,
    /// Whether the job was created with the verb `ENQUEUE`.
    pub is_enqueued: bool,
}

/// Where the message of a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobData {
    Stored(u64),
    /// The job's own record is deleted. A copy is at this offset of the dead-letter topic.
    Letter(u64),
    Delayed(Origin),
}

impl State {
    /// Returns the count that [`Self::max_ended_jobs`] limits: the ended jobs that are still kept, plus the results
    /// stored in `results.<queue>` topics.
    pub fn ended_job_count(&self) -> u64 {
        self.jobs.cards.finished_count() + self.topics.totals().results
    }

    /// Returns how many milliseconds the queue's ended jobs were actually kept, if some were recently removed before
    /// their retention time was over. Otherwise returns `None`.
    pub fn shortened_retention_ms(&self, queue: &str) -> Option<u64> {
        let (at_ms, kept_ms) = self.jobs.register(self.jobs.register_number(queue)?).early?;
        (self.clock_ms < at_ms + EARLY_REMOVAL_NOTICE_MS).then_some(kept_ms)
    }

    /// Returns the first offset at which jobs can be looked up by id. Older jobs cannot, because the queue stores no
    /// state (card) for them. Returns `None` if no older job remains.
    pub fn first_offset_with_cards(&self, queue: &str) -> Option<u64> {
        let register = self.jobs.register(self.jobs.register_number(queue)?);
        self.older_job_below(register, u64::MAX)
            .map(|_| register.first_offset)
    }

    /// Finds a job by its id or serial. `now_ms` is the node's estimate of the replicated clock.
    pub fn job(&self, queue: &str, job: &JobRef, now_ms: u64) -> Option<JobView> {
        let known = self.known_job(queue, job, now_ms);
        // A job can have a result that its stored state does not mention, so also search `results.<queue>` by id. This
        // happens if the result was stored separately from the acknowledgement, or before the queue began to track each
        // job's state.
        let since_ms = match &known {
            Some(view) if view.details.state != JobStatus::Done || view.result != StoredResult::None => {
                return known;
            }
            Some(view) => view.lifetime_ms.map_or(0, |(begin_ms, _)| begin_ms),
            // No job has the requested serial number. Do not fall back to the id, which could find another job's
            // result.
            //
            // The exception is a job enqueued before the queue began to track each job's state. Only its id can find
            // it.
            None if job.serial.is_some_and(|serial| {
                self.jobs.register_number(queue).is_none_or(|number| {
                    Slot::from_serial(serial) >= Slot::Offset(self.jobs.register(number).first_offset)
                })
            }) =>
            {
                return None;
            }
            None => 0,
        };
        let Some(row) = self
            .legacy_result(queue, &job.id)
            .filter(|row| row.clock_ms >= since_ms && !row.ends_key)
        else {
            return known;
        };
        let mut view = known.unwrap_or_default();
        (view.details.id, view.details.state) = (job.id.clone(), JobStatus::Done);
        (view.result, view.note_bytes) = (StoredResult::Released(row.offset), row.bytes.into());
        self.jobs.has_queue(queue).then_some(view)
    }

    /// Returns the newest record under a job's id in `results.<queue>`.
    pub fn legacy_result(&self, queue: &str, id: &str) -> Option<Row<'_>> {
        let table = self.topics.table(&[RESULTS_PREFIX, queue].concat())?;
        table.get(table.versions(id).next_back()?)
    }

    pub(crate) fn known_job(&self, queue: &str, job: &JobRef, now_ms: u64) -> Option<JobView> {
        let number = self.jobs.register_number(queue)?;
        let mut view = self.job_at(
            queue,
            job.serial.or_else(|| self.serial_of_id(number, &job.id))?,
            now_ms,
        )?;
        if view.details.id.is_empty() {
            view.details.id.clone_from(&job.id);
        }
        // If the request has both a serial number and an id, both must match. The number alone could name a different
        // job: after a restore from a backup, new jobs reuse the numbers of jobs that the backup did not contain.
        (job.serial.is_none() || job.id.is_empty() || view.details.id == job.id).then_some(view)
    }

    /// Finds a job by its serial number. A job that was delayed has two such numbers, and both work: one given when it
    /// was enqueued, and one computed from the offset that it received after the delay.
    pub fn job_at(&self, queue: &str, serial: u64, now_ms: u64) -> Option<JobView> {
        let number = self.jobs.register_number(queue)?;
        let (slot, register) = (self.jobs.slot_of(number, serial), self.jobs.register(number));
        let card = self.jobs.cards.get(number, slot);
        let standing = self
            .job_status_and_listing(number, slot, card.as_ref(), now_ms)
            .or_else(|| {
                // The job might have ended before the queue began to store each job's state. Ask the consumer group,
                // which still remembers some of those jobs.
                let offset = slot
                    .offset()
                    .filter(|offset| card.is_none() && *offset < register.first_offset)?;
                let (key, mut listed) = (Key::queue(register.queue.clone()), Vec::new());
                self.list_jobs(&key, now_ms, (None, offset..=offset, 1), &mut listed);
                Some((listed.pop()?.state.into(), None))
            })?;
        Some(self.build_job_view(register, slot, card, standing))
    }

    /// Returns whether the job at `offset` was created with the verb `ENQUEUE`.
    pub fn is_enqueued(&self, queue: &str, offset: u64) -> bool {
        self.jobs
            .register_number(queue)
            .and_then(|number| self.jobs.cards.get(number, Slot::Offset(offset)))
            .is_some_and(|card| card.is_enqueued)
    }

    /// Returns whether the job at `offset` is a child whose parent can still ask for its result. If `id` is given, also
    /// requires the job to have that id.
    pub fn is_awaited_child(&self, queue: &str, offset: u64, id: Option<&str>) -> bool {
        self.jobs
            .register_number(queue)
            .and_then(|number| self.jobs.cards.get(number, Slot::Offset(offset)))
            .is_some_and(|card| {
                id.is_none_or(|id| card.id == id) && card.parent.is_some_and(|link| link.is_kept)
            })
    }

    pub fn job_status(&self, queue: &Arc<str>, offset: u64) -> Option<JobStatus> {
        Some(
            self.job_at(queue, Slot::Offset(offset).serial(), self.clock_ms)?
                .details
                .state,
        )
    }

    /// Returns the serial number of the newest job with this id. If the job was dropped as a duplicate of another job,
    /// returns the other job's serial number.
    fn serial_of_id(&self, number: u64, id: &str) -> Option<u64> {
        let queue = &self.jobs.register(number).queue;
        let sought = Record {
            topic: queue.clone(),
            id: id.to_owned(),
            ..Record::default()
        };
        let remembered = |scope| self.ids.window.find(&sought, scope).map(|seen| seen.offset);
        let newest = || {
            self.newest_with_id(number, id)
                .map(|(slot, card)| card.serial(slot))
        };
        match remembered(self.topics.get(queue).map_or(0, Topic::id_scope)) {
            Some(0) => newest(),
            Some(offset) => Some(Slot::Offset(offset).serial()),
            None => remembered(self.alias_scope(queue)).or_else(newest),
        }
    }

    pub(crate) fn newest_with_id(&self, number: u64, id: &str) -> Option<(Slot, Card)> {
        self.jobs
            .cards_with_id(number, id)
            .max_by_key(|(slot, card)| (card.enqueued_ms, *slot))
    }

    /// Returns the namespace for the queue's *aliases* in the table of recently seen ids. When a job is dropped as a
    /// duplicate, an alias maps its id to the serial number of the existing job.
    pub(crate) fn alias_scope(&self, queue: &str) -> u64 {
        self.topics.get(queue).map_or(0, Topic::id_scope) ^ 1 << 23
    }

    /// Returns the job at `offset` as its consumer group describes it. Returns `None` unless the job is delivered and
    /// unanswered, or is still waiting in the backlog.
    pub(crate) fn open_job(&self, number: u64, offset: u64, now_ms: u64) -> Option<ListedJob> {
        let key = Key::queue(self.jobs.register(number).queue.clone());
        self.consumers
            .get(&key)?
            .open_job(&key, &self.topics, offset, now_ms)
    }

    /// Returns a job's status. For a pending or waiting job, also returns the consumer group's description of it.
    ///
    /// `card`, the job's stored state, can be out of date, because it is updated only gradually after a large deletion.
    /// So if it disagrees with the group or the topics, they win.
    pub(crate) fn job_status_and_listing(
        &self,
        number: u64,
        slot: Slot,
        card: Option<&Card>,
        now_ms: u64,
    ) -> Option<(JobStatus, Option<ListedJob>)> {
        let register = self.jobs.register(number);
        let Some(offset) = slot.offset() else {
            return Some((card?.state().map_or(JobStatus::Delayed, Into::into), None));
        };
        if let Some(open) = self.open_job(number, offset, now_ms) {
            let status = if open.sleeping {
                JobStatus::Sleeping
            } else {
                open.state.into()
            };
            return Some((status, Some(open)));
        }
        let fate = |name: &str, offset| {
            self.topics
                .get(name)
                .map_or(JobState::Cancelled, |topic| topic.deleted_job_state(offset))
        };
        let Some(card) = card else {
            return self
                .dead_letter_offset(register, offset, None)
                .map(|_| (JobStatus::Dead, None));
        };
        let state = match card.state() {
            _ if register.has_purged(slot, card) => return None,
            Some(JobState::Dead) if self.dead_letter_offset(register, offset, card.letter).is_none() => {
                fate(&register.dead_topic, card.letter.unwrap_or(0))
            }
            Some(state) => state,
            // The job's record is stored, but the job has not ended and the group will not deliver it. Either the group
            // was moved past it, or the group's filter skips it. Report it as cancelled.
            None if self.is_stored(&register.queue, offset) => JobState::Cancelled,
            None => fate(&register.queue, offset),
        };
        Some((state.into(), None))
    }

    pub(crate) fn is_stored(&self, topic: &str, offset: u64) -> bool {
        self.topics
            .get(topic)
            .is_some_and(|topic| topic.record_size(offset).is_some())
    }

    /// Returns the offset of a job's dead letter, if the letter is still stored.
    ///
    /// `of_card` is that offset according to the job's stored state. If it is `None`, the consumer group is asked,
    /// because a job can die before its state is stored.
    pub(crate) fn dead_letter_offset(
        &self,
        register: &Register,
        offset: u64,
        of_card: Option<u64>,
    ) -> Option<u64> {
        let letter = of_card.or_else(|| {
            let group = self.consumers.get(&Key::queue(register.queue.clone()))?;
            group
                .dead_letter_offset(offset)
                .or_else(|| Some(group.letters_of(&[offset]).0.pop()?.dead_offset))
        });
        letter.filter(|letter| self.is_stored(&register.dead_topic, *letter))
    }

    fn data_location(&self, register: &Register, slot: Slot, card: &Card) -> Option<JobData> {
        match slot {
            Slot::Offset(offset) if self.is_stored(&register.queue, offset) => Some(JobData::Stored(offset)),
            Slot::Offset(offset) => self
                .dead_letter_offset(register, offset, card.letter)
                .map(JobData::Letter),
            Slot::Delayed(_) if card.end.is_some() => None,
            Slot::Delayed(_) => Some(JobData::Delayed(
                self.delayed.get(&register.queue, &card.id)?.origin,
            )),
        }
    }

    pub(crate) fn has_data(&self, number: u64, slot: Slot, card: &Card) -> bool {
        self.data_location(self.jobs.register(number), slot, card)
            .is_some()
    }

    /// Returns the key of the job at `offset`. If the job's record is deleted, takes the key from its dead letter.
    pub(crate) fn key_of_job(
        &self,
        register: &Register,
        offset: u64,
        letter: impl FnOnce() -> Option<u64>,
    ) -> Option<&str> {
        let row = |topic: &str, offset| self.topics.table(topic)?.get(offset);
        let of_letter = || {
            row(
                &register.dead_topic,
                self.dead_letter_offset(register, offset, letter())?,
            )
        };
        row(&register.queue, offset).or_else(of_letter)?.key()
    }

    fn build_job_view(
        &self,
        register: &Register,
        slot: Slot,
        card: Option<Card>,
        (status, open): (JobStatus, Option<ListedJob>),
    ) -> JobView {
        let mut card = card.unwrap_or_else(|| Card::for_older_job(0));
        if card.runs.len() > Card::MAX_KEPT_ATTEMPTS {
            card.runs.remove(1);
        }
        let (data, open) = (
            self.data_location(register, slot, &card),
            open.unwrap_or_default(),
        );
        let due = match data {
            Some(JobData::Delayed(_)) => self
                .delayed
                .get(&register.queue, &card.id)
                .map(|waiting| waiting.due),
            _ => open
                .next_attempt_ms
                .map(|ms| DueTime::ClockMs(ms.cast_unsigned())),
        };
        let end = card.end.take().filter(|end| status == end.state.into());
        let text = |label| self.jobs.labels.text(label).map(str::to_owned);
        let moment = |ms: u64| (card.enqueued_ms + ms).cast_signed();
        let mut details = JobRecord::default();
        (details.serial, details.offset, details.state) = (Some(card.serial(slot)), slot.offset(), status);
        (details.name, details.user, details.error) = (text(card.name), text(card.user), open.error);
        details.enqueued_ms = (!card.id.is_empty()).then(|| moment(0));
        details.ended_ms = end.as_ref().map(|end| moment(end.date_ms));
        self.add_progress(&card, &mut details);
        for run in &card.runs {
            let attempt = details.attempts.push_mut(Attempt::default());
            attempt.worker = text(run.worker).unwrap_or_else(|| "pull".to_owned());
            (attempt.attempt, attempt.worker_version, attempt.started_ms) =
                (run.attempt, text(run.version), moment(run.start_ms));
            attempt.worker_host = text(run.host);
            (attempt.outcome, attempt.ended_ms) = run
                .end
                .map(|(outcome, ms)| (outcome, moment(run.start_ms + ms)))
                .unzip();
        }
        let lifetime_ms = end
            .as_ref()
            .map(|end| (end.clock_ms.saturating_sub(end.date_ms), end.clock_ms));
        let end = end.unwrap_or_default();
        let errors: Vec<_> = card.runs.iter().map(|run| run.error).collect();
        let has_only_letter = status == JobStatus::Dead && errors.last().is_none_or(Option::is_none);
        let size = |topic: &str, offset| {
            self.topics
                .get(topic)
                .and_then(|of| of.record_size(offset))
                .unwrap_or(0)
        };
        let data_bytes = data.map_or(0, |data| match data {
            JobData::Stored(offset) => size(&register.queue, offset),
            JobData::Letter(offset) => size(&register.dead_topic, offset),
            JobData::Delayed(_) => self
                .delayed
                .get(&register.queue, &card.id)
                .map_or(0, |of| of.bytes),
        });
        let notes = errors.iter().flatten().copied().chain(end.result_note_offset());
        let mut note_bytes = notes.map(|offset| size(NOTES_TOPIC, offset)).sum();
        if let StoredResult::Released(offset) = end.result {
            note_bytes += size(&format!("{RESULTS_PREFIX}{}", register.queue), offset);
        }
        (details.id, details.successor) = (card.id, end.cancellation.replacing_job_id().map(str::to_owned));
        details.kill_requested = end.cancellation.kills();
        JobView {
            details,
            data,
            result: end.result,
            errors,
            reason: open.reason,
            letter: has_only_letter
                .then(|| self.dead_letter_offset(register, slot.number(), card.letter))
                .flatten(),
            data_bytes,
            note_bytes,
            due: due.filter(|due| *due != DueTime::NEVER),
            delayed_ms: card.release.map_or(0, |(_, ms)| ms),
            lifetime_ms,
            keep_result_ms: card.keep_result_ms,
            is_enqueued: card.is_enqueued,
        }
    }

    /// Returns the highest offset below `end` that could hold a job from before the queue began to store each job's
    /// state.
    fn older_job_below(&self, register: &Register, end: u64) -> Option<u64> {
        let end = end.min(register.first_offset);
        let reached = self
            .consumers
            .get(&Key::queue(register.queue.clone()))?
            .last_pending_or_dead_below(end);
        reached.max(
            self.topics
                .get(&register.queue)
                .and_then(|topic| topic.previous_stored(end)),
        )
    }

    /// Like [`crate::Consumer::list_jobs`]. For a queue, also lists every ended job whose state is still stored.
    pub fn list_jobs(
        &self,
        key: &Key,
        now_ms: u64,
        wanted: (Option<JobState>, RangeInclusive<u64>, usize),
        list: &mut Vec<ListedJob>,
    ) -> Option<u64> {
        let slots = Slot::Offset(*wanted.1.start())..Slot::Offset(u64::MAX);
        let number = self.jobs.register_number(&key.topic).filter(|_| key.is_queue());
        let recorded = number.into_iter().flat_map(|number| {
            self.jobs
                .cards
                .cards_in_range(number, slots.clone())
                .map(move |(slot, card)| {
                    let standing = self.job_status_and_listing(number, slot, Some(&card), now_ms);
                    let ended =
                        standing.filter(|(status, open)| open.is_none() && *status != JobStatus::Dead);
                    let job = ended.and_then(|(status, _)| status.state()).map(|state| {
                        let mut job = ListedJob::default();
                        (job.offset, job.state, job.attempt) = (
                            slot.number(),
                            state,
                            card.runs.last().map_or(0, |run| run.attempt),
                        );
                        job
                    });
                    (slot.number(), job)
                })
        });
        self.consumers
            .get(key)?
            .list_jobs_with_cards(recorded, (key, &self.topics, now_ms), wanted, list)
    }
}
