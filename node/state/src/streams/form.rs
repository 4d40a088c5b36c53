//! The encoding of streams in a checkpoint. All numbers are varints.
//!
//! ```text
//! streams  = streams_revision · consumers_revision · count · { stream }*
//! stream   = name bytes · id · revision · created_us · definition · last_id bytes · last_us option
//!          · count · { consumer }*
//! consumer = name bytes · base      see `consumers/form.rs`; none in log format 3
//! rest     = cluster time · last_serial · count · { stream bytes · review_ms }*      only in log format 3
//! ```

use std::sync::Arc;

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_varint, put_varints},
    stream_op::StreamDefinition,
};

use super::{Stream, Streams, cluster_time::ClusterTime};
use crate::{Consumer, Key, journal::Changes};

impl Streams {
    /// `consumers` are sorted NATS consumers.
    pub(crate) fn put(&self, consumers: &Changes<Key, Arc<Consumer>>, out: &mut BytesMut) {
        put_varints(
            out,
            &[
                self.streams_revision,
                self.consumers_revision,
                self.by_name.len() as u64,
            ],
        );
        let mut rest = consumers.as_slice();
        for (name, stream) in &self.by_name {
            put_bytes(out, name.as_bytes());
            put_varints(
                out,
                &[stream.id, stream.revision, stream.created_us.cast_unsigned()],
            );
            stream.definition.put(out);
            put_bytes(out, stream.last_id.as_bytes());
            put_option(out, stream.last_us.map(i64::cast_unsigned));
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|(key, _)| key.topic == *name));
            put_varint(out, own.len() as u64);
            for (key, consumer) in own
                .iter()
                .filter_map(|(key, consumer)| Some((key, consumer.as_ref()?)))
            {
                put_bytes(out, key.name.as_bytes());
                consumer.put_base(out, 2);
            }
        }
    }

    /// Adds the consumers to `consumers`.
    pub(crate) fn read(
        reader: &mut Reader,
        consumers: &mut Changes<Key, Arc<Consumer>>,
    ) -> Result<Self, DecodeError> {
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
            };
            streams.by_name.insert(name.clone(), stream);
            for _ in 0..reader.count("consumers")? {
                let key = Key::nats(name.clone(), reader.string("consumer name")?);
                consumers.push((key, Some(Consumer::read_base(reader)?.into())));
            }
        }
        streams.derive();
        Ok(streams)
    }

    pub(crate) fn put_rest(&self, out: &mut BytesMut) {
        self.time.put(out);
        put_varints(out, &[self.last_serial, self.reviews.len() as u64]);
        for (name, due_ms) in &self.reviews {
            put_bytes(out, name.as_bytes());
            put_varint(out, *due_ms);
        }
    }

    pub(crate) fn read_rest(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.time = ClusterTime::read(reader)?;
        self.last_serial = reader.varint("last duty")?;
        for _ in 0..reader.count("reviews")? {
            self.reviews.insert(
                reader.string("reviewed stream")?.into(),
                reader.varint("review time")?,
            );
        }
        Ok(())
    }
}
