//! Lists the lanes of a consumer, and for each lane the reason why its jobs are waiting. Listing does not affect
//! deliveries.

use std::collections::{HashMap, HashSet};

use wiber_protocol::{
    lanes::{LaneList, LaneWait, ListedLane, lane_of},
    settings::LanePolicy,
};

use super::{Backlog, counting::MAX_INSPECTED_RECORDS, lane::Lane};
use crate::consumers::{
    context::RecordSource,
    parts::pending::{PendingJobs, WaitReason},
    room::LaneCapacity,
};

/// Bounds the work of a listing: it visits at most this many keys with waiting jobs, and this many due retries of each
/// kind.
const MAX_LISTING_VISITS: usize = 65_536;

/// The facts that all lanes of a consumer share at the time `now_ms`.
#[derive(Clone, Copy)]
pub(crate) struct SharedLaneFacts<'a> {
    pub now_ms: u64,
    pub pending: &'a PendingJobs,
    pub room: LaneCapacity,
    pub deferred_until_ms: u64,
    pub has_worker: bool,
}

impl Backlog {
    /// Returns the settings that were set for `lane` itself, without inherited values.
    pub(crate) fn lane_settings(&self, lane: &str) -> LanePolicy {
        self.special_lanes.get(lane).cloned().unwrap_or_default()
    }

    /// Lists up to `limit` lanes whose names sort after `after`. All times in the list are by the replicated clock.
    pub(crate) fn list_lanes(
        &self,
        source: RecordSource<'_>,
        standing: SharedLaneFacts<'_>,
        after: &str,
        limit: usize,
    ) -> LaneList {
        let mut list = LaneList::default();
        let Some(lanes) = &self.lanes else { return list };
        let known = lanes
            .iter()
            .filter(|(_, lane)| !lane.is_empty() && !lanes.special.contains_key(&lane.name));
        let mut names: Vec<_> = known
            .map(|(_, lane)| &*lane.name)
            .chain(lanes.special.keys().map(AsRef::as_ref))
            .collect();
        list.lane_count = names.len() as u64;
        names.retain(|name| *name > after);
        let has_more = names.len() > limit;
        if has_more {
            names.select_nth_unstable(limit);
            names.truncate(limit);
        }
        names.sort_unstable();
        list.next_after = names.last().filter(|_| has_more).map(|name| (*name).to_owned());
        // Correct each lane's count of waiting jobs: add the jobs that wait for a locked key, and subtract the
        // cancelled jobs.
        let mut others: HashMap<_, _> = names.iter().map(|name| (*name, 0_i64)).collect();
        for (from, key) in self.locks.keys_with_skipped().take(MAX_LISTING_VISITS) {
            if let Some(count) = others.get_mut(lane_of(Some(key), lanes.parts)) {
                *count += self.count_skipped_of_key(key, *from, source).cast_signed();
            }
        }
        for offset in self
            .cancelled(source)
            .filter(|offset| lanes.parts == 0 || *offset < self.next)
        {
            let key = source.record_key(offset, None).map(AsRef::as_ref);
            others
                .entry(lane_of(key, lanes.parts))
                .and_modify(|count| *count -= 1);
        }
        // Find the lanes that have a job whose retry is due. This needs a search of the pending jobs, because a due job
        // returns to its lane only when a worker has free capacity.
        let due = [WaitReason::Retry, WaitReason::Alone, WaitReason::KnowingWorker]
            .into_iter()
            .flat_map(|wait| {
                standing
                    .pending
                    .due_offsets(wait, standing.now_ms)
                    .take(MAX_LISTING_VISITS)
            });
        let with_due: HashSet<_> = due.map(|offset| standing.pending[&offset].lane).collect();
        let mut visits = MAX_INSPECTED_RECORDS;
        for name in names {
            let mut listed = ListedLane::default();
            name.clone_into(&mut listed.lane);
            listed.settings = LanePolicy::clone(&lanes.effective_settings(name));
            if let Some((id, lane)) = lanes.find(name).map(|id| (id, lanes.get(id))) {
                let mut new = self.count_stored_backlog(lane, &mut visits, source);
                if lane.has_rest || lanes.parts == 0 {
                    new += source.topic.count(self.next..u64::MAX) + self.estimate_unsorted(source);
                }
                listed.waiting = (new + u64::from(lane.waiting)).saturating_add_signed(others[name]);
                (listed.running, listed.retrying) =
                    (lane.running.into(), (lane.retrying + lane.sleeping).into());
                if listed.waiting + listed.retrying > 0 {
                    let has_due = !lane.due.is_empty() || with_due.contains(&id);
                    let is_locked =
                        self.definition.by_key() && self.new_jobs(lane, 0, source).next().is_none();
                    let is_stuck = !has_due && (is_locked || !lane.has_new_job());
                    let inner = is_stuck.then_some(if listed.waiting > 0 {
                        LaneWait::Order
                    } else {
                        LaneWait::Backoff
                    });
                    let (why, until_ms) = self.wait_reason(lane, (has_due, inner), standing);
                    (listed.why, listed.until_ms) =
                        (Some(why), Some(until_ms.cast_signed()).filter(|ms| *ms > 0));
                }
            }
            let is_special = lanes.special.contains_key(name);
            list.lanes
                .extend((is_special || listed.why.is_some() || listed.running > 0).then_some(listed));
        }
        list
    }

