//! Decides when a failed record is copied to the dead-letter topic. Also retries (*redrives*) or drops those copies,
//! the *dead letters*.
//!
//! The state stores no message bodies. So when a record has used up its attempts, the leader reads the record and
//! publishes a copy. Applying that copy both stores the dead letter and ends the original job.
//!
//! A redrive deletes nothing. It *marks* the dead letter as handled, and delivers the original record again. If the
//! original has been deleted, the dead letter is delivered instead.

use std::sync::Arc;

use wiber_protocol::{
    life::LifeStepKind as Step,
    work_op::{Letter, WorkOutcome},
};

use crate::{
    Topic,
    consumers::{
        consumer::Consumer,
        context::{Context, RecordSource},
        job::Failure,
        key::Kind,
        parts::{
            pending::WaitReason,
            reports::{CardReport, JobEvent},
        },
        transition::Transition,
    },
    mutant::{self, Mutant},
};

/// A failed record whose dead letter has yet to be published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueDeadLetter {
    pub offset: u64,
    pub attempts: u64,
    pub failure: Option<Failure>,
    pub error: Option<Arc<str>>,
}

impl Consumer {
    /// Returns the records whose dead letters are due.
    pub fn due_letters(&self, now_ms: u64) -> impl Iterator<Item = DueDeadLetter> {
        self.pending()
            .due_offsets(WaitReason::Letter, now_ms)
            .map(|offset| {
                let job = &self.pending()[&offset];
                DueDeadLetter {
                    offset,
                    attempts: job.attempts,
                    failure: job
                        .failure
                        .or((self.kind == Kind::Nats).then_some(Failure::Timeout)),
                    error: job.error.clone(),
                }
            })
    }

    pub fn needs_dead_letter(&self, offset: u64, now_ms: u64) -> bool {
        let pending = self.pending().get(&offset);
        pending.is_some_and(|pending| {
            pending.due_ms <= now_ms
                && self
                    .pending()
                    .schedule_for(WaitReason::Letter)
                    .contains(&(pending.due_ms, offset))
        })
    }

    /// Makes the job at `offset` dead. Its dead letter must be the newest record of the topic `dead`.
    pub(crate) fn mark_job_dead(&mut self, offset: u64, dead: &Topic, context: &Context<'_>) {
        self.sync_with_dead_topic(dead);
        if let Some(ledger) = &mut self.ledger {
            ledger.record_dead_letter(offset, dead);
        }
        let has_key = self.pending().get(&offset).is_some_and(|job| job.key.is_some());
        let holds = self.definition.holds() && !mutant::is_broken(Mutant::DeadJobFreesKey);
        let (letter, parks) = (dead.high_watermark, has_key && holds);
        self.apply_transition(offset, Transition::Dead { letter, parks }, context);
    }

    /// Discards outdated information about the dead-letter topic `dead`: whether its deleted letters were retried or
    /// dropped. If the topic was deleted and created again, also discards all offsets that refer to the old topic.
    fn sync_with_dead_topic(&mut self, dead: &Topic) {
        if self.marks.sync_with_topic(dead) {
            self.clear_dead_letter_offsets();
            if let Some(ledger) = &mut self.ledger {
                ledger.forget_letters();
            }
        }
    }

    /// Retries the jobs of the dead `letters`, or drops the letters if `redrives` is false. Skips letters that were
    /// already retried or dropped.
    pub(crate) fn redrive_or_drop(
        &mut self,
        letters: &[Letter],
        redrives: bool,
        dead: Option<&Topic>,
        context: &mut Context<'_>,
    ) -> WorkOutcome {
        if let Some(dead) = dead {
            self.sync_with_dead_topic(dead);
        }
        if self.marks.is_full() {
            return WorkOutcome::TooManyMarks;
        }
        // Skip a dead letter whose original offset is beyond the topic's end. That happens if the topic was deleted and
        // created again after the node checked the request.
        let is_checked = redrives && self.format_rules.ignores_stale_dead_letters();
        let end = if is_checked {
            context.source.topic.high_watermark
        } else {
            u64::MAX
        };
        let with_dead = &Context {
            source: RecordSource {
                dead,
                ..context.source
            },
            woken: &mut Vec::new(),
            ..*context
        };
        let mut count = 0;
        for &letter in letters.iter().filter(|letter| letter.offset <= end) {
            let is_settled = if letter.is_given_up() {
                (!(redrives && self.is_full()))
                    .then(|| self.redrive_or_drop_given_up(letter.offset, redrives, context))
            } else {
                self.redrive_or_drop_letter(letter, redrives, with_dead)
            };
            match is_settled {
                Some(is_settled) => count += u64::from(is_settled),
                None => return WorkOutcome::Full(count),
            }
        }
        WorkOutcome::Done(count)
    }

