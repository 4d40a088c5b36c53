//! Checks queues against an independent model. This file models the queues' records, and [`jobs`] models the jobs of
//! each group.
//!
//! The model is computed from the requests in the log. It uses the reference state only to learn the deliveries and
//! which requests were accepted. A record must not be deleted before it is done, except by a purge, a limit or the
//! cluster's retention.

mod jobs;
mod lanes;

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    jobs::{JobCounts, JobList, queue_defaults},
    record::Record,
    rpc::PublishOutcome,
    settings::{GroupPolicy, Retention, TopicSettings},
    topic_op::TopicAction,
    upkeep::Upkeep,
    work_op::{WorkAction, WorkOp, WorkOutcome},
};
use wiber_state::{Change, Key, State, Topic};

use self::jobs::Jobs;
use super::{GroupOracle, HandOut, Oracle};
use crate::{count::Count, topic_names::QUEUES, world::World};

#[derive(Default)]
pub(super) struct Queues {
    all: BTreeMap<String, Queue>,
    /// The topic, the offset and the id of each job that a node reported to a client.
    named: Vec<(String, u64, String)>,
    /// The job counts that nodes reported to clients. Each item is the group, the index of the last entry committed
    /// before the request, and the counts.
    listed: Vec<(Key, u64, JobCounts)>,
}

#[derive(Default)]
struct Queue {
    records: Records,
    groups: BTreeMap<String, Jobs>,
    settings: Option<TopicSettings>,
    /// `ids` maps the offset of every record to its id. `changes` contains the ids of the applied changes.
    ids: BTreeMap<u64, String>,
    changes: BTreeSet<String>,
    /// Records up to this offset may be deleted early, before `keep_done_ms` has passed, because a disk was full.
    hurried: u64,
    /// The shortest retention time for done records that was in effect during the current entry. `None` without
    /// `retention: done`.
    keep_ms: Option<u64>,
}

#[derive(Default)]
struct Records {
    live: BTreeMap<u64, Stored>,
    /// The offsets of the records that the current entry purged.
    purged: BTreeSet<u64>,
    /// The records that the current log entry was allowed to delete because of a limit or a time to live. Some may
    /// still exist, if deleting done records was enough to meet the limit.
    at_risk: BTreeSet<u64>,
}

struct Stored {
    key: Option<String>,
    clock_ms: u64,
    ttl_ms: Option<u64>,
    priority: i8,
    max_deliveries: Option<u64>,
    /// Whether any group has ended the record's job.
    is_ended: bool,
}

/// The log entry that is checked.
#[derive(Clone, Copy)]
struct CheckedEntry<'a> {
    world: &'a World,
    /// The reference after the entry.
    state: &'a State,
}

fn is_stored(state: &State, topic: &str, offset: u64) -> bool {
    (state.topics.get(topic)).is_some_and(|topic| topic.next_stored(offset) == Some(offset))
}

fn offsets(topic: &Topic) -> impl Iterator<Item = u64> {
    std::iter::successors(topic.next_stored(0), |offset| topic.next_stored(offset + 1))
}

impl Records {
    fn may_be_deleted(&self, offset: u64) -> bool {
        self.at_risk.contains(&offset) || !self.live.contains_key(&offset)
    }
}

impl Queue {
    fn end(&self) -> u64 {
        self.ids.len() as u64
    }

    fn deletes_done(&self) -> bool {
        (self.settings.as_ref()).is_some_and(|settings| settings.retention == Retention::Done)
    }

    fn begin_entry(&mut self, state: &State) {
        let now_ms = state.clock_ms;
        let Records {
            live,
            purged,
            at_risk,
        } = &mut self.records;
        let expired = live
            .iter()
            .filter(|(_, of)| of.ttl_ms.is_some_and(|ms| of.clock_ms + ms <= now_ms));
        (*purged, *at_risk) = (BTreeSet::new(), expired.map(|(offset, _)| *offset).collect());
        self.keep_ms = None;
        self.mark_deletable_records();
        self.groups.values_mut().for_each(|jobs| jobs.begin_entry(state));
    }

