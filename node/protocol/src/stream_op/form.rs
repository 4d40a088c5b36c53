//! The encoding of changes to streams.

use bytes::{BufMut, BytesMut};

use super::{
    Ack, AckPolicy, ConsumerDefinition, ConsumerOp, ConsumerStart, DeliveryRequest, Rollup, StreamDefinition,
    StreamMessage, StreamOp, StreamRefusal, Timing,
};
use crate::{
    codec::{Compact, DecodeError, Reader, Variants, Wire, put_bytes, put_varint},
    pattern::Pattern,
    put,
    settings::TAGGED_FORMAT,
    wire, wire_with,
    work::{OnExhausted, Order},
};

wire! { Compact:
    enum StreamOp {
        0 => Define { definition, settings, first_offset, replaces },
        1 => Delete,
        2 => Purge { filter, before, keep },
        3 => DeleteMessage { offset },
        4 => Consumer(name, op),
        5 => Tick,
        6 => Import(op),
    }
    enum ConsumerOp {
        0 => Define { definition, start, replaces, stream_revision },
        1 => Delete,
        2 => Deliver(request),
        3 => Acknowledge(acks),
        4 => Terminate { offset, reason },
        5 => Reset { offset, replaces },
    }
    struct ConsumerStart { offset, newest_below }
    struct DeliveryRequest { revision, skip_to, count, receiver }
    enum Ack { 0 => Done, 1 => Terminate, 2 => Retry(delay_ms), 3 => InProgress, 4 => Unsent(attempt) }
    enum AckPolicy [None, All, Explicit]
    enum StreamRefusal {
        0 => Outdated,
        1 => SubjectsOverlap,
        2 => TooManyStreams,
        3 => TooManyConsumers,
        4 => FiltersOverlap,
        5 => NoSuchMessage,
        6 => MessageHasNoKey,
        7 => Sealed,
        8 => WrongLastId,
        9 => MaxMessages,
        10 => MaxBytes,
        11 => MaxMessagesOfSubject,
        12 => WideWildcard,
        13 => WorkQueueNeedsKeys,
        14 => TopicHasOtherLimits,
    }
}

wire_with!(
    Compact,
    Pattern,
    |pattern, out| put_bytes(out, pattern.as_str().as_bytes()),
    |reader, what| Self::new(&reader.string(what)?)
        .map_err(|_| DecodeError::unknown("wildcard in a subject", b'>'))
);
wire_with!(
    Compact,
    ConsumerDefinition,
    |definition, out| definition.put_for(out, TAGGED_FORMAT),
    |reader, _| Self::read_any_format(reader)
);

/// Writes up to eight flags as one byte, the first in its lowest bit.
fn put_flags(out: &mut BytesMut, flags: &[bool]) {
    out.put_u8(
        flags
            .iter()
            .rev()
            .fold(0, |byte, flag| byte << 1 | u8::from(*flag)),
    );
}

fn read_flags<const N: usize>(reader: &mut Reader, what: &'static str) -> Result<[bool; N], DecodeError> {
    let byte = reader.u8(what)?;
    if u32::from(byte) >> N > 0 {
        return Err(DecodeError::unknown(what, byte));
    }
    Ok(std::array::from_fn(|bit| byte >> bit & 1 == 1))
}

impl Wire for StreamDefinition {
    fn put(&self, out: &mut BytesMut) {
        put!(out, self.subjects, self.duplicate_window_ms, self.max_consumers);
        put!(out, self.refuses_full_subjects, self.is_sealed);
        let rules = self.rules;
        put_flags(
            out,
            &[
                self.is_work_queue,
                rules.by_interest,
                rules.by_cluster_time,
                rules.has_markers,
                rules.republishes,
                rules.is_extended,
            ],
        );
        put_bytes(out, self.config.as_bytes());
    }

    fn read(reader: &mut Reader, _: &'static str) -> Result<Self, DecodeError> {
        let mut definition = Self {
            subjects: reader.get("stream subjects")?,
            duplicate_window_ms: reader.varint("duplicate window")?,
            max_consumers: reader.option("max consumers")?,
            refuses_full_subjects: reader.flag("refuses full subjects")?,
            is_sealed: reader.flag("sealed")?,
            ..Self::default()
        };
        let rules = &mut definition.rules;
        [
            definition.is_work_queue,
            rules.by_interest,
            rules.by_cluster_time,
            rules.has_markers,
            rules.republishes,
            rules.is_extended,
        ] = read_flags(reader, "stream flags")?;
        definition.config = reader.string("stream configuration")?;
        Ok(definition)
    }
}

