//! Lanes, and the limits of a group. A consumer without these settings has none of this. All of it needs log format 4.
//!
//! The consumer's search does not deliver. It runs to the end of the topic, and only tells each lane where its jobs begin
//! (`sorting.rs`). The topic's index has the further ones, so a lane's size does not depend on its backlog. `turns.rs` chooses
//! the next lane, and `choice.rs` its job. A group that has only limits is one lane.

mod ahead;
mod choice;
mod counting;
mod form;
mod listing;
mod sorting;
mod turns;
mod window;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use hashbrown::HashMap;
use wiber_protocol::{
    jobs::JobState,
    lanes::{MAX_LANES, NO_KEY_LANE, REST_LANE, lane_of},
    settings::{GroupPolicy, LanePolicy},
};

pub(super) use self::choice::Next;
use self::{
    ahead::Ahead,
    sorting::Sorting,
    turns::{Spot, Turns},
    window::Window,
};
use super::pending::{Pending, Place};
use crate::{
    Invariant,
    mutant::{self, Mutant},
};

/// The place of a lane in [`Lanes::all`]. A new lane gets the lowest free one. The lane [`NO_KEY_LANE`] has 0, and always exists.
pub(super) type LaneId = u32;

/// The lanes with settings of their own.
pub(super) type Special = BTreeMap<Arc<str>, LanePolicy>;

