//! Checks that each job's stored state agrees with its group, and with any parent that waits for it. Also checks that
//! no two runnable jobs share a unique name.

use wiber_protocol::{job::FLOWS_FORMAT, jobs::JobState};

use crate::{
    State,
    delayed::DueTime,
    invariant::{CheckResult, Invariant},
    jobs::{Card, Child, Join, ParentPhase, Slot, StepStage},
};

impl State {
    /// Checks the stored state of each job in every queue. Skips a queue that is still updating its jobs after a
    /// deletion of records or a change of its group's offset.
    pub(crate) fn check_cards(&self) -> CheckResult {
        for number in self.jobs.live_register_numbers() {
            let register = self.jobs.register(number);
            if register.has_cleanup_left()
                || self.sweeps.is_deleting(&register.queue)
                || !self.has_all_records()
            {
                continue;
            }
            for (slot, card) in self
                .jobs
                .cards
                .cards_in_range(number, Slot::Offset(0)..Slot::Delayed(u64::MAX))
            {
                if !(self.agrees_with_group(number, slot, &card)
                    && self.respects_unique_name(number, &card)
                    && self.is_sleep_consistent(number, slot, &card))
                {
                    let standing = self.job_status_and_listing(number, slot, Some(&card), self.clock_ms);
                    return Invariant::JobStates.require(
                        false,
                        &[&register.queue, &format!("{slot:?} {card:?} {standing:?}")],
                    );
                }
            }
        }
        let wrong = self
            .jobs
            .joins
            .iter()
            .find(|(id, join)| !self.agrees_with_cards(*id, join));
        Invariant::JobStates.require(wrong.is_none(), &[&format!("{wrong:?}")])
    }

    /// Checks that a sleeping job waits for something that can still happen. For a child job whose state is kept for
    /// its parent, also checks that the parent's `join` still exists.
    fn is_sleep_consistent(&self, number: u64, slot: Slot, card: &Card) -> bool {
        let sleeps = slot
            .offset()
            .and_then(|offset| self.open_job(number, offset, self.clock_ms))
            .is_some_and(|job| job.sleeping);
        let has_cause = match card.steps.iter().find(|step| step.sleeps).map(|step| step.stage) {
            Some(StepStage::Join { id }) => self
                .jobs
                .joins
                .get(id)
                .is_some_and(|join| join.counts.open > 0 || join.task.is_some()),
            stage => matches!(stage, Some(StepStage::Waiting { .. })),
        };
        (!sleeps || has_cause)
            && card
                .parent
                .is_none_or(|link| !link.is_kept || self.jobs.joins.get(link.join).is_some())
    }

    fn agrees_with_cards(&self, id: u64, join: &Join) -> bool {
        let parent = self.jobs.cards.get(join.parent.0, Slot::Offset(join.parent.1));
        let phase = match parent
            .filter(|card| card.steps.iter().any(|step| step.join() == Some(id)))
            .map(|card| card.state())
        {
            None => ParentPhase::Removed,
            Some(None | Some(JobState::Dead)) => ParentPhase::Open,
            Some(_) => ParentPhase::Ended,
        };
        let agrees = |(position, child): (u64, Child)| match self.jobs.card_of_child(id, (position, child)) {
            None => child.end.is_some() || self.jobs.first_busy_register().is_some(),
            Some(card) => {
                (join.is_final()
                    || join.task.is_some_and(|task| task.next <= position)
                    || card.state() == child.end)
                    && (join.task.is_some()
                        || card
                            .parent
                            .is_some_and(|link| link.is_kept == join.keeps_children()))
            }
        };
        join.phase == phase
            && (!join.outcome.is_blamed || (join.is_listed && !join.is_detached))
            && (phase != ParentPhase::Removed || join.task.is_some())
            && self.jobs.joins.children(id, 0).all(agrees)
    }

    fn agrees_with_group(&self, number: u64, slot: Slot, card: &Card) -> bool {
        let Some((status, open)) = self.job_status_and_listing(number, slot, Some(card), self.clock_ms)
        else {
            return false;
        };
        match card.state() {
            Some(state) => status == state.into(),
            None if slot.offset().is_some() => open.is_some(),
            None => {
                let waiting = self.delayed.get(&self.jobs.register(number).queue, &card.id);
                waiting.is_some_and(|waiting| !card.is_held() || waiting.due == DueTime::NEVER)
            }
        }
    }

    /// Checks that a unique name has one runnable job, and at most one more job on hold behind it. Several jobs may be
    /// runnable only if they all have the same key (see `is_name_taken`).
    fn respects_unique_name(&self, number: u64, card: &Card) -> bool {
        card.claimed_name().is_none_or(|name| {
            let (held, free): (Vec<_>, Vec<_>) = self
                .unique_name_holders(number, name)
                .partition(|(_, card)| card.is_held());
            let register = self.jobs.register(number);
            let stored = free
                .iter()
                .map(|(slot, _)| slot.offset())
                .filter(|offset| offset.is_none_or(|offset| self.is_stored(&register.queue, offset)));
            let keys: Vec<_> = stored
                .map(|offset| self.key_of_job(register, offset?, || None))
                .collect();
            let may_share =
                self.format.at_least(FLOWS_FORMAT) && keys.iter().all(|key| key.is_some() && *key == keys[0]);
            (free.len() == 1 || (free.len() > 1 && may_share)) && held.len() <= 1
        })
    }
}
