//! Compares a consumer group with a simple model, which keeps a status for each record.

use proptest::prelude::*;

use super::*;
use crate::{Checkpoint, Snapshot};

/// A change to the consumer group. The group's topic has [`RECORDS`] records.
#[derive(Clone, Debug)]
enum RandomChange {
    Deliver(u64, u64),
    Ack(u64, u64),
    DeadLetter(u64),
    Skip(u64),
    Seek(u64),
    Configure(u32),
    Recreate(u64),
}

const RECORDS: u64 = 1_100;

fn random_change() -> impl Strategy<Value = RandomChange> {
    let low = 1..40_u64;
    let any = prop_oneof![8 => 1..40_u64, 1 => 0..RECORDS + 3];
    prop_oneof![
        8 => (any.clone(), 0..20_u64).prop_map(|(first, more)| RandomChange::Deliver(first, first + more)),
        8 => (any.clone(), 0..9_u64).prop_map(|(first, more)| RandomChange::Ack(first, first + more)),
        4 => any.clone().prop_map(RandomChange::DeadLetter),
        1 => any.clone().prop_map(RandomChange::Skip),
        1 => any.prop_map(RandomChange::Seek),
        1 => (1..4_u32).prop_map(RandomChange::Configure),
        1 => low.prop_map(RandomChange::Recreate),
    ]
}

/// The status of a record in the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    NotDelivered,
    /// The record was delivered this number of times and is not done.
    Delivered(u32),
    Done,
}

/// The model of a consumer group.
struct Model {
    /// The status of each offset. Offset 0 does not exist and is always done.
    records: Vec<Status>,
    max_deliveries: u32,
}

impl Model {
    fn new(next_offset: u64, max_deliveries: u32) -> Self {
        let mut model = Self {
            records: Vec::new(),
            max_deliveries,
        };
        model.seek(next_offset);
        model
    }

    fn seek(&mut self, next_offset: u64) {
        let next_offset = next_offset.clamp(1, RECORDS + 1);
        let status = |offset| {
            if offset < next_offset {
                Status::Done
            } else {
                Status::NotDelivered
            }
        };
        self.records = (0..=RECORDS).map(status).collect();
    }

    fn next_offset(&self) -> u64 {
        let first = self.records.iter().position(|status| *status != Status::Done);
        first.map_or(RECORDS + 1, |first| first as u64)
    }

    fn highest_reached_offset(&self) -> u64 {
        let last = self
            .records
            .iter()
            .rposition(|status| *status != Status::NotDelivered);
        last.map_or(0, |last| last as u64)
    }

    /// Returns the statuses of the offsets `first..=last`, or `None` if `last` is above `bound`.
    fn statuses_in(&mut self, first: u64, last: u64, bound: u64) -> Option<&mut [Status]> {
        let (first, last) = (usize::try_from(first).ok()?, usize::try_from(last).ok()?);
        (last as u64 <= bound).then(|| &mut self.records[first..=last])
    }

    /// Applies a change to the model. Returns whether the model accepts the change.
    fn apply_change(&mut self, step: &RandomChange) -> bool {
        match *step {
            RandomChange::Deliver(first, last) => {
                let bound = RECORDS.min(self.next_offset() + 1_023);
                let Some(records) = self.statuses_in(first, last, bound) else {
                    return false;
                };
                for status in records {
                    *status = match *status {
                        Status::NotDelivered => Status::Delivered(1),
                        Status::Delivered(count) => Status::Delivered(count + 1),
                        Status::Done => Status::Done,
                    };
                }
            }
            RandomChange::Ack(first, last) => {
                let bound = self.highest_reached_offset();
                let Some(records) = self.statuses_in(first, last, bound) else {
                    return false;
                };
                records.fill(Status::Done);
            }
            RandomChange::DeadLetter(offset) => {
                let max = self.max_deliveries;
                let status = usize::try_from(offset)
                    .ok()
                    .and_then(|at| self.records.get_mut(at));
                match status {
                    Some(Status::Done) => {}
                    Some(status @ Status::Delivered(_)) if *status >= Status::Delivered(max) => {
                        *status = Status::Done;
                    }
                    _ => return false,
                }
            }
            RandomChange::Skip(next_offset) => {
                let end = next_offset.min(RECORDS + 1);
                let skipped = usize::try_from(end).expect("a small offset");
                self.records[..skipped].fill(Status::Done);
            }
            RandomChange::Seek(next_offset) => self.seek(next_offset),
            RandomChange::Configure(max_deliveries) => self.max_deliveries = max_deliveries,
            RandomChange::Recreate(next_offset) => *self = Self::new(next_offset, 2),
        }
        true
    }
}

