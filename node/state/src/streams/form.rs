//! The encoding of streams in a checkpoint. All numbers are varints.
//!
//! ```text
//! streams  = streams_revision · consumers_revision · count · { stream }*
//! stream   = name bytes · id · revision · created_us · definition · last_id bytes · last_us option
//!          · count · { consumer }*
//! consumer = name bytes · definition · id · revision · created_us · newest_below · next · delivered (2) · ack_floor (2)
//!          · redeliveries · exhausted · active_ms · count · { node bytes · missed turns }*
//!          · delivered_us option · acknowledged_us option · count · { offset · attempts · sequence · due_ms }*
//! ```

use std::{collections::BTreeMap, sync::Arc};

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_varint, put_varints},
    stream_op::{ConsumerDefinition, ConsumerStart, StreamDefinition},
};

use super::{Consumer, Stream, Streams, consumer::Pending};

impl Streams {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_varints(
            out,
            &[
                self.streams_revision,
                self.consumers_revision,
                self.by_name.len() as u64,
            ],
        );
        for (name, stream) in &self.by_name {
            put_bytes(out, name.as_bytes());
            put_varints(
                out,
                &[stream.id, stream.revision, stream.created_us.cast_unsigned()],
            );
            stream.definition.put(out);
            put_bytes(out, stream.last_id.as_bytes());
            put_option(out, stream.last_us.map(i64::cast_unsigned));
            put_varint(out, stream.consumers.len() as u64);
            for (name, consumer) in &stream.consumers {
                put_bytes(out, name.as_bytes());
                put_consumer(out, consumer);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut streams = Self {
            streams_revision: reader.varint("revision of the streams")?,
            consumers_revision: reader.varint("revision of the consumers")?,
            ..Self::default()
        };
        for _ in 0..reader.count("streams")? {
            let name: Arc<str> = reader.string("stream name")?.into();
            let stream = Stream {
                id: reader.varint("stream id")?,
                revision: reader.varint("stream revision")?,
                created_us: reader.varint("stream creation")?.cast_signed(),
                definition: StreamDefinition::read(reader)?.into(),
                last_id: reader.string("last message id")?,
                last_us: reader.option("last message time")?.map(u64::cast_signed),
                consumers: BTreeMap::new(),
            };
            streams.by_name.insert(name.clone(), stream);
            for _ in 0..reader.count("consumers")? {
                streams.put_consumer(
                    &name,
                    reader.string("consumer name")?.into(),
                    read_consumer(reader)?,
                );
            }
        }
        Ok(streams)
    }
}

fn put_consumer(out: &mut BytesMut, consumer: &Consumer) {
    consumer.definition.put(out);
    put_varints(
        out,
        &[
            consumer.id,
            consumer.revision,
            consumer.created_us.cast_unsigned(),
        ],
    );
    put_varints(out, &[consumer.newest_below, consumer.next]);
    put_varints(out, &<[u64; 2]>::from(consumer.delivered));
    put_varints(out, &<[u64; 2]>::from(consumer.ack_floor));
    put_varints(out, &[consumer.redeliveries, consumer.exhausted]);
    put_varints(out, &[consumer.active_ms, consumer.turns.0.len() as u64]);
    for (node, missed) in &consumer.turns.0 {
        put_bytes(out, node.as_bytes());
        put_varint(out, *missed);
    }
    for time_us in [consumer.delivered_us, consumer.acknowledged_us] {
        put_option(out, time_us.map(i64::cast_unsigned));
    }
    put_varint(out, consumer.pending_count());
    for (offset, pending) in &consumer.pending {
        put_varints(
            out,
            &[*offset, pending.attempts, pending.sequence, pending.due_ms],
        );
    }
}

fn read_consumer(reader: &mut Reader) -> Result<Consumer, DecodeError> {
    let definition = ConsumerDefinition::read(reader)?.into();
    let mut number = || reader.varint("consumer position");
    let (id, revision, created_us) = (number()?, number()?, number()?.cast_signed());
    let start = ConsumerStart {
        newest_below: number()?,
        offset: number()?,
    };
    let mut consumer = Consumer::new(id, created_us, definition, start);
    consumer.revision = revision;
    consumer.delivered = (number()?, number()?);
    consumer.ack_floor = (number()?, number()?);
    (consumer.redeliveries, consumer.exhausted) = (number()?, number()?);
    consumer.active_ms = number()?;
    consumer.turns.0 = reader.list("consumer nodes", |reader| {
        Ok((
            reader.string("consumer node")?.into(),
            reader.varint("missed turns")?,
        ))
    })?;
    consumer.delivered_us = reader.option("last delivery")?.map(u64::cast_signed);
    consumer.acknowledged_us = reader.option("last acknowledgement")?.map(u64::cast_signed);
    for _ in 0..reader.count("pending messages")? {
        let mut number = || reader.varint("pending message");
        let offset = number()?;
        let pending = Pending {
            attempts: number()?,
            sequence: number()?,
            due_ms: number()?,
        };
        consumer.set_pending(offset, pending);
    }
    Ok(consumer)
}
