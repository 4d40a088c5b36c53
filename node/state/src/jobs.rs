//! Stores a card for each job of a queue, from log format 5 on. A queue's cards belong to its *register*. In this
//! module, a parameter called `number` identifies a register. A *slot* is the position of a card in its register.
//!
//! The delivery engine identifies a job only by its offset, and forgets the job when it ends. But users look jobs up by
//! id, even long after the end. So a [`Card`] is created when a job is enqueued, and records the job's id, attempts and
//! end.
//!
//! Large texts stay in the log. A job's input is its message. Its results and errors are *notes*: records in a hidden
//! topic. Cleaning, backups and erasing therefore handle these texts like any other records.
//!
//! This module only stores and finds the cards. `apply/jobs.rs` has the rules for changing them, and `read/jobs.rs` has
//! the queries.

mod card;
mod cards;
mod figures;
mod id_index;
mod joins;
mod labels;
mod packed;
mod page;
mod register;
mod saved;
mod step;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use wiber_protocol::{
    job::{Bucket, StepKind},
    jobs::{JobState, QUEUE_GROUP, QueueChanges},
};

use self::figures::JobNameStatistics;
pub use self::{
    card::StoredResult,
    figures::{HISTOGRAM_BOUNDS_MS, NameTotals},
};
pub(crate) use self::{
    card::{Cancellation, Card, CrashMark, JobEnd, Slot, StoredAttempt, UniqueClaim, hash_in_register},
    cards::{Cards, PageKey},
    figures::{VersionSighting, short_version},
    joins::{Child, Join, JoinOutcome, JoinTask, Joins, ParentPhase},
    labels::Labels,
    packed::{NotePlace, PortableCard},
    page::PageTimers,
    register::Register,
    saved::{JobChanges, SavedJobs},
    step::{ParentLink, ReportedProgress, StepStage, StoredStep},
};
use crate::{
    consumers::dead_letter_topic,
    invariant::{CheckResult, Invariant},
    journal::Journaled,
    mutant::{self, Mutant},
    now::Now,
};

#[derive(Clone, Debug, Default)]
pub struct Jobs {
    /// The data of each queue, by queue number. The name is not the key, because a new queue can reuse it while the old
    /// queue's jobs are still being removed.
    registers: Journaled<u64, Register>,
    /// Maps each queue's name to the queue's number, which is its key in `registers`. `by_dead_topic` finds the same
    /// number by the name of the queue's dead-letter topic.
    by_queue: BTreeMap<Arc<str>, u64>,
    by_dead_topic: BTreeMap<Arc<str>, u64>,
    /// The numbers of the queues that still have cleanup work for later log entries.
    busy: BTreeSet<u64>,
    pub(crate) cards: Cards,
    pub(crate) labels: Labels,
    pub(crate) joins: Joins,
    pub(crate) figures: JobNameStatistics,
    /// A time of the replicated clock. Jobs that ended before this time are removed without waiting for their retention
    /// time to pass. The time is moved forward when a disk is nearly full.
    pub(crate) hurry_ms: u64,
    /// The offsets of stored results, errors and steps that no job needs any more. The current log entry deletes them.
    pub(crate) unused_notes: Vec<u64>,
    /// While a log entry erases stored job state page by page, this is the next page to erase. See
    /// [`crate::State::begin_entry`].
    pub(crate) erasing: Option<PageKey>,
    pub news: JobWakeups,
}

/// Says which of the clients that wait for jobs must be woken after a log entry has been applied.
#[derive(Clone, Debug, Default)]
pub struct JobWakeups {
    pub signals: Vec<WakeupHash>,
    /// Whether to wake every waiting client, so that it checks its job again. Set when jobs end without producing a
    /// `WakeupHash`, because their queue is deleted or they have no stored state.
    pub concerns_all: bool,
}

/// A hash that identifies an event, used to wake the clients that wait for it. A hash collision only causes a needless
/// wake-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WakeupHash(u64);

impl WakeupHash {
    /// Returns the hash for the event "a job with `id` was enqueued in `queue`".
    pub fn for_enqueue(queue: &str, id: &str) -> Self {
        Self::from_event((queue, id))
    }

    /// Returns the hash for the event "job number `serial` in `queue` has ended".
    pub fn for_job_end(queue: &str, serial: u64) -> Self {
        Self::from_event((queue, serial))
    }

    fn from_event(event: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        event.hash(&mut hasher);
        Self(hasher.finish())
    }
}

impl Jobs {
    pub(crate) fn new(saved: SavedJobs) -> Self {
        let mut labels = Labels::new(saved.labels);
        let cards = Cards::new(saved.pages, |card| {
            card.labels().for_each(|label| labels.count_use(label));
        });
        let mut jobs = Self {
            cards,
            labels,
            joins: Joins::new(saved.joins, saved.children),
            figures: JobNameStatistics::new(saved.rows, saved.versions),
            hurry_ms: saved.hurry_ms,
            ..Self::default()
        };
        for (number, register) in saved.registers.iter() {
            jobs.index_register(*number, register);
        }
        Self {
            registers: saved.registers,
            ..jobs
        }
    }

