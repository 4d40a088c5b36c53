//! Removes ended jobs, and corrects *cards* (the stored state of each job) after records were deleted or a consumer
//! group was moved to another offset. This needs a scan of the cards, because groups do not report which jobs such
//! events affect. In this file, the parameter `number` identifies a queue.
//!
//! The work is done in *visits*. A visit checks one page of up to 32 cards, and each log entry makes only a few visits.
//! So a card can be stale for a while. Readers are not affected, because they derive a job's true state from the group
//! and the topic (`read/jobs.rs`).
//!
//! An ended job's data is deleted after `keep_done`. Its card, result and errors are deleted once the data is gone and
//! `keep_result` has passed. Above `max_ended_jobs`, or on a nearly full disk, the jobs that ended first are removed
//! early. So ended jobs never cause a new job to be refused.

use std::sync::Arc;

use wiber_protocol::jobs::JobState;

use crate::{
    State,
    jobs::{Card, PageKey, PageTimers, ParentLink, Slot, hash_in_register},
    sweeps::work_per_entry,
    topic::{Keys, Purge, WorkBudget},
};

/// Removal times are rounded up to multiples of this time, so that one log entry removes many jobs.
const REMOVAL_ROUNDING_MS: u64 = 1_000;
/// Minimum time between two checks of an ended job whose data another group still needs.
const MIN_RECHECK_INTERVAL_MS: u64 = 60_000;
/// An ended job is kept this long even on a full disk, so that a waiting client can read the result.
const RESULT_GRACE_MS: u64 = 10_000;

/// Why the background cleanup checks a page of stored job states (cards).
#[derive(Clone, Copy, PartialEq, Eq)]
enum VisitReason {
    Due,
    /// Removes jobs early. Only jobs that ended at or before this time are eligible.
    Early(u64),
    /// Records were deleted, or the group or the settings have changed, so the stored job states may be out of date.
    Review,
    /// Like `Review`, but a cancelled or lost job whose data was deleted is forgotten at once.
    Erasure,
}

impl State {
    /// Removes or corrects stored job states, doing only as much work as one log entry is allowed. That budget grows
    /// with the number of `records` in the entry, so that removal keeps up with any rate of new jobs.
    pub(in crate::apply) fn run_job_upkeep(&mut self, records: usize) {
        let mut work = WorkBudget(work_per_entry().0 + 4 * WorkBudget::REMOVAL_COST * records as u64);
        while work.0 > 0 {
            work.spend(WorkBudget::REMOVAL_COST);
            if self.first_end_ms().is_some_and(|ms| self.may_remove_early(ms)) {
                self.remove_oldest(&mut work);
            } else if let Some(number) = self.jobs.first_busy_register() {
                self.run_register_upkeep(number, &mut work);
            } else if let Some((_, key)) = self.jobs.cards.next_due().filter(|(ms, _)| *ms <= self.clock_ms) {
                self.visit_card_page(key, VisitReason::Due, &mut work);
            } else {
                return;
            }
        }
    }

    /// Returns when [`Self::run_job_upkeep`] or [`Self::run_join_tasks`] next has work to do, by the replicated clock.
    pub(crate) fn jobs_due_ms(&self) -> Option<u64> {
        let is_urgent = self.jobs.first_busy_register().is_some()
            || self.first_end_ms().is_some_and(|ms| self.may_remove_early(ms));
        let times = [
            is_urgent.then_some(0),
            self.jobs.cards.next_due().map(|(ms, _)| ms),
            self.jobs.joins.first_task().map(|(ms, _)| ms),
        ];
        times.into_iter().flatten().min()
    }

    /// Returns the earliest end time among the jobs that can be removed, and among the results in `results.<queue>`
    /// topics.
    fn first_end_ms(&self) -> Option<u64> {
        let of_cards = self.jobs.cards.pages_by_end_time().next().map(|(ms, _)| ms);
        of_cards
            .into_iter()
            .chain(self.topics.oldest_result().map(|(ms, _)| ms))
            .min()
    }

    fn may_remove_early(&self, ended_ms: u64) -> bool {
        ended_ms < self.jobs.hurry_ms || self.ended_job_count() > self.max_ended_jobs()
    }