impl ConsumerDefinition {
    /// Writes the definition in the layout of log format `format`.
    ///
    /// Before [`TAGGED_FORMAT`], each setting has a fixed position among the other fields. Later formats leave those
    /// positions empty, and append the settings as a tagged list. The last flag says whether that list follows.
    pub fn put_for(&self, out: &mut BytesMut, format: u32) {
        let is_tagged = format >= TAGGED_FORMAT;
        let timeouts: Vec<_> = self.ack_timeouts_ms().skip(is_tagged.into()).collect();
        let has_backoff = !is_tagged && !self.settings.backoff_ms.is_empty();
        let max_deliveries = self.max_deliveries().filter(|_| !is_tagged);
        put!(
            out,
            self.filters,
            self.ack_policy,
            timeouts,
            max_deliveries,
            self.max_pending,
            self.inactive_ms
        );
        let rules = &self.rules;
        put_flags(
            out,
            &[
                self.is_push,
                self.by_key() && !is_tagged,
                rules.has_dead_letters,
                self.holds() && !is_tagged,
                has_backoff,
                rules.pause_ms > 0,
                rules.sample_percent > 0,
                is_tagged,
            ],
        );
        for number in [rules.pause_ms, rules.sample_percent]
            .into_iter()
            .filter(|number| *number > 0)
        {
            put_varint(out, number);
        }
        if has_backoff {
            put!(out, self.settings.backoff_ms);
        }
        put_bytes(out, self.config.as_bytes());
        if is_tagged {
            self.settings.put(out);
        }
    }

    /// Reads a definition in any log format. If the settings are not tagged, `settings.keys` stays empty, because only
    /// the caller knows whether the filters are the keys of a group.
    fn read_any_format(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut definition = Self {
            filters: reader.get("consumer filters")?,
            ack_policy: reader.get("ack policy")?,
            later_timeouts_ms: reader.get("ack timeouts")?,
            ..Self::default()
        };
        let (settings, rules) = (&mut definition.settings, &mut definition.rules);
        settings.max_deliveries = reader.option("max deliveries")?.unwrap_or(0);
        definition.max_pending = reader.varint("max pending")?;
        definition.inactive_ms = reader.option("inactive time")?;
        let [
            is_push,
            by_key,
            has_dead_letters,
            holds,
            has_backoff,
            is_paused,
            is_sampled,
            is_tagged,
        ] = read_flags(reader, "consumer flags")?;
        (definition.is_push, rules.has_dead_letters) = (is_push, has_dead_letters);
        if by_key {
            settings.order = Order::Key;
        }
        if holds {
            settings.on_exhausted = OnExhausted::Hold;
        }
        if is_paused {
            rules.pause_ms = reader.varint("pause")?;
        }
        if is_sampled {
            rules.sample_percent = reader.varint("samples")?;
        }
        if has_backoff {
            settings.backoff_ms = reader.get("backoff")?;
        }
        definition.config = reader.string("consumer configuration")?;
        if is_tagged {
            *settings = reader.get("settings")?;
        } else if !definition.later_timeouts_ms.is_empty() {
            settings.ack_timeout_ms = definition.later_timeouts_ms.remove(0);
        }
        Ok(definition)
    }
}

impl StreamOp {
    /// Writes the change for a log in this format.
    pub(crate) fn put_for(&self, out: &mut BytesMut, format: u32) {
        match self {
            Self::Consumer(
                name,
                op @ ConsumerOp::Define {
                    definition,
                    start,
                    replaces,
                    stream_revision,
                },
            ) => {
                put!(out, self.tag(), *name, op.tag());
                definition.put_for(out, format.max(definition.log_format()));
                put!(out, *start, *replaces, *stream_revision);
            }
            _ => self.put(out),
        }
    }
}

impl StreamMessage {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_flags(
            out,
            &[
                self.header_block.is_some(),
                self.timing.is_some(),
                self.imported.is_some(),
            ],
        );
        if let Some(block) = &self.header_block {
            put_bytes(out, block);
        }
        put!(out, self.expect_id, self.expect_subject);
        out.put_u8(self.rollup.map_or(0, |rollup| rollup as u8 + 1));
        if let Some(timing) = &self.timing {
            timing.put(out);
        }
        if let Some(imported) = self.imported {
            put!(out, imported);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let [has_block, has_timing, is_imported] = read_flags(reader, "message flags")?;
        Ok(Self {
            header_block: has_block.then(|| reader.bytes("header block")).transpose()?,
            expect_id: reader.optional_text("expected id")?,
            expect_subject: reader.get("expected subject")?,
            rollup: reader.variant("rollup", &[None, Some(Rollup::Subject), Some(Rollup::All)])?,
            timing: has_timing
                .then(|| Timing::read(reader, "timing").map(Box::new))
                .transpose()?,
            imported: is_imported.then(|| reader.get("import")).transpose()?,
        })
    }
}
