//! Computes the state of the consumer groups from the log, independently of the nodes.
//!
//! A delivery must be in the log before a member receives the record. A record is done when it was acknowledged,
//! skipped or published as a dead letter. After that, it must not be delivered again, unless the group is moved to an
//! earlier offset or deleted.

mod engine;
pub(super) mod queues;

use std::{collections::BTreeMap, ops::RangeInclusive};

use wiber_broker::Replica;
use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    line::RecordDetails,
    record::Record,
};

use super::{Inner, Oracle, topics::Topic};
use crate::{count::Count, world::World};

/// The topic of a consumer group, and the group's name.
type TopicAndGroup = (String, String);

/// A delivery of a record to a member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HandOut {
    pub topic: String,
    pub group: String,
    pub offset: u64,
    pub delivery: u32,
}

/// All consumer groups according to the log, and what clients reported about them.
#[derive(Default)]
pub(super) struct GroupOracle {
    groups: BTreeMap<TopicAndGroup, Model>,
    /// Groups that were deleted or moved to another offset. The oracle does not check their acknowledgements, because
    /// deleting or moving a group can undo acknowledgements.
    moved: Vec<TopicAndGroup>,
    /// How often the log contains each delivery.
    counted: BTreeMap<HandOut, u64>,
    /// How often members received each delivery. Only deliveries that were also found in the log are counted.
    shown: BTreeMap<HandOut, u64>,
    /// Received deliveries that the oracle has not found in the log yet, each with the node or client that reported it.
    unproven: Vec<(HandOut, String)>,
    /// The acknowledgements that nodes have confirmed to group members: the group, and the offset of the record.
    acked: Vec<(TopicAndGroup, u64)>,
    results: engine::Results,
    queues: queues::Queues,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Out(u32),
    Done,
}

struct Model {
    settings: GroupSettings,
    /// All records before this offset are done.
    start: u64,
    /// The records from `start` on that were delivered or are done, by offset.
    records: BTreeMap<u64, Status>,
    account: engine::GroupTracking,
}

impl Model {
    fn is_done(&self, offset: u64) -> bool {
        offset < self.start || self.records.get(&offset) == Some(&Status::Done)
    }

    fn delivery_count(&self, offset: u64) -> u32 {
        match self.records.get(&offset) {
            Some(Status::Out(count)) => *count,
            _ => 0,
        }
    }

    fn next_offset(&self) -> u64 {
        let mut next = self.start;
        while self.is_done(next) {
            next += 1;
        }
        next
    }

    /// Returns whether the record at `offset` was deleted before its first delivery. The group skips that offset
    /// without writing a log entry.
    fn ignores(&self, offset: u64, stored: &Topic) -> bool {
        self.delivery_count(offset) == 0 && stored.is_gap(offset)
    }

    fn advance(&mut self, stored: &Topic) {
        while self.is_done(self.start) || self.ignores(self.start, stored) {
            self.start += 1;
        }
    }

    fn finish(&mut self, offset: u64) {
        if offset >= self.start {
            self.records.insert(offset, Status::Done);
        }
    }
}

impl GroupOracle {
    fn name(topic: &str, group: &str) -> TopicAndGroup {
        (topic.to_owned(), group.to_owned())
    }

    pub(super) fn delete_topic(&mut self, topic: &str) {
        self.restart_topic(topic);
        self.groups.retain(|name, _| name.0 != topic);
    }

    /// Moves the groups of a topic to offset 1.
    pub(super) fn restart_topic(&mut self, topic: &str) {
        for (name, model) in self.groups.iter_mut().filter(|(name, _)| name.0 == topic) {
            model.start = 1;
            model.records.clear();
            self.moved.push(name.clone());
        }
    }

    /// Applies an operation from the log to its consumer group.
    fn apply(&mut self, topic: &str, op: &GroupOp, stored: &Topic) {
        let high_watermark = stored.high_watermark;
        let name = Self::name(topic, &op.group);
        if let GroupAction::Create {
            next_offset,
            settings,
        } = op.action
        {
            self.groups.entry(name).or_insert_with(|| Model {
                settings,
                start: next_offset.clamp(1, high_watermark + 1),
                records: BTreeMap::new(),
                account: engine::GroupTracking::default(),
            });
            return;
        }
        let Some(model) = self.groups.get_mut(&name) else {
            return;
        };
        match &op.action {
            GroupAction::Ack { offsets } => {
                let last = model.records.keys().next_back().copied();
                let last = last.unwrap_or(0).max(model.start - 1);
                if offsets.iter().all(|range| *range.end() <= last) {
                    for range in offsets {
                        let has_oldest = range.contains(&model.start);
                        for offset in range.clone() {
                            if has_oldest || !model.ignores(offset, stored) {
                                model.finish(offset);
                            }
                        }
                    }
                    model.advance(stored);
                }
            }
            GroupAction::Seek { next_offset } => {
                model.start = (*next_offset).clamp(1, high_watermark + 1);
                model.records.clear();
                self.moved.push(name);
            }
            GroupAction::Configure { settings } => model.settings = *settings,
            GroupAction::Delete => {
                self.groups.remove(&name);
                self.moved.push(name);
            }
            GroupAction::Create { .. }
            | GroupAction::DeadLetter { .. }
            | GroupAction::Deliver { .. }
            | GroupAction::Skip { .. } => {}
        }
    }

