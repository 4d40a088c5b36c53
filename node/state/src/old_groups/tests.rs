//! Tests the changes that log records make to consumer groups.

mod changes;
mod model;

use wiber_protocol::{
    ids::LogId,
    record::{Batch, Record},
};

use super::*;
use crate::{Change, State};

const TOPIC: &str = "t";
const GROUP: &str = "g";

fn op_record(action: GroupAction) -> Record {
    Record {
        topic: TOPIC.into(),
        group_op: Some(GroupOp {
            group: GROUP.to_owned(),
            action,
        }),
        ..Record::default()
    }
}

fn message(topic: &str) -> Record {
    Record {
        topic: topic.into(),
        body: "x".into(),
        ..Record::default()
    }
}

fn dead_letter(offset: u64) -> Record {
    Record {
        topic: "dead.t.g".into(),
        ..op_record(GroupAction::DeadLetter {
            topic: TOPIC.to_owned(),
            offset,
        })
    }
}

fn create(next_offset: u64, max_deliveries: u32) -> Record {
    op_record(GroupAction::Create {
        next_offset,
        settings: GroupSettings {
            max_deliveries,
            ..GroupSettings::default()
        },
    })
}

fn deliver(offsets: RangeInclusive<u64>) -> Record {
    op_record(GroupAction::Deliver {
        offsets: vec![offsets],
    })
}

fn ack(offsets: RangeInclusive<u64>) -> Record {
    op_record(GroupAction::Ack {
        offsets: vec![offsets],
    })
}

/// A test log that accepts batches. It also holds the replicated state after the last batch.
#[derive(Default)]
struct Log {
    state: State,
    index: u64,
}

impl Log {
    /// Creates a log that begins with `records` messages of [`TOPIC`].
    fn with_messages(records: usize) -> Self {
        let mut log = Self::default();
        log.apply((0..records).map(|_| message(TOPIC)).collect());
        log
    }

    fn apply(&mut self, records: Vec<Record>) -> Vec<PublishOutcome> {
        self.index += 1;
        let at = LogId {
            term: 1,
            index: self.index,
        };
        let batch = Batch { clock_ms: 0, records };
        self.state.apply(at, 100, &Change::Records(batch)).outcomes
    }

    /// Applies a batch of one record.
    fn apply_one(&mut self, record: Record) -> PublishOutcome {
        self.apply(vec![record]).remove(0)
    }

    #[track_caller]
    /// Applies a change to a consumer group and asserts that it has an effect.
    fn change(&mut self, record: Record) {
        assert_eq!(self.apply_one(record), PublishOutcome::GroupChanged);
    }

    fn group(&self) -> &GroupState {
        self.state.groups.get(TOPIC, GROUP).expect("the group")
    }
}
