//! The encoding of changes to groups.

use bytes::{BufMut, BytesMut};

use super::{Expiry, Joiner, Letter, Parting, Receipt, Verdict, WorkAction, WorkOp, WorkOutcome};
use crate::{
    codec::{Compact, DecodeError, Reader, Variants, Wire, put_varint},
    put,
    settings::{GroupPolicy, LaneChanges, LanePolicy, TAGGED_FORMAT, Values},
    wire, wire_with,
    work::{GroupChanges, OnExhausted, Order},
};

/// The tag of `WorkAction::Define` in log formats before [`TAGGED_FORMAT`], which write the settings in a fixed order.
const TAG_POSITIONAL_DEFINE: u8 = 0;

wire! { Compact:
    enum WorkAction {
        1 => Join(joiner),
        2 => Pull { token, max },
        3 => Leave { token, parting },
        4 => Answer { receipt, verdict },
        5 => Abandon { offset },
        6 => Settle { redrives, scope, letters },
        7 => Drain { token },
        8 => Define { start, changes },
        9 => Declare(changes),
        10 => Run { offsets, resumes },
        11 => Cancel { offsets },
        12 => SetLane { lane, changes },
        13 => Dismiss { harms },
        14 => DeclareBy(by, changes),
        15 => ClaimCrash,
        16 => CrashReported { letter },
    }
    struct Joiner { token, max_in_flight, limit, extends, address }
    enum Parting { 0 => Left { sent }, 1 => Dismissed { sent }, 2 => Detached { sent }, 3 => Excused }
    struct Receipt { consumer, offset, delivery }
    enum Verdict {
        0 => Ack, 1 => Nack { delay_ms, error }, 2 => Extend, 3 => Reject { error }, 4 => Unsent,
        5 => Defer { delay_ms, scope },
    }
    struct Letter { dead_offset, offset }
}

wire_with!(
    Compact,
    GroupChanges,
    |changes, out| changes.values().put(out),
    |reader, _| Ok((&Values::read(GroupPolicy::FIELDS, reader)?).into())
);

wire_with!(
    Compact,
    LaneChanges,
    |changes, out| changes.values().put(out),
    |reader, _| Ok((&Values::read(LanePolicy::FIELDS, reader)?).into())
);

