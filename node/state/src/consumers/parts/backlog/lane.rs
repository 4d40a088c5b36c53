//! The state of one lane (a subdivision of a queue): where its undelivered jobs begin, how many of its jobs run, and
//! its limits. The lanes of a queue take turns to deliver, in an order that `rotation.rs` describes.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use wiber_protocol::settings::LanePolicy;

use super::{ahead::ReadAhead, cursors::Cursors, window::Window};
use crate::mutant::{self, Mutant};

/// The length of one round, in virtual time. In each round, a lane (sub-queue) gets `weight` turns to deliver a job.
/// The length is divisible by every weight from 1 to 16, so that the turns divide it evenly.
pub(super) const ROUND_LENGTH: u64 = 720_720;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lane {
    pub name: Arc<str>,
    pub backlog: Cursors,
    /// Whether some jobs might not have a lane yet, because the maximum number of lanes is reached. Set only on the
    /// overflow lane (`REST_LANE`).
    pub has_rest: bool,
    /// For each key that has been unlocked, the offset of its next job. Some offsets may be outdated.
    pub free_keys: BTreeSet<u64>,
    pub window: Window,
    /// When the lane's deferral ends. `opens_ms` is when the lane's rate limit allows the next job.
    /// `Lanes::reopen_due_lanes` resets either field to 0 once its time has passed.
    pub deferred_until_ms: u64,
    pub opens_ms: u64,
    /// The lane's position in the delivery order: `(virtual time, tie-breaker)`. The lane with the lowest value
    /// delivers next. See `rotation.rs`.
    pub turn: (u64, u64),
    pub is_above_share: bool,
    /// The lane's recent history. The values come from the counter `LaneRotation::count`, not from a clock.
    ///
    /// `starves_since` is when the lane began to wait without a running job. `last_turn` is when it last delivered a
    /// job. `earlier_turns` lists up to `weight - 1` deliveries before that.
    pub starves_since: u64,
    pub last_turn: u64,
    pub earlier_turns: VecDeque<u64>,

    // The fields from here on are not saved. They are derived from the fields above, the pending records and the settings.
    pub settings: Arc<LanePolicy>,
    /// The priority and the offset of each pending record that is due, the highest priority first.
    pub due: BTreeSet<(Reverse<i8>, u64)>,
    /// The number of the lane's pending jobs. The following fields count subsets of them. `running` counts those that
    /// could be running on a worker. Of these, `held` counts those that are still assigned to a group member or a pull
    /// request.
    pub pending: u32,
    pub waiting: u32,
    pub running: u32,
    pub held: u32,
    pub retrying: u32,
    /// The number of sleeping jobs. They are not counted in `retrying`, so they do not count towards the lane's limit
    /// on retrying jobs.
    pub sleeping: u32,
    pub spot: RotationKeys,
    pub ahead: ReadAhead,
}

impl Lane {
    pub(super) fn has_new_job(&self) -> bool {
        self.backlog.jobs() > 0 || self.has_rest || !self.free_keys.is_empty()
    }

    /// Returns whether the lane's counts show a job to start, ignoring the lane's limits. The counts can be stale, so a
    /// search can still find no job.
    pub(super) fn has_job(&self) -> bool {
        self.has_new_job() || !self.due.is_empty()
    }

    /// Returns the offset of the oldest due job whose priority is in `priorities`.
    pub(super) fn first_due(&self, priorities: &[i8]) -> Option<u64> {
        let first = |priority: &i8| {
            self.due
                .range((Reverse(*priority), 0)..=(Reverse(*priority), u64::MAX))
                .next()
        };
        priorities
            .iter()
            .filter_map(first)
            .map(|(_, offset)| *offset)
            .min()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_new_job() && self.pending == 0
    }

    pub(super) fn blocked_until_ms(&self) -> u64 {
        self.deferred_until_ms.max(self.opens_ms)
    }

    /// Returns how many more jobs the lane's `max_running` allows to start.
    pub(super) fn free_running_slots(&self) -> u64 {
        let most = self
            .settings
            .max_running
            .filter(|_| !mutant::is_broken(Mutant::LaneRunsTooMany));
        most.unwrap_or(u64::MAX).saturating_sub(self.running.into())
    }

    /// Returns whether the lane's own limits let a job start.
    pub(super) fn may_start_job(&self) -> bool {
        !self.settings.paused && self.free_running_slots() > 0 && self.blocked_until_ms() == 0
    }

    /// Returns the turn number of this lane's n-th most recent delivery, where n is the lane's `weight`. Returns 0 if
    /// the lane has had fewer than n deliveries.
    pub(super) fn first_turn_of_round(&self) -> u64 {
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

/// The values under which `LaneRotation` currently indexes a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RotationKeys {
    /// The lane's place in the order in which lanes deliver.
    ///
    /// This field and those down to `starves_since` are set only while the lane can start a job.
    pub turn: Option<(u64, u64)>,
    pub weight: u32,
    pub running: u32,
    pub is_above_share: bool,
    pub has_due: bool,
    pub starves_since: Option<u64>,
    pub has_retries: bool,
    pub held_ms: Option<u64>,
    pub fades_ms: Option<u64>,
}

pub(super) fn stride(weight: u64) -> u64 {
    ROUND_LENGTH.div_ceil(weight)
}

impl RotationKeys {
    #[inline]
    pub(super) fn from_lane(lane: &Lane, running: u32) -> Self {
        let (has_job, held_ms) = (lane.has_job(), Some(lane.blocked_until_ms()).filter(|ms| *ms > 0));
        let window_ms = || lane.window.end_ms(lane.settings.rate).filter(|_| lane.is_empty());
        let waiting = Self {
            has_retries: lane.retrying > 0,
            held_ms: held_ms.filter(|_| has_job),
            fades_ms: held_ms.or_else(window_ms).filter(|_| !has_job),
            ..Self::default()
        };
        if !(has_job && lane.may_start_job()) {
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

    pub(super) fn rank_in_next(&self) -> Option<(u64, u64)> {
        self.turn.filter(|_| !self.is_above_share)
    }

    pub(super) fn rank_above_share(&self) -> Option<(u64, u64)> {
        let (_, count) = self.turn.filter(|_| self.is_above_share)?;
        Some((u64::from(self.running) * stride(self.weight.into()), count))
    }

    pub(super) fn rank_with_due(&self) -> Option<(u64, u64)> {
        self.turn.filter(|_| self.has_due)
    }
}
