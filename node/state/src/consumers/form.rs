//! The encoding of consumers. In log format 2, a checkpoint has the `base` of each NATS consumer. From format 3 on, a delta has
//! the consumers that changed. All numbers are varints.
//!
//! ```text
//! changes = count · { topic bytes · is_nats flag · name bytes · exists flag · [base · rest] }*
//! base    = definition · id · revision · created_us · newest_below · next · delivered (2) · ack_floor (2)
//!         · redeliveries · exhausted · active_ms · count · { node bytes · missed turns }*
//!         · delivered_us option · acknowledged_us option · count · { offset · attempts · sequence · due_ms }*
//! rest    = { place · failure · delivery · holder · losses · key option · error option · copy option } for each pending
//!         · count · { key bytes · from · is_taken flag · has_passed flag · count · { offset }* }*
//!         · scope · marks · count · { first · last }* · last_number · last_served · count · { holder }*
//!         · wake_ms option · has_capacity + is_idle · count · { skip (3) }* · events · resets · count · { kept offset }*
//!         · history
//! ```

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_optional_text, put_varint, put_varints},
    group_events::Events,
    settings::TAGGED_FORMAT,
    stream_op::{ConsumerDefinition, ConsumerStart},
};

use super::{
    Consumer, Failure, Holder, Key, Kind,
    consumer::{Pending, Place},
    holders::Held,
    locks::Lock,
};
use crate::{
    journal::Changes,
    mutant::{self, Mutant},
};

const PLACES: [Place; 4] = [Place::Waiting, Place::Held, Place::Queued, Place::Parked];
const FAILURES: [Option<Failure>; 5] = [
    None,
    Some(Failure::Timeout),
    Some(Failure::Nacked),
    Some(Failure::MemberLeft),
    Some(Failure::Rejected),
];

/// Returns the approximate memory use of `changes`.
pub(crate) fn size_bytes(changes: &Changes<Key, Arc<Consumer>>) -> usize {
    let consumers = changes.iter().filter_map(|(_, consumer)| consumer.as_deref());
    usize::try_from(consumers.map(Consumer::encoded_bytes).sum::<u64>()).unwrap_or(usize::MAX)
}

pub(crate) fn put_changes(out: &mut BytesMut, changes: &Changes<Key, Arc<Consumer>>, format: u32) {
    put_varint(out, changes.len() as u64);
    for (key, consumer) in changes {
        put_bytes(out, key.topic.as_bytes());
        out.put_u8((key.kind == Kind::Nats).into());
        put_bytes(out, key.name.as_bytes());
        out.put_u8(consumer.is_some().into());
        if let Some(consumer) = consumer {
            consumer.put_base(out, format);
            consumer.put_rest(out);
        }
    }
}

pub(crate) fn read_changes(reader: &mut Reader) -> Result<Changes<Key, Arc<Consumer>>, DecodeError> {
    reader.list("consumers", |reader| {
        let key = Key {
            topic: reader.string("consumer topic")?.into(),
            kind: if reader.flag("consumer kind")? {
                Kind::Nats
            } else {
                Kind::Group
            },
            name: reader.string("consumer name")?.into(),
        };
        if !reader.flag("consumer exists")? {
            return Ok((key, None));
        }
        let mut consumer = Consumer {
            kind: key.kind,
            ..Consumer::read_base(reader)?
        };
        if let (Kind::Group, [keys]) = (key.kind, &*consumer.definition.filters) {
            // Log format 3 stores the keys of a group only as its filter.
            let keys = keys.to_string();
            Arc::make_mut(&mut consumer.definition).settings.keys = Some(keys);
        }
        consumer.read_rest(reader)?;
        Ok((key, Some(consumer.into())))
    })
}