    /// Returns whether `Upkeep::FreeDone` would remove an ended job, once the replicated clock has reached `clock_ms`.
    pub fn can_free_jobs(&self, clock_ms: u64) -> bool {
        self.first_end_ms()
            .is_some_and(|ms| ms >= self.jobs.hurry_ms && ms + RESULT_GRACE_MS <= clock_ms)
    }

    /// Frees disk space by removing the oldest ended jobs early. The cutoff is halfway between the earliest end time
    /// and now. The leader repeats this while a disk stays nearly full.
    pub(crate) fn free_ended_jobs_early(&mut self) {
        if let Some(first_ms) = self.first_end_ms().filter(|_| self.can_free_jobs(self.clock_ms)) {
            self.jobs.hurry_ms = first_ms
                .midpoint(self.clock_ms)
                .min(self.clock_ms - RESULT_GRACE_MS)
                + 1;
        }
    }

    fn remove_oldest(&mut self, work: &mut WorkBudget) {
        let [first, second] = [0, 1].map(|at| self.jobs.cards.pages_by_end_time().nth(at));
        let result = self.topics.oldest_result().map(|(ms, name)| (ms, name.clone()));
        match (first, result) {
            (_, Some((ms, name))) if first.is_none_or(|(first_ms, _)| ms < first_ms) => {
                self.topics.remove_oldest_result(&name);
            }
            (Some((first_ms, key)), result) => {
                let others = second
                    .map(|(ms, _)| ms)
                    .into_iter()
                    .chain(result.map(|(ms, _)| ms));
                // Remove jobs only roughly oldest first. When the end times of several pages interleave, an exact order
                // would need one page scan per job.
                let slack_ms = (self.clock_ms - first_ms) / 64;
                self.visit_card_page(
                    key,
                    VisitReason::Early(others.min().map_or(u64::MAX, |ms| ms + slack_ms)),
                    work,
                );
            }
            (None, _) => {}
        }
    }

    /// Does one step of background work on a queue's stored job states. It creates the state of a delayed job, checks
    /// one page of states, or updates a job whose dead letter was deleted.
    fn run_register_upkeep(&mut self, number: u64, work: &mut WorkBudget) {
        let register = self.jobs.register(number);
        if let Some(after) = register.adopts_after.clone() {
            self.backfill_delayed_card(number, &after);
        } else if let Some((first, end)) = register.unreviewed {
            let next = self
                .jobs
                .cards
                .page_from((number, first.page_start()))
                .filter(|key| *key < (number, end));
            if let Some(key) = next {
                self.visit_card_page(key, VisitReason::Review, work);
            }
            self.jobs.edit(number, |register| {
                register.unreviewed = next.map(|(_, slot)| (slot.next_page(), end));
            });
        } else {
            match self
                .jobs
                .cards
                .first_slot_with_letter(number, 0..self.topics.log_start_offset(&register.dead_topic))
            {
                Some(slot) => self.review_job(number, slot),
                None => self
                    .jobs
                    .edit(number, |register| register.has_lost_letters = false),
            }
        }
    }

    /// Schedules a check of every stored job state of `queue` against the consumer group and the settings. The check
    /// runs gradually, as later log entries are applied.
    pub(in crate::apply) fn schedule_card_review(&mut self, queue: &str) {
        if let Some(number) = self.jobs.register_number(queue) {
            self.jobs
                .edit(number, |register| register.schedule_review(0..u64::MAX));
            self.jobs.news.concerns_all = true;
        }
    }

    /// Updates the stored job states after records of the topic `name` were deleted. The deleted records are those at
    /// `offsets`, and all records below the topic's start offset.
    pub(crate) fn sync_cards_after_deletion(&mut self, name: &str, offsets: &[u64]) {
        self.sync_job_cards();
        let start = self.topics.log_start_offset(name);
        if let Some(number) = self.jobs.register_number(name) {
            let register = self.jobs.register(number);
            let old_start = Some(register.start).filter(|old| *old < start);
            self.jobs.news.concerns_all |= offsets
                .iter()
                .chain(&old_start)
                .any(|offset| *offset < register.first_offset);
            if let Some(old_start) = old_start {
                self.jobs.edit(number, |register| {
                    register.schedule_review(old_start..start);
                    register.start = start;
                });
            }
            for offset in offsets {
                self.review_job(number, Slot::Offset(*offset));
            }
        }
        if let Some(number) = self.jobs.register_of_dead_topic(name) {
            if self.jobs.cards.first_slot_with_letter(number, 0..start).is_some() {
                self.jobs
                    .edit(number, |register| register.has_lost_letters = true);
            }
            for letter in offsets {
                if let Some(slot) = self
                    .jobs
                    .cards
                    .first_slot_with_letter(number, *letter..letter + 1)
                {
                    self.review_job(number, slot);
                }
            }
        }
    }

