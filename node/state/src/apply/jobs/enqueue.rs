//! Checks new jobs for duplicate ids and unique names, and creates their stored state.
//!
//! In this file, a *card* is one job's stored state, and a *slot* is its position. `number` identifies the queue's
//! collection of cards, its *register*.

use std::sync::Arc;

use wiber_protocol::{
    job::{FLOWS_FORMAT, HEADER_JOB_NAME, MAX_NAME_BYTES, keep_result_ms},
    job_op::{JobOutcome, Replaceable, Terms, Unique, serial_at},
    jobs::JobState,
    record::{Delay, MAX_ID_BYTES, Origin, Record},
    rpc::PublishOutcome,
    work_op::WorkOutcome,
};

use super::MENDED_FORMAT;
use crate::{
    State,
    apply::admission::{NeededCapacity, SendingJob},
    command::Command,
    consumers::Key,
    delayed::DueTime,
    jobs::{Cancellation, Card, Slot, UniqueClaim, WakeupHash, hash_in_register},
    mutant::{self, Mutant},
};

/// How the existing jobs with the same unique name affect a new job.
#[derive(Default)]
struct UniqueVerdict {
    /// If the new job is dropped as a duplicate, this is the serial number of the existing job.
    kept: Option<u64>,
    replaced: Option<(Slot, Card)>,
    /// Whether the new job must wait for the end of an existing job.
    holds: bool,
}

impl State {
    /// Returns the answer for the client if the enqueued job must not be stored. `None` means that the job passes the
    /// checks for jobs. The caller must then still check the limits that apply to all messages.
    pub(in crate::apply) fn job_refusal(
        &self,
        record: &Record,
        terms: &Terms,
        claims: &mut NeededCapacity<'_>,
    ) -> Option<PublishOutcome> {
        let key = Key::queue(record.topic.clone());
        let Some((number, group)) = self
            .jobs
            .register_number(&record.topic)
            .zip(self.consumers.get(&key))
        else {
            return Some(PublishOutcome::NoSuchGroup);
        };
        if let Some(outcome) = self.repeated_enqueue_outcome(number, record, terms) {
            return Some(outcome);
        }
        if terms.priority != 0 && group.definition.by_key() {
            return Some(PublishOutcome::Job(JobOutcome::PriorityInOrder));
        }
        let rivals = self.unique_name_verdict(number, record, terms.unique.as_ref()?, claims.author);
        if let Some(serial) = rivals.kept {
            return Some(PublishOutcome::Job(JobOutcome::Kept { serial }));
        }
        if let Some((slot, card)) = &rivals.replaced
            && !matches!(
                (terms.may_replace, slot),
                (Replaceable::All, _) | (Replaceable::Undelayed, Slot::Offset(_))
            )
            && self.jobs.labels.text(card.user) != terms.user.as_deref()
        {
            return Some(PublishOutcome::Job(JobOutcome::NotOwner));
        }
        let replaced = rivals.replaced.map(|(slot, _)| slot);
        claims.freed_delayed += u64::from(matches!(replaced, Some(Slot::Delayed(_))));
        // Replacing a job cancels it, so check that the group can track one more cancelled job. In a batch, check even
        // if there is nothing to replace yet, because an earlier job of the batch might be replaced.
        if matches!(replaced, Some(Slot::Offset(_))) || (claims.is_batch && terms.unique.as_ref()?.replaces) {
            claims.cancelled += 1;
            if !group.can_cancel(claims.cancelled, &key, &self.topics) {
                return Some(PublishOutcome::Work(WorkOutcome::TooManyCancelled));
            }
        }
        (rivals.holds && record.extras().delay.is_none() && !self.reserve_delayed_capacity(claims))
            .then_some(PublishOutcome::TooManyDelayed)
    }

