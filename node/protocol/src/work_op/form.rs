//! The encoding of changes to groups. Each type is a tag if it has variants, and then its fields in the order of their
//! declaration. Numbers are varints, an option begins with a flag, and a list with its length.

use bytes::{BufMut, BytesMut};

use super::{Expiry, Joiner, Letter, Parting, Receipt, Verdict, WorkAction, WorkOp, WorkOutcome};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_optional_text, put_varint, put_varints},
    settings::{GroupPolicy, TAGGED_FORMAT, Values},
    work::{GroupChanges, OnExhausted, Order},
};

impl WorkOp {
    pub(crate) fn put(&self, out: &mut BytesMut, format: u32) {
        put_bytes(out, self.group.as_bytes());
        match &self.action {
            WorkAction::Define { start, changes } if format.max(self.log_format()) >= TAGGED_FORMAT => {
                out.put_u8(8);
                put_option(out, *start);
                changes.values().put(out);
            }
            WorkAction::Define { start, changes } => {
                out.put_u8(0);
                put_option(out, *start);
                put_changes(out, changes);
            }
            WorkAction::Join(joiner) => {
                put_varints(
                    out,
                    &[
                        1,
                        joiner.token,
                        joiner.max_in_flight,
                        joiner.limit,
                        joiner.extends.into(),
                    ],
                );
                put_optional_text(out, joiner.address.as_deref());
            }
            WorkAction::Pull { token, max } => put_varints(out, &[2, *token, *max]),
            WorkAction::Leave { token, parting } => {
                let (tag, number) = match *parting {
                    Parting::Left { sent } => (0, sent),
                    Parting::Dismissed { sent } => (1, sent),
                };
                put_varints(out, &[3, *token, tag, number]);
            }
            WorkAction::Answer { receipt, verdict } => {
                put_varints(out, &[4, receipt.consumer, receipt.offset, receipt.delivery]);
                put_verdict(out, verdict);
            }
            WorkAction::Drain { token } => put_varints(out, &[7, *token]),
            WorkAction::Abandon { offset } => put_varints(out, &[5, *offset]),
            WorkAction::Settle {
                redrives,
                scope,
                letters,
            } => {
                put_varints(out, &[6, (*redrives).into(), *scope, letters.len() as u64]);
                for letter in letters {
                    put_varints(out, &[letter.dead_offset, letter.offset]);
                }
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let group = reader.string("group name")?;
        let action = match reader.u8("work action")? {
            0 => WorkAction::Define {
                start: reader.option("group start")?,
                changes: read_changes(reader)?,
            },
            1 => WorkAction::Join(Joiner {
                token: reader.varint("holder")?,
                max_in_flight: reader.varint("records in flight")?,
                limit: reader.varint("member limit")?,
                extends: reader.flag("member extends")?,
                address: reader.optional_text("member address")?,
            }),
            2 => WorkAction::Pull {
                token: reader.varint("holder")?,
                max: reader.varint("pulled records")?,
            },
            3 => WorkAction::Leave {
                token: reader.varint("holder")?,
                parting: match (reader.u8("parting")?, reader.varint("sent deliveries")?) {
                    (0, sent) => Parting::Left { sent },
                    (1, sent) => Parting::Dismissed { sent },
                    (other, _) => return Err(DecodeError::unknown("parting", other)),
                },
            },
            4 => WorkAction::Answer {
                receipt: Receipt {
                    consumer: reader.varint("receipt")?,
                    offset: reader.varint("receipt")?,
                    delivery: reader.varint("receipt")?,
                },
                verdict: read_verdict(reader)?,
            },
            5 => WorkAction::Abandon {
                offset: reader.varint("abandoned offset")?,
            },
            6 => WorkAction::Settle {
                redrives: reader.flag("redrives")?,
                scope: reader.varint("dead-letter topic")?,
                letters: reader.list("dead letters", |reader| {
                    Ok(Letter {
                        dead_offset: reader.varint("dead offset")?,
                        offset: reader.varint("original offset")?,
                    })
                })?,
            },
            7 => WorkAction::Drain {
                token: reader.varint("holder")?,
            },
            8 => WorkAction::Define {
                start: reader.option("group start")?,
                changes: (&Values::read(GroupPolicy::FIELDS, reader)?).into(),
            },
            other => return Err(DecodeError::unknown("work action", other)),
        };
        Ok(Self { group, action })
    }
}

/// Writes the six settings of log format 3, by position.
fn put_changes(out: &mut BytesMut, changes: &GroupChanges) {
    put_option(out, changes.ack_timeout_ms);
    put_option(out, changes.max_deliveries);
    put_option(out, changes.backoff_ms.as_ref().map(|list| list.len() as u64));
    put_varints(out, changes.backoff_ms.as_deref().unwrap_or_default());
    put_option(out, changes.order.map(|order| (order == Order::Key).into()));
    put_option(
        out,
        changes
            .on_exhausted
            .map(|then| (then == OnExhausted::Hold).into()),
    );
    put_optional_text(out, changes.keys.as_deref());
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
    #[allow(clippy::needless_update, reason = "the table of settings grows")]
    Ok(GroupChanges {
        ack_timeout_ms: reader.option("ack timeout")?,
        max_deliveries: reader.option("max deliveries")?,
        backoff_ms: reader
            .flag("backoff")?
            .then(|| reader.list("backoff", |reader| reader.varint("backoff")))
            .transpose()?,
        order: reader.option("order")?.map(order),
        on_exhausted: reader.option("on exhausted")?.map(on_exhausted),
        keys: reader.optional_text("keys")?,
        ..GroupChanges::default()
    })
}

fn put_verdict(out: &mut BytesMut, verdict: &Verdict) {
    match verdict {
        Verdict::Ack => out.put_u8(0),
        Verdict::Nack { delay_ms, error } => {
            out.put_u8(1);
            put_option(out, *delay_ms);
            put_optional_text(out, error.as_deref());
        }
        Verdict::Extend => out.put_u8(2),
        Verdict::Reject { error } => {
            out.put_u8(3);
            put_optional_text(out, error.as_deref());
        }
        Verdict::Unsent => out.put_u8(4),
    }
}

fn read_verdict(reader: &mut Reader) -> Result<Verdict, DecodeError> {
    Ok(match reader.u8("verdict")? {
        0 => Verdict::Ack,
        1 => Verdict::Nack {
            delay_ms: reader.option("delay")?,
            error: reader.optional_text("error")?,
        },
        2 => Verdict::Extend,
        3 => Verdict::Reject {
            error: reader.optional_text("error")?,
        },
        4 => Verdict::Unsent,
        other => return Err(DecodeError::unknown("verdict", other)),
    })
}

impl WorkOutcome {
    pub(crate) fn put(self, out: &mut BytesMut) {
        let (tag, number) = match self {
            Self::Done(number) => (0, number),
            Self::Created => (1, 0),
            Self::Full(count) => (2, count),
            Self::Repeated => (3, 0),
            Self::Expired(expiry) => (4, expiry as u64),
            Self::HoldNeedsOrder => (5, 0),
            Self::TooManyMembers => (6, 0),
            Self::TooManyMarks => (7, 0),
        };
        out.put_u8(tag);
        put_varint(out, number);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(
            match (reader.u8("work outcome")?, reader.varint("work outcome")?) {
                (0, number) => Self::Done(number),
                (1, _) => Self::Created,
                (2, count) => Self::Full(count),
                (3, _) => Self::Repeated,
                (4, 0) => Self::Expired(Expiry::Done),
                (4, 1) => Self::Expired(Expiry::Redelivered),
                (4, 2) => Self::Expired(Expiry::Remade),
                (4, 3) => Self::Expired(Expiry::Foreign),
                (5, _) => Self::HoldNeedsOrder,
                (6, _) => Self::TooManyMembers,
                (7, _) => Self::TooManyMarks,
                (other, _) => return Err(DecodeError::unknown("work outcome", other)),
            },
        )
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
        assert_eq!(crc32c::crc32c(&released), 3, "the bytes of log format 3");
        let expiries = [Expiry::Done, Expiry::Redelivered, Expiry::Remade, Expiry::Foreign];
        let others = [
            WorkOutcome::Done(300),
            WorkOutcome::Created,
            WorkOutcome::Full(2),
            WorkOutcome::Repeated,
            WorkOutcome::HoldNeedsOrder,
            WorkOutcome::TooManyMembers,
            WorkOutcome::TooManyMarks,
        ];
        for outcome in others.into_iter().chain(expiries.map(WorkOutcome::Expired)) {
            let mut out = BytesMut::new();
            outcome.put(&mut out);
            assert_eq!(WorkOutcome::read(&mut Reader::new(out.freeze())), Ok(outcome));
        }
    }
}