impl Consumer {
    /// Returns about the size of the encoding. Errors and long keys make it larger.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        let items =
            self.pending.len() + self.locks.iter().len() + self.holders.iter().len() + self.events.0.len();
        (128 + self.definition.config.len()
            + 64 * (items + self.history.len())
            + 8 * (self.marks.ranges.len() + self.kept.len())) as u64
    }

    pub(crate) fn put_base(&self, out: &mut BytesMut, format: u32) {
        if mutant::is_broken(Mutant::SettingNotInCheckpoint) && format >= TAGGED_FORMAT {
            let mut definition = ConsumerDefinition::clone(&self.definition);
            definition.settings.backoff_ms.clear();
            definition.put(out, format);
        } else {
            self.definition.put(out, format);
        }
        put_varints(out, &[self.id, self.revision, self.created_us.cast_unsigned()]);
        put_varints(out, &[self.newest_below, self.next]);
        put_varints(out, &<[u64; 2]>::from(self.delivered));
        put_varints(out, &<[u64; 2]>::from(self.ack_floor));
        put_varints(out, &[self.redeliveries, self.exhausted]);
        put_varints(out, &[self.active_ms, self.turns.0.len() as u64]);
        for (node, missed) in &self.turns.0 {
            put_bytes(out, node.as_bytes());
            put_varint(out, *missed);
        }
        for time_us in [self.delivered_us, self.acknowledged_us] {
            put_option(out, time_us.map(i64::cast_unsigned));
        }
        put_varint(out, self.pending_count());
        for (offset, pending) in &self.pending {
            put_varints(
                out,
                &[*offset, pending.attempts, pending.sequence, pending.due_ms],
            );
        }
    }

    pub(crate) fn read_base(reader: &mut Reader) -> Result<Self, DecodeError> {
        let definition = ConsumerDefinition::read(reader)?.into();
        let mut number = || reader.varint("consumer position");
        let (id, revision, created_us) = (number()?, number()?, number()?.cast_signed());
        let start = ConsumerStart {
            newest_below: number()?,
            offset: number()?,
        };
        let mut consumer = Self::new(id, created_us, definition, start);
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
                ..Pending::default()
            };
            consumer.put(offset, pending);
        }
        Ok(consumer)
    }

    fn put_rest(&self, out: &mut BytesMut) {
        for pending in self.pending.values() {
            let failure = pending.failure.map_or(0, |failure| failure as u64 + 1);
            put_varints(
                out,
                &[pending.place as u64, failure, pending.delivery, pending.holder],
            );
            out.put_u8(pending.losses);
            put_optional_text(out, pending.key.as_deref());
            put_optional_text(out, pending.error.as_deref());
            put_option(out, pending.copy);
        }
        let left_out = if mutant::is_broken(Mutant::LocksNotInCheckpoint) {
            usize::MAX
        } else {
            0
        };
        let mut locks: Vec<_> = self.locks.iter().skip(left_out).collect();
        locks.sort_unstable_by_key(|(key, _)| *key);
        put_varint(out, locks.len() as u64);
        for (key, lock) in locks {
            put_bytes(out, key.as_bytes());
            put_varints(
                out,
                &[
                    lock.from,
                    lock.is_taken.into(),
                    lock.has_passed.into(),
                    lock.queued.len() as u64,
                ],
            );
            for offset in &lock.queued {
                put_varint(out, *offset);
            }
        }
        put_varints(
            out,
            &[self.marks.scope, self.marks.count, self.marks.ranges.len() as u64],
        );
        for (first, last) in &self.marks.ranges {
            put_varints(out, &[*first, *last]);
        }
        put_varints(
            out,
            &[
                self.holders.last_number,
                self.holders.last_served,
                self.holders.iter().len() as u64,
            ],
        );
        for (number, holder) in self.holders.iter() {
            put_varint(out, number);
            put_holder(out, holder);
        }
        put_option(out, self.wake_ms);
        put_varints(
            out,
            &[
                u64::from(self.has_capacity) + u64::from(self.is_idle),
                self.skips.len() as u64,
            ],
        );
        for skip in &self.skips {
            put_varints(out, skip);
        }
        self.events.put(out);
        put_varints(out, &[self.resets, self.kept_count()]);
        for offset in &self.kept {
            put_varint(out, *offset);
        }
        self.history.put(out);
    }

    fn read_rest(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.has_receipts = true;
        self.reindex();
        for offset in self.pending.keys().copied().collect::<Vec<_>>() {
            let base = self.take(offset).unwrap_or_default();
            let pending = Pending {
                place: read_variant(reader, &PLACES)?,
                failure: read_variant(reader, &FAILURES)?,
                delivery: reader.varint("delivery")?,
                holder: reader.varint("holder")?,
                losses: reader.u8("losses")?,
                key: reader.optional_text("locked key")?.map(Into::into),
                error: reader.optional_text("worker's error")?.map(Into::into),
                copy: reader.option("dead letter")?,
                ..base
            };
            self.put(offset, pending);
        }
        for _ in 0..reader.count("locks")? {
            let key = reader.string("locked key")?.into();
            let lock = Lock {
                from: reader.varint("lock offset")?,
                is_taken: reader.flag("lock is taken")?,
                has_passed: reader.flag("lock has passed records")?,
                queued: reader
                    .list("queued records", |reader| reader.varint("queued record"))?
                    .into_iter()
                    .collect(),
            };
            self.locks.put(key, lock);
        }
        [self.marks.scope, self.marks.count] = read_numbers(reader)?;
        self.marks.ranges = reader
            .list("marks", |reader| read_numbers::<2>(reader).map(Into::into))?
            .into_iter()
            .collect();
        [self.holders.last_number, self.holders.last_served] = read_numbers(reader)?;
        for _ in 0..reader.count("holders")? {
            self.holders.put(reader.varint("holder")?, read_holder(reader)?);
        }
        self.wake_ms = reader.option("wake time")?;
        let waiting = reader.varint("hunger")?;
        (self.has_capacity, self.is_idle) = (waiting > 0, waiting > 1);
        self.skips = reader.list("skips", read_numbers)?.into();
        self.events = Events::read(reader)?;
        self.resets = reader.varint("resets")?;
        self.kept = reader
            .list("kept messages", |reader| reader.varint("kept message"))?
            .into_iter()
            .collect();
        self.history = super::history::History::read(reader)?;
        Ok(())
    }
}

