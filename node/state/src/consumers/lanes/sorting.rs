//! Sorts the records of a topic into lanes: new ones at the end of their entry, and a backlog in steps. No job starts until
//! a backlog is sorted, because the next record may begin a new lane.
//!
//! Within a key, and so within a lane, jobs are reached in their order. So one offset for each lane says which ones wait. When
//! the lanes change, these offsets stay as an [`Earlier`] split, and the backlog is sorted again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{
    jobs::JobState,
    lanes::{MAX_SPECIAL_LANES, REST_LANE, lane_of},
    settings::{LaneChanges, LanePolicy},
    work_op::WorkOutcome,
};

use super::{LaneId, Lanes, counting::COUNTED_RECORDS};
use crate::{
    Topic, Topics,
    consumers::{Consumer, Consumers, Key, Kind, Selector, Source, WITH_LANES, plan::plan_steps},
    mutant::{self, Mutant},
    now::Now,
};

/// A review counts the backlogs again. The next one follows after this time, or after a millisecond for every ten lanes.
const REVIEW_MS: u64 = 1_000;
/// Up to this many lanes, [`Sorting::low`] of a NATS consumer is always exact, because its clients see the acknowledgement floor.
const FEW_LANES: usize = 64;
/// The consumers of one entry share the steps of this many plans.
const PLANS_PER_ENTRY: usize = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct Sorting {
    /// Whether the consumer has yet to sort something.
    pub is_behind: bool,
    /// Whether that is so much that no job may start.
    pub holds_jobs: bool,
    /// Whether no worker has asked for a job since the filter was set. Until then nothing is skipped, so a typo can be corrected.
    pub awaits_worker: bool,
    /// The topic's index of lanes has the records below this offset.
    pub indexed_to: u64,
    /// After a change, the offsets from which the pending records and the free keys are not in their new lanes.
    pub pending_from: Option<u64>,
    pub keys_from: Option<u64>,
    /// After a change, the offset from which the records behind the search are not in their new lanes, and about how many
    /// jobs these are.
    pub again_from: Option<u64>,
    pub unsorted: i64,
    /// Whether that number is one of an earlier filter.
    pub has_new_filter: bool,
    /// At most one for each number of parts.
    pub earlier: Vec<Earlier>,
    /// No job in a backlog has a lower offset.
    pub low: u64,
    /// The time of the next review, and the lane at which it goes on.
    pub review: Option<(u64, LaneId)>,
}

/// How far the lanes of an earlier setting had come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Earlier {
    pub parts: u64,
    /// By the hash of the name, so that no erased key stays here.
    pub from: BTreeMap<(u64, u64), u64>,
    /// The same for all other lanes.
    pub end: u64,
}

fn hash_of(lane: &str) -> (u64, u64) {
    let hash = blake3::hash(lane.as_bytes());
    let (words, _) = hash.as_bytes().as_chunks();
    (u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1]))
}

impl Earlier {
    fn reach(&self, hash: (u64, u64)) -> u64 {
        self.from.get(&hash).copied().unwrap_or(self.end)
    }
}

impl Sorting {
    /// Returns the offset below which earlier lanes have reached all records of a key.
    pub(super) fn reached_earlier(&self, key: Option<&str>) -> u64 {
        let splits = self
            .earlier
            .iter()
            .filter(|_| !mutant::is_broken(Mutant::NewLanesRepeatJobs));
        splits
            .map(|split| split.reach(hash_of(lane_of(key, split.parts))))
            .max()
            .unwrap_or(0)
    }

    fn remember(&mut self, mut split: Earlier) {
        if let Some(older) = self
            .earlier
            .extract_if(.., |older| older.parts == split.parts)
            .next()
        {
            let hashes = split.from.keys().chain(older.from.keys());
            let from = hashes.map(|hash| (*hash, split.reach(*hash).max(older.reach(*hash))));
            (split.from, split.end) = (from.collect(), split.end.max(older.end));
        }
        self.earlier.push(split);
    }
}

impl Lanes {
    /// Returns the offset below which the records are sorted. The consumer's search stands at `next`.
    pub(super) fn sorted_to(&self, next: u64) -> u64 {
        self.sorting.again_from.unwrap_or(next)
    }

