//! Asserts that the cards agree with their groups, and that unique names hold.

use crate::{
    State,
    delayed::Due,
    invariant::{Checked, Invariant},
    jobs::{Card, Slot},
};

impl State {
    /// Checks the cards of all queues. Skips a queue whose cards have not caught up with a deletion or a move yet.
    pub(crate) fn check_cards(&self) -> Checked {
        for number in self.jobs.open_numbers() {
            let register = self.jobs.register(number);
            if register.is_busy() || self.sweeps.is_deleting(&register.queue) || !self.has_all_records() {
                continue;
            }
            for (slot, card) in self
                .jobs
                .cards
                .within(number, Slot::Offset(0)..Slot::Delayed(u64::MAX))
            {
                if !(self.agrees_with_group(number, slot, &card) && self.respects_name(number, &card)) {
                    let standing = self.standing(number, slot, Some(&card), self.clock_ms);
                    return Invariant::JobStates.require(
                        false,
                        &[&register.queue, &format!("{slot:?} {card:?} {standing:?}")],
                    );
                }
            }
        }
        Ok(())
    }

    fn agrees_with_group(&self, number: u64, slot: Slot, card: &Card) -> bool {
        let Some((status, open)) = self.standing(number, slot, Some(card), self.clock_ms) else {
            return false;
        };
        match card.state() {
            Some(state) => status == state.into(),
            None if slot.offset().is_some() => open.is_some(),
            None => {
                let waiting = self.delayed.get(&self.jobs.register(number).queue, &card.id);
                waiting.is_some_and(|waiting| !card.is_held() || waiting.due == Due::NEVER)
            }
        }
    }

    /// A name has one job that may run, and at most one that is held behind it.
    fn respects_name(&self, number: u64, card: &Card) -> bool {
        card.claimed_name().is_none_or(|name| {
            let (held, free): (Vec<_>, Vec<_>) =
                self.claimants(number, name).partition(|(_, card)| card.is_held());
            free.len() == 1 && held.len() <= 1
        })
    }
}
