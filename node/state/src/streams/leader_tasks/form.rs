//! The encoding of the tasks that changed in an index segment. All numbers are varints.
//!
//! ```text
//! changes = count · { stream bytes · kind · number · serial option · [task] }*
//! task    = by kind: schedule   due_us
//!                    marker     subject bytes
//!                    advisory   kind · serial · offset · attempt · sequence · stream bytes · consumer bytes · reason bytes
//! ```

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader, Wire, put_bytes, put_option, put_varint, put_varints},
    put,
    stream_op::LeaderTaskKind,
};

use super::{LeaderAction, LeaderTask, LeaderTaskName, LeaderTasks};
use crate::{
    Advisory, AdvisoryKind, Grant, Key,
    journal::Changes,
    mutant::{self, Mutant},
};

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
        put_varint(out, changes.len() as u64);
        for ((stream, kind, number), task) in changes {
            let task = task
                .as_ref()
                .filter(|_| !mutant::is_broken(Mutant::LeaderTasksNotInCheckpoint));
            put_bytes(out, stream.as_bytes());
            put_varints(out, &[*kind as u64, *number]);
            put_option(out, task.map(|task| task.serial));
            match task.map(|task| &task.action) {
                None => {}
                Some(LeaderAction::Schedule { due_us, .. }) => put_varint(out, due_us.cast_unsigned()),
                Some(LeaderAction::Marker(subject)) => put_bytes(out, subject.as_bytes()),
                Some(LeaderAction::Advisory(of)) => {
                    let kind = match of.kind {
                        AdvisoryKind::MaxDeliveries => 0,
                        AdvisoryKind::Terminated => 1,
                        AdvisoryKind::Naked => 2,
                        AdvisoryKind::Acknowledged(ms) => ms + 3,
                    };
                    put!(
                        out,
                        kind,
                        of.serial,
                        of.grant.offset,
                        of.grant.attempt,
                        of.grant.sequence
                    );
                    put!(out, of.consumer.topic, of.consumer.name, of.reason);
                }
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
                LeaderTaskKind::Advisory => LeaderAction::Advisory(Box::new(read_advisory(reader)?)),
            };
            Ok((name, Some(LeaderTask { serial, action })))
        })
    }
}

fn read_advisory(reader: &mut Reader) -> Result<Advisory, DecodeError> {
    let mut number = || reader.varint("advisory");
    Ok(Advisory {
        kind: match number()? {
            0 => AdvisoryKind::MaxDeliveries,
            1 => AdvisoryKind::Terminated,
            2 => AdvisoryKind::Naked,
            other => AdvisoryKind::Acknowledged(other - 3),
        },
        serial: number()?,
        grant: Grant {
            offset: number()?,
            attempt: number()?,
            sequence: number()?,
        },
        consumer: Key::nats(
            reader.string("advised stream")?,
            reader.string("advised consumer")?,
        ),
        reason: reader.string("reason")?,
    })
}