    /// Takes jobs out of a lane's backlog, which then begins at `from`.
    pub(super) fn shorten(&mut self, id: LaneId, jobs: u64, from: u64) {
        let lane = self.edit(id);
        let jobs = jobs.min(lane.backlog);
        (lane.backlog, lane.from) = (lane.backlog - jobs, from);
        self.backlog -= jobs;
    }

    pub(super) fn lowest(&self) -> Option<u64> {
        let firsts = self
            .iter()
            .filter(|(_, lane)| lane.backlog > 0)
            .map(|(_, lane)| lane.from);
        firsts.chain(self.sorting.again_from).min()
    }

    /// Returns an offset below which no job waits behind the search, if any does.
    pub(in crate::consumers) fn low(&self) -> Option<u64> {
        (self.backlog > 0 || self.sorting.again_from.is_some()).then_some(self.sorting.low)
    }

    /// Returns when the consumer must go on without a request.
    pub(in crate::consumers) fn wake_ms(&self) -> Option<u64> {
        let review_ms = self.sorting.review.map(|(review_ms, _)| review_ms);
        if self.sorting.is_behind {
            Some(0)
        } else {
            review_ms
        }
    }

    /// Notes that the key of the record at `offset` is free.
    pub(in crate::consumers) fn add_free_key(&mut self, key: &str, offset: u64) {
        let id = self.place(Some(key));
        self.edit(id).free_keys.insert(offset);
    }

    /// Forgets all backlogs, because the search is moved. The rates go on.
    pub(in crate::consumers) fn restart(&mut self, topic: &Topic, has_filter: bool) {
        self.edit_all(|lane| (lane.backlog, lane.has_rest, lane.free_keys, lane.ahead) = Default::default());
        self.backlog = 0;
        self.sorting = Sorting {
            is_behind: true,
            holds_jobs: true,
            awaits_worker: has_filter,
            indexed_to: self.sorting.indexed_to.min(topic.high_watermark + 1),
            pending_from: Some(0),
            ..Sorting::default()
        };
    }

    /// Begins to sort the `waiting` jobs behind the search again, into lanes of so many `parts`.
    fn split(&mut self, parts: u64, next: u64, waiting: u64) {
        let again_from = self.lowest();
        if again_from.is_some() {
            let lanes = self.iter().filter(|(_, lane)| lane.backlog > 0);
            let from = lanes.map(|(_, lane)| (hash_of(&lane.name), lane.from)).collect();
            let (parts, end) = (self.parts, self.sorted_to(next));
            self.sorting.remember(Earlier { parts, from, end });
        }
        self.edit_all(|lane| (lane.backlog, lane.has_rest) = (0, false));
        let sorting = &mut self.sorting;
        (sorting.again_from, sorting.low) = (again_from, again_from.unwrap_or(next));
        (sorting.unsorted, sorting.is_behind, self.backlog) = (waiting.cast_signed(), true, 0);
        if std::mem::replace(&mut self.parts, parts) != parts {
            (sorting.indexed_to, sorting.pending_from, sorting.keys_from) = (0, Some(0), Some(0));
            self.edit_all(|lane| (lane.free_keys, lane.deferred_until_ms, lane.ahead) = Default::default());
        }
    }
}

impl Consumer {
    /// Returns the offset from which no record of a key was delivered or passed.
    pub(in crate::consumers) fn reach(&self, key: Option<&str>) -> u64 {
        let Some(lanes) = self.lanes.as_ref().filter(|lanes| lanes.low().is_some()) else {
            return self.next;
        };
        let lane = lanes.find(lane_of(key, lanes.parts)).map(|id| lanes.get(id));
        let own = lane
            .filter(|lane| lane.backlog > 0)
            .map_or(lanes.sorted_to(self.next), |lane| lane.from);
        own.max(lanes.sorting.reached_earlier(key))
    }

