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
    /// Maps register numbers to registers. The key is a number rather than the queue's name, because a name can be
    /// reused while the cards of the deleted queue are still being removed.
    registers: Journaled<u64, Register>,
    /// Maps the name of each queue to its register number. `by_dead_topic` maps the name of the queue's dead-letter
    /// topic to the same number.
    by_queue: BTreeMap<Arc<str>, u64>,
    by_dead_topic: BTreeMap<Arc<str>, u64>,
    /// The numbers of the registers (one for each queue) that have cleanup work left for later log entries.
    busy: BTreeSet<u64>,
    pub(crate) cards: Cards,
    pub(crate) labels: Labels,
    pub(crate) joins: Joins,
    pub(crate) figures: JobNameStatistics,
    /// A time of the replicated clock. Jobs that ended before this time are removed without waiting for their retention
    /// time to pass. The time is moved forward when a disk is nearly full.
    pub(crate) hurry_ms: u64,
    /// The offsets of the notes (stored results, errors and steps) that no card needs any more. The current entry
    /// deletes these notes.
    pub(crate) unused_notes: Vec<u64>,
    /// The next page of cards to erase, while the current entry runs an erasure in several steps. See
    /// [`crate::State::begin_entry`].
    pub(crate) erasing: Option<PageKey>,
    pub news: JobWakeups,
}

/// Says which clients to wake after the last entry, among the clients that wait for a job.
#[derive(Clone, Debug, Default)]
pub struct JobWakeups {
    pub signals: Vec<WakeupHash>,
    /// Whether to wake every waiting client, so that it checks its job again. Set when jobs end without producing a
    /// `WakeupHash`: their queue is deleted, or they have no cards.
    pub concerns_all: bool,
}

/// The hash of an event that a client waits for. A collision only causes a needless wake-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WakeupHash(u64);

impl WakeupHash {
    /// Returns the signal for the event "a job with `id` was enqueued in `queue`".
    pub fn for_enqueue(queue: &str, id: &str) -> Self {
        Self::from_event((queue, id))
    }

    /// Returns the signal for the event "the job with `serial` in `queue` has ended".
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

    /// Returns whether the topic is a queue whose jobs have cards.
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

    /// Adds the counts and durations in `event` to the statistics for the job name on `card`.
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

    /// Hides the cards of a deleted queue at once. Later entries remove them.
    pub(crate) fn close_register(&mut self, queue: &str) {
        if let Some(number) = self.by_queue.remove(queue) {
            self.by_dead_topic.remove(&*dead_letter_topic(queue, QUEUE_GROUP));
            self.edit(number, Register::close);
            self.figures.remove_queue(number);
            self.news.concerns_all = true;
        }
    }

    /// Applies `change` to a register. Removes the register of a deleted queue once its cleanup is complete.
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

    /// Returns the cards with this id.
    pub(crate) fn cards_with_id(&self, number: u64, id: &str) -> impl Iterator<Item = (Slot, Card)> {
        self.cards
            .cards_with_id(number, self.register(number).first_offset, id)
    }

    /// Returns the slot for the job with `serial`. Does not check that the slot contains a card.
    pub(crate) fn slot_of(&self, number: u64, serial: u64) -> Slot {
        self.cards
            .slot_of(number, self.register(number).first_offset, serial)
    }

    /// Removes a card, and releases its notes, joins and labels.
    pub(crate) fn discard_card(&mut self, number: u64, slot: Slot) {
        if let Some(card) = self.cards.remove(number, slot) {
            // The card of an open job is removed only when its queue is being deleted. That job will never end by
            // itself. If it is a child, report it as cancelled to its parent's join, so that the parent stops waiting
            // for it.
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

    /// Updates the joins after the job on `card` has ended or was reopened. If the job is a child, records its state in
    /// its parent's join. If the job is a parent, updates its own joins.
    pub(crate) fn update_joins(&mut self, card: &Card) {
        if let Some(link) = card.parent {
            self.joins.record_child_end(link, card.state());
        }
        // Record in the job's own joins whether the job is open or has ended. Skip this for a dead job: it can still be
        // retried, so it must keep its children.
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

    /// Returns the card of a join's child. Returns `None` if the card was removed or the child's queue is deleted.
    pub(crate) fn card_of_child(&self, join: u64, (position, child): (u64, Child)) -> Option<Card> {
        let card = self.cards.get(child.number, Slot::Offset(child.offset))?;
        let link = card.parent?;
        ((link.join, link.position) == (join, position) && !self.register(child.number).is_closed)
            .then_some(card)
    }

    /// Returns a generous estimate of the bytes that the cards and all other job data take in a snapshot.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        (self.cards.bytes() + self.labels.bytes() + self.figures.bytes() + 128 * self.registers.len()) as u64
            + self.joins.encoded_bytes()
    }

    /// Estimates the cost of saving the changed cards, registers, labels and joins, for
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

    /// Checks the indexes, and checks that the cards refer to exactly the stored notes. `notes` yields the offsets of
    /// those notes.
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
