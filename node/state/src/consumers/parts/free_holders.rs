//! Chooses, in round-robin order, the group members that receive the records of one delivery round.
//!
//! A group can have a thousand idle members and only one record to deliver. So the members are not all listed up front:
//! each is looked up when its turn comes.

use std::collections::VecDeque;

use super::holders::{Holder, Holders};

/// A round-robin queue of group members, each as `(member number, free capacity)`. The members in `next` come first,
/// then those not looked up yet, then those in `served`.
#[derive(Default)]
pub(crate) struct FreeHolders {
    next: VecDeque<(u64, u64)>,
    /// The number of ready members that are not in `next` yet. They are added on demand, beginning with the one that
    /// follows `after`. The member `left_out` is skipped.
    unseen: usize,
    after: u64,
    left_out: Option<u64>,
    served: VecDeque<(u64, u64)>,
    /// How many more records these group members can take in total.
    pub room: u64,
}

impl FreeHolders {
    pub(crate) fn from_capacities(listed: impl IntoIterator<Item = (u64, u64)>) -> Self {
        let next: VecDeque<_> = listed.into_iter().filter(|(_, capacity)| *capacity > 0).collect();
        Self {
            room: next.iter().map(|(_, capacity)| capacity).sum(),
            next,
            ..Self::default()
        }
    }

    /// Collects the group members that can take more records. Omits the member `left_out`, and any member that has not
    /// answered since its last timeout.
    pub(crate) fn from_ready_members(holders: &Holders, left_out: Option<u64>) -> Self {
        let (count, room) = holders.ready_totals();
        let member = left_out
            .and_then(|number| holders.get(number))
            .filter(|member| !member.is_silent());
        let its_room = member.map_or(0, |member| member.capacity(u64::MAX));
        Self {
            unseen: count - usize::from(its_room > 0),
            after: holders.last_served(),
            left_out,
            room: room - its_room,
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.next.is_empty() && self.unseen == 0 && self.served.is_empty()
    }

    /// Chooses the group member that gets the next job, and returns the member's number. `last`, the member that had
    /// the job before, is chosen only if no other member can take it.
    pub(crate) fn choose_holder(
        &mut self,
        holders: &Holders,
        last: Option<u64>,
        has_steps: bool,
    ) -> Option<u64> {
        let fits = |number| !has_steps || supports_steps(holders, number);
        let other = self.find(holders, |number| Some(number) != last && fits(number));
        let at = other.or_else(|| self.find(holders, fits))?;
        let (number, capacity) = self.next.remove(at)?;
        self.served.extend((capacity > 1).then(|| (number, capacity - 1)));
        self.room -= 1;
        Some(number)
    }

    pub(crate) fn has_step_capable_holder(&mut self, holders: &Holders) -> bool {
        self.find(holders, |number| supports_steps(holders, number))
            .is_some()
    }

    /// Finds the first group member that satisfies `fits`, and returns its index in `self.next`. Appends further
    /// members to `self.next` as needed.
    fn find(&mut self, holders: &Holders, fits: impl Fn(u64) -> bool) -> Option<usize> {
        let mut found = self.next.iter().position(|(number, _)| fits(*number));
        while found.is_none() {
            let taker = self.next_candidate(holders)?;
            found = fits(taker.0).then_some(self.next.len());
            self.next.push_back(taker);
        }
        found
    }

    fn next_candidate(&mut self, holders: &Holders) -> Option<(u64, u64)> {
        if self.unseen == 0 {
            return self.served.pop_front();
        }
        let (number, member) = holders
            .ready_members(self.after)
            .find(|(number, _)| Some(*number) != self.left_out)?;
        (self.after, self.unseen) = (number, self.unseen - 1);
        Some((number, member.capacity(u64::MAX)))
    }
}

fn supports_steps(holders: &Holders, number: u64) -> bool {
    holders.get(number).is_some_and(Holder::supports_steps)
}