    /// Returns whether the search has passed a stored record, and its lane has yet to come to it.
    pub(in crate::consumers) fn waits_in_lane(&self, offset: u64, source: Source<'_>) -> bool {
        let low = self.lanes.as_ref().and_then(|lanes| lanes.low());
        low.is_some_and(|low| (low..self.next).contains(&offset))
            && offset >= self.reach(source.key_of(offset, None).map(AsRef::as_ref))
            && source.topic.size_of(offset).is_some()
    }

    /// Makes the lanes follow the consumer's settings.
    pub(in crate::consumers) fn configure_lanes(&mut self, has_new_filter: bool, source: Source<'_>) {
        let waiting = self.waiting_in_lanes(source).0;
        let (settings, tally) = (&self.definition.settings, &self.tally);
        let Some(ledger) = self
            .ledger
            .as_ref()
            .filter(|_| self.lanes.is_some() || Lanes::are_needed(settings))
        else {
            return;
        };
        let is_new = self.lanes.is_none();
        let lanes = self.lanes.get_or_insert_default();
        lanes.resolve(settings, &ledger.special_lanes);
        if is_new {
            let narrow = |count| u32::try_from(count).expect("the number of pending records has a limit");
            let first = lanes.edit(0);
            (first.pending, first.running) = (narrow(self.pending.len() as u64), narrow(tally.at_workers));
            first.held = narrow(tally.held);
            [first.waiting, first.retrying] =
                [JobState::Waiting, JobState::Retrying].map(|of| narrow(tally.of(of)));
            lanes.sorting.keys_from = Some(0);
            lanes.turns.has_holders = self.kind == Kind::Group;
        }
        if has_new_filter || settings.lanes != lanes.parts {
            lanes.split(settings.lanes, self.next, waiting);
        }
        lanes.sorting.awaits_worker |= has_new_filter || is_new;
        lanes.sorting.awaits_worker &= !self.definition.filters.is_empty();
        lanes.apply_all_settings();
        lanes.window.keep_for(settings.rate);
        (lanes.sorting.is_behind, lanes.sorting.holds_jobs) = (true, true);
        let counted = self.count_unsorted(source);
        let sorting = &mut self.lanes_mut().sorting;
        sorting.unsorted = counted.map_or(sorting.unsorted, u64::cast_signed);
        sorting.has_new_filter = counted.is_none() && (has_new_filter || sorting.has_new_filter);
    }

    /// Changes the settings of one lane.
    pub(in crate::consumers) fn set_lane(&mut self, name: &str, changes: &LaneChanges) -> WorkOutcome {
        let group = &self.definition.settings;
        let Some(special) = self.ledger.as_mut().map(|ledger| &mut ledger.special_lanes) else {
            return WorkOutcome::NeedsLanes;
        };
        let new = special
            .get(name)
            .cloned()
            .unwrap_or_default()
            .with(&changes.values());
        match () {
            () if new == LanePolicy::DEFAULT => _ = special.remove(name),
            () if group.lanes == 0 => return WorkOutcome::NeedsLanes,
            () if lane_of(Some(name), group.lanes) != name => return WorkOutcome::NoLane,
            () if special.len() >= MAX_SPECIAL_LANES && !special.contains_key(name) => {
                return WorkOutcome::TooManyLanes;
            }
            () => _ = special.insert(name.into(), new),
        }
        if let Some(lanes) = &mut self.lanes {
            lanes.resolve(group, special);
            if group.lanes > 1 && lane_of(Some(name), group.lanes - 1) == name {
                lanes.apply_all_settings();
            } else if let Some(id) = lanes.find(name) {
                lanes.apply_settings(id);
            }
        }
        WorkOutcome::Done(0)
    }

    /// Returns whether the consumer no longer has settings that need lanes, and their backlogs are worked off.
    pub(super) fn can_drop_lanes(&self) -> bool {
        self.lanes.as_ref().is_some_and(|lanes| {
            !(Lanes::are_needed(&self.definition.settings) || lanes.sorting.is_behind)
                && lanes.low().is_none()
                && lanes.get(0).due.is_empty()
        })
    }