    /// Returns whether a pending job has the lock of `key`.
    pub(crate) fn is_locked(&self, key: &str) -> bool {
        self.locks.get(key).is_some_and(|lock| lock.is_taken)
    }

    /// Returns `(applies now, explanation for the user)` for each limit that can hold back a job of the lane `name`.
    pub(crate) fn limit_explanations(
        &self,
        name: &str,
        pending: &PendingJobs,
        now_ms: u64,
    ) -> [(bool, &'static str); 5] {
        let (lanes, group) = (self.lanes.as_ref(), &self.definition.settings);
        let lane = lanes.and_then(|lanes| Some(lanes.get(lanes.find(name)?)));
        [
            (
                lane.is_some_and(|lane| lane.deferred_until_ms > now_ms),
                "waits, because a worker has deferred its lane",
            ),
            (
                lane.is_some_and(|lane| lane.free_running_slots() == 0),
                "waits, because its lane runs as many jobs as it may",
            ),
            (
                lane.is_some_and(|lane| lane.window.next_allowed_ms(lane.settings.rate) > now_ms),
                "waits for the rate limit of its lane",
            ),
            (
                group
                    .max_running
                    .is_some_and(|most| pending.tally().at_workers >= most),
                "waits, because its queue runs as many jobs as it may",
            ),
            (
                lanes.is_some_and(|lanes| lanes.window.next_allowed_ms(group.rate) > now_ms),
                "waits for the rate limit of its queue",
            ),
        ]
    }

    /// Returns why the jobs of a lane (sub-queue) do not start, and until when (0 if unknown). The caller sets `inner`
    /// if it already knows that the jobs wait for a locked key or for their backoff.
    fn wait_reason(
        &self,
        lane: &Lane,
        (has_due, inner): (bool, Option<LaneWait>),
        standing: SharedLaneFacts<'_>,
    ) -> (LaneWait, u64) {
        let (lanes, group) = (self.lanes(), &self.definition.settings);
        let SharedLaneFacts { now_ms, room, .. } = standing;
        let until = |why, until_ms| (until_ms > now_ms).then_some((why, until_ms));
        let during = |why, is_so: bool| is_so.then_some((why, 0));

        let causes = [
            during(LaneWait::Paused, group.paused),
            until(LaneWait::Deferred, standing.deferred_until_ms),
            during(LaneWait::Sorting, lanes.sorting.holds_jobs),
            during(LaneWait::LanePaused, lane.settings.paused),
            until(LaneWait::LaneDeferred, lane.deferred_until_ms),
            inner.map(|why| (why, 0)),
            during(LaneWait::LaneMaxRunning, lane.free_running_slots() == 0),
            until(
                LaneWait::LaneRate,
                lane.window.next_allowed_ms(lane.settings.rate),
            ),
            during(
                LaneWait::TooManyRetrying,
                !has_due && self.is_blocked_by_retries(lane, room),
            ),
            during(LaneWait::TooManyPending, !has_due && !room.takes_new),
            during(
                LaneWait::MaxRunning,
                group
                    .max_running
                    .is_some_and(|most| standing.pending.tally().at_workers >= most),
            ),
            until(LaneWait::Rate, lanes.window.next_allowed_ms(group.rate)),
            during(LaneWait::NoWorker, !standing.has_worker),
        ];
        causes.into_iter().flatten().next().unwrap_or((LaneWait::Turn, 0))
    }
}
