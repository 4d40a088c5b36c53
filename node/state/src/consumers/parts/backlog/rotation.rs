//! Chooses the lane that delivers next, so that a busy lane cannot crowd out the others.
//!
//! Each lane that is able to start a job has a *turn*, a time on a virtual clock. The lane with the earliest turn
//! delivers next. Its turn then moves later by `round length / lane weight`, so a lane with a higher weight delivers
//! more often. This is self-clocked fair queueing (Golestani, 1994).
//!
//! Turns alone are not enough: a lane with slow jobs would still end up occupying most workers. So a lane is skipped
//! while it already runs its fair share of all running jobs. The lane catches up on the missed rounds later, without
//! exceeding that share.
//!
//! A lane *starves* if it could start a job and has none running. A starving lane is served before any other lane with
//! weight `n` has delivered more than `n` times. This rule overrides the turns and the shares.

use super::{
    lane::{ROUND_LENGTH, stride},
    lanes::Lanes,
};
use crate::{
    consumers::job::LaneId,
    mutant::{self, Mutant},
};

const MAX_CATCH_UP_ROUNDS: u64 = 1_024;
/// When a worker accepts only new jobs and no retries, at most this many lanes are searched for a new job.
const MOST_VISITS: usize = 64;

impl Lanes {
    /// Returns the lane that delivers next. `takes_due` says whether the receiver accepts retries, and `takes_new`
    /// whether it accepts new jobs.
    pub(super) fn choose_next_lane(&mut self, takes_due: bool, takes_new: bool) -> Option<LaneId> {
        self.flush();
        match (takes_due, takes_new) {
            (true, true) => {}
            (false, false) => return None,
            (true, false) => return self.turns.ready_lanes(true).next(),
            (false, true) => {
                return self
                    .turns
                    .ready_lanes(false)
                    .take(MOST_VISITS)
                    .find(|id| self.get(*id).has_new_job());
            }
        }
        loop {
            let (time, next) = (self.turns.time, self.turns.next.first().map(|(_, id)| *id));
            if let Some(&(_, id)) = self.turns.above_share.first()
                && (next.is_none() || self.turns.is_within_share(self.get(id).spot))
            {
                let lane = self.edit(id);
                lane.turn.0 = lane
                    .turn
                    .0
                    .max(time.saturating_sub(MAX_CATCH_UP_ROUNDS * ROUND_LENGTH));
                lane.is_above_share = false;
            } else {
                let (id, turns) = (next?, &self.turns);
                let lane = self.get(id);
                if !turns.is_within_share(lane.spot) && turns.next.len() > 1 {
                    self.edit(id).is_above_share = true;
                } else {
                    let is_overdue = |(since, _): &&(u64, LaneId)| {
                        *since < lane.first_turn_of_round() && !mutant::is_broken(Mutant::NewLaneWaitsRounds)
                    };
                    return Some(
                        turns
                            .starving
                            .first()
                            .filter(is_overdue)
                            .map_or(id, |(_, overdue)| *overdue),
                    );
                }
            }
            self.flush();
        }
    }

    /// Records that the lane `id` has delivered a job, and schedules its next turn. The higher its weight, the sooner
    /// that turn comes.
    pub(super) fn advance_lane_turn(&mut self, id: LaneId) {
        let (time, weight) = (self.get(id).turn.0, self.get(id).settings.weight);
        // Advance the scheduler's virtual clock to this lane's turn. If the lane was served out of order, stop at the
        // earliest turn that is still waiting.
        let first = self
            .turns
            .next
            .first()
            .map_or(time, |((first, _), _)| time.min(*first));
        self.turns.time = self.turns.time.max(first);
        let (turn, lane) = (self.turns.new_turn_at(time + stride(weight)), self.edit(id));
        lane.turn = turn;
        let previous = std::mem::replace(&mut lane.last_turn, turn.1);
        if weight > 1 {
            lane.earlier_turns.push_back(previous);
        }
        while lane.earlier_turns.len() as u64 >= weight {
            lane.earlier_turns.pop_front();
        }
    }
}
