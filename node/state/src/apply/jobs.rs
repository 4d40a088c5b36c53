//! Keeps each job's stored state (`crate::jobs`) up to date. This file applies the events that a queue's consumer group
//! reports.
//!
//! In the code, `card` is one job's state, `number` identifies its queue, and `slot` is its position within that queue.
//!
//! | file | rules for |
//! |---|---|
//! | `jobs/enqueue.rs` | new jobs, duplicates and replacements |
//! | `jobs/names.rs` | which job holds a unique name |
//! | `jobs/crashes.rs` | jobs that have died without an answer |
//! | `jobs/figures.rs` | the statistics for each job name |
//! | `jobs/notes.rs` | results and errors |
//! | `jobs/steps.rs` | steps, waits, signals and progress |
//! | `jobs/children.rs` | waiting for child jobs, and what the end of a parent does to its children |
//! | `jobs/retries.rs` | what the retry of a parent does to its children |
//! | `jobs/steering.rs` | retrying and cancelling |
//! | `jobs/purging.rs` | the running and delayed jobs of a purged queue |
//! | `jobs/restore.rs` | restoring results, errors and lists of child jobs from a backup |
//! | `jobs/upkeep.rs` | deleted records, and the removal of ended jobs |

mod check;
mod children;
mod crashes;
mod enqueue;
mod figures;
mod names;
mod notes;
mod purging;
mod restore;
mod retries;
mod steering;
mod steps;
mod upkeep;

use std::sync::Arc;

use wiber_protocol::{
    job::{AttemptOutcome, MAX_OPEN_STEPS},
    jobs::JobState,
};

pub(super) use self::notes::AppliedAnswer;
pub use self::{purging::HEADER_PURGE_JOBS, steps::fingerprint};
use crate::{
    State,
    consumers::{CardReport, JobEvent, Key},
    jobs::{
        Cancellation, Card, JobEnd, Register, Slot, StoredAttempt, VersionSighting, WakeupHash,
        hash_in_register,
    },
    mutant::{self, Mutant},
};

/// From this log format on, a purge leaves no successors, a replacement keeps its place among the jobs of its key, and a
/// cancelled job keeps its card while its handler runs.
const MENDED_FORMAT: u32 = 7;

impl State {
    /// Brings the jobs' stored state up to date with the changes that the consumer groups have reported. Call this
    /// before any decision that depends on that state.
    pub(crate) fn sync_job_cards(&mut self) {
        // Loop, because processing a report can withdraw a delivery, which causes further reports.
        while !self.consumers.reports.is_empty() {
            self.apply_group_reports();
        }
    }

    fn apply_group_reports(&mut self) {
        for (queue, report) in std::mem::take(&mut self.consumers.reports) {
            match (report, self.jobs.register_number(&queue)) {
                (CardReport::Opened, None) => self.open_register(queue),
                (CardReport::Closed, _) => self.jobs.close_register(&queue),
                (CardReport::Moved, _) => self.schedule_card_review(&queue),
                (CardReport::Job(offset, event), Some(number)) => {
                    self.apply_job_event(number, offset, &event);
                }
                (CardReport::Opened | CardReport::Job(..), _) => {}
            }
        }
    }

    fn open_register(&mut self, queue: Arc<str>) {
        let first_offset = self.topics.next_offset(&queue);
        self.jobs.news.concerns_all = true;
        self.jobs.add_register(Register {
            dead_topic: Key::queue(queue.clone()).dead_topic().into(),
            first_offset,
            // Number the delayed jobs starting at `first_offset` plus the log index. That way, a queue that is deleted
            // and created again does not reuse the old queue's numbers.
            next_delayed: first_offset.saturating_add(self.next_index()),
            start: self.topics.log_start_offset(&queue),
            adopts_after: (self.delayed.count_in(&queue) > 0).then(|| "".into()),
            queue,
            ..Register::default()
        });
    }