    /// Updates the stored job states after records were deleted because they had been consumed.
    ///
    /// Only two kinds of topic need this: a NATS work queue, which deletes messages without asking the consumer groups,
    /// and a dead-letter topic, because a job must not point to a deleted dead letter.
    pub(crate) fn sync_cards_after_consumption(&mut self) {
        while let Some((name, offsets)) = self.topics.consumed.pop() {
            if self.streams.get(&name).is_some() || self.jobs.register_of_dead_topic(&name).is_some() {
                self.sync_cards_after_deletion(&name, &offsets);
            }
        }
    }

    /// Updates the stored job states after the cluster's retention has deleted records. Checks every queue, because
    /// retention does not report which topics it changed.
    pub(crate) fn sync_cards_after_retention(&mut self) {
        for number in self.jobs.live_register_numbers() {
            let register = self.jobs.register(number);
            for name in [register.queue.clone(), register.dead_topic.clone()] {
                self.sync_cards_after_deletion(&name, &[]);
            }
        }
    }

    /// Forgets the done jobs that `purge` selects, even those whose data is already deleted. Returns false if the
    /// budget `work` runs out.
    pub(in crate::apply) fn purge_done_jobs(
        &mut self,
        queue: &str,
        purge: &Purge,
        work: &mut WorkBudget,
    ) -> bool {
        let Some(number) = self.jobs.register_number(queue).filter(|_| purge.keep == 0) else {
            return true;
        };
        let key = match &purge.keys {
            Keys::One(key) => key.as_str(),
            Keys::Matching(pattern) => pattern.as_str(),
            Keys::All => {
                self.jobs.edit(number, |register| {
                    register.purged = (register.purged.0.max(purge.before), self.clock_ms);
                    register.schedule_review(0..purge.before);
                });
                return true;
            }
        };
        let key = hash_in_register(number, key).0;
        while let Some(offset) = self.jobs.cards.first_done_with_key(key, purge.before) {
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.jobs.discard_card(number, Slot::Offset(offset));
        }
        true
    }

    /// Forgets the done jobs among `offsets`. Call it after a request, such as a NATS purge with a wildcard subject,
    /// has deleted their records.
    pub(in crate::apply) fn purge_deleted_jobs(&mut self, queue: &str, offsets: &[u64]) {
        // Skip topics with `keep_per_key`. There, a record that was merely replaced by a newer one looks purged (both
        // count as `Cancelled`), but its job must keep its result.
        let topic = self
            .topics
            .get(queue)
            .filter(|topic| topic.effective_settings().keep_per_key.is_none());
        let Some((number, topic)) = self.jobs.register_number(queue).zip(topic) else {
            return;
        };
        for slot in offsets
            .iter()
            .filter(|offset| topic.deleted_job_state(**offset) == JobState::Cancelled)
            .copied()
            .map(Slot::Offset)
        {
            if self
                .jobs
                .cards
                .get(number, slot)
                .is_some_and(|card| card.state() == Some(JobState::Done))
            {
                self.jobs.discard_card(number, slot);
            }
        }
    }

    /// Continues to erase the traces of deleted jobs from the stored job states. Stops when this log entry's work
    /// budget (a few milliseconds) is used up.
    pub(crate) fn continue_job_erasure(&mut self) {
        let mut work = work_per_entry();
        while work.0 > 0
            && let Some(key) = self
                .jobs
                .erasing
                .take()
                .and_then(|next| self.jobs.cards.page_from(next))
        {
            self.visit_card_page(key, VisitReason::Erasure, &mut work);
            self.jobs.erasing = Some((key.0, key.1.next_page()));
        }
        if self.jobs.erasing.is_none() {
            self.jobs
                .figures
                .erase_names(|name| self.jobs.labels.find(name).is_some());
        }
    }