impl WorkOp {
    pub(crate) fn put(&self, out: &mut BytesMut, format: u32) {
        put!(out, self.group);
        match &self.action {
            WorkAction::Define { start, changes } if format.max(self.log_format()) < TAGGED_FORMAT => {
                put!(out, TAG_POSITIONAL_DEFINE, *start);
                put_changes(out, changes);
            }
            action => action.put(out),
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let group = reader.string("group name")?;
        let action = match reader.u8("work action")? {
            TAG_POSITIONAL_DEFINE => WorkAction::Define {
                start: reader.get("group start")?,
                changes: read_changes(reader)?,
            },
            tag => WorkAction::read_fields(tag, reader)?,
        };
        Ok(Self { group, action })
    }
}

/// Writes the six group settings that log format 3 has, in a fixed order and without their names.
fn put_changes(out: &mut BytesMut, changes: &GroupChanges) {
    let by_key = changes.order.map(|order| order == Order::Key);
    let holds = changes.on_exhausted.map(|then| then == OnExhausted::Hold);
    put!(
        out,
        changes.ack_timeout_ms,
        changes.max_deliveries,
        changes.backoff_ms
    );
    put!(out, by_key, holds, changes.keys);
}

fn read_changes(reader: &mut Reader) -> Result<GroupChanges, DecodeError> {
    let order = |is_key| if is_key == 0 { Order::None } else { Order::Key };
    let on_exhausted = |holds| {
        if holds == 0 {
            OnExhausted::DeadLetter
        } else {
            OnExhausted::Hold
        }
    };
    Ok(GroupChanges {
        ack_timeout_ms: reader.option("ack timeout")?,
        max_deliveries: reader.option("max deliveries")?,
        backoff_ms: reader.get("backoff")?,
        order: reader.option("order")?.map(order),
        on_exhausted: reader.option("on exhausted")?.map(on_exhausted),
        keys: reader.optional_text("keys")?,
        ..GroupChanges::default()
    })
}

impl Wire for WorkOutcome {
    fn put(&self, out: &mut BytesMut) {
        let (tag, number) = match *self {
            Self::Done(number) => (0, number),
            Self::Created => (1, 0),
            Self::Full(count) => (2, count),
            Self::Repeated => (3, 0),
            Self::Expired(expiry) => (4, expiry as u64),
            Self::HoldNeedsOrder => (5, 0),
            Self::TooManyMembers => (6, 0),
            Self::TooManyMarks => (7, 0),
            Self::TooManyCancelled => (8, 0),
            Self::TooManyRetrying => (9, 0),
            Self::NeedsLanes => (10, 0),
            Self::NoLane => (11, 0),
            Self::TooManyLanes => (12, 0),
            Self::KeyedChildren => (13, 0),
            Self::UniqueJobsRun => (14, 0),
        };
        out.put_u8(tag);
        put_varint(out, number);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Ok(match (reader.u8(what)?, reader.varint(what)?) {
            (0, number) => Self::Done(number),
            (1, _) => Self::Created,
            (2, count) => Self::Full(count),
            (3, _) => Self::Repeated,
            (4, 0) => Self::Expired(Expiry::Done),
            (4, 1) => Self::Expired(Expiry::Redelivered),
            (4, 2) => Self::Expired(Expiry::Remade),
            (4, 3) => Self::Expired(Expiry::Foreign),
            (4, 4) => Self::Expired(Expiry::Cancelled),
            (8, _) => Self::TooManyCancelled,
            (9, _) => Self::TooManyRetrying,
            (10, _) => Self::NeedsLanes,
            (11, _) => Self::NoLane,
            (12, _) => Self::TooManyLanes,
            (13, _) => Self::KeyedChildren,
            (14, _) => Self::UniqueJobsRun,
            (5, _) => Self::HoldNeedsOrder,
            (6, _) => Self::TooManyMembers,
            (7, _) => Self::TooManyMarks,
            (other, _) => return Err(DecodeError::unknown(what, other)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_and_outcome_decodes_to_itself() {
        let mut changes = GroupChanges::default();
        (changes.ack_timeout_ms, changes.max_deliveries) = (Some(300), Some(7));
        (changes.backoff_ms, changes.keys) = (Some(vec![0, 70_000]), Some("eu.*".to_owned()));
        (changes.order, changes.on_exhausted) = (Some(Order::Key), Some(OnExhausted::Hold));
        let receipt = Receipt {
            consumer: 1 << 40,
            offset: 2,
            delivery: 3,
        };
        let error = Some("no\nway".to_owned());
        let verdicts = [
            Verdict::Ack,
            Verdict::Nack {
                delay_ms: Some(5),
                error: error.clone(),
            },
            Verdict::Extend,
            Verdict::Reject { error },
            Verdict::Unsent,
        ];
        let partings = [Parting::Left { sent: 1 }, Parting::Dismissed { sent: 2 }];
        let others = [
            WorkAction::Define {
                start: Some(u64::MAX),
                changes,
            },
            WorkAction::Define {
                start: None,
                changes: GroupChanges::default(),
            },
            WorkAction::Join(Joiner {
                token: u64::MAX,
                max_in_flight: 2,
                limit: 3,
                extends: true,
                address: Some("a:1".to_owned()),
            }),
            WorkAction::Pull { token: 1, max: 2 },
            WorkAction::Abandon { offset: 9 },
            WorkAction::Drain { token: 3 },
            WorkAction::Settle {
                redrives: true,
                scope: 4,
                letters: vec![Letter {
                    dead_offset: 1,
                    offset: 2,
                }],
            },
        ];
        let answers = verdicts.map(|verdict| WorkAction::Answer { receipt, verdict });
        let leaves = partings.map(|parting| WorkAction::Leave { token: 8, parting });
        let mut released = BytesMut::new();
        for action in others.into_iter().chain(answers).chain(leaves) {
            let (op, mut out) = (
                WorkOp {
                    group: "g".to_owned(),
                    action,
                },
                BytesMut::new(),
            );
            op.put(&mut released, 3);
            op.put(&mut out, 3);
            op.put(&mut out, TAGGED_FORMAT);
            let mut reader = Reader::new(out.freeze());
            assert_eq!(WorkOp::read(&mut reader), Ok(op.clone()));
            assert_eq!((WorkOp::read(&mut reader), reader.remaining()), (Ok(op), 0));
        }
        assert_eq!(
            crc32c::crc32c(&released),
            912_678_333,
            "the bytes of log format 3"
        );
        let expiries = [
            Expiry::Done,
            Expiry::Redelivered,
            Expiry::Remade,
            Expiry::Foreign,
            Expiry::Cancelled,
        ];
        let others = [
            WorkOutcome::Done(300),
            WorkOutcome::Created,
            WorkOutcome::Full(2),
            WorkOutcome::Repeated,
            WorkOutcome::HoldNeedsOrder,
            WorkOutcome::TooManyMembers,
            WorkOutcome::TooManyMarks,
            WorkOutcome::TooManyCancelled,
            WorkOutcome::TooManyRetrying,
            WorkOutcome::KeyedChildren,
            WorkOutcome::UniqueJobsRun,
            WorkOutcome::NeedsLanes,
            WorkOutcome::NoLane,
            WorkOutcome::TooManyLanes,
        ];
        for outcome in others.into_iter().chain(expiries.map(WorkOutcome::Expired)) {
            let mut out = BytesMut::new();
            outcome.put(&mut out);
            assert_eq!(Reader::new(out.freeze()).get("outcome"), Ok(outcome));
        }
    }
}
