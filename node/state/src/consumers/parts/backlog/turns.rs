//! Indexes the lanes (sub-queues), so that choosing the next one needs no scan. The rules are in `rotation.rs`.
//!
//! A lane's *turn* is its place in the delivery order, as a virtual time. Its *share* is how many running jobs its
//! weight entitles it to.

use super::lane::{Lane, ROUND_LENGTH, RotationKeys, stride};
use crate::{
    consumers::job::LaneId,
    mutant::{self, Mutant},
    paged::PagedSet,
};

type LaneOrder = PagedSet<((u64, u64), LaneId)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LaneRotation {
    /// The virtual time of the last delivery.
    pub time: u64,
    /// The number of turns assigned so far. A turn is a lane's position in the delivery order. When two turns have the
    /// same virtual time, this counter breaks the tie.
    pub count: u64,

    /// Whether the state tracks which worker (a member or a pull request) holds each delivered job. True for a consumer
    /// group, false for a NATS consumer.
    pub has_holders: bool,
    /// The lanes that are able to start a job and are within their fair share of running jobs, in delivery order.
    pub next: LaneOrder,
    /// The lanes that are able to start a job but already run more than their fair share. Sorted by `running jobs /
    /// weight`.
    pub above_share: LaneOrder,
    /// The lanes in `next` or `above_share` that have a due retry, sorted by their next turn.
    with_due: LaneOrder,
    /// The total weight of the lanes in `next` and `above_share`. `running` is the total of their running jobs.
    weights: u64,
    running: u64,
    /// The lanes that are able to start a job but have no running job, sorted by [`Lane::starves_since`].
    pub starving: PagedSet<(u64, LaneId)>,
    /// The lanes that must not start a job for now, because of a rate limit or because a worker has deferred them.
    /// Sorted by when the block ends.
    held: PagedSet<(u64, LaneId)>,
    /// The lanes that have no job, but must be remembered until a deferral or a rate limit's window ends. Sorted by
    /// that end.
    fading: PagedSet<(u64, LaneId)>,
    /// The number of lanes with retrying jobs.
    pub retrying: u64,
}

impl LaneRotation {
    /// Returns a lane's new place in the delivery order, at the virtual time `time`. It sorts after all existing places
    /// with the same time.
    pub(super) fn new_turn_at(&mut self, time: u64) -> (u64, u64) {
        self.count += 1;
        (time, self.count)
    }

    /// Returns the number of running jobs that count towards a lane's fair share. In a group, a job does not count
    /// while its worker is disconnected from its node.
    fn running_count(&self, lane: &Lane) -> u32 {
        if self.has_holders { lane.held } else { lane.running }
    }

    /// Schedules a new lane's first turn after those of all waiting lanes. Otherwise a lane could jump the line by
    /// being removed after its turn and created again.
    pub(super) fn schedule_new_lane(&self, lane: &mut Lane) {
        let rounds = if mutant::is_broken(Mutant::NewLaneWaitsRounds) {
            3
        } else {
            1
        };
        (lane.turn.0, lane.last_turn) = (self.time + rounds * ROUND_LENGTH, self.count + 1);
    }

    /// Updates the place of a lane (sub-queue) in the delivery order, after the lane has changed.
    ///
    /// A lane that was unable to start jobs can catch up on the turns that it missed, but on at most one round of them.
    pub(super) fn update_lane(&mut self, id: LaneId, lane: &mut Lane) {
        if lane.has_job() && lane.may_start_job() {
            if lane.spot.turn.is_none() {
                let earliest = (self.time + stride(lane.settings.weight)).saturating_sub(ROUND_LENGTH);
                (lane.turn, lane.is_above_share) = (self.new_turn_at(lane.turn.0.max(earliest)), false);
            }
            if self.running_count(lane) == 0 && lane.spot.starves_since.is_none() {
                lane.starves_since = self.new_turn_at(0).1;
            }
        }
        self.reindex_lane(id, lane);
    }

    pub(super) fn reindex_lane(&mut self, id: LaneId, lane: &mut Lane) {
        let (old, new) = (
            &lane.spot,
            RotationKeys::from_lane(lane, self.running_count(lane)),
        );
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

    /// Returns whether a lane runs fewer jobs than its fair share. The running jobs, plus the one about to start, are
    /// shared among the lanes by weight.
    pub(super) fn is_within_share(&self, spot: RotationKeys) -> bool {
        u64::from(spot.running) * self.weights < u64::from(spot.weight) * (self.running + 1)
    }

    /// Returns the lanes that are able to start a job, roughly in the order of their turns. With `only_due`, returns
    /// only lanes with a due retry.
    pub(super) fn ready_lanes(&self, only_due: bool) -> impl Iterator<Item = LaneId> {
        let others = self
            .above_share
            .iter()
            .take(if only_due { 0 } else { usize::MAX });
        let first = if only_due { &self.with_due } else { &self.next };
        first.iter().chain(others).map(|(_, id)| *id)
    }

    /// Returns the lanes that a worker has deferred or that wait for their rate limit, even those without jobs.
    pub(super) fn blocked_lanes(&self) -> impl Iterator<Item = LaneId> {
        self.held.iter().chain(self.fading.iter()).map(|(_, id)| *id)
    }

    /// Returns the `[earliest, latest]` time at which a blocked lane in `held` is unblocked.
    pub(super) fn unblock_times_ms(&self) -> [Option<u64>; 2] {
        [self.held.first(), self.held.last()].map(|held| Some(held?.0))
    }

    /// Returns a lane that was waiting because of a deferral or its rate limit, and whose wait has ended by `now_ms`.
    pub(super) fn lane_unblocked_by(&self, now_ms: u64) -> Option<LaneId> {
        let mut firsts = self.held.first().into_iter().chain(self.fading.first());
        firsts.find(|(ms, _)| *ms <= now_ms).map(|(_, id)| *id)
    }
}