    /// Returns whether the topic is a queue for which the state of each job is stored.
    pub fn has_queue(&self, queue: &str) -> bool {
        self.by_queue.contains_key(queue)
    }

    /// Returns the queue's settings as application code last declared them. The current settings differ if an operator
    /// has changed them since.
    pub fn settings_from_code(&self, queue: &str) -> Option<&QueueChanges> {
        Some(&self.register(self.register_number(queue)?).code)
    }

    /// Returns how many jobs of `queue` were cancelled while delayed. The group's counts do not include these jobs.
    pub fn cancelled_delayed_count(&self, queue: &str) -> u64 {
        self.register_number(queue)
            .map_or(0, |number| self.register(number).cancelled_delayed)
    }

    /// Adds the counts and durations in `event` to the statistics for the job's name, which is in `card`.
    pub(crate) fn add_to_statistics(&mut self, number: u64, card: &Card, event: &Bucket, now: Now) {
        let name = self.labels.texts.get(&card.name).cloned().unwrap_or_default();
        self.figures.add(number, name, event, now);
    }

    pub(crate) fn register_number(&self, queue: &str) -> Option<u64> {
        self.by_queue.get(queue).copied()
    }

    pub(crate) fn register_of_dead_topic(&self, dead_topic: &str) -> Option<u64> {
        self.by_dead_topic.get(dead_topic).copied()
    }

    pub(crate) fn live_register_numbers(&self) -> Vec<u64> {
        self.by_queue.values().copied().collect()
    }

    pub(crate) fn first_busy_register(&self) -> Option<u64> {
        self.busy.first().copied()
    }

    pub(crate) fn register(&self, number: u64) -> &Register {
        &self.registers[&number]
    }

    pub(crate) fn add_register(&mut self, register: Register) -> u64 {
        let number = self.registers.last_key_value().map_or(0, |(last, _)| last + 1);
        self.index_register(number, &register);
        self.registers.insert(number, register);
        number
    }

    /// Hides the jobs of a deleted queue at once. Later log entries remove their stored state.
    pub(crate) fn close_register(&mut self, queue: &str) {
        if let Some(number) = self.by_queue.remove(queue) {
            self.by_dead_topic.remove(&*dead_letter_topic(queue, QUEUE_GROUP));
            self.edit(number, Register::close);
            self.figures.remove_queue(number);
            self.news.concerns_all = true;
        }
    }

    /// Applies `change` to the data of the queue `number`. Removes this data once the queue is deleted and fully
    /// cleaned up.
    pub(crate) fn edit(&mut self, number: u64, change: impl FnOnce(&mut Register)) {
        self.registers.edit(&number, change);
        if self.register(number).has_cleanup_left() {
            self.busy.insert(number);
        } else if self.busy.remove(&number) && self.register(number).is_closed {
            self.registers.remove(&number);
        }
    }

    fn index_register(&mut self, number: u64, register: &Register) {
        if !register.is_closed && !register.is_arriving {
            self.by_queue.insert(register.queue.clone(), number);
            self.by_dead_topic.insert(register.dead_topic.clone(), number);
        }
        self.busy.extend(register.has_cleanup_left().then_some(number));
    }

    /// Returns the storage position and the stored state of each job with this `id` in the queue `number`.
    pub(crate) fn cards_with_id(&self, number: u64, id: &str) -> impl Iterator<Item = (Slot, Card)> {
        self.cards
            .cards_with_id(number, self.register(number).first_offset, id)
    }

    /// Returns where the state of job number `serial` in the queue `number` is stored. Does not check that the job
    /// exists.
    pub(crate) fn slot_of(&self, number: u64, serial: u64) -> Slot {
        self.cards
            .slot_of(number, self.register(number).first_offset, serial)
    }

    /// Removes a job's stored state. Also releases its stored results, errors and steps, its waits for child jobs, and
    /// its labels.
    pub(crate) fn discard_card(&mut self, number: u64, slot: Slot) {
        if let Some(card) = self.cards.remove(number, slot) {
            // An unfinished job is removed only when its queue is deleted, so it will never end. If it has a parent,
            // report it as cancelled, so that the parent stops waiting.
            if let Some(link) = card
                .parent
                .filter(|_| card.end.is_none() && !mutant::is_broken(Mutant::DeletedChildNotCounted))
            {
                self.joins.record_child_end(link, Some(JobState::Cancelled));
            }
            self.release_card_resources(&card);
        }
    }

    /// Removes the steps, signals and progress of a job.
    pub(crate) fn discard_steps(&mut self, number: u64, slot: Slot) {
        let mut taken = Card::default();
        self.cards.edit(number, slot, |card| {
            (taken.steps, taken.progress) = (std::mem::take(&mut card.steps), card.progress.take());
        });
        self.release_card_resources(&taken);
    }