impl PartialOrd for Status {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        match (self, other) {
            (Self::Delivered(a), Self::Delivered(b)) => a.partial_cmp(b),
            _ => None,
        }
    }
}

/// Applies a change to the replicated state. Returns whether the state accepts the change.
fn apply_step(log: &mut Log, step: &RandomChange) -> bool {
    let record = match *step {
        RandomChange::Deliver(first, last) => deliver(first..=last),
        RandomChange::Ack(first, last) => ack(first..=last),
        RandomChange::DeadLetter(offset) => dead_letter(offset),
        RandomChange::Skip(next_offset) => op_record(GroupAction::Skip { next_offset }),
        RandomChange::Seek(next_offset) => op_record(GroupAction::Seek { next_offset }),
        RandomChange::Configure(max_deliveries) => op_record(GroupAction::Configure {
            settings: GroupSettings {
                max_deliveries,
                ..GroupSettings::default()
            },
        }),
        RandomChange::Recreate(next_offset) => {
            log.change(op_record(GroupAction::Delete));
            create(next_offset, 2)
        }
    };
    let outcome = log.apply_one(record);
    match outcome {
        PublishOutcome::GroupChanged | PublishOutcome::Published { .. } => true,
        PublishOutcome::OutOfGroupRange => false,
        other => panic!("unexpected outcome of {step:?}: {other:?}"),
    }
}

proptest! {
    #[test]
    fn a_group_behaves_like_the_model(steps in prop::collection::vec(random_change(), 1..60)) {
        let mut log = Log::with_messages(usize::try_from(RECORDS).expect("a small number"));
        log.change(create(1, 2));
        let mut model = Model::new(1, 2);
        for step in &steps {
            prop_assert_eq!(apply_step(&mut log, step), model.apply_change(step), "{:?}", step);
            let group = log.group();
            prop_assert_eq!(group.next_offset(), model.next_offset(), "after {:?}", step);
            let mut undone = 0;
            for (offset, status) in (0_u64..).zip(&model.records) {
                prop_assert_eq!(group.is_done(offset), *status == Status::Done, "{} after {:?}", offset, step);
                let count = if let Status::Delivered(count) = status { *count } else { 0 };
                prop_assert_eq!(group.deliveries(offset), count, "{} after {:?}", offset, step);
                undone += u64::from(*status != Status::Done);
            }
            prop_assert_eq!(group.lag(log.state.topics.offsets(TOPIC)), undone);
        }
        // A node that restarts from a checkpoint or a snapshot has the same groups as before.
        let checkpoint = log.state.checkpoint();
        let read = Checkpoint::decode(checkpoint.encode()).expect("a valid checkpoint");
        prop_assert_eq!(read.encode(), checkpoint.encode());
        prop_assert_eq!(&read, &checkpoint);
        let snapshot = log.state.snapshot();
        let snapshot = Snapshot::decode(&snapshot.encode().unwrap()).expect("a valid snapshot");
        let restored = State::restore(log.state.limits, snapshot, []).unwrap();
        prop_assert_eq!(&restored.groups, &log.state.groups);
    }
}
