//! Chooses the lane that delivers next.
//!
//! Each lane that may start a job has a *turn* on a virtual clock. A delivery moves it on by a round divided by the lane's weight,
//! and the earliest turn is next: self-clocked fair queueing (Golestani, 1994). That shares the deliveries, so a lane with slow
//! jobs would collect the workers. Therefore a lane is passed over while it runs its share of the jobs. It makes up for missed
//! rounds later, within that share. One rule goes before all that: while a lane *starves*, which is to wait with nothing running, no other one gets
//! more turns than its weight.

use super::{Lane, LaneId, Lanes};
use crate::{
    mutant::{self, Mutant},
    paged::PagedSet,
};

/// A round of the virtual clock. All weights up to 16 divide it.
const ROUND: u64 = 720_720;
const ROUNDS_TO_MAKE_UP: u64 = 1_024;
/// A worker that may have no redelivery looks at this many lanes.
const MOST_VISITS: usize = 64;

type Order = PagedSet<((u64, u64), LaneId)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Turns {
    /// The virtual time of the last delivery.
    pub time: u64,
    /// The number of turns that were given. It orders those of the same time.
    pub count: u64,

    /// A NATS consumer has none.
    pub has_holders: bool,
    /// The lanes that may start a job and are within their shares, by their turns.
    next: Order,
    /// The others that may start a job, by their running jobs for each weight.
    above_share: Order,
    /// Those of both that have a due retry, by their turns.
    with_due: Order,
    /// Sums over both: the weights, and the running jobs.
    weights: u64,
    running: u64,
    /// Those of both that run no job, by [`Lane::starves_since`].
    starving: PagedSet<(u64, LaneId)>,
    /// The lanes whose jobs wait for a time.
    held: PagedSet<(u64, LaneId)>,
    /// The lanes without a job that remember something until a time.
    fading: PagedSet<(u64, LaneId)>,
    /// The number of lanes with retrying jobs.
    pub retrying: u64,
}

/// What [`Turns`] knows about a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Spot {
    /// The turn and the following five fields are set only if the lane may start a job.
    turn: Option<(u64, u64)>,
    weight: u32,
    running: u32,
    is_above_share: bool,
    has_due: bool,
    starves_since: Option<u64>,
    has_retries: bool,
    held_ms: Option<u64>,
    pub fades_ms: Option<u64>,
}

fn stride(weight: u64) -> u64 {
    ROUND.div_ceil(weight)
}

impl Spot {
    #[inline]
    fn of(lane: &Lane, running: u32) -> Self {
        let (has_job, held_ms) = (lane.has_job(), Some(lane.held_until_ms()).filter(|ms| *ms > 0));
        let window_ms = || lane.window.end_ms(lane.settings.rate).filter(|_| lane.is_empty());
        let waiting = Self {
            has_retries: lane.retrying > 0,
            held_ms: held_ms.filter(|_| has_job),
            fades_ms: held_ms.or_else(window_ms).filter(|_| !has_job),
            ..Self::default()
        };
        if !(has_job && lane.is_open()) {
            return waiting;
        }
        Self {
            turn: Some(lane.turn),
            weight: lane.settings.weight.try_into().unwrap_or(u32::MAX),
            running,
            is_above_share: lane.is_above_share,
            starves_since: (running == 0).then_some(lane.starves_since),
            has_due: !lane.due.is_empty(),
            ..waiting
        }
    }

    fn rank_in_next(&self) -> Option<(u64, u64)> {
        self.turn.filter(|_| !self.is_above_share)
    }

    fn rank_above_share(&self) -> Option<(u64, u64)> {
        let (_, count) = self.turn.filter(|_| self.is_above_share)?;
        Some((u64::from(self.running) * stride(self.weight.into()), count))
    }

    fn rank_with_due(&self) -> Option<(u64, u64)> {
        self.turn.filter(|_| self.has_due)
    }
}

impl Turns {
    /// Returns a turn at this virtual time, behind all others of that time.
    fn at(&mut self, time: u64) -> (u64, u64) {
        self.count += 1;
        (time, self.count)
    }

    /// Returns the jobs that count for a lane's share. One whose worker has lost its node takes no member's place.
    fn running_of(&self, lane: &Lane) -> u32 {
        if self.has_holders { lane.held } else { lane.running }
    }

    /// Gives a new lane a turn behind all that wait. It may have had turns under the same name.
    pub(super) fn admit(&self, lane: &mut Lane) {
        let rounds = if mutant::is_broken(Mutant::NewLaneWaitsRounds) {
            3
        } else {
            1
        };
        (lane.turn.0, lane.last_turn) = (self.time + rounds * ROUND, self.count + 1);
    }

