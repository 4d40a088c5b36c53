//! Makes sure that the application hears of a job that died by a crash or timeout. Each such job is offered to one
//! worker, which reports it.
//!
//! If a job's last attempt fails normally, its worker reports the failure. After a crash or a timeout, no worker knows
//! that the job has died. So the job is marked as unreported until a worker accepts the offer and confirms the report.
//! Retrying or cancelling the job also removes the mark.
//!
//! The reporting worker can crash, too. So an unconfirmed offer expires and is made again, but only a few times.

use wiber_protocol::{
    job::{AttemptOutcome, CRASH_CLAIM_MS, CRASH_OFFERS},
    rpc::PublishOutcome,
    work_op::WorkOutcome,
};

use crate::{
    State,
    jobs::{Card, CrashMark, Slot},
    mutant::{self, Mutant},
};

fn update_crash_mark(card: &mut Card, change: impl FnOnce(Option<CrashMark>) -> Option<CrashMark>) {
    if let Some(end) = &mut card.end {
        end.crash = change(end.crash);
    }
}

impl State {
    /// Marks a job that has just died as crashed, so that a worker reports the crash later. Does nothing unless the
    /// job's last attempt timed out or lost its worker.
    pub(super) fn mark_unreported_crash(&mut self, number: u64, slot: Slot) {
        self.jobs.cards.edit(number, slot, |card| {
            if let Some((AttemptOutcome::TimedOut | AttemptOutcome::WorkerLost, _)) =
                card.runs.last().and_then(|run| run.end)
            {
                update_crash_mark(card, |_| Some(CrashMark::default()));
            }
        });
    }

    /// Returns whether `queue` has a job that died by a crash or timeout, and that a worker could now be asked to
    /// report. `now_ms` is the time of the replicated clock.
    pub fn has_due_crash(&self, queue: &str, now_ms: u64) -> bool {
        self.next_claimable_crash(queue, now_ms).is_some()
    }

    fn next_claimable_crash(&self, queue: &str, now_ms: u64) -> Option<(u64, Slot)> {
        let number = self.jobs.register_number(queue)?;
        Some((number, self.jobs.cards.due_crash(number, now_ms)?))
    }

    pub(in crate::apply) fn claim_crash(&mut self, queue: &str) -> PublishOutcome {
        let due_ms = if mutant::is_broken(Mutant::CrashClaimedTwice) {
            0
        } else {
            self.clock_ms + CRASH_CLAIM_MS
        };
        let claim = |mark: Option<CrashMark>| {
            let offers = mark?.offers + 1;
            (offers < CRASH_OFFERS).then_some(CrashMark { offers, due_ms })
        };
        let letter = self
            .next_claimable_crash(queue, self.clock_ms)
            .and_then(|(number, slot)| {
                self.jobs
                    .cards
                    .edit(number, slot, |card| update_crash_mark(card, claim))?
                    .letter
            });
        PublishOutcome::Work(WorkOutcome::Done(letter.unwrap_or(0)))
    }

    pub(in crate::apply) fn confirm_crash_report(&mut self, queue: &str, letter: u64) -> PublishOutcome {
        if let Some(number) = self.jobs.register_number(queue)
            && let Some(slot) = self
                .jobs
                .cards
                .first_slot_with_letter(number, letter..letter.saturating_add(1))
        {
            self.jobs.cards.edit(number, slot, |card| {
                update_crash_mark(card, |mark| mark.filter(|crash| crash.offers == 0));
            });
        }
        PublishOutcome::Work(WorkOutcome::Done(0))
    }
}