    /// Marks the oldest records in excess of `max_records`, because the nodes may delete them. If the queue deletes
    /// done records and is three quarters full, also sets `keep_ms` to 0, because the nodes may then delete those at
    /// once.
    fn mark_deletable_records(&mut self) {
        let Some(settings) = &self.settings else { return };
        let (most, live) = (settings.max_records.unwrap_or(u64::MAX), &self.records.live);
        let beyond = live
            .keys()
            .rev()
            .skip(usize::try_from(most).unwrap_or(usize::MAX));
        self.records.at_risk.extend(beyond);
        if self.deletes_done() {
            let is_crowded = live.len() as u64 >= most - most / 4;
            let keep_ms = if is_crowded { 0 } else { settings.keep_done_ms };
            self.keep_ms = Some(self.keep_ms.unwrap_or(keep_ms).min(keep_ms));
        }
    }

    fn store(&mut self, step: CheckedEntry<'_>, record: &Record, offset: u64) {
        if offset != self.end() + 1 || self.ids.values().any(|id| *id == record.id) {
            step.world
                .fail(format!("{} is stored twice, or not at the end", record.id));
        }
        self.ids.insert(offset, record.id.clone());
        let terms = record.extras().terms();
        let stored = Stored {
            key: record.extras().key.clone(),
            clock_ms: step.state.clock_ms,
            ttl_ms: record.extras().ttl_ms,
            priority: terms.map_or(0, |terms| terms.priority),
            max_deliveries: terms.and_then(|terms| terms.max_deliveries),
            is_ended: false,
        };
        for jobs in self.groups.values_mut() {
            jobs.add(offset, &stored);
        }
        self.records.live.insert(offset, stored);
    }

    fn change(&mut self, world: &World, op: &TopicAction) {
        match op {
            TopicAction::Set(changes) => {
                let deleted_done = self.deletes_done();
                self.settings = Some(self.settings.take().unwrap_or_default().with(changes));
                if self.deletes_done() && !deleted_done {
                    world.count(Count::QueueConverted);
                }
            }
            TopicAction::Purge { before, key } => {
                let Records { live, purged, .. } = &mut self.records;
                let selected = live.extract_if(..before.unwrap_or(u64::MAX), |_, of| {
                    key.is_none() || of.key == *key
                });
                purged.extend(selected.map(|(offset, _)| offset));
                for jobs in self.groups.values_mut() {
                    jobs.purge_redriven(before.unwrap_or(u64::MAX), key.as_deref());
                }
            }
            _ => world.fail(format!("no client has asked for {op:?}")),
        }
    }

    /// Applies an accepted request to a group. The request may create the group and the topic.
    fn apply_group_request(
        &mut self,
        step: CheckedEntry<'_>,
        topic: &str,
        op: &WorkOp,
        outcome: WorkOutcome,
    ) {
        if matches!(outcome, WorkOutcome::NeedsLanes | WorkOutcome::NoLane) {
            return;
        }
        let (start, defaults) = match &op.action {
            WorkAction::Declare(changes) => {
                step.world.count(Count::QueueDeclared);
                if self.settings.is_none() && self.ids.is_empty() {
                    self.settings.insert(TopicSettings::DEFAULT).retention = Retention::Done;
                }
                if let (true, Some(settings), Some(ms)) =
                    (self.deletes_done(), &mut self.settings, changes.keep_done_ms)
                {
                    settings.keep_done_ms = ms;
                }
                (1, queue_defaults())
            }
            WorkAction::Define { start, .. } => (start.unwrap_or(1), GroupPolicy::DEFAULT),
            _ => (1, GroupPolicy::DEFAULT),
        };
        let jobs = self.groups.entry(op.group.clone()).or_insert_with(|| {
            let key = Key::group(topic, op.group.as_str());
            Jobs::new(step, key, defaults, self.records.live.range(start..))
        });
        jobs.apply(step, &op.action, outcome, &self.records);
    }