    /// Moves a changed lane to its spot. One that could not start a job before keeps what is left of its turns of this round.
    pub(super) fn follow(&mut self, id: LaneId, lane: &mut Lane) {
        if lane.has_job() && lane.is_open() {
            if lane.spot.turn.is_none() {
                let earliest = (self.time + stride(lane.settings.weight)).saturating_sub(ROUND);
                (lane.turn, lane.is_above_share) = (self.at(lane.turn.0.max(earliest)), false);
            }
            if self.running_of(lane) == 0 && lane.spot.starves_since.is_none() {
                lane.starves_since = self.at(0).1;
            }
        }
        self.index(id, lane);
    }

    pub(super) fn index(&mut self, id: LaneId, lane: &mut Lane) {
        let (old, new) = (&lane.spot, Spot::of(lane, self.running_of(lane)));
        self.next.reindex(id, old.rank_in_next(), new.rank_in_next());
        self.above_share
            .reindex(id, old.rank_above_share(), new.rank_above_share());
        self.with_due
            .reindex(id, old.rank_with_due(), new.rank_with_due());
        self.starving.reindex(id, old.starves_since, new.starves_since);
        self.held.reindex(id, old.held_ms, new.held_ms);
        self.fading.reindex(id, old.fades_ms, new.fades_ms);
        self.weights = self.weights + u64::from(new.weight) - u64::from(old.weight);
        self.running = self.running + u64::from(new.running) - u64::from(old.running);
        self.retrying = self.retrying + u64::from(new.has_retries) - u64::from(old.has_retries);
        lane.spot = new;
    }

    /// Returns whether a lane runs less than its share, if one more job starts.
    fn is_within_share(&self, spot: Spot) -> bool {
        u64::from(spot.running) * self.weights < u64::from(spot.weight) * (self.running + 1)
    }

    /// Returns the lanes that may start a job, in about the order of their turns. With `only_due`, a retry.
    pub(super) fn ready(&self, only_due: bool) -> impl Iterator<Item = LaneId> {
        let others = self
            .above_share
            .iter()
            .take(if only_due { 0 } else { usize::MAX });
        let first = if only_due { &self.with_due } else { &self.next };
        first.iter().chain(others).map(|(_, id)| *id)
    }

    /// Returns the lanes that wait or fade.
    pub(super) fn held(&self) -> impl Iterator<Item = LaneId> {
        self.held.iter().chain(self.fading.iter()).map(|(_, id)| *id)
    }

    /// Returns the first and the last time for which the jobs of a lane wait.
    pub(super) fn held_ms(&self) -> [Option<u64>; 2] {
        [self.held.first(), self.held.last()].map(|held| Some(held?.0))
    }

    /// Returns a lane whose time has come.
    pub(super) fn due_by(&self, now_ms: u64) -> Option<LaneId> {
        let mut firsts = self.held.first().into_iter().chain(self.fading.first());
        firsts.find(|(ms, _)| *ms <= now_ms).map(|(_, id)| *id)
    }
}

impl Lanes {
    /// Returns the lane whose turn it is, among those that have a due retry or a new job, as wanted.
    pub(super) fn choose(&mut self, takes_due: bool, takes_new: bool) -> Option<LaneId> {
        self.flush();
        match (takes_due, takes_new) {
            (true, true) => {}
            (false, false) => return None,
            (true, false) => return self.turns.ready(true).next(),
            (false, true) => {
                return self
                    .turns
                    .ready(false)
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
                lane.turn.0 = lane.turn.0.max(time.saturating_sub(ROUNDS_TO_MAKE_UP * ROUND));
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

    /// Notes that a lane has had its turn.
    pub(super) fn pass_turn(&mut self, id: LaneId) {
        let (time, weight) = (self.get(id).turn.0, self.get(id).settings.weight);
        // A lane that goes ahead of its turn does not move the clock past others.
        let first = self
            .turns
            .next
            .first()
            .map_or(time, |((first, _), _)| time.min(*first));
        self.turns.time = self.turns.time.max(first);
        let (turn, lane) = (self.turns.at(time + stride(weight)), self.edit(id));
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

impl Lane {
    /// Returns the number of the oldest turn among as many as the lane's weight, or 0 if it has had fewer.
    fn first_turn_of_round(&self) -> u64 {
        match usize::try_from(self.settings.weight - 1).unwrap_or(usize::MAX) {
            0 => self.last_turn,
            earlier => self
                .earlier_turns
                .len()
                .checked_sub(earlier)
                .map_or(0, |at| self.earlier_turns[at]),
        }
    }
}