    fn apply_job_event(&mut self, number: u64, offset: u64, event: &JobEvent) {
        let (slot, date_ms) = (Slot::Offset(offset), self.now().date_ms);
        match *event {
            JobEvent::Started {
                attempt,
                ref worker,
                ref address,
                due,
                joined_ms,
            } => {
                let name = worker
                    .as_ref()
                    .map(|worker| worker.name.as_str())
                    .or(address.as_deref());
                let version = worker.as_ref().and_then(|worker| worker.version.as_deref());
                let host = worker.as_ref().and_then(|worker| worker.host.as_deref());
                let member_ms = joined_ms.map(|ms| self.clock_ms.saturating_sub(ms));
                let seen = version.map(|version| VersionSighting { version, member_ms });
                let [worker, version, host] =
                    [name, version, host].map(|text| self.jobs.labels.acquire(text));
                let card = self.start_run(
                    number,
                    slot,
                    StoredAttempt {
                        attempt,
                        worker,
                        version,
                        host,
                        ..StoredAttempt::default()
                    },
                );
                self.record_attempt_start(number, &card, due, seen);
            }
            JobEvent::Unsent => {
                let mut unsent = None;
                self.jobs
                    .cards
                    .edit(number, slot, |card| unsent = card.runs.pop());
                self.release_attempt_data(unsent);
            }
            JobEvent::AttemptEnded(outcome) if mutant::is_broken(Mutant::RecordMissesFailure) => {
                self.record_attempt_end(number, &Card::default(), Some((outcome, 0)), false);
            }
            JobEvent::AttemptEnded(outcome) => {
                let mut run = None;
                if let Some(card) = self
                    .jobs
                    .cards
                    .edit(number, slot, |card| run = card.end_attempt(outcome, date_ms))
                {
                    self.record_attempt_end(number, &card, run, false);
                }
            }
            JobEvent::Doomed => {
                self.record_job_end(number, slot, JobState::Cancelled, |_| {});
                self.keep_while_running(number, slot);
            }
            JobEvent::Dead { letter } => {
                let mut run = None;
                let card = self.record_job_end(number, slot, JobState::Dead, |card| {
                    run = card.end_attempt(AttemptOutcome::WorkerLost, date_ms);
                    card.letter = Some(letter);
                });
                self.record_attempt_end(number, &card, run, false);
                self.mark_unreported_crash(number, slot);
            }
            JobEvent::Ended(state) => self.end_job(number, slot, state),
            JobEvent::Redriven => self.reopen_job(number, slot),
            JobEvent::Retried => self.retry_failed_parent(number, slot),
            JobEvent::Dropped => {
                // Cancel the job only if it is still dead. Resetting the group's position to an earlier offset can make
                // a dead job run again.
                if (self.jobs.cards.get(number, slot)).is_none_or(|card| card.state() == Some(JobState::Dead))
                    && self.open_job(number, offset, self.clock_ms).is_none()
                {
                    self.end_job(number, slot, JobState::Cancelled);
                }
            }
            JobEvent::Unparked => self.review_job(number, slot),
        }
    }

    /// Keeps the stored state of a cancelled job until its attempt ends, so that an operator can find and kill its handler.
    fn keep_while_running(&mut self, number: u64, slot: Slot) {
        if self.format.at_least(MENDED_FORMAT) {
            self.jobs.cards.edit(number, slot, |card| {
                if let Some(end) = &mut card.end {
                    end.cancellation = Cancellation::Running(end.cancellation.kills());
                }
            });
        }
    }

    /// Applies `change` to a job's stored state, and returns the new state. Creates the state if it is missing, which
    /// can happen for a job enqueued before its queue began to keep such state.
    fn edit_card(&mut self, number: u64, slot: Slot, mut change: impl FnMut(&mut Card)) -> Card {
        self.jobs
            .cards
            .edit(number, slot, &mut change)
            .unwrap_or_else(|| {
                let mut card = Card::for_older_job(self.now().date_ms);
                change(&mut card);
                self.jobs.cards.insert(number, slot, &card);
                card
            })
    }

    fn start_run(&mut self, number: u64, slot: Slot, run: StoredAttempt) -> Card {
        let (date_ms, mut oldest, mut lost) = (self.now().date_ms, None, None);
        let card = self.edit_card(number, slot, |card| {
            lost = card.end_attempt(AttemptOutcome::WorkerLost, date_ms);
            // Trim before adding the new attempt, so the history can exceed `MAX_KEPT_ATTEMPTS` by one. That way, the
            // history is still full if the job is never sent and the new attempt is withdrawn.
            oldest = (card.runs.len() > Card::MAX_KEPT_ATTEMPTS).then(|| card.runs.remove(1));
            card.runs.push(StoredAttempt {
                start_ms: card.since_enqueue(date_ms),
                ..run
            });
        });
        self.release_attempt_data(oldest);
        self.record_attempt_end(number, &card, lost, false);
        if card.end.is_some() {
            self.reopen_job(number, slot);
        }
        self.clear_join_blame(&card);
        self.withdraw_invalid_delivery(number, slot.number(), &card);
        card
    }

    /// Takes back a new delivery if the job is about to be cancelled with its parent, or if it has steps and the worker
    /// does not support them. The consumer group cannot check this itself, because it knows nothing of parents and
    /// steps.
    ///
    /// The worker never sees the delivery, because nodes send jobs only after the log entry is fully applied.
    fn withdraw_invalid_delivery(&mut self, number: u64, offset: u64, card: &Card) {
        if card.parent.is_some_and(|link| self.is_about_to_cancel(link)) {
            self.consumers.withdraw_and_cancel(
                &self.queue_group_key(number),
                offset,
                self.now().into_env(&self.topics),
            );
        } else if card.begun_step_count() > 0 {
            self.consumers.restore_steps_flag(
                &self.queue_group_key(number),
                offset,
                self.now().into_env(&self.topics),
            );
        }
    }