    /// Returns the outcome for a repeated enqueue, or `None` if the cluster does not remember the job's id.
    fn repeated_enqueue_outcome(
        &self,
        number: u64,
        record: &Record,
        terms: &Terms,
    ) -> Option<PublishOutcome> {
        let outcome = match self.duplicate_outcome(record, self.topics.get(&record.topic)) {
            of_message if terms.is_sole => return of_message,
            Some(PublishOutcome::Duplicate { offset: 0 }) => {
                let newest = self.newest_with_id(number, &record.id);
                JobOutcome::Repeated {
                    serial: newest.map_or(0, |(slot, card)| card.serial(slot)),
                }
            }
            Some(PublishOutcome::Duplicate { offset }) => JobOutcome::Repeated {
                serial: serial_at(offset),
            },
            None if terms.unique.is_some() && record.client_id => {
                match self
                    .ids
                    .window
                    .known_outcome(&self.dedup_form(record), self.alias_scope(&record.topic))?
                {
                    PublishOutcome::Duplicate { offset: serial } => JobOutcome::Kept { serial },
                    refusal => return Some(refusal),
                }
            }
            other => return other,
        };
        Some(PublishOutcome::Job(outcome))
    }

    fn unique_name_verdict(
        &self,
        number: u64,
        record: &Record,
        unique: &Unique,
        author: Option<SendingJob<'_>>,
    ) -> UniqueVerdict {
        let author = author.filter(|job| *job.queue == *self.jobs.register(number).queue);
        let own = author.map(|job| Slot::Offset(job.offset));
        let mut all: Vec<_> = self
            .unique_name_holders(number, hash_in_register(number, &unique.name))
            .collect();
        all.retain(|(slot, _)| Some(*slot) != own || author.is_some_and(|job| !job.ends));
        all.sort_by_key(|(_, card)| card.is_held());
        // Look for an unfinished job that the new job duplicates. Ignore a cancelled job that is still on a worker,
        // because it will not do the work. Also ignore the running job that is enqueuing the new one.
        let compared = if self.format.at_least(FLOWS_FORMAT) {
            all.len()
        } else {
            1
        };
        let newest = all
            .iter()
            .rev()
            .take(compared)
            .find(|(slot, card)| card.end.is_none() && Some(*slot) != own);
        if let Some((slot, card)) = newest.filter(|_| !unique.replaces) {
            return UniqueVerdict {
                kept: Some(card.serial(*slot)),
                ..UniqueVerdict::default()
            };
        }
        // A successor stays replaceable, so that a name has at most two jobs.
        let has_successor = all.len() > 1 && self.format.at_least(MENDED_FORMAT);
        let replaced = all.pop_if(|(_, card)| {
            let is_overdue = card
                .claim
                .and_then(|claim| claim.deadline_ms)
                .is_some_and(|ms| ms <= self.clock_ms && !has_successor);
            card.is_held() || (card.runs.is_empty() && card.end.is_none() && !is_overdue)
        });
        UniqueVerdict {
            kept: None,
            replaced,
            holds: !all
                .iter()
                .all(|(slot, card)| self.waits_for_key_of(number, record, *slot, card))
                && !mutant::is_broken(Mutant::SuccessorNotHeld),
        }
    }

    /// Returns whether the order by key makes `record` wait for the job in `slot`. It then need not be held, and keeps its
    /// place before the later jobs of the key.
    fn waits_for_key_of(&self, number: u64, record: &Record, slot: Slot, card: &Card) -> bool {
        let (extras, group) = (record.extras(), self.consumers.get(&self.queue_group_key(number)));
        // A running job keeps its key locked even if its record is deleted.
        let key_of_job = || {
            let (offset, register) = (slot.offset()?, self.jobs.register(number));
            (self.key_of_job(register, offset, || card.letter)).or_else(|| group?.key_locked_by(offset))
        };
        self.format.at_least(MENDED_FORMAT)
            && group.is_some_and(|group| group.definition.by_key())
            && extras.delay.is_none()
            && extras.key.is_some()
            && extras.key.as_deref() == key_of_job()
    }

