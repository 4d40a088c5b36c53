//! Checks the limits of one group, and that its lanes are served round robin.
//!
//! The oracle cannot always determine a job's exact state, so each count is a range. It reports a violated limit only
//! if even the lowest possible count exceeds the limit. It expects a job to start only if even the highest possible
//! count allows the start.

use std::collections::BTreeMap;

use wiber_protocol::{
    lanes::lane_of,
    settings::{GroupPolicy, LaneChanges, LanePolicy, Rate},
};

#[derive(Default)]
pub(super) struct Lanes {
    special: BTreeMap<String, LanePolicy>,
    deferred_until_ms: BTreeMap<String, u64>,
    /// The time and the key of each delivery. The key is `Err` if the log does not show it.
    starts: Vec<(u64, Result<Option<String>, ()>)>,
    /// `rate_since` is the index in `starts` of the first delivery since the group's rate changed. `settings_since` is
    /// the same for the last change of a lane setting.
    rate_since: usize,
    settings_since: usize,
    /// The jobs that are ready to start while their lane has no running job, by offset. Each value is the job's lane,
    /// and the number of deliveries that each other lane has had while the job waited.
    passed_over: BTreeMap<u64, (String, BTreeMap<String, u64>)>,
}

/// The keys of some jobs.
pub(super) type Keys<'a> = Vec<Option<&'a str>>;

impl Lanes {
    pub(super) fn follow_settings(&mut self, old: &GroupPolicy, new: &GroupPolicy) {
        if old.rate != new.rate {
            self.rate_since = self.starts.len();
        }
        if (old.lanes, old.lane_rate) != (new.lanes, new.lane_rate) {
            self.settings_since = self.starts.len();
        }
        if old.lanes != new.lanes {
            self.deferred_until_ms.clear();
        }
        self.passed_over.clear();
    }

    pub(super) fn set_lane(&mut self, lane: &str, changes: &LaneChanges) {
        let own = self.special.entry(lane.to_owned()).or_default();
        *own = own.clone().with(&changes.values());
        self.settings_since = self.starts.len();
        self.passed_over.clear();
    }

    pub(super) fn defer(&mut self, lane: &str, until_ms: u64) {
        let known = self.deferred_until_ms.entry(lane.to_owned()).or_default();
        *known = until_ms.max(*known);
        self.passed_over.clear();
    }

    pub(super) fn end_deferrals(&mut self) {
        self.deferred_until_ms.clear();
    }

    fn settings(&self, group: &GroupPolicy, lane: &str) -> LanePolicy {
        if group.lanes == 0 {
            return LanePolicy::DEFAULT;
        }
        let mut starts = (1..=group.lanes).rev().map(|parts| lane_of(Some(lane), parts));
        let found =
            starts.find_map(|start| self.special.get(start).filter(|own| **own != LanePolicy::DEFAULT));
        let mut own = found.cloned().unwrap_or_default();
        own.weight = self.special.get(lane).map_or(1, |own| own.weight);
        (own.max_running, own.rate) = (
            own.max_running.or(group.lane_max_running),
            own.rate.or(group.lane_rate),
        );
        own
    }

    /// Returns the limit that forbids starting a job in the lane of `key`, if any. `running` contains the keys of the
    /// running jobs. With `is_wary`, earlier job starts count towards a rate limit even in doubtful cases.
    pub(super) fn blocking_limit(
        &self,
        group: &GroupPolicy,
        key: Option<&str>,
        running: &Keys<'_>,
        now_ms: u64,
        is_wary: bool,
    ) -> Option<&'static str> {
        let lane = lane_of(key, group.lanes);
        let (own, is_own) = (self.settings(group, lane), |key: Option<&str>| {
            lane_of(key, group.lanes) == lane
        });
        let is_used_up = |rate: Option<Rate>, since: usize, of_lane: bool| {
            rate.is_some_and(|Rate { count, per_ms }| {
                // With `is_wary`, look 20 ms further back. The nodes count deliveries in time slices of at most 20 ms
                // (in the simulation), and a slice from a previous rate limit can still apply.
                let time_ms = if is_wary { per_ms + 20 } else { per_ms };
                let starts = self.starts[if is_wary { 0 } else { since }..].iter().rev();
                let recent = starts.take_while(|(ms, _)| ms + time_ms >= now_ms);
                let counted = recent.filter(|(_, key)| {
                    !of_lane || key.as_ref().map_or(is_wary, |key| is_own(key.as_deref()))
                });
                counted.count() as u64 >= count
            })
        };
        let reaches = |most: Option<u64>, count: usize| most.is_some_and(|most| count as u64 >= most);
        let obstacles = [
            (
                reaches(group.max_running, running.len()),
                "the group runs as many jobs as it may",
            ),
            (
                reaches(
                    own.max_running,
                    running.iter().filter(|key| is_own(**key)).count(),
                ),
                "its lane runs as many jobs as it may",
            ),
            (
                is_used_up(group.rate, self.rate_since, false),
                "the group's rate is used up",
            ),
            (
                is_used_up(own.rate, self.settings_since, true),
                "its lane's rate is used up",
            ),
            (own.paused, "its lane is paused"),
            (
                self.deferred_until_ms.get(lane).is_some_and(|ms| *ms > now_ms),
                "its lane is deferred",
            ),
        ];
        obstacles
            .into_iter()
            .find_map(|(is_so, obstacle)| is_so.then_some(obstacle))
    }

    /// Records `count` deliveries that the oracle never saw, because they were made and taken back within one entry.
    pub(super) fn note_unseen(&mut self, count: u64, now_ms: u64) {
        for _ in 0..count {
            self.starts.push((now_ms, Err(())));
            self.passed_over.clear();
        }
    }

    /// Records a delivery in the lane of `key`.
    ///
    /// If `in_turn` is true, also checks fairness: while a job waits in another lane, this lane must not get more
    /// deliveries than its weight allows. If it did, returns the offset of the waiting job.
    pub(super) fn note_start(
        &mut self,
        group: &GroupPolicy,
        key: Option<&str>,
        now_ms: u64,
        in_turn: bool,
    ) -> Option<u64> {
        self.starts.push((now_ms, Ok(key.map(str::to_owned))));
        let lane = lane_of(key, group.lanes);
        let weight = self.settings(group, lane).weight;
        self.passed_over.retain(|_, (own, _)| own != lane);
        let mut overdue =
            self.passed_over
                .iter_mut()
                .filter(|_| in_turn)
                .filter_map(|(offset, (_, turns))| {
                    let count = turns.entry(lane.to_owned()).or_default();
                    *count += 1;
                    (*count > weight).then_some(*offset)
                });
        overdue.next()
    }

    /// Removes a job from `passed_over` unless `waits` returns true for its offset.
    pub(super) fn retain_waiting(&mut self, waits: impl Fn(u64) -> bool) {
        self.passed_over.retain(|offset, _| waits(*offset));
    }

    /// Sets the jobs that the fairness check watches. `jobs` must be those that are ready to start while their lane has
    /// no running job.
    pub(super) fn note_starving(&mut self, jobs: &BTreeMap<u64, &str>) {
        self.retain_waiting(|offset| jobs.contains_key(&offset));
        for (offset, lane) in jobs {
            self.passed_over
                .entry(*offset)
                .or_insert_with(|| ((*lane).to_owned(), BTreeMap::new()));
        }
    }
}