    /// Ends a change of the consumer.
    pub(in crate::consumers) fn flush_lanes(&mut self) {
        if self.can_drop_lanes() {
            self.lanes = None;
        } else if let Some(lanes) = &mut self.lanes {
            lanes.flush();
            if self.kind == Kind::Nats && lanes.all.len() <= FEW_LANES {
                lanes.sorting.low = lanes.lowest().unwrap_or(0);
            }
        }
    }

    pub(super) fn lanes(&self) -> &Lanes {
        self.lanes.as_ref().expect("the caller has seen the lanes")
    }

    pub(super) fn lanes_mut(&mut self) -> &mut Lanes {
        self.lanes.as_mut().expect("the caller has seen the lanes")
    }

    /// Sorts as much as `steps` allow.
    pub(super) fn sort(&mut self, steps: &mut usize, source: Source<'_>) {
        let is_done = self.sort_pending(steps, source)
            && self.sort_free_keys(steps)
            && self.sort_records(steps, source);
        let is_far = self.next + (plan_steps() as u64) < source.topic.high_watermark;
        let sorting = &mut self.lanes_mut().sorting;
        let is_again = sorting
            .pending_from
            .or(sorting.keys_from)
            .or(sorting.again_from)
            .is_some();
        (sorting.is_behind, sorting.holds_jobs) = (!is_done, !is_done && (is_again || is_far));
    }

    fn sort_pending(&mut self, steps: &mut usize, source: Source<'_>) -> bool {
        while let Some(from) = self.lanes().sorting.pending_from.filter(|_| *steps > 0) {
            *steps = steps.saturating_sub(4);
            let next = self.pending.range(from..).next();
            let next = next.map(|(offset, of)| (*offset, of.key.clone(), of.copy, of.lane));
            self.lanes_mut().sorting.pending_from = next.as_ref().map(|(offset, ..)| offset + 1);
            if let Some((offset, own, copy, old)) = next {
                // The old lane is all that is known of a deleted record.
                let old = source
                    .size_of(offset, copy)
                    .is_none()
                    .then(|| self.lanes().get(old).name.clone());
                let key = own
                    .as_ref()
                    .or_else(|| source.key_of(offset, copy))
                    .or(old.as_ref());
                let lane = self.lanes_mut().place(key.map(AsRef::as_ref));
                self.amend(offset, |pending| pending.lane = lane);
            }
        }
        self.lanes().sorting.pending_from.is_none()
    }

    fn sort_free_keys(&mut self, steps: &mut usize) -> bool {
        while let Some(from) = self.lanes().sorting.keys_from.filter(|_| *steps > 0) {
            *steps -= 1;
            let (next, lanes) = (self.locks.ready_from(from).cloned(), self.lanes_mut());
            lanes.sorting.keys_from = next.as_ref().map(|(offset, _)| offset + 1);
            if let Some((offset, key)) = next {
                lanes.add_free_key(&key, offset);
            }
        }
        self.lanes().sorting.keys_from.is_none()
    }

    /// Returns whether no further record must be sorted before a job starts.
    fn sort_records(&mut self, steps: &mut usize, source: Source<'_>) -> bool {
        if self.lanes().sorting.awaits_worker {
            return true;
        }
        let (definition, topic) = (self.definition.clone(), source.topic);
        let selector = Selector {
            filters: &definition.filters,
            ..self.selector_without_filters(source.name)
        };
        let cost = plan_steps() / selector.visits(plan_steps());
        let lanes = self.lanes_mut();
        // Lanes of which nothing is left make room for others.
        lanes.flush();
        if let Some(rest) = lanes.find(REST_LANE) {
            lanes.edit(rest).has_rest = false;
        }
        loop {
            let (lanes, end) = (self.lanes(), topic.high_watermark + 1);
            let (from, is_again) = (lanes.sorted_to(self.next), lanes.sorting.again_from.is_some());
            // No other lane can hide behind the backlog of a sole one.
            let is_sole = lanes.parts == 0 && !is_again;
            if is_sole && (lanes.backlog > 0 || !Lanes::are_needed(&definition.settings)) {
                return true;
            }
            if !is_again {
                self.tell_skip(from, source);
            }
            let known = if self.lanes().parts == 0 {
                end
            } else {
                self.lanes().sorting.indexed_to
            };
            let until = if is_again { known.min(self.next) } else { known };
            for (offset, key, size) in selector
                .scan_keys(topic, from)
                .take_while(|(offset, ..)| *offset < until)
            {
                if *steps == 0 {
                    return is_sole && self.lanes().backlog > 0;
                }
                *steps = steps.saturating_sub(cost);
                let is_job =
                    size.is_some() && (!is_again || offset >= self.lanes().sorting.reached_earlier(key));
                if !is_job {
                    self.pass_record(offset, false);
                } else if !self.sort_job(offset, key, source) {
                    return true;
                }
            }
            if until > from {
                self.pass_record(until - 1, false);
            }
            if !is_again || until < self.next {
                return until >= end;
            }
            let sorting = &mut self.lanes_mut().sorting;
            let missing = std::mem::take(&mut sorting.unsorted) * i64::from(sorting.has_new_filter);
            (sorting.again_from, sorting.has_new_filter) = (None, false);
            self.count_jobs(-missing);
        }
    }

