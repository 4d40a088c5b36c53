//! The lanes of a consumer, and their settings. A *lane* is a subqueue for the jobs whose keys begin alike.
//!
//! `max_running`, rates and priorities are implemented with lanes. So a consumer that uses any of them has one lane
//! even without the setting `lanes`. If it uses none of these features, it has no lanes.
//!
//! A lane is removed once it has no jobs and its last delivery no longer counts towards the rate limit. So short-lived
//! keys leak no memory.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use hashbrown::HashMap;
use wiber_protocol::{
    jobs::JobState,
    lanes::{MAX_LANES, NO_KEY_LANE, REST_LANE, lane_of},
    settings::{GroupPolicy, LanePolicy},
};

use super::{lane::Lane, split::LaneSorting, turns::LaneRotation, window::Window};
use crate::{
    Invariant,
    consumers::job::{LaneId, PendingJob, PendingPlace},
    mutant,
};

/// The lanes with settings of their own.
pub(super) type LaneOverrides = BTreeMap<Arc<str>, LanePolicy>;

fn max_lanes() -> usize {
    if cfg!(test) { 12 } else { MAX_LANES }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lanes {
    /// How many leading parts of a key form the lane's name. With 1, the key `acme.order-7` is in the lane `acme`.
    pub parts: u64,
    /// Whether the queue has had a job with a priority. See `priorities.rs`.
    pub has_priorities: bool,
    pub all: Vec<Option<Lane>>,
    pub sorting: LaneSorting,
    pub turns: LaneRotation,
    /// The recent deliveries of all lanes together, for the group's `rate`.
    pub window: Window,

    // The fields from here on are not saved. They are derived from the fields above, the pending records and the settings.
    pub ids: HashMap<Arc<str>, LaneId>,
    pub free: BTreeSet<LaneId>,
    /// The effective settings of every lane that has no settings of its own. The other lanes are in `special`.
    pub usual: Arc<LanePolicy>,
    pub special: BTreeMap<Arc<str>, Arc<LanePolicy>>,
    /// The number of undelivered jobs in all lanes together.
    pub backlog: u64,
    /// The lanes that were edited during the current change. [`Self::flush`] updates their positions in `turns`, the
    /// delivery order.
    pub changed: Vec<LaneId>,
}

impl Lanes {
    /// Returns whether these settings need lanes.
    pub(super) fn are_needed(settings: &GroupPolicy) -> bool {
        settings.lanes > 0 || settings.max_running.is_some() || settings.rate.is_some()
    }

    /// Returns the name of a lane, or `None` if the consumer does not split its jobs by key.
    pub(super) fn name_of(&self, id: LaneId) -> Option<&Arc<str>> {
        (self.parts > 0).then(|| &self.get(id).name)
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LaneId, &Lane)> {
        (0..)
            .zip(&self.all)
            .filter_map(|(id, lane)| Some((id, lane.as_ref()?)))
    }

    pub(super) fn get(&self, id: LaneId) -> &Lane {
        self.all[id as usize]
            .as_ref()
            .expect("a lane exists while anything names it")
    }

    /// Returns a lane for editing, and adds it to `changed`, so that its place in the delivery order is updated later.
    pub(super) fn edit(&mut self, id: LaneId) -> &mut Lane {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
        self.all[id as usize]
            .as_mut()
            .expect("a lane exists while anything names it")
    }

    pub(super) fn edit_all(&mut self, change: impl Fn(&mut Lane)) {
        for (id, lane) in (0..).zip(&mut self.all) {
            if let Some(lane) = lane {
                change(lane);
                self.changed.push(id);
            }
        }
    }

    pub(super) fn find(&self, name: &str) -> Option<LaneId> {
        self.ids.get(name).copied()
    }

    /// Returns the lane of `key`, and creates the lane if needed. Returns `None` if the limit of lanes forbids that.
    pub(super) fn find_or_create(&mut self, key: Option<&str>) -> Option<LaneId> {
        let name = lane_of(key, self.parts);
        let has_room = || self.len() <= max_lanes() || self.special.contains_key(name);
        match self.find(name) {
            None if has_room() => Some(self.add(name)),
            known => known,
        }
    }

    pub(super) fn overflow_lane(&mut self) -> LaneId {
        self.find(REST_LANE).unwrap_or_else(|| self.add(REST_LANE))
    }

    /// Returns the lane of `key`, or the shared overflow lane if the limit of lanes is reached.
    pub(super) fn lane_or_overflow(&mut self, key: Option<&str>) -> LaneId {
        self.find_or_create(key).unwrap_or_else(|| self.overflow_lane())
    }

    pub(super) fn add(&mut self, name: &str) -> LaneId {
        let id = self.free.pop_first().unwrap_or_else(|| {
            self.all.push(None);
            LaneId::try_from(self.all.len() - 1).expect("the number of lanes has a limit")
        });
        let mut lane = Lane {
            name: name.into(),
            settings: self.effective_settings(name),
            ..Lane::default()
        };
        if lane.settings.weight == 1 {
            self.turns.schedule_new_lane(&mut lane);
        }
        self.ids.insert(lane.name.clone(), id);
        self.all[id as usize] = Some(lane);
        self.changed.push(id);
        id
    }

    pub(super) fn remove(&mut self, id: LaneId) {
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

    /// Updates the place of each changed lane in the delivery order (`turns`), and removes the lanes that have no state
    /// left.
    pub(super) fn flush(&mut self) {
        for at in 0..self.changed.len() {
            let id = self.changed[at];
            if let Some(lane) = self.all.get_mut(id as usize).and_then(Option::as_mut) {
                self.turns.update_lane(id, lane);
                // Keep an empty lane whose weight is above 1, because it must remember how many deliveries it has
                // recently had.
                if id > 0 && lane.is_empty() && lane.spot.fades_ms.is_none() && lane.settings.weight == 1 {
                    self.remove(id);
                }
            }
        }
        self.changed.clear();
        self.changed.shrink_to(64);
    }

    /// Adds a pending job to its lane's counters, or subtracts the job if `adds` is false.
    pub(super) fn count_pending_job(&mut self, offset: u64, pending: &PendingJob, adds: bool) {
        let (lane, state) = (self.edit(pending.lane), pending.state());
        for (sum, counts) in [
            (&mut lane.pending, true),
            (
                &mut lane.waiting,
                state == JobState::Waiting && (adds || !mutant::is_invariant_broken(Invariant::Lanes)),
            ),
            (&mut lane.running, pending.is_at_worker()),
            (
                &mut lane.held,
                state == JobState::Running && pending.place == PendingPlace::Held,
            ),
            (
                &mut lane.retrying,
                state == JobState::Retrying && !pending.is_asleep(),
            ),
            (&mut lane.sleeping, pending.is_asleep()),
        ] {
            *sum = if adds {
                *sum + u32::from(counts)
            } else {
                *sum - u32::from(counts)
            };
        }
        let due = (Reverse(pending.terms.priority), offset);
        match (pending.place, adds) {
            (PendingPlace::Due, true) => _ = lane.due.insert(due),
            (PendingPlace::Due, false) => _ = lane.due.remove(&due),
            _ => {}
        }
    }

    /// Removes all pending jobs from their lanes.
    pub(super) fn forget_pending(&mut self) {
        self.edit_all(|lane| {
            (
                lane.pending,
                lane.waiting,
                lane.running,
                lane.held,
                lane.retrying,
                lane.sleeping,
                lane.due,
            ) = Default::default();
        });
    }

    /// Computes the lanes' settings: `usual` for ordinary lanes, and `special` for those with overrides. The group
    /// supplies any limit that a lane does not set.
    pub(super) fn compute_effective_settings(&mut self, group: &GroupPolicy, special: &LaneOverrides) {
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

    /// Returns the effective settings of a lane. A lane without settings of its own inherits them from the longest
    /// prefix of its name that has some. Only the weight is not inherited.
    pub(super) fn effective_settings(&self, name: &str) -> Arc<LanePolicy> {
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

    pub(super) fn apply_all_settings(&mut self) {
        for id in self.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.apply_settings(id);
        }
    }

    /// Recomputes the effective settings of the lane `id`, and stores them in the lane.
    pub(super) fn apply_settings(&mut self, id: LaneId) {
        let lane = self.get(id);
        let new = self.effective_settings(&lane.name);
        if new != lane.settings {
            let lane = self.edit(id);
            if new.rate != lane.settings.rate {
                lane.window.clear_if_no_rate(new.rate);
                lane.opens_ms = lane.window.next_allowed_ms(new.rate);
            }
            lane.settings = new;
        }
    }

    /// Stops a lane from starting jobs until `until_ms`.
    pub(super) fn defer(&mut self, id: LaneId, until_ms: u64) {
        let lane = self.edit(id);
        lane.deferred_until_ms = lane.deferred_until_ms.max(until_ms);
    }

    pub(super) fn end_deferrals(&mut self) {
        let deferred = self
            .turns
            .blocked_lanes()
            .filter(|id| self.get(*id).deferred_until_ms > 0);
        for id in deferred.collect::<Vec<_>>() {
            self.edit(id).deferred_until_ms = 0;
        }
    }

    /// Lets lanes deliver jobs again once their deferral or rate-limit wait is over, and drops old deliveries from
    /// their rate windows. Returns false if the work budget `steps` runs out first.
    pub(super) fn reopen_due_lanes(&mut self, now_ms: u64, steps: &mut usize) -> bool {
        self.flush();
        while let Some(id) = self.turns.lane_unblocked_by(now_ms) {
            let Some(left) = steps.checked_sub(1) else {
                return false;
            };
            *steps = left;
            let lane = self.edit(id);
            lane.window.drop_expired(now_ms, lane.settings.rate);
            for until_ms in [&mut lane.deferred_until_ms, &mut lane.opens_ms] {
                *until_ms *= u64::from(*until_ms > now_ms);
            }
            self.flush();
        }
        true
    }
}
