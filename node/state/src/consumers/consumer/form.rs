//! The encoding of consumers. In log format 2, a checkpoint stores the part `base` (see below) of every NATS consumer.
//! From format 3 on, it stores `changes`: only the consumers that changed. All numbers are varints. In the grammar, `·`
//! joins consecutive fields, `[x]` is not always present, and `count · { x }*` is a list that begins with its length.
//! `x (2)` consists of two numbers, and `a + 8 × b` packs several small values into one number. The word `bytes`,
//! `flag` or `option` after a name gives that field's type: a byte string, a boolean or an optional value.
//!
//! ```text
//! changes = count · { topic bytes · is_nats flag · name bytes · exists flag · [base · rest] }*
//! base    = definition · id · revision · created_us · newest_below · next · delivered (2) · ack_floor (2)
//!         · redeliveries · exhausted · active_ms · count · { node bytes · missed turns }*
//!         · delivered_us option · acknowledged_us option · count · { offset · attempts · sequence · due_ms }*
//! rest    = { place · failure + 8 × fate + 32 × has_terms + 64 × steps · delivery · holder · losses · key option · error option · copy option
//!           · [terms] } for each pending
//!         · locks
//!         · scope · marks · count · { first · last }* · last_number · last_served · count · { holder }*
//!         · wake_ms option · has_capacity + is_idle + 4 × has_more + 8 × is_format_5 + 16 × is_format_6 · count · { skip (3) }* · events · resets · count · { kept offset }*
//!         · history · [more] · [worker of each holder · jobs that run out of turn · starts of the locks   (log format 5)]
//! more    = inherited dead letters · counts of the ledger · cancelled jobs · letters · deferral · missed jobs
//!         · settings of lanes · dismissal · counts of the locks · lanes   (log format 4)
//! ```

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader},
    put,
    settings::TAGGED_FORMAT,
    stream_op::{ConsumerDefinition, ConsumerStart},
};

use super::Consumer;
use crate::{
    consumers::{
        compat::FormatRules,
        key::{Key, Kind},
        parts::{
            backlog::RestoredJobs,
            holders::Holders,
            ledger::Ledger,
            marks::DeadLetterMarks,
            observers::{answered::RecentAnswers, dismissal::DismissedWarnings, history::History},
        },
    },
    journal::Changes,
    mutant::{self, Mutant},
};

/// A flag in the encoding, set if the part `more` (the fields of log format 4) follows.
const HAS_FORMAT_4_FIELDS: u64 = 4;
/// A flag in the encoding, set if the fields of log format 5 follow.
const IS_FORMAT_5: u64 = 8;
/// A flag in the encoding, set if the consumer follows the rules of log format 6. That format adds no fields.
const IS_FORMAT_6: u64 = 16;

/// Returns the approximate memory use of `changes`.
pub(crate) fn size_bytes(changes: &Changes<Key, Arc<Consumer>>) -> usize {
    let consumers = changes.iter().filter_map(|(_, consumer)| consumer.as_deref());
    usize::try_from(consumers.map(Consumer::encoded_bytes).sum::<u64>()).unwrap_or(usize::MAX)
}

pub(crate) fn put_changes(out: &mut BytesMut, changes: &Changes<Key, Arc<Consumer>>, format: u32) {
    put!(out, changes.len() as u64);
    for (key, consumer) in changes {
        put!(out, *key, consumer.is_some());
        if let Some(consumer) = consumer {
            consumer.put_base(out, format);
            consumer.put_format_3_fields(out);
        }
    }
}

pub(crate) fn read_changes(reader: &mut Reader) -> Result<Changes<Key, Arc<Consumer>>, DecodeError> {
    reader.list("consumers", |reader| {
        let key: Key = reader.get("consumer")?;
        if !reader.flag("consumer exists")? {
            return Ok((key, None));
        }
        let consumer = Consumer::read(key.kind, reader)?;
        Ok((key, Some(consumer)))
    })
}

impl Consumer {
    pub(crate) fn encode(&self, format: u32) -> Bytes {
        // Allocate a large buffer up front. Growing it step by step would leave the allocator holding the memory of all
        // the smaller buffers.
        let mut out = BytesMut::with_capacity(usize::try_from(self.encoded_bytes() / 2).unwrap_or(0));
        self.put_base(&mut out, format);
        self.put_format_3_fields(&mut out);
        out.freeze()
    }