    /// Adds a job to its lane. Returns false if no lane is free, so that the search must stay at the job.
    fn sort_job(&mut self, offset: u64, key: Option<&str>, source: Source<'_>) -> bool {
        let lanes = self.lanes_mut();
        if let Some(id) = lanes.open(key) {
            if lanes.low().is_none() {
                lanes.sorting.low = offset;
            }
            let lane = lanes.edit(id);
            if lane.backlog == 0 {
                lane.from = offset;
            }
            lane.backlog += 1;
            lanes.backlog += 1;
        } else if let Some(key) = key.filter(|key| self.locks.contains(key)).map(Arc::from) {
            self.pass_record(offset, true);
            self.note_passed(&key, offset);
            self.count_passed(&key, source);
            return true;
        } else if !self.is_cancelled_ahead(offset) {
            self.pass_record(offset - 1, false);
            let rest = self.lanes_mut().open_rest();
            self.lanes_mut().edit(rest).has_rest = true;
            return false;
        }
        self.pass_record(offset, true);
        true
    }

    /// Moves the sorting behind the record at `offset`.
    pub(super) fn pass_record(&mut self, offset: u64, is_job: bool) {
        let sorting = &mut self.lanes_mut().sorting;
        if let Some(from) = &mut sorting.again_from {
            (*from, sorting.unsorted) = (offset + 1, sorting.unsorted - i64::from(is_job));
        } else {
            self.next = offset + 1;
            self.count_jobs(is_job.into());
        }
    }

    /// Takes the deleted records out of the backlogs, from the lane `first` on. Returns the lane at which `steps` are used up.
    pub(in crate::consumers) fn review_lanes(
        &mut self,
        first: LaneId,
        steps: &mut usize,
        source: Source<'_>,
    ) -> Option<LaneId> {
        let (next, mut visits) = (self.next, COUNTED_RECORDS);
        for id in (first..).take(self.lanes().all.len().saturating_sub(first as usize)) {
            if *steps == 0 {
                return Some(id);
            }
            if self.lanes().all.get(id as usize).is_none_or(Option::is_none) {
                continue;
            }
            self.recount(id, &mut visits, source);
            self.first_free_key(id, steps, source);
            *steps = steps.saturating_sub(4);
        }
        let lanes = self.lanes_mut();
        let low = lanes.lowest().unwrap_or(next);
        lanes.sorting.earlier.retain(|split| split.end > low);
        lanes.sorting.low = low;
        None
    }

    /// Returns whether a deletion could leave something in the lanes, and no review is planned.
    fn needs_review(&self) -> bool {
        let lanes = self.lanes();
        lanes.sorting.review.is_none()
            && (lanes.backlog > 0 || self.locks.first_ready().is_some() || !lanes.sorting.earlier.is_empty())
    }