fn most_lanes() -> usize {
    if cfg!(test) { 12 } else { MAX_LANES }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lanes {
    /// The number of a key's parts that name its lane.
    parts: u64,
    all: Vec<Option<Lane>>,
    sorting: Sorting,
    turns: Turns,
    /// The deliveries of the whole group.
    window: Window,

    // The rest follows from the fields above, the pending records and the settings.
    ids: HashMap<Arc<str>, LaneId>,
    free: BTreeSet<LaneId>,
    /// The settings in effect for most lanes, and for the others.
    usual: Arc<LanePolicy>,
    special: BTreeMap<Arc<str>, Arc<LanePolicy>>,
    /// The sum of [`Lane::backlog`].
    backlog: u64,
    /// The lanes that the current change has touched. [`Self::flush`] moves them to their spots.
    changed: Vec<LaneId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lane {
    name: Arc<str>,
    /// The lane's jobs from this offset up to the search have had no delivery. It means nothing without a backlog.
    from: u64,
    /// Their number. After a deletion it is too high for a while, but never too low.
    backlog: u64,
    /// Whether this is [`REST_LANE`], and the search stands at a job for which no lane is free.
    has_rest: bool,
    /// The next offsets of the free keys that have passed records. Some may be outdated.
    free_keys: BTreeSet<u64>,
    window: Window,
    /// The times at which its deferral ends, and at which its rate allows the next job. Each stays until [`Lanes::release`].
    deferred_until_ms: u64,
    opens_ms: u64,
    /// See [`Turns`].
    turn: (u64, u64),
    is_above_share: bool,
    /// By [`Turns::count`]: since when it runs no job, its last turn, and those before it as far as its weight reaches.
    starves_since: u64,
    last_turn: u64,
    earlier_turns: VecDeque<u64>,

    // The rest follows from the fields above, the pending records and the settings.
    settings: Arc<LanePolicy>,
    /// The pending records in [`Place::Due`].
    due: BTreeSet<u64>,
    /// The numbers of all pending records, and of those that are waiting, at a worker, with a holder and retrying.
    pending: u32,
    waiting: u32,
    running: u32,
    held: u32,
    retrying: u32,
    spot: Spot,
    ahead: Ahead,
}

impl Lane {
    fn has_new_job(&self) -> bool {
        self.backlog > 0 || self.has_rest || !self.free_keys.is_empty()
    }

    /// Returns whether a job may start unless a limit forbids it. Only a search can tell for certain.
    fn has_job(&self) -> bool {
        self.has_new_job() || !self.due.is_empty()
    }

    fn is_empty(&self) -> bool {
        !self.has_new_job() && self.pending == 0
    }

    fn held_until_ms(&self) -> u64 {
        self.deferred_until_ms.max(self.opens_ms)
    }

    /// Returns how many more jobs may run at once.
    fn places(&self) -> u64 {
        let most = self
            .settings
            .max_running
            .filter(|_| !mutant::is_broken(Mutant::LaneRunsTooMany));
        most.unwrap_or(u64::MAX).saturating_sub(self.running.into())
    }

    /// Returns whether the lane's own limits let a job start.
    fn is_open(&self) -> bool {
        !self.settings.paused && self.places() > 0 && self.held_until_ms() == 0
    }
}

impl Lanes {
    /// Returns whether these settings need lanes.
    fn are_needed(settings: &GroupPolicy) -> bool {
        settings.lanes > 0 || settings.max_running.is_some() || settings.rate.is_some()
    }

    pub(super) fn parts(&self) -> u64 {
        self.parts
    }

    /// Returns `None` if the consumer has only limits.
    pub(super) fn name_of(&self, id: LaneId) -> Option<Arc<str>> {
        (self.parts > 0).then(|| self.get(id).name.clone())
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    fn iter(&self) -> impl Iterator<Item = (LaneId, &Lane)> {
        (0..)
            .zip(&self.all)
            .filter_map(|(id, lane)| Some((id, lane.as_ref()?)))
    }

    fn get(&self, id: LaneId) -> &Lane {
        self.all[id as usize]
            .as_ref()
            .expect("a lane exists while anything names it")
    }

    /// Every change of a lane goes through this function.
    fn edit(&mut self, id: LaneId) -> &mut Lane {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
        self.all[id as usize]
            .as_mut()
            .expect("a lane exists while anything names it")
    }

    fn edit_all(&mut self, change: impl Fn(&mut Lane)) {
        for (id, lane) in (0..).zip(&mut self.all) {
            if let Some(lane) = lane {
                change(lane);
                self.changed.push(id);
            }
        }
    }

    fn find(&self, name: &str) -> Option<LaneId> {
        self.ids.get(name).copied()
    }

    /// Returns the lane of a key, and adds it if there is room.
    fn open(&mut self, key: Option<&str>) -> Option<LaneId> {
        let name = lane_of(key, self.parts);
        let has_room = || self.len() <= most_lanes() || self.special.contains_key(name);
        match self.find(name) {
            None if has_room() => Some(self.add(name)),
            known => known,
        }
    }

    fn open_rest(&mut self) -> LaneId {
        self.find(REST_LANE).unwrap_or_else(|| self.add(REST_LANE))
    }

    /// Returns the lane in which a job with this key counts.
    pub(super) fn place(&mut self, key: Option<&str>) -> LaneId {
        self.open(key).unwrap_or_else(|| self.open_rest())
    }

    fn add(&mut self, name: &str) -> LaneId {
        let id = self.free.pop_first().unwrap_or_else(|| {
            self.all.push(None);
            LaneId::try_from(self.all.len() - 1).expect("the number of lanes has a limit")
        });
        let mut lane = Lane {
            name: name.into(),
            settings: self.settings_of(name),
            ..Lane::default()
        };
        if lane.settings.weight == 1 {
            self.turns.admit(&mut lane);
        }
        self.ids.insert(lane.name.clone(), id);
        self.all[id as usize] = Some(lane);
        self.changed.push(id);
        id
    }

    fn remove(&mut self, id: LaneId) {
        if let Some(lane) = self.all[id as usize].take() {
            self.ids.remove(&lane.name);
            self.free.insert(id);
        }
        while self.all.pop_if(|lane| lane.is_none()).is_some() {
            self.free.pop_last();
        }
        if self.ids.capacity() > 8 * self.ids.len().max(16) {
            self.ids.shrink_to(2 * self.ids.len());
        }
        if self.all.capacity() > 8 * self.all.len().max(16) {
            self.all.shrink_to(2 * self.all.len());
        }
    }

    /// Moves the changed lanes to their spots, and forgets those of which nothing is left.
    pub(super) fn flush(&mut self) {
        for at in 0..self.changed.len() {
            let id = self.changed[at];
            if let Some(lane) = self.all.get_mut(id as usize).and_then(Option::as_mut) {
                self.turns.follow(id, lane);
                // A heavy lane keeps its turns.
                if id > 0 && lane.is_empty() && lane.spot.fades_ms.is_none() && lane.settings.weight == 1 {
                    self.remove(id);
                }
            }
        }
        self.changed.clear();
        self.changed.shrink_to(64);
    }

    /// Counts a pending record in its lane, or takes it out.
    pub(super) fn count(&mut self, offset: u64, pending: &Pending, adds: bool) {
        let (lane, state) = (self.edit(pending.lane), pending.state());
        for (sum, counts) in [
            (&mut lane.pending, true),
            (
                &mut lane.waiting,
                state == JobState::Waiting && (adds || !mutant::breaks(Invariant::Lanes)),
            ),
            (&mut lane.running, pending.is_at_worker()),
            (
                &mut lane.held,
                state == JobState::Running && pending.place == Place::Held,
            ),
            (&mut lane.retrying, state == JobState::Retrying),
        ] {
            *sum = if adds {
                *sum + u32::from(counts)
            } else {
                *sum - u32::from(counts)
            };
        }
        match (pending.place, adds) {
            (Place::Due, true) => _ = lane.due.insert(offset),
            (Place::Due, false) => _ = lane.due.remove(&offset),
            _ => {}
        }
    }

    /// Takes all pending records out of their lanes.
    pub(super) fn forget_pending(&mut self) {
        self.edit_all(|lane| {
            (
                lane.pending,
                lane.waiting,
                lane.running,
                lane.held,
                lane.retrying,
                lane.due,
            ) = Default::default();
        });
    }

    /// Finds the settings that are in effect for each lane.
    fn resolve(&mut self, group: &GroupPolicy, special: &Special) {
        let resolve = |own: &LanePolicy| {
            let mut settings = own.clone();
            if group.lanes > 0 {
                settings.max_running = own.max_running.or(group.lane_max_running);
                settings.rate = own.rate.or(group.lane_rate);
            }
            Arc::new(settings)
        };
        let special = special
            .iter()
            .filter(|(name, _)| group.lanes > 0 && lane_of(Some(name), group.lanes) == &***name);
        self.special = special.map(|(name, own)| (name.clone(), resolve(own))).collect();
        self.usual = resolve(&LanePolicy::DEFAULT);
        if self.all.is_empty() {
            self.add(NO_KEY_LANE);
        }
    }

    /// Returns the settings that are in effect for a lane. Without its own, it has the limits and the pause of the longest start of
    /// its name.
    fn settings_of(&self, name: &str) -> Arc<LanePolicy> {
        let mut starts = (1..=self.parts).rev().map(|parts| lane_of(Some(name), parts));
        match starts.find_map(|start| self.special.get_key_value(start)) {
            None => self.usual.clone(),
            Some((start, own)) if **start == *name || own.weight == 1 => own.clone(),
            Some((_, wider)) => {
                let mut own = LanePolicy::clone(wider);
                own.weight = 1;
                own.into()
            }
        }
    }

    fn apply_all_settings(&mut self) {
        for id in self.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.apply_settings(id);
        }
    }

    /// Gives a lane the settings that are in effect for it now.
    fn apply_settings(&mut self, id: LaneId) {
        let lane = self.get(id);
        let new = self.settings_of(&lane.name);
        if new != lane.settings {
            let lane = self.edit(id);
            if new.rate != lane.settings.rate {
                lane.window.keep_for(new.rate);
                lane.opens_ms = lane.window.opens_ms(new.rate);
            }
            lane.settings = new;
        }
    }

    /// Holds back a lane until this time.
    pub(super) fn defer(&mut self, id: LaneId, until_ms: u64) {
        let lane = self.edit(id);
        lane.deferred_until_ms = lane.deferred_until_ms.max(until_ms);
    }

    pub(super) fn end_deferrals(&mut self) {
        let deferred = self.turns.held().filter(|id| self.get(*id).deferred_until_ms > 0);
        for id in deferred.collect::<Vec<_>>() {
            self.edit(id).deferred_until_ms = 0;
        }
    }

    /// Ends the waits of lanes that are over, and forgets their old deliveries. Returns false if `steps` are used up first.
    fn release(&mut self, now_ms: u64, steps: &mut usize) -> bool {
        self.flush();
        while let Some(id) = self.turns.due_by(now_ms) {
            let Some(left) = steps.checked_sub(1) else {
                return false;
            };
            *steps = left;
            let lane = self.edit(id);
            lane.window.forget(now_ms, lane.settings.rate);
            for until_ms in [&mut lane.deferred_until_ms, &mut lane.opens_ms] {
                *until_ms *= u64::from(*until_ms > now_ms);
            }
            self.flush();
        }
        true
    }
}