    /// Stores a job that has passed admission. Checks for duplicates again, because admission could not see the earlier
    /// jobs of the same batch: they were not stored yet.
    pub(in crate::apply) fn enqueue(
        &mut self,
        origin: Origin,
        record: &Record,
        terms: &Terms,
        author: Option<SendingJob<'_>>,
    ) -> PublishOutcome {
        let Some(number) = self.jobs.register_number(&record.topic) else {
            return PublishOutcome::NoSuchGroup;
        };
        if let Some(outcome) = self.repeated_enqueue_outcome(number, record, terms) {
            return outcome;
        }
        let mut due = record
            .extras()
            .delay
            .map(|delay| DueTime::from_delay(delay, self.clock_ms));
        let Some(unique) = &terms.unique else {
            let (_, outcome) = self.store_or_delay_job(number, origin, record, due);
            return if terms.is_sole && due.is_some() {
                PublishOutcome::Delayed
            } else {
                outcome
            };
        };
        let UniqueVerdict {
            kept,
            replaced,
            holds,
        } = self.unique_name_verdict(number, record, unique, author);
        if let Some(serial) = kept {
            self.ids.remember(
                &self.dedup_form(record),
                self.alias_scope(&record.topic),
                serial,
                self.clock_ms,
            );
            self.jobs
                .news
                .signals
                .push(WakeupHash::for_enqueue(&record.topic, &record.id));
            return PublishOutcome::Job(JobOutcome::Kept { serial });
        }
        let series_ms = replaced
            .as_ref()
            .and_then(|(_, card)| card.claim)
            .map_or(self.clock_ms, |claim| claim.series_ms);
        let deadline_ms = unique.max_delay_ms.map(|ms| series_ms.saturating_add(ms));
        if let Some(deadline_ms) =
            deadline_ms.filter(|ms| due.is_some() && *ms < self.clock_ms.saturating_add(delay_ms(record)))
        {
            due = Some(DueTime::ClockMs(deadline_ms));
        }
        let held = holds.then(|| {
            due.replace(DueTime::NEVER)
                .unwrap_or(DueTime::ClockMs(self.clock_ms))
        });
        if let Some((old, _)) = replaced {
            self.cancel_job(origin, number, old);
            self.jobs.cards.edit(number, old, |card| {
                if let Some(end) = &mut card.end {
                    end.cancellation = Cancellation::ReplacedBy(record.id.clone());
                }
            });
        }
        let (slot, outcome) = self.store_or_delay_job(number, origin, record, due);
        let claim = UniqueClaim {
            name: hash_in_register(number, &unique.name),
            series_ms,
            deadline_ms,
            held,
        };
        self.jobs.cards.edit(number, slot, |card| {
            card.claim = card.end.is_none().then_some(claim);
        });
        outcome
    }

    fn store_or_delay_job(
        &mut self,
        number: u64,
        origin: Origin,
        record: &Record,
        due: Option<DueTime>,
    ) -> (Slot, PublishOutcome) {
        let Some(due) = due else {
            return (
                Slot::Offset(self.topics.next_offset(&record.topic)),
                self.store(record),
            );
        };
        let slot = Slot::Delayed(self.jobs.register(number).next_delayed);
        self.store_delayed(origin, record, due);
        (
            slot,
            PublishOutcome::Job(JobOutcome::Delayed {
                serial: slot.serial(),
            }),
        )
    }

    /// Creates the job state (the card) for a message that was just stored, if its topic is a queue. `offset` is `None`
    /// for a delayed message.
    pub(in crate::apply) fn create_job_card(&mut self, record: &Record, offset: Option<u64>) {
        let Some(number) = self.jobs.register_number(&record.topic) else {
            return;
        };
        let Some(offset) = offset else {
            let card = self.new_card(record);
            return self.add_delayed_card(number, &card);
        };
        let delayed = record
            .extras()
            .releases
            .and_then(|_| self.delayed_slot(number, &record.id));
        let moved = delayed.and_then(|slot| Some((slot, self.jobs.cards.remove(number, slot)?)));
        let mut card = self.new_card(record);
        if let Some((slot, old)) = moved {
            // The job was delayed until now. Keep the enqueue time, the unique name and the steps from its old state.
            // The other fields can be missing there (see `backfill_delayed_card`), so take them from the message.
            (card.enqueued_ms, card.claim) = (old.enqueued_ms, old.claim);
            card.release = Some((slot.number(), old.since_enqueue(self.now().date_ms)));
            card.steps = old.steps;
            self.jobs.labels.release(old.name);
            self.jobs.labels.release(old.user);
        }
        self.jobs.cards.insert(number, Slot::Offset(offset), &card);
        // A job that does not match the group's filter never runs. If it was enqueued as a job, or was delayed, end it
        // as cancelled, because a client could be waiting for it. If it is a plain message, just discard its job state.
        let group = self.consumers.get(&Key::queue(record.topic.clone()));
        if group.is_some_and(|group| !group.definition.filters.is_empty())
            && self.open_job(number, offset, self.clock_ms).is_none()
        {
            if card.is_enqueued || card.release.is_some() {
                self.end_job(number, Slot::Offset(offset), JobState::Cancelled);
            } else {
                self.jobs.discard_card(number, Slot::Offset(offset));
            }
        }
    }