    /// Does what the end of an entry requires. `has_changed` says whether the entry has concerned the topic.
    fn advance_lanes(&mut self, has_changed: bool, steps: &mut usize, now_ms: u64, source: Source<'_>) {
        self.lanes_mut().release(now_ms, steps);
        self.sort(steps, source);
        if let Some((review_ms, first)) = self.lanes().sorting.review.filter(|(ms, _)| *ms <= now_ms) {
            let rest = self.review_lanes(first, steps, source);
            self.lanes_mut().sorting.review = rest.map(|id| (review_ms, id));
        }
        if has_changed && self.needs_review() {
            let lanes = self.lanes_mut();
            let review_ms = now_ms + REVIEW_MS.max(lanes.len() as u64 / 10);
            lanes.sorting.review.get_or_insert((review_ms, 0));
        }
    }
}

impl Consumers {
    pub fn has_lanes(&self) -> bool {
        !self.summary.sets[WITH_LANES].is_empty()
    }

    fn with_lanes(&self, topic: &Arc<str>) -> impl Iterator<Item = (&Key, &Consumer)> {
        let later = self.summary.sets[WITH_LANES].range(Key::group(topic.clone(), "")..);
        let keys = later.take_while(move |key| key.topic == *topic);
        keys.filter_map(|key| Some((key, self.get(key)?)))
    }

    /// Builds the topics' indexes of lanes, which are not saved.
    pub(crate) fn index_lanes(&self, topics: &mut Topics) {
        for key in &self.summary.sets[WITH_LANES] {
            if let Some(lanes) = self.get(key).and_then(|consumer| consumer.lanes.as_ref()) {
                topics.index_lanes(&key.topic, lanes.parts, lanes.sorting.indexed_to);
            }
        }
    }

    /// Sorts the new records of the `changed` topics, and goes on with the consumers that are due.
    pub(crate) fn sort_into_lanes<'a>(
        &mut self,
        changed: impl Iterator<Item = &'a Arc<str>>,
        topics: &mut Topics,
        now: Now,
    ) {
        for name in std::mem::take(&mut self.summary.changed_parts) {
            topics.drop_lanes(&name, |parts| {
                self.with_lanes(&name).any(|(_, of)| of.lanes().parts == parts)
            });
        }
        if !self.has_lanes() {
            return;
        }
        let due = self
            .summary
            .lane_wakes
            .iter()
            .take_while(|(wake_ms, _)| *wake_ms <= now.clock_ms);
        let mut keys: BTreeMap<_, _> = due
            .take(plan_steps())
            .map(|(_, key)| (key.clone(), false))
            .collect();
        for topic in changed.collect::<BTreeSet<_>>() {
            let end = topics.next_offset(topic);
            let has_news = |of: &Consumer| {
                of.needs_review() || (of.next < end && (of.lanes().parts > 0 || of.lanes().backlog == 0))
            };
            let concerned = self.with_lanes(topic).filter(|(_, consumer)| has_news(consumer));
            keys.extend(concerned.map(|(key, _)| (key.clone(), true)));
        }
        // Each entry begins with another consumer, so that none is always left without steps.
        let mut keys: Vec<_> = keys.into_iter().collect();
        let first = now.log_index.wrapping_mul(0x9e37_79b9) % (keys.len() as u64).max(1);
        keys.rotate_left(usize::try_from(first).unwrap_or(0));
        let mut left = PLANS_PER_ENTRY * plan_steps();
        for (key, has_changed) in keys {
            let Some(lanes) = self.get(&key).and_then(|consumer| consumer.lanes.as_ref()) else {
                continue;
            };
            let (mut steps, from) = (left.min(plan_steps()), lanes.sorting.indexed_to);
            left -= steps;
            let mut indexed_to = topics.next_offset(&key.topic);
            if lanes.parts > 0 && indexed_to > from + steps as u64 {
                let beyond = topics
                    .table(&key.topic)
                    .and_then(|table| table.starting_at(from).nth(steps));
                indexed_to = beyond.map_or(indexed_to, |row| row.offset);
                left = left.saturating_sub(steps / 2);
            }
            topics.index_lanes(&key.topic, lanes.parts, indexed_to);
            self.edit_and_dispatch(&key, now.with(topics), |consumer, context| {
                consumer.lanes_mut().sorting.indexed_to = indexed_to;
                consumer.advance_lanes(has_changed, &mut steps, now.clock_ms, context.source);
            });
            left += steps;
        }
    }
}