    fn release_card_resources(&mut self, card: &Card) {
        card.labels().for_each(|label| self.labels.release(label));
        if card.steps.is_empty() || !mutant::is_broken(Mutant::StepsOutliveJob) {
            self.unused_notes.extend(card.notes());
        }
        for id in card.steps.iter().filter_map(StoredStep::join) {
            self.joins.record_parent_phase(id, ParentPhase::Removed);
        }
    }

    /// Updates the tracking of parents that wait for child jobs. Call this after the job in `card` has ended or was
    /// reopened. It handles the job both as a child and as a parent.
    pub(crate) fn update_joins(&mut self, card: &Card) {
        if let Some(link) = card.parent {
            self.joins.record_child_end(link, card.state());
        }
        // If this job is a parent, update whether it has ended, which decides the fate of its children. Skip a dead
        // job: it can still be retried, so it must keep its children.
        for id in card
            .steps
            .iter()
            .filter_map(StoredStep::join)
            .filter(|_| card.state() != Some(JobState::Dead))
        {
            self.joins
                .record_parent_phase(id, card.state().map_or(ParentPhase::Open, |_| ParentPhase::Ended));
        }
    }

    pub(crate) fn find_step(&self, card: &Card, kind: StepKind, name: &str) -> Option<StoredStep> {
        let name = self.labels.find(name)?;
        card.steps
            .iter()
            .find(|step| step.name == name && step.kind() == kind)
            .copied()
    }

    /// Returns the stored state of one child job of a waiting parent. Returns `None` if that state was removed or the
    /// child's queue is deleted.
    pub(crate) fn card_of_child(&self, join: u64, (position, child): (u64, Child)) -> Option<Card> {
        let card = self.cards.get(child.number, Slot::Offset(child.offset))?;
        let link = card.parent?;
        ((link.join, link.position) == (join, position) && !self.register(child.number).is_closed)
            .then_some(card)
    }

    /// Returns a generous estimate of the bytes that all job data takes in a snapshot.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        (self.cards.bytes() + self.labels.bytes() + self.figures.bytes() + 128 * self.registers.len()) as u64
            + self.joins.encoded_bytes()
    }

    /// Estimates the cost of saving the changes to jobs, queues, labels and waits for child jobs. Used by
    /// [`crate::State::is_segment_full`].
    pub(crate) fn sealing_cost(&self) -> usize {
        2 * (self.cards.pages.changed_count()
            + self.registers.changed_count()
            + self.labels.texts.changed_count()
            + self.joins.all.changed_count()
            + self.joins.pages.changed_count())
    }

    pub(crate) fn take_changes(&mut self) -> JobChanges {
        JobChanges {
            registers: self.registers.take_changes(),
            pages: self.cards.pages.take_changes(),
            labels: self.labels.texts.take_changes(),
            joins: self.joins.all.take_changes(),
            children: self.joins.pages.take_changes(),
            rows: self.figures.rows.take_changes(),
            versions: self.figures.versions.take_changes(),
            hurry_ms: self.hurry_ms,
        }
    }

    pub(crate) fn saved(&self) -> SavedJobs {
        SavedJobs {
            registers: self.registers.clone(),
            pages: self.cards.pages.clone(),
            labels: self.labels.texts.clone(),
            joins: self.joins.all.clone(),
            children: self.joins.pages.clone(),
            rows: self.figures.rows.clone(),
            versions: self.figures.versions.clone(),
            hurry_ms: self.hurry_ms,
        }
    }

    /// Checks the indexes. Also checks that every note (a stored result, error or step) belongs to a job, and that no
    /// job refers to a missing note. `notes` yields the offsets of the stored notes.
    pub(crate) fn check(&self, notes: impl Iterator<Item = u64>) -> CheckResult {
        self.figures.check(|number| {
            self.registers
                .get(&number)
                .is_some_and(|register| !register.is_closed)
        })?;
        let (rebuilt, mut needed) = (Self::new(self.saved()), Vec::new());
        let mut is_found = true;
        for (&(number, first), page) in self.cards.pages.iter() {
            for (slot, card) in page.cards(first) {
                is_found &= self.registers.contains_key(&number)
                    && self.slot_of(number, card.serial(slot)) == slot
                    && (card.id.is_empty()
                        || self
                            .cards_with_id(number, &card.id)
                            .any(|(found, _)| found == slot));
                needed.extend(card.notes());
            }
        }
        needed.sort_unstable();
        let [own, other] =
            [self, &rebuilt].map(|of| (&of.by_queue, &of.by_dead_topic, &of.busy, &of.labels, &of.joins));
        Invariant::Cards.require(
            self.joins.are_counts_consistent()
                && is_found
                && own == other
                && self.cards.has_indexes_of(&rebuilt.cards)
                && notes.eq(needed),
            &[],
        )
    }
}