    fn visit_card_page(&mut self, key: PageKey, visit: VisitReason, work: &mut WorkBudget) {
        let mut cards = self.jobs.cards.cards_of_page(key);
        cards.sort_by_key(|(_, card)| card.finished_ms());
        let mut times = PageTimers::default();
        for (slot, card) in cards {
            work.spend((2 + card.steps.len() as u64) * WorkBudget::REMOVAL_COST);
            times = times.earliest_of(self.visit_card(key.0, slot, card, visit).unwrap_or_default());
        }
        self.jobs.cards.change_times(key, |_| times);
    }

    pub(super) fn review_job(&mut self, number: u64, slot: Slot) {
        self.visit_slot(
            number,
            slot,
            self.jobs.cards.get(number, slot),
            VisitReason::Review,
        );
    }

    /// Sets whether a child job's stored state is kept because its parent still needs it. If not, it expires like that
    /// of any other job.
    pub(super) fn set_kept_for_parent(&mut self, number: u64, slot: Slot, is_kept: bool) {
        let card = self.jobs.cards.edit(number, slot, |card| {
            card.parent = card.parent.map(|link| ParentLink { is_kept, ..link });
        });
        self.visit_slot(number, slot, card, VisitReason::Due);
    }

    fn visit_slot(&mut self, number: u64, slot: Slot, card: Option<Card>, visit: VisitReason) {
        if let Some(times) = card.and_then(|card| self.visit_card(number, slot, card, visit)) {
            self.jobs
                .cards
                .change_times((number, slot.page_start()), |others| others.earliest_of(times));
        }
    }

    /// Updates or removes one job's stored state. Returns when the job ended and when to check it next, or `None` if it
    /// has not ended or was removed.
    fn visit_card(
        &mut self,
        number: u64,
        slot: Slot,
        mut card: Card,
        visit: VisitReason,
    ) -> Option<PageTimers> {
        let register = self.jobs.register(number);
        if register.is_arriving {
            return None;
        }
        if register.is_closed || register.has_purged(slot, &card) {
            if card.is_held() {
                self.release_held_job(number, slot);
            }
            self.jobs.discard_card(number, slot);
            return None;
        }
        // Correct the job's stored state before deciding whether to remove it. If the consumer group was rewound, the
        // job will run again and still needs its state.
        if matches!(visit, VisitReason::Review | VisitReason::Erasure) || register.unreviewed.is_some() {
            self.correct_card(number, slot, &card);
            card = self.jobs.cards.get(number, slot)?;
        }
        let (ended_ms, finished_ms) = (card.end.as_ref()?.clock_ms, card.finished_ms());
        // Remove ended jobs until their count is slightly below `max_ended_jobs`. If removal stopped exactly at the
        // limit, every further job that ends would exceed it again and cause another scan of a page of jobs.
        let is_excess = self.ended_job_count() > self.max_ended_jobs() - self.max_ended_jobs() / 16_384;
        let is_early = matches!(visit, VisitReason::Early(until_ms) if ended_ms <= until_ms)
            && finished_ms.is_some()
            && (is_excess || self.may_remove_early(ended_ms));
        if is_early
            || self
                .keep_done_ms(number)
                .is_some_and(|ms| ended_ms + ms <= self.clock_ms)
        {
            let register = self.jobs.register(number);
            let (queue, dead_topic) = (register.queue.clone(), register.dead_topic.clone());
            self.remove_ended(&queue, slot.offset());
            self.remove_ended(&dead_topic, card.letter);
        }
        let is_erased = visit == VisitReason::Erasure && card.state() != Some(JobState::Done);
        // An erasure does not wait for a handler to stop.
        if is_erased
            && !self.has_data(number, slot, &card)
            && let Some(end) = &mut card.end
        {
            end.cancellation.end_running();
        }
        let is_over = card
            .expiry_ms()
            .is_some_and(|ms| is_erased || ms <= self.clock_ms);
        if is_early {
            self.record_early_removal(number, ended_ms);
        }
        if is_early || (is_over && !self.has_data(number, slot, &card)) {
            self.jobs.discard_card(number, slot);
            return None;
        }
        Some(self.card_timers(number, slot, &card))
    }