    /// Checks the records that the entry has deleted, and then the groups.
    fn audit(&mut self, step: CheckedEntry<'_>, name: &str, is_cut: bool) {
        let is_gone = |offset: &u64| !is_stored(step.state, name, *offset);
        let is_cut = is_cut && self.settings.is_none();
        let gone: Vec<_> = self.records.live.keys().copied().filter(is_gone).collect();
        let (lost, done): (Vec<_>, Vec<_>) = gone
            .into_iter()
            .partition(|offset| is_cut || self.records.at_risk.contains(offset));
        self.records.live.retain(|offset, _| !lost.contains(offset));
        let keeps_letters = self.deletes_done();
        for jobs in self.groups.values_mut() {
            jobs.follow_deletions(step, &self.records, &lost, is_cut);
            jobs.audit(step, &self.records, keeps_letters);
            for (offset, record) in &mut self.records.live {
                record.is_ended |= jobs.has_ended(*offset) == Some(true);
            }
        }
        for (offset, record) in self
            .records
            .live
            .extract_if(.., |offset, _| done.contains(offset))
        {
            let done_ms = self.groups.values().find_map(|jobs| jobs.done_ms(offset));
            let since_ms = done_ms.unwrap_or(record.clock_ms);
            let is_old = |keep_ms| offset <= self.hurried || since_ms + keep_ms <= step.state.clock_ms;
            let fault = if !record.is_ended {
                "no group has ended it"
            } else if self.groups.values().any(|jobs| jobs.needs_record(offset)) {
                "a group needs it"
            } else if !self.keep_ms.is_some_and(is_old) {
                "the settings keep it"
            } else {
                step.world.count(Count::DoneDeleted);
                continue;
            };
            step.world
                .fail(format!("offset {offset} of {name} is deleted, although {fault}"));
        }
        if step.state.topics.get(name).map_or(0, Topic::records) != self.records.live.len() as u64 {
            step.world.fail(format!("{name} still has purged records"));
        }
    }

    /// Returns a record or a dead letter that still exists although no group needs it any more.
    fn leftover(&self, name: &str, state: &State) -> Option<String> {
        let find = |name: &str, is_needed: &dyn Fn(u64) -> bool| {
            let topic = state.topics.get(name)?;
            // Skip records that the node cannot delete yet. A record without a row in the topic's table can be deleted
            // only once it is the oldest. That applies to keyless records stored before `retention: done` was set.
            let can_go =
                |at, offset| at == 0 || topic.table().is_some_and(|table| table.get(offset).is_some());
            let (_, offset) = offsets(topic)
                .enumerate()
                .find(|(at, offset)| can_go(*at, *offset) && !is_needed(*offset))?;
            Some(format!("offset {offset} of {name} is done, but stays"))
        };
        let mut groups = self.groups.values();
        find(name, &|offset| {
            self.groups
                .values()
                .any(|jobs| jobs.has_ended(offset) == Some(false))
        })
        .or_else(|| groups.find_map(|jobs| find(&jobs.key.dead_topic(), &|letter| jobs.needs_letter(letter))))
    }
}

impl GroupOracle {
    /// Applies an entry to the model of the queues, and checks the reference `state` after that entry.
    pub(in crate::world::oracle) fn follow_queues(
        &mut self,
        world: &World,
        change: &Change,
        outcomes: &[PublishOutcome],
        state: &State,
    ) {
        let (step, all) = (CheckedEntry { world, state }, &mut self.queues.all);
        for queue in all.values_mut() {
            queue.begin_entry(state);
        }
        let records = if let Change::Records(batch) = change {
            &batch.records[..]
        } else {
            &[]
        };
        for (record, outcome) in records.iter().zip(outcomes) {
            let Some(name) = queue_of(record) else { continue };
            let (queue, extras) = (all.entry(name.to_owned()).or_default(), record.extras());
            match (*outcome, &record.group_op, &extras.work_op, &extras.topic_op) {
                (PublishOutcome::Published { offset: letter, .. }, Some(GroupOp { group, action }), ..) => {
                    if let (Some(jobs), GroupAction::DeadLetter { offset, .. }) =
                        (queue.groups.get_mut(group), action)
                    {
                        jobs.record_dead_letter(world, *offset, letter);
                    }
                }
                (PublishOutcome::Published { offset, .. }, ..) => queue.store(step, record, offset),
                (PublishOutcome::Work(outcome), _, Some(op), _) => {
                    queue.apply_group_request(step, name, op, outcome);
                }
                (PublishOutcome::TopicChanged { .. }, .., Some(op))
                    if queue.changes.insert(record.id.clone()) =>
                {
                    queue.change(world, op);
                }
                _ => {}
            }
            queue.mark_deletable_records();
        }
        for (name, queue) in all {
            if matches!(change, Change::Upkeep(Upkeep::FreeDone)) {
                queue.hurried = queue.end();
            }
            queue.audit(
                step,
                name,
                matches!(change, Change::Upkeep(Upkeep::Expire { .. })),
            );
            for (group, jobs) in &mut queue.groups {
                for (offset, delivery) in jobs.deliveries.drain(..) {
                    let (topic, group) = (name.clone(), group.clone());
                    *self
                        .counted
                        .entry(HandOut {
                            topic,
                            group,
                            offset,
                            delivery,
                        })
                        .or_default() += 1;
                }
            }
        }
    }
}