    pub(crate) fn read(kind: Kind, reader: &mut Reader) -> Result<Arc<Self>, DecodeError> {
        let mut consumer = Self::read_definition_and_position(kind, FormatRules::Format3, reader)?;
        consumer.read_format_3_fields(reader, None)?;
        Ok(consumer.into())
    }

    /// Splits a group into `(encoded group, pending jobs and locks)`. The encoding omits the jobs and locks.
    pub(crate) fn encode_without_jobs(mut self, format: u32) -> (Bytes, RestoredJobs) {
        let apart = self
            .backlog
            .export_jobs_for_restore(std::mem::take(&mut self.pending));
        (self.encode(format), apart)
    }

    /// Decodes a group that [`Self::encode_without_jobs`] has encoded, and adds the pending jobs and locks in `arrived`.
    pub(crate) fn decode_with_jobs(reader: &mut Reader, arrived: &RestoredJobs) -> Option<Self> {
        let mut group = Self::read_definition_and_position(Kind::Group, FormatRules::Format3, reader).ok()?;
        group.read_format_3_fields(reader, Some(arrived)).ok()?;
        group.pending = group.backlog.import_restored_jobs(arrived)?;
        Some(group)
    }

    /// Estimates the encoded size in bytes. The estimate is too low if keys are long.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        (128 + self.definition.config.len()
            + 64 * (self.pending.len() + self.holders.iter().len() + self.observers.events.0.len())
            + self.observers.history.encoded_bytes()
            + self.ledger.as_ref().map_or(0, |ledger| ledger.encoded_bytes())
            + self.backlog.encoded_bytes()
            + 8 * (self.marks.ranges().len() + self.nats.kept_offsets().len())) as u64
            + self.pending.tally().error_bytes
    }

    pub(crate) fn put_base(&self, out: &mut BytesMut, format: u32) {
        if mutant::is_broken(Mutant::SettingNotInCheckpoint) && format >= TAGGED_FORMAT {
            let mut definition = ConsumerDefinition::clone(&self.definition);
            definition.settings.backoff_ms.clear();
            definition.put_for(out, format);
        } else {
            self.definition.put_for(out, format);
        }
        let (nats, backlog) = (&self.nats, &self.backlog);
        put!(out, self.id, self.revision, nats.created_us);
        put!(
            out,
            backlog.newest_below(),
            backlog.stored_position(),
            self.progress
        );
        put!(out, self.active_ms, nats.turns.0);
        put!(out, nats.delivered_us, nats.acknowledged_us);
        self.pending.put_base(out);
    }

    pub(crate) fn read_base(reader: &mut Reader) -> Result<Self, DecodeError> {
        Self::read_definition_and_position(Kind::Nats, FormatRules::Format2, reader)
    }

    fn read_definition_and_position(
        kind: Kind,
        format_rules: FormatRules,
        reader: &mut Reader,
    ) -> Result<Self, DecodeError> {
        let mut definition: ConsumerDefinition = reader.get("consumer definition")?;
        if let (Kind::Group, [keys]) = (kind, &*definition.filters) {
            // Log format 3 stores a group's setting `keys` only as a filter, so rebuild the setting from that filter.
            definition.settings.keys = Some(keys.to_string());
        }
        let mut number = || reader.varint("consumer position");
        let (id, revision, created_us) = (number()?, number()?, number()?.cast_signed());
        let start = ConsumerStart {
            newest_below: number()?,
            offset: number()?,
        };
        let mut consumer = Self::new_of_kind(kind, format_rules, id, definition.into(), start);
        (consumer.revision, consumer.nats.created_us) = (revision, created_us);
        (consumer.progress, consumer.active_ms) = reader.get("consumer position")?;
        consumer.observers.answered = RecentAnswers::unknown_up_to(consumer.progress.delivered.0);
        let nats = &mut consumer.nats;
        nats.turns.0 = reader.get("consumer nodes")?;
        (nats.delivered_us, nats.acknowledged_us) = reader.get("last delivery and acknowledgement")?;
        consumer.pending.read_base(reader)?;
        Ok(consumer)
    }

    fn put_format_3_fields(&self, out: &mut BytesMut) {
        self.pending.put_format_3_fields(out);
        self.backlog.put_locks(out);
        self.marks.encode(out);
        self.holders.encode(out);
        let waiting = u64::from(self.pace.has_capacity) + u64::from(self.backlog.is_idle());
        let is_format_5 = self.format_rules >= FormatRules::Format5;
        let flags = waiting
            + HAS_FORMAT_4_FIELDS * u64::from(self.ledger.is_some())
            + IS_FORMAT_5 * u64::from(is_format_5)
            + IS_FORMAT_6 * u64::from(self.format_rules >= FormatRules::Format6);
        put!(out, self.pace.wake_ms, flags, *self.backlog.skips());
        put!(
            out,
            self.observers.events,
            self.nats.resets,
            *self.nats.kept_offsets()
        );
        if mutant::is_broken(Mutant::HistoryNotInCheckpoint) {
            put!(out, History::default());
        } else {
            put!(out, self.observers.history);
        }
        if let Some(ledger) = &self.ledger {
            self.put_format_4_fields(ledger, out);
        }
        if is_format_5 {
            self.holders.put_workers(out);
            self.backlog.put_out_of_turn(out);
            self.backlog.put_lock_starts(out);
        }
    }

    fn read_format_3_fields(
        &mut self,
        reader: &mut Reader,
        arrived: Option<&RestoredJobs>,
    ) -> Result<(), DecodeError> {
        self.pending.read_format_3_fields(reader)?;
        self.backlog.read_locks(reader)?;
        self.marks = DeadLetterMarks::read(reader)?;
        self.holders = Holders::read(reader)?;
        self.pace.wake_ms = reader.get("wake time")?;
        let flags = reader.varint("capacity")?;
        self.pace.has_capacity = flags % HAS_FORMAT_4_FIELDS > 0;
        self.backlog.read_skips(flags % HAS_FORMAT_4_FIELDS > 1, reader)?;
        self.observers.events = reader.get("events")?;
        self.nats.resets = reader.get("resets")?;
        self.nats.set_kept(reader.get("kept messages")?);
        self.observers.history = reader.get("history")?;
        if flags >= HAS_FORMAT_4_FIELDS {
            self.set_format_rules(FormatRules::Format4);
            self.read_format_4_fields(reader, arrived)?;
        }
        if flags >= IS_FORMAT_5 {
            self.set_format_rules(FormatRules::Format5);
            self.holders.read_workers(reader)?;
            self.backlog.read_out_of_turn(reader)?;
            self.backlog.read_lock_starts(reader)?;
        }
        if flags >= IS_FORMAT_6 {
            self.set_format_rules(FormatRules::Format6);
        }
        Ok(())
    }

    fn put_format_4_fields(&self, ledger: &Ledger, out: &mut BytesMut) {
        put!(out, self.marks.last_inherited_offset());
        ledger.put_counts(out);
        put!(out, *self.backlog.all_cancelled_offsets());
        ledger.put_letters(out);
        put!(out, self.pace.deferred_until_ms);
        ledger.put_missed(out);
        self.backlog.put_lane_overrides(out);
        if mutant::is_broken(Mutant::DismissalNotInCheckpoint) {
            put!(out, DismissedWarnings::default());
        } else {
            put!(out, self.observers.dismissal);
        }
        self.backlog.put_counts(out);
        self.backlog.put_lanes(&self.pending, out);
    }

    fn read_format_4_fields(
        &mut self,
        reader: &mut Reader,
        arrived: Option<&RestoredJobs>,
    ) -> Result<(), DecodeError> {
        self.marks.set_inherited(reader.varint("inherited dead letters")?);
        let ledger = self.ledger.insert(Ledger::read_counts(reader)?.into());
        self.backlog.read_cancelled(reader)?;
        ledger.read_letters(reader)?;
        self.pace.deferred_until_ms = reader.get("deferral")?;
        ledger.read_missed(reader)?;
        self.backlog.read_lane_overrides(reader)?;
        self.observers.dismissal = reader.get("dismissed harms")?;
        self.backlog.read_counts(reader)?;
        self.backlog
            .read_lanes(&mut self.pending, arrived.map(RestoredJobs::jobs), reader)
    }
}
