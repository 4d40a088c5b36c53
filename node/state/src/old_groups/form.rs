//! The encoding of consumer groups in a checkpoint. Below, a field's name is followed by its type, `·` separates
//! fields, `{ }*` repeats `count` times, and `-` is a subtraction.
//!
//! ```text
//! groups = count varint, { topic bytes · group bytes · ack_timeout_ms varint · max_deliveries varint · next_offset varint
//!        · redelivered varint · dead_letters varint · done · deliveries }*
//! done = count varint, { offset - next_offset varint }*
//! deliveries = count varint, { offset - next_offset varint · number of deliveries varint }*
//! ```

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    put,
};

use super::{GroupState, Groups};

impl Groups {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.len() as u64);
        for (topic, group, state) in self.iter() {
            put_bytes(out, topic.as_bytes());
            put_bytes(out, group.as_bytes());
            put_state(out, state);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut groups = Self::default();
        for _ in 0..reader.count("groups")? {
            let topic = reader.string("group topic")?;
            let group = reader.string("group name")?;
            groups.insert(topic.into(), group.into(), read_state(reader)?);
        }
        Ok(groups)
    }
}

fn put_state(out: &mut BytesMut, state: &GroupState) {
    put!(
        out,
        state.settings,
        state.next_offset,
        state.redelivered,
        state.dead_letters
    );
    put!(out, state.done.len() as u64);
    for offset in &state.done {
        put_varint(out, offset - state.next_offset);
    }
    put_varint(out, state.deliveries.len() as u64);
    for (offset, count) in &state.deliveries {
        put_varint(out, offset - state.next_offset);
        put_varint(out, u64::from(*count));
    }
}

fn read_state(reader: &mut Reader) -> Result<GroupState, DecodeError> {
    let settings = reader.get("group settings")?;
    let next_offset = reader.varint("group offset")?;
    let mut state = GroupState {
        redelivered: reader.varint("group redeliveries")?,
        dead_letters: reader.varint("group dead letters")?,
        ..GroupState::new(next_offset, settings)
    };
    for _ in 0..reader.count("group done offsets")? {
        let offset = next_offset.saturating_add(reader.varint("group done offset")?);
        state.done.insert(offset);
    }
    for _ in 0..reader.count("group deliveries")? {
        let offset = next_offset.saturating_add(reader.varint("group delivered offset")?);
        let count = reader.varint_u32("group delivery count")?;
        state.deliveries.insert(offset, count);
    }
    Ok(state)
}
