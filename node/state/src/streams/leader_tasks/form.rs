//! Encodes the changes to the leader's pending tasks, for storage in an index segment.
//!
//! In the grammar below, `·` separates fields, and `{ }*` repeats `count` times. `[task]` is present only if the
//! optional `serial` before it is present. All numbers are varints. A field marked `bytes` is a length-prefixed string.
//!
//! ```text
//! changes = count · { stream bytes · kind · number · serial option · [task] }*
//! task    = by kind: schedule   due_us
//!                    marker     subject bytes
//!                    advisory   kind · serial · offset · attempt · sequence · stream bytes · consumer bytes · reason bytes
//! ```

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire},
    put,
    stream_op::LeaderTaskKind,
    wire, wire_with,
};

use super::{LeaderAction, LeaderTask, LeaderTaskName, LeaderTasks};
use crate::{
    Advisory, AdvisoryKind, DeliveryGrant, Key,
    journal::Changes,
    mutant::{self, Mutant},
};

/// Tells `wire!` to encode a consumer's key without its kind. The kind is implied, because advisories concern only NATS
/// consumers.
struct NatsKeyEncoding;

wire! { Compact:
    struct Advisory { kind, serial, grant, consumer as NatsKeyEncoding, reason }
    struct DeliveryGrant { offset, attempt, sequence }
}
wire_with!(
    NatsKeyEncoding,
    Key,
    |key, out| put!(out, key.topic, key.name),
    |reader, what| Ok(Self::nats(reader.string(what)?, reader.string(what)?))
);

pub(super) fn encoded_bytes((stream, ..): &LeaderTaskName, task: &LeaderTask) -> u64 {
    let texts = match &task.action {
        LeaderAction::Schedule { .. } => 0,
        LeaderAction::Marker(subject) => subject.len(),
        LeaderAction::Advisory(of) => of.consumer.topic.len() + of.consumer.name.len() + of.reason.len(),
    };
    (64 + stream.len() + texts) as u64
}

impl LeaderTasks {
    pub(crate) fn put_changes(out: &mut BytesMut, changes: &Changes<LeaderTaskName, LeaderTask>) {
        put!(out, changes.len() as u64);
        for ((stream, kind, number), task) in changes {
            let task = task
                .as_ref()
                .filter(|_| !mutant::is_broken(Mutant::LeaderTasksNotInCheckpoint));
            put!(out, *stream, *kind, *number, task.map(|task| task.serial));
            match task.map(|task| &task.action) {
                None => {}
                Some(LeaderAction::Schedule { due_us, .. }) => put!(out, *due_us),
                Some(LeaderAction::Marker(subject)) => put!(out, *subject),
                Some(LeaderAction::Advisory(advisory)) => advisory.put(out),
            }
        }
    }

    pub(crate) fn read_changes(
        reader: &mut Reader,
    ) -> Result<Changes<LeaderTaskName, LeaderTask>, DecodeError> {
        reader.list("duties", |reader| {
            let name = (
                reader.string("stream of a duty")?.into(),
                LeaderTaskKind::read(reader, "leader task")?,
                reader.varint("duty")?,
            );
            let Some(serial) = reader.option("duty")? else {
                return Ok((name, None));
            };
            let action = match name.1 {
                LeaderTaskKind::Schedule => LeaderAction::Schedule {
                    offset: name.2,
                    due_us: reader.varint("due time")?.cast_signed(),
                },
                LeaderTaskKind::Marker => LeaderAction::Marker(reader.string("marked subject")?.into()),
                LeaderTaskKind::Advisory => LeaderAction::Advisory(Box::new(reader.get("advisory")?)),
            };
            Ok((name, Some(LeaderTask { serial, action })))
        })
    }
}

impl Wire for AdvisoryKind {
    fn put(&self, out: &mut BytesMut) {
        let number = match *self {
            Self::MaxDeliveries => 0,
            Self::Terminated => 1,
            Self::Naked => 2,
            Self::Acknowledged(ms) => ms + 3,
        };
        put!(out, number);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Ok(match reader.varint(what)? {
            0 => Self::MaxDeliveries,
            1 => Self::Terminated,
            2 => Self::Naked,
            other => Self::Acknowledged(other - 3),
        })
    }
}