/// Returns the queue that a record belongs to. A dead letter belongs to its job's queue.
pub(in crate::world::oracle) fn queue_of(record: &Record) -> Option<&'static str> {
    let topic = record.topic.strip_prefix("dead.").unwrap_or(&record.topic);
    QUEUES.into_iter().find(|name| topic.starts_with(name))
}

impl Queues {
    /// Compares the queues of a node that has applied the same entries as the reference.
    pub(super) fn compare(&self, world: &World, who: &str, state: &State, reference: &State) {
        for Jobs { key, .. } in self.all.values().flat_map(|queue| queue.groups.values()) {
            let [found, expected] = [state, reference].map(|state| {
                let stored = |name: &str| {
                    state
                        .topics
                        .get(name)
                        .map(|topic| offsets(topic).collect::<Vec<_>>())
                };
                let counts = state
                    .consumers
                    .get(key)
                    .map(|group| group.counts(key, &state.topics, state.clock_ms, None));
                (
                    counts,
                    stored(&key.topic),
                    stored(&key.dead_topic()),
                    state.topics.next_done(),
                )
            });
            if found != expected {
                world.fail(format!("{who} has other jobs of {key:?} than a node that never restarted: {found:?} instead of {expected:?}"));
            }
        }
    }

    /// Checks what clients were told.
    pub(super) fn check_client_reports(&self, world: &World) {
        for (topic, offset, id) in &self.named {
            if self.all.get(topic).and_then(|queue| queue.ids.get(offset)) != Some(id) {
                world.fail(format!(
                    "a client was told that offset {offset} of {topic} is {id}, but it is not"
                ));
            }
        }
        for (key, since, counts) in &self.listed {
            world.count(Count::JobsListed);
            if !self.all[&*key.topic].groups[&*key.name].had_counts(*counts, *since) {
                world.fail(format!(
                    "a client was told {counts:?}, which {key:?} has not had since entry {since}"
                ));
            }
        }
    }
}

impl Oracle {
    pub(crate) fn has_queue_group(&self, topic: &str, group: &str) -> bool {
        let all = &self.0.lock().book.queues.all;
        all.get(topic)
            .is_some_and(|queue| queue.groups.contains_key(group))
    }

    pub(crate) fn queue_end(&self, topic: &str) -> u64 {
        self.0.lock().book.queues.all.get(topic).map_or(0, Queue::end)
    }

    /// Records that a node reported `id` as the id of the job at `offset`, for a later check.
    pub(crate) fn record_job_id(&self, topic: &str, offset: u64, id: &str) {
        self.0
            .lock()
            .book
            .queues
            .named
            .push((topic.to_owned(), offset, id.to_owned()));
    }

    /// Records a job list that a client received, for a later check. `committed` is the number of entries that were
    /// committed when the request began.
    pub(crate) fn record_job_list(&self, topic: &str, group: &str, committed: u64, list: &JobList) {
        for (job, id) in list.jobs.iter().filter_map(|job| Some((job, job.id.as_ref()?))) {
            self.record_job_id(topic, job.offset, id);
        }
        let listed = (Key::group(topic, group), committed - 1, list.counts);
        self.0.lock().book.queues.listed.push(listed);
    }

    /// Describes a job that has not ended yet but must end before the simulation finishes. Returns `None` if no such
    /// job remains.
    pub(crate) fn open_job(&self) -> Option<String> {
        let all = &self.0.lock().book.queues.all;
        all.values()
            .flat_map(|queue| queue.groups.values())
            .find_map(Jobs::open_job)
    }

    pub(crate) fn open_job_count(&self) -> usize {
        let all = &self.0.lock().book.queues.all;
        let groups = all.values().flat_map(|queue| queue.groups.values());
        groups.map(|jobs| jobs.open_jobs().count()).sum()
    }

    /// Describes a record that still exists although `retention: done` should delete it.
    pub(crate) fn leftover(&self) -> Option<String> {
        let inner = self.0.lock();
        let mut all = inner.book.queues.all.iter();
        all.find_map(|(name, queue)| queue.leftover(name, &inner.reference))
    }
}