    /// Retries the job of one dead letter, or drops the letter. Returns `Some(false)` if there was nothing to do, and
    /// `None` if the consumer has too many pending jobs to take a retry.
    fn redrive_or_drop_letter(
        &mut self,
        Letter { dead_offset, offset }: Letter,
        redrives: bool,
        context: &Context<'_>,
    ) -> Option<bool> {
        let is_stored = (context.source.dead).is_some_and(|dead| dead.record_size(dead_offset).is_some());
        let is_parked = self.pending().parked().contains(&offset);
        if (is_stored && self.marks.contains(dead_offset)) || !(is_stored || is_parked) {
            return Some(false);
        }
        let copy = is_stored.then_some(dead_offset);
        let is_requeued = redrives && (is_parked || self.needs_redrive(offset, context.source));
        if is_requeued && !is_parked && self.is_full() {
            return None;
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.count_redriven_or_dropped(offset, copy, self.marks.last_inherited_offset());
            if !is_requeued {
                ledger.count_not_requeued(redrives);
                ledger.release_letters(copy);
            }
        }
        if !redrives && (is_parked || dead_offset > self.marks.last_inherited_offset()) {
            self.report_to_cards(CardReport::Job(offset, JobEvent::Dropped), context);
        }
        if is_requeued {
            self.requeue(offset, copy, context);
        } else if !redrives && is_parked && (!is_stored || self.dead_letter_offset(offset) == copy) {
            self.apply_transition(offset, Transition::Unparked, context);
        }
        self.add_history_event(
            if redrives { Step::Redriven } else { Step::Dropped },
            offset,
            context,
        );
        if is_stored {
            self.marks.insert(dead_offset);
        }
        Some(true)
    }

    fn is_full(&self) -> bool {
        self.shared_limit_usage().pending >= self.definition.max_pending
    }

    /// Returns whether the job at `offset` must be scheduled for delivery when its dead letter is retried. That is
    /// unnecessary if the job is already pending, or if the consumer was moved back and will reach the job anyway.
    fn needs_redrive(&self, offset: u64, source: RecordSource<'_>) -> bool {
        let is_ahead = offset >= self.backlog.stored_position() && source.topic.record_size(offset).is_some();
        offset > 0
            && !is_ahead
            && !self.backlog.is_skipped_and_waiting(offset, source)
            && !self.pending().contains_key(&offset)
    }

    /// Call this before moving the consumer to the offset `next`. The move runs some dead jobs again, so this marks
    /// their dead letters as handled. Otherwise such a job would count as both dead and waiting.
    pub(super) fn mark_letters_before_seek(&mut self, next: u64, source: RecordSource<'_>) {
        let Some(ledger) = &mut self.ledger else { return };
        let letters = ledger
            .letters()
            .range(next..)
            .map(|(offset, letter)| (*offset, *letter));
        let runs_again = |(offset, _): &(u64, u64)| {
            source.topic.record_size(*offset).is_some() && self.backlog.selects(*offset, source)
        };
        for (offset, letter) in letters.filter(runs_again).collect::<Vec<_>>() {
            ledger.count_redriven_or_dropped(offset, Some(letter), self.marks.last_inherited_offset());
            ledger.release_letters([letter]);
            self.marks.insert(letter);
        }
    }
}