    /// Corrects a job's stored state to match the consumer group and the topic. If the job's data is deleted, also
    /// deletes its errors and steps, because they might quote the data.
    fn correct_card(&mut self, number: u64, slot: Slot, card: &Card) {
        let Some(offset) = slot.offset() else { return };
        let status = self.job_status_and_listing(number, slot, Some(card), self.clock_ms);
        match status.map(|(status, open)| (status.state().filter(|_| status.has_ended()), open.is_some())) {
            Some((None, _)) if card.end.is_some() => self.reopen_job(number, slot),
            Some((Some(state), false))
                if card.state() != Some(state)
                    || card.claimed_name().is_some()
                    || card.is_cancelled_but_running() =>
            {
                self.end_job(number, slot, state);
            }
            _ => {}
        }
        let has_steps = !card.steps.is_empty() || card.progress.is_some();
        if has_steps
            && !self.has_data(number, slot, card)
            && self.open_job(number, offset, self.clock_ms).is_none()
        {
            self.jobs.discard_steps(number, slot);
        }
        let has_lost_letter = card
            .letter
            .is_some_and(|letter| !self.is_stored(&self.jobs.register(number).dead_topic, letter));
        let loses_errors = card.runs.iter().any(|run| run.error.is_some())
            && !self.has_data(number, Slot::Offset(offset), card);
        if has_lost_letter || loses_errors {
            self.jobs.cards.edit(number, slot, |card| {
                card.letter.take_if(|_| has_lost_letter);
                self.jobs.unused_notes.extend(
                    card.runs
                        .iter_mut()
                        .filter_map(|run| run.error.take_if(|_| loses_errors)),
                );
            });
        }
    }

    /// Notes that an ended job is being removed earlier than its queue's settings ask. `number` identifies the queue.
    pub(in crate::apply) fn record_early_removal(&mut self, number: u64, ended_ms: u64) {
        let early = Some((self.clock_ms, self.clock_ms - ended_ms));
        if self.jobs.register(number).early != early {
            self.jobs.edit(number, |register| register.early = early);
        }
    }

    /// Returns the queue's `keep_done`, or `None` if its topic does not delete done jobs.
    fn keep_done_ms(&self, number: u64) -> Option<u64> {
        let topic = self.topics.get(&self.jobs.register(number).queue)?;
        topic
            .deletes_done()
            .then_some(topic.effective_settings().keep_done_ms)
    }

    /// Returns when the job ended, and when the background cleanup must next check the job. That check is always in the
    /// future.
    pub(super) fn card_timers(&self, number: u64, slot: Slot, card: &Card) -> PageTimers {
        let Some(ended_ms) = card.end.as_ref().map(|end| end.clock_ms) else {
            return PageTimers::default();
        };
        let is_later = |ms: &u64| *ms > self.clock_ms;
        let of_data = slot
            .offset()
            .and(self.keep_done_ms(number))
            .map(|ms| ended_ms + ms);
        let next_ms = of_data.into_iter().chain(card.expiry_ms()).filter(is_later).min();
        // Check again later whether the job's data still exists. The data can be deleted when another group finishes
        // the record, and nothing updates the job's stored state when that happens.
        let again_ms = || {
            let is_temporary = card.finished_ms().is_some()
                && (self.deletes_consumed(&self.jobs.register(number).queue)
                    || !self.has_data(number, slot, card));
            is_temporary.then(|| self.clock_ms + MIN_RECHECK_INTERVAL_MS.max((self.clock_ms - ended_ms) / 2))
        };
        PageTimers {
            finished_ms: card.finished_ms(),
            due_ms: next_ms
                .or_else(again_ms)
                .and_then(|ms| ms.checked_next_multiple_of(REMOVAL_ROUNDING_MS)),
        }
    }

    /// Finds the ended job whose data or dead letter is at `offset` of the topic `name`. Returns the number that
    /// identifies its queue, and its end time by the replicated clock.
    pub(in crate::apply) fn ended_job_at_offset(&self, name: &Arc<str>, offset: u64) -> Option<(u64, u64)> {
        let (number, slot) = if let Some(number) = self.jobs.register_number(name) {
            (number, Slot::Offset(offset))
        } else {
            let number = self.jobs.register_of_dead_topic(name)?;
            (
                number,
                self.jobs
                    .cards
                    .first_slot_with_letter(number, offset..offset + 1)?,
            )
        };
        Some((number, self.jobs.cards.get(number, slot)?.end?.clock_ms))
    }
}
