//! The encoding of changes to streams. Each type is a tag byte if it has variants, and then its fields in the order of
//! their declaration. Numbers are varints, and a list begins with its length.

use bytes::{BufMut, BytesMut};

use super::{
    Ack, AckPolicy, ConsumerDefinition, ConsumerOp, ConsumerStart, DeliveryRequest, Rollup, StreamDefinition,
    StreamMessage, StreamOp, StreamRefusal, Timing,
};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_optional_text, put_varint, put_varints},
    pattern::Pattern,
    settings::{GroupPolicy, TAGGED_FORMAT, TopicPolicy},
    work::{OnExhausted, Order},
};

fn put_patterns(out: &mut BytesMut, patterns: &[Pattern]) {
    put_varint(out, patterns.len() as u64);
    for pattern in patterns {
        put_bytes(out, pattern.as_str().as_bytes());
    }
}

fn read_pattern(reader: &mut Reader) -> Result<Pattern, DecodeError> {
    Pattern::new(&reader.string("subject")?).map_err(|_| DecodeError::unknown("wildcard in a subject", b'>'))
}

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

impl StreamDefinition {
    pub fn put(&self, out: &mut BytesMut) {
        put_patterns(out, &self.subjects);
        put_varint(out, self.duplicate_window_ms);
        put_option(out, self.max_consumers);
        out.put_slice(&[self.refuses_full_subjects, self.is_sealed].map(u8::from));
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

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut definition = Self {
            subjects: reader.list("stream subjects", read_pattern)?,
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
    /// Writes the definition for a log in this format. Before [`TAGGED_FORMAT`], the settings have fixed places between the
    /// other fields. From then on these places are empty, and the last flag announces the tagged settings at the end.
    pub fn put(&self, out: &mut BytesMut, format: u32) {
        let is_tagged = format >= TAGGED_FORMAT;
        let timeouts: Vec<_> = self.ack_timeouts_ms().skip(is_tagged.into()).collect();
        let backoff_ms = if is_tagged {
            &[][..]
        } else {
            &self.settings.backoff_ms
        };
        put_patterns(out, &self.filters);
        out.put_u8(self.ack_policy as u8);
        put_varint(out, timeouts.len() as u64);
        put_varints(out, &timeouts);
        put_option(out, self.max_deliveries().filter(|_| !is_tagged));
        put_varint(out, self.max_pending);
        put_option(out, self.inactive_ms);
        let rules = &self.rules;
        put_flags(
            out,
            &[
                self.is_push,
                self.by_key() && !is_tagged,
                rules.has_dead_letters,
                self.holds() && !is_tagged,
                !backoff_ms.is_empty(),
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
        if !backoff_ms.is_empty() {
            put_varint(out, backoff_ms.len() as u64);
            put_varints(out, backoff_ms);
        }
        put_bytes(out, self.config.as_bytes());
        if is_tagged {
            self.settings.put(out);
        }
    }

    /// Without tags, `settings.keys` stays empty, because only the caller knows whether the filters are those of a group.
    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let policies = [AckPolicy::None, AckPolicy::All, AckPolicy::Explicit];
        let mut definition = Self {
            filters: reader.list("consumer filters", read_pattern)?,
            ack_policy: reader.variant("ack policy", &policies)?,
            later_timeouts_ms: reader.list("ack timeouts", |reader| reader.varint("ack timeout"))?,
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
            settings.backoff_ms = reader.list("backoff", |reader| reader.varint("backoff"))?;
        }
        definition.config = reader.string("consumer configuration")?;
        if is_tagged {
            *settings = GroupPolicy::read(reader)?;
        } else if !definition.later_timeouts_ms.is_empty() {
            settings.ack_timeout_ms = definition.later_timeouts_ms.remove(0);
        }
        Ok(definition)
    }
}

impl StreamOp {
    pub fn put(&self, out: &mut BytesMut, format: u32) {
        match self {
            Self::Define {
                definition,
                settings,
                first_offset,
                replaces,
            } => {
                out.put_u8(0);
                definition.put(out);
                TopicPolicy::from(settings).put(out);
                put_varints(out, &[*first_offset, *replaces]);
            }
            Self::Delete => out.put_u8(1),
            Self::Purge { filter, before, keep } => {
                out.put_u8(2);
                put_optional_text(out, filter.as_ref().map(Pattern::as_str));
                put_varints(out, &[*before, *keep]);
            }
            Self::DeleteMessage { offset } => {
                out.put_u8(3);
                put_varint(out, *offset);
            }
            Self::Tick => out.put_u8(5),
            Self::Consumer(name, op) => {
                out.put_u8(4);
                put_bytes(out, name.as_bytes());
                op.put(out, format);
            }
        }
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8("stream action")? {
            0 => Self::Define {
                definition: StreamDefinition::read(reader)?,
                settings: (&TopicPolicy::read(reader)?).into(),
                first_offset: reader.varint("first offset")?,
                replaces: reader.varint("stream revision")?,
            },
            1 => Self::Delete,
            2 => Self::Purge {
                filter: reader
                    .flag("purge filter")?
                    .then(|| read_pattern(reader))
                    .transpose()?,
                before: reader.varint("purge offset")?,
                keep: reader.varint("kept messages")?,
            },
            3 => Self::DeleteMessage {
                offset: reader.varint("deleted offset")?,
            },
            4 => Self::Consumer(reader.string("consumer name")?, ConsumerOp::read(reader)?),
            5 => Self::Tick,
            other => return Err(DecodeError::unknown("stream action", other)),
        })
    }
}

impl ConsumerOp {
    fn put(&self, out: &mut BytesMut, format: u32) {
        match self {
            Self::Define {
                definition,
                start,
                replaces,
                stream_revision,
            } => {
                out.put_u8(0);
                definition.put(out, format.max(definition.log_format()));
                put_varints(
                    out,
                    &[start.offset, start.newest_below, *replaces, *stream_revision],
                );
            }
            Self::Delete => out.put_u8(1),
            Self::Deliver(request) => {
                out.put_u8(2);
                put_varints(
                    out,
                    &[request.revision, request.skip_to, request.count, request.receiver],
                );
            }
            Self::Terminate { offset, reason } => {
                put_varints(out, &[4, *offset]);
                put_bytes(out, reason.as_bytes());
            }
            Self::Reset { offset, replaces } => put_varints(out, &[5, *offset, *replaces]),
            Self::Acknowledge(acks) => {
                out.put_u8(3);
                put_varint(out, acks.len() as u64);
                for (offset, ack) in acks {
                    put_varint(out, *offset);
                    ack.put(out);
                }
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8("consumer action")? {
            0 => Self::Define {
                definition: ConsumerDefinition::read(reader)?,
                start: ConsumerStart {
                    offset: reader.varint("consumer start")?,
                    newest_below: reader.varint("end of the newest messages")?,
                },
                replaces: reader.varint("consumer revision")?,
                stream_revision: reader.varint("stream revision")?,
            },
            1 => Self::Delete,
            2 => Self::Deliver(DeliveryRequest {
                revision: reader.varint("consumer revision")?,
                skip_to: reader.varint("skipped offsets")?,
                count: reader.varint("requested messages")?,
                receiver: reader.varint("receiver")?,
            }),
            3 => Self::Acknowledge(reader.list("acknowledgements", |reader| {
                Ok((reader.varint("acknowledged offset")?, Ack::read(reader)?))
            })?),
            4 => Self::Terminate {
                offset: reader.varint("terminated offset")?,
                reason: reader.string("reason")?,
            },
            5 => Self::Reset {
                offset: reader.varint("consumer start")?,
                replaces: reader.varint("consumer revision")?,
            },
            other => return Err(DecodeError::unknown("consumer action", other)),
        })
    }
}

impl Ack {
    fn put(self, out: &mut BytesMut) {
        match self {
            Self::Done => out.put_u8(0),
            Self::Terminate => out.put_u8(1),
            Self::Retry(delay_ms) => put_varints(out, &[2, delay_ms]),
            Self::InProgress => out.put_u8(3),
            Self::Unsent(attempt) => put_varints(out, &[4, attempt]),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8("acknowledgement")? {
            0 => Self::Done,
            1 => Self::Terminate,
            2 => Self::Retry(reader.varint("retry delay")?),
            3 => Self::InProgress,
            4 => Self::Unsent(reader.varint("unsent attempt")?),
            other => return Err(DecodeError::unknown("acknowledgement", other)),
        })
    }
}

impl StreamMessage {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_flags(out, &[self.header_block.is_some(), self.timing.is_some()]);
        if let Some(block) = &self.header_block {
            put_bytes(out, block);
        }
        put_optional_text(out, self.expect_id.as_deref());
        put_optional_text(
            out,
            self.expect_subject.as_ref().map(|(subject, _)| subject.as_str()),
        );
        if let Some((_, offset)) = self.expect_subject {
            put_varint(out, offset);
        }
        out.put_u8(self.rollup.map_or(0, |rollup| rollup as u8 + 1));
        if let Some(timing) = &self.timing {
            timing.put(out);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let [has_block, has_timing] = read_flags(reader, "message flags")?;
        Ok(Self {
            header_block: has_block.then(|| reader.bytes("header block")).transpose()?,
            expect_id: reader.optional_text("expected id")?,
            expect_subject: if reader.flag("expected subject")? {
                Some((read_pattern(reader)?, reader.varint("expected offset")?))
            } else {
                None
            },
            rollup: reader.variant("rollup", &[None, Some(Rollup::Subject), Some(Rollup::All)])?,
            timing: has_timing
                .then(|| Timing::read(reader).map(Box::new))
                .transpose()?,
        })
    }
}

impl StreamRefusal {
    pub(crate) const ALL: [Self; 15] = [
        Self::Outdated,
        Self::SubjectsOverlap,
        Self::TooManyStreams,
        Self::TooManyConsumers,
        Self::FiltersOverlap,
        Self::NoSuchMessage,
        Self::MessageHasNoKey,
        Self::Sealed,
        Self::WrongLastId,
        Self::MaxMessages,
        Self::MaxBytes,
        Self::MaxMessagesOfSubject,
        Self::WideWildcard,
        Self::WorkQueueNeedsKeys,
        Self::TopicHasOtherLimits,
    ];

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.variant("stream refusal", &Self::ALL)
    }
}