    pub(crate) fn queue_group_key(&self, number: u64) -> Key {
        Key::queue(self.jobs.register(number).queue.clone())
    }

    fn release_attempt_data(&mut self, run: Option<StoredAttempt>) {
        if let Some(run) = run {
            self.jobs.labels.release(run.worker);
            self.jobs.labels.release(run.version);
            self.jobs.labels.release(run.host);
            self.jobs.unused_notes.extend(run.error);
        }
    }

    /// Marks an ended job as open again, because it was redriven or its group's position was reset to an earlier
    /// offset.
    fn reopen_job(&mut self, number: u64, slot: Slot) {
        let (loses_name, mut end) = (self.is_name_taken(number, slot), None);
        let card = self.jobs.cards.edit(number, slot, |card| {
            end = card.end.take();
            card.claim.take_if(|_| loses_name);
        });
        if let Some(card) = card.filter(|_| end.is_some()) {
            if end.as_ref().is_some_and(|end| end.state == JobState::Dead) {
                self.reopen_joins(number, slot, &card);
                if let Some(name) = card.claimed_name() {
                    self.hold_successor(number, name);
                }
            }
            self.jobs.update_joins(&card);
        }
        self.jobs
            .unused_notes
            .extend(end.as_ref().and_then(JobEnd::result_note_offset));
    }

    /// Records that a job is done, cancelled or lost, and frees its unique name. The caller must ensure that no worker
    /// is still running the job.
    fn end_job(&mut self, number: u64, slot: Slot, state: JobState) {
        let date_ms = self.now().date_ms;
        let outcome = if state == JobState::Done {
            AttemptOutcome::Done
        } else {
            AttemptOutcome::Stopped
        };
        let (mut run, mut is_new) = (None, false);
        let card = self.record_job_end(number, slot, state, |card| {
            (run, is_new) = (card.end_attempt(outcome, date_ms), card.state() != Some(state));
            card.claim = None;
            if let Some(end) = &mut card.end {
                end.cancellation.end_running();
            }
        });
        self.record_attempt_end(number, &card, run, is_new && state == JobState::Done);
        if is_new && slot.offset().is_none() {
            self.jobs.edit(number, |register| register.cancelled_delayed += 1);
        }
    }

    /// Marks a job as ended in its stored state. Every way of ending a job goes through this function. `change` lets
    /// the caller make further edits to that state.
    fn record_job_end(
        &mut self,
        number: u64,
        slot: Slot,
        state: JobState,
        mut change: impl FnMut(&mut Card),
    ) -> Card {
        let (now, register) = (self.now(), self.jobs.register(number));
        let (queue, mut name, mut earlier) = (register.queue.clone(), None, None);
        let key = slot
            .offset()
            .filter(|_| state == JobState::Done)
            .and_then(|offset| {
                let letter = || self.jobs.cards.get(number, slot)?.letter;
                self.key_of_job(register, offset, letter)
                    .map(|key| hash_in_register(number, key).0)
            });
        let card = self.edit_card(number, slot, |card| {
            name = card.claimed_name();
            change(card);
            if card.state() != Some(state) {
                let date_ms = card.since_enqueue(now.date_ms);
                earlier = card.end.replace(JobEnd {
                    state,
                    clock_ms: now.clock_ms,
                    date_ms,
                    key,
                    ..JobEnd::default()
                });
            }
        });
        self.jobs
            .unused_notes
            .extend(earlier.as_ref().and_then(JobEnd::result_note_offset));
        let times = self.card_timers(number, slot, &card);
        self.jobs
            .cards
            .change_times((number, slot.page_start()), |others| others.earliest_of(times));
        if let Some(name) = name {
            self.release_successor(number, name);
        }
        self.jobs.update_joins(&card);
        if let Some(link) = card.parent.filter(|link| link.is_kept) {
            self.record_child_end_time(link.join);
        }
        // An ended child job stays stored, but its parent needs only its result. So drop the child's steps if more than
        // half of `MAX_OPEN_STEPS` is in use, to make room for unfinished jobs.
        let is_kept = state != JobState::Dead && card.parent.is_some_and(|link| link.is_kept);
        if is_kept && self.jobs.cards.open_steps() > MAX_OPEN_STEPS / 2 {
            self.jobs.discard_steps(number, slot);
        }
        self.notify_job_end(&queue, slot, &card);
        card
    }

    /// Reports the end of a job to the schedules, and to the clients that wait for the job.
    fn notify_job_end(&mut self, queue: &Arc<str>, slot: Slot, card: &Card) {
        if let (Slot::Offset(offset), Some(state)) = (slot, card.state()) {
            self.schedules.record_job_status(queue, offset, state.into());
        }
        if card.state() == Some(JobState::Done) || !mutant::is_broken(Mutant::WaitMissesEnd) {
            self.jobs
                .news
                .signals
                .push(WakeupHash::for_job_end(queue, card.serial(slot)));
        }
    }
}