    /// Removes each delivery from `unproven` that is now found in the log.
    fn confirm_deliveries(&mut self, world: &World) {
        let (counted, shown) = (&self.counted, &mut self.shown);
        self.unproven.retain(|(hand_out, _)| {
            let counted = counted.get(hand_out).copied().unwrap_or(0);
            let times = shown.entry(hand_out.clone()).or_default();
            if *times == counted {
                return true;
            }
            *times += 1;
            world.count(Count::HandedOut);
            if hand_out.delivery > 1 {
                world.count(Count::HandedOutAgain);
            }
            false
        });
    }
}

impl Oracle {
    /// Records that a group member received a delivery. The oracle later checks that the log contains this delivery.
    pub fn record_delivery(&self, hand_out: HandOut, who: &str) {
        self.0.lock().book.unproven.push((hand_out, who.to_owned()));
    }

    /// Records that a node confirmed a member's acknowledgement of the record at `offset`. The final checks require
    /// that record to be done.
    pub fn group_acked(&self, topic: &str, group: &str, offset: u64) {
        self.0
            .lock()
            .book
            .acked
            .push((GroupOracle::name(topic, group), offset));
    }

    /// Returns whether all consumer groups are done with all records of their topics.
    pub fn groups_are_done(&self) -> bool {
        let inner = self.0.lock();
        let is_done = |((topic, _), model): (&TopicAndGroup, &Model)| {
            let stored = inner.log.model.current(topic);
            (model.start..=stored.high_watermark).all(|offset| !model.must_still_process(offset, stored))
        };
        inner.book.groups.iter().all(is_done)
    }

    /// Describes the positions of all consumer groups for an error message.
    pub fn describe_group_positions(&self) -> String {
        let inner = self.0.lock();
        let groups = inner.book.groups.iter();
        let of = groups.map(|((topic, group), model)| {
            let (next, end) = (model.next_offset(), inner.log.high_watermark(topic));
            let count = model.delivery_count(next);
            format!("{group} of {topic} is at offset {next} of {end}, delivered {count} times")
        });
        of.collect::<Vec<_>>().join("; ")
    }
}

impl Inner {
    /// Compares the consumer groups of the node `who` with those computed from the log. Does nothing if the node has
    /// applied more or fewer entries than the oracle.
    pub(super) fn compare_groups(&self, world: &World, who: &str, group: &Replica) {
        let state = group.state();
        if state.applied.map_or(0, |at| at.index) + 1 != self.log.len() {
            return;
        }
        if state.revocations != self.reference.revocations {
            world.fail(format!(
                "{who} has other revoked connections than a node that never restarted"
            ));
        }
        self.compare_consumers(world, who, &state);
    }

    pub(super) fn check_deliveries(&mut self, world: &World) {
        self.book.confirm_deliveries(world);
        if let Some((hand_out, who)) = self.book.unproven.first().filter(|_| self.log.is_current()) {
            world.fail(format!(
                "{who} made a delivery that is not counted in the log: {hand_out:?}"
            ));
        }
    }

    /// Runs the final check of the consumer groups: every acknowledged record must be done.
    pub(super) fn check_groups_at_end(&self, world: &World) {
        self.book.results.check_claims(world);
        self.book.queues.check_client_reports(world);
        for (name, offset) in &self.book.acked {
            if self.book.moved.contains(name) {
                continue;
            }
            world.count(Count::GroupAckKept);
            let is_done = self
                .book
                .groups
                .get(name)
                .is_some_and(|model| model.is_done(*offset));
            if !is_done {
                world.fail(format!(
                    "offset {offset} was acknowledged in {name:?} but is not done"
                ));
            }
        }
    }
}

/// Returns whether `record` is a correct dead letter for `original`. Its delivery count must be in the range
/// `deliveries`.
fn is_dead_letter_of(
    record: &Record,
    original: &RecordDetails,
    group: &str,
    deliveries: RangeInclusive<u32>,
) -> bool {
    let mut expected = original.headers.clone();
    for (key, value) in [
        ("dead-topic", original.topic.clone()),
        ("dead-group", group.to_owned()),
        ("dead-id", original.id.clone()),
        ("dead-offset", original.offset.to_string()),
    ] {
        expected.insert(key.to_owned(), value);
    }
    let mut headers: BTreeMap<String, String> = record.headers.iter().cloned().collect();
    let told = headers.remove("dead-deliveries");
    headers.remove("dead-error");
    headers.remove("dead-reason").is_some()
        && told.is_some_and(|told| told.parse().is_ok_and(|told| deliveries.contains(&told)))
        && headers == expected
        && *record.topic == *format!("dead.{}.{group}", original.topic)
        && original.body().is_ok_and(|body| record.body == body)
}
