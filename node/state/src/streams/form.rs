//! The encoding of streams in a checkpoint. All numbers are varints. In the grammar, `·` separates consecutive fields,
//! and `{ }*` repeats `count` times. A field marked `bytes` is a length-prefixed string, and one marked `option` may
//! have no value.
//!
//! ```text
//! streams  = streams_revision · consumers_revision · count · { stream }*
//! stream   = name bytes · id · revision · created_us · definition · last_id bytes · last_us option
//!          · count · { consumer }*
//! consumer = name bytes · base      see `consumers/consumer/form.rs`; none in log format 3
//! rest     = cluster time · last_serial · count · { stream bytes · review_ms }*      only in log format 3
//! ```

use std::sync::Arc;

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    put, wire,
};

use super::{Stream, Streams};
use crate::{Consumer, Key, journal::Changes};

wire! { Compact: struct Stream { id, revision, created_us, definition, last_id, last_us } }

impl Streams {
    /// Encodes the streams with their consumers. `consumers` must contain only NATS consumers, sorted by key.
    pub(crate) fn put(&self, consumers: &Changes<Key, Arc<Consumer>>, out: &mut BytesMut) {
        put!(
            out,
            self.streams_revision,
            self.consumers_revision,
            self.by_name.len() as u64
        );
        let mut rest = consumers.as_slice();
        for (name, stream) in &self.by_name {
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|(key, _)| key.topic == *name));
            put!(out, *name, *stream, own.len() as u64);
            for (key, consumer) in own
                .iter()
                .filter_map(|(key, consumer)| Some((key, consumer.as_ref()?)))
            {
                put!(out, key.name);
                consumer.put_base(out, 2);
            }
        }
    }

    /// Decodes the streams, and appends their consumers to `consumers`.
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
            let (name, stream): (Arc<str>, _) = reader.get("stream")?;
            streams.by_name.insert(name.clone(), stream);
            for _ in 0..reader.count("consumers")? {
                let key = Key::nats(name.clone(), reader.string("consumer name")?);
                consumers.push((key, Some(Consumer::read_base(reader)?.into())));
            }
        }
        streams.update_derived_fields();
        Ok(streams)
    }

    pub(crate) fn put_format_3_fields(&self, out: &mut BytesMut) {
        put!(out, self.time, self.last_serial, self.reviews);
    }

    pub(crate) fn read_format_3_fields(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.time = reader.get("cluster time")?;
        (self.last_serial, self.reviews) = reader.get("reviews")?;
        Ok(())
    }
}