    fn new_card(&mut self, record: &Record) -> Card {
        let terms = record
            .extras()
            .terms()
            .filter(|_| !Command::classify(record).is_dead_letter());
        let name = record
            .headers
            .iter()
            .find(|(header, name)| header == HEADER_JOB_NAME && name.len() <= MAX_NAME_BYTES);
        self.jobs
            .news
            .signals
            .push(WakeupHash::for_enqueue(&record.topic, &record.id));
        Card {
            // Omit an id longer than `MAX_ID_BYTES`. Only a NATS message can have such an id, and no request can look
            // it up.
            id: if record.id.len() <= MAX_ID_BYTES {
                record.id.clone()
            } else {
                String::new()
            },
            enqueued_ms: self.now().date_ms,
            name: self.jobs.labels.acquire(name.map(|(_, name)| name.as_str())),
            user: self
                .jobs
                .labels
                .acquire(terms.and_then(|terms| terms.user.as_deref())),
            is_enqueued: terms.is_some(),
            keep_result_ms: keep_result_ms(&record.headers).unwrap_or(0),
            ..Card::default()
        }
    }

    fn add_delayed_card(&mut self, number: u64, card: &Card) {
        let slot = Slot::Delayed(self.jobs.register(number).next_delayed);
        self.jobs.edit(number, |register| register.next_delayed += 1);
        self.jobs.cards.insert(number, slot, card);
    }

    /// Returns where the delayed message with this id is stored.
    pub(super) fn delayed_slot(&self, number: u64, id: &str) -> Option<Slot> {
        let mut cards = self.jobs.cards_with_id(number, id);
        cards
            .find(|(slot, card)| slot.offset().is_none() && card.end.is_none())
            .map(|(slot, _)| slot)
    }

    /// Returns the user who enqueued the delayed job with the unique name `unique`.
    pub fn user_of_delayed_name(&self, queue: &str, unique: &str) -> Option<&str> {
        let number = self.jobs.register_number(queue)?;
        let claimants = self.unique_name_holders(number, hash_in_register(number, unique));
        let (_, card) = claimants
            .filter(|(slot, _)| slot.offset().is_none())
            .max_by_key(|(_, card)| card.is_held())?;
        self.jobs.labels.text(card.user)
    }

    /// Returns the user who has enqueued the delayed job `id`.
    pub(in crate::apply) fn user_of_delayed(&self, queue: &str, id: &str) -> Option<&str> {
        let number = self.jobs.register_number(queue)?;
        let card = self.jobs.cards.get(number, self.delayed_slot(number, id)?)?;
        self.jobs.labels.text(card.user)
    }

    /// Creates the stored job state of the queue's next delayed message after the id `after`, if that state is missing.
    /// It is missing for messages from before the queue began to store job state.
    pub(super) fn backfill_delayed_card(&mut self, number: u64, after: &str) {
        let queue = self.jobs.register(number).queue.clone();
        let next: Option<Arc<str>> = self
            .delayed
            .of_topic(&queue, after)
            .next()
            .map(|(id, _)| id.into());
        if let Some(id) = next
            .as_deref()
            .filter(|id| self.delayed_slot(number, id).is_none())
        {
            self.add_delayed_card(
                number,
                &Card {
                    id: id.to_owned(),
                    ..Card::for_older_job(self.now().date_ms)
                },
            );
            self.jobs.news.signals.push(WakeupHash::for_enqueue(&queue, id));
        }
        self.jobs.edit(number, |register| register.adopts_after = next);
    }
}

/// Returns the delay that a message asks for, counted from its arrival.
fn delay_ms(record: &Record) -> u64 {
    match record.extras().delay {
        None => 0,
        Some(Delay::ForMs(ms)) => ms,
        Some(Delay::UntilUs(us)) => {
            u64::try_from(us.saturating_sub(record.corrected_us) / 1_000).unwrap_or(0)
        }
    }
}