pub(super) fn read_variant<T: Copy>(reader: &mut Reader, all: &[T]) -> Result<T, DecodeError> {
    let tag = reader.u8("state of a pending record")?;
    let variant = all.get(usize::from(tag)).copied();
    variant.ok_or(DecodeError::unknown("state of a pending record", tag))
}

pub(super) fn read_numbers<const N: usize>(reader: &mut Reader) -> Result<[u64; N], DecodeError> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = reader.varint("state of a consumer")?;
    }
    Ok(numbers)
}

fn put_holder(out: &mut BytesMut, holder: &Holder) {
    put_varints(
        out,
        &[
            holder.token,
            holder.joined_ms,
            holder.max_in_flight,
            holder.remaining,
            holder.received,
            holder.skips_before,
            holder.last_timed_out,
        ],
    );
    put_optional_text(out, holder.node.as_deref());
    put_optional_text(out, holder.address.as_deref());
    out.put_slice(&[holder.extends, holder.is_alone].map(u8::from));
    put_option(out, holder.silent_since_ms);
    put_varint(out, holder.held.len() as u64);
    for (delivery, held) in &holder.held {
        put_varints(out, &[*delivery, held.offset, held.due_ms, held.log_index]);
    }
}

fn read_holder(reader: &mut Reader) -> Result<Holder, DecodeError> {
    let [
        token,
        joined_ms,
        max_in_flight,
        remaining,
        received,
        skips_before,
        last_timed_out,
    ] = read_numbers(reader)?;
    let read_held = |reader: &mut Reader| {
        let [delivery, offset, due_ms, log_index] = read_numbers(reader)?;
        Ok((
            delivery,
            Held {
                offset,
                due_ms,
                log_index,
            },
        ))
    };
    Ok(Holder {
        token,
        joined_ms,
        max_in_flight,
        remaining,
        received,
        skips_before,
        last_timed_out,
        node: reader.optional_text("member node")?.map(Into::into),
        address: reader.optional_text("member address")?.map(Into::into),
        extends: reader.flag("member extends")?,
        is_alone: reader.flag("holder is alone")?,
        silent_since_ms: reader.option("silence")?,
        held: reader.list("held records", read_held)?.into_iter().collect(),
    })
}
