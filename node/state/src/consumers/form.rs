//! The encoding of consumers. In log format 2, a checkpoint has the `base` of each NATS consumer. From format 3 on, a delta has
//! the consumers that changed. All numbers are varints.
//!
//! ```text
//! changes = count · { topic bytes · is_nats flag · name bytes · exists flag · [base · rest] }*
//! base    = definition · id · revision · created_us · newest_below · next · delivered (2) · ack_floor (2)
//!         · redeliveries · exhausted · active_ms · count · { node bytes · missed turns }*
//!         · delivered_us option · acknowledged_us option · count · { offset · attempts · sequence · due_ms }*
//! rest    = { place · failure + 8 × fate · delivery · holder · losses · key option · error option · copy option } for each pending
//!         · count · { key bytes · from · is_taken flag · has_passed flag · count · { offset }* }*
//!         · scope · marks · count · { first · last }* · last_number · last_served · count · { holder }*
//!         · wake_ms option · has_capacity + is_idle + 4 × has_more · count · { skip (3) }* · events · resets · count · { kept offset }*
//!         · history · [more]
//! more    = inherited dead letters · ledger · count · { key bytes · passed }* · lanes   (log format 4)
//! ```

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    put,
    settings::TAGGED_FORMAT,
    stream_op::{ConsumerDefinition, ConsumerStart},
    wire,
};

use super::{
    Consumer, Failure, Holder, Key, Kind,
    answered::Answered,
    holders::Held,
    ledger::Ledger,
    locks::Lock,
    pending::Rare,
    pending::{Fate, Pending, Place},
};
use crate::{
    journal::Changes,
    mutant::{self, Mutant},
};

wire! { Compact:
    struct Key { topic, kind, name }
    enum Kind [Group, Nats]
    enum Place [Waiting, Held, Queued, Parked, Due]
    struct Holder {
        token, joined_ms, max_in_flight, remaining, received, skips_before, last_timed_out,
        node, address, extends, is_alone, silent_since_ms, held,
    }
    struct Held { offset, due_ms, log_index }
}

/// Says that the fields of log format 4 follow.
const HAS_MORE: u64 = 4;

const FAILURES: [Option<Failure>; 6] = [
    None,
    Some(Failure::Timeout),
    Some(Failure::Nacked),
    Some(Failure::MemberLeft),
    Some(Failure::Rejected),
    Some(Failure::Deferred),
];
const FATES: [Option<Fate>; 4] = [None, Some(Fate::Cancelled), Some(Fate::Purged), Some(Fate::Lost)];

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
            consumer.put_rest(out);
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
        // A large buffer that grows would leave its earlier sizes with the allocator.
        let mut out = BytesMut::with_capacity(usize::try_from(self.encoded_bytes() / 2).unwrap_or(0));
        self.put_base(&mut out, format);
        self.put_rest(&mut out);
        out.freeze()
    }

    pub(crate) fn read(kind: Kind, reader: &mut Reader) -> Result<Arc<Self>, DecodeError> {
        let mut consumer = Self {
            kind,
            ..Self::read_start(reader, true)?
        };
        if let (Kind::Group, [keys]) = (kind, &*consumer.definition.filters) {
            // Log format 3 stores the keys of a group only as its filter.
            let keys = keys.to_string();
            Arc::make_mut(&mut consumer.definition).settings.keys = Some(keys);
        }
        consumer.read_rest(reader)?;
        Ok(consumer.into())
    }

    /// Returns about the size of the encoding. Long keys make it larger.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        let items = self.pending.len() + self.locks.len() + self.holders.iter().len() + self.events.0.len();
        (128 + self.definition.config.len()
            + 64 * (items + self.history.len())
            + self.ledger.as_ref().map_or(0, |of| {
                64 + 8 * (of.cancelled_ahead.len() + of.letters.len() + of.missed.len())
                    + 32 * of.special_lanes.len()
            })
            + self.lanes.as_ref().map_or(0, |lanes| lanes.encoded_bytes())
            + 8 * (self.marks.ranges.len() + self.kept.len())) as u64
            + self.tally.error_bytes
    }

    pub(crate) fn put_base(&self, out: &mut BytesMut, format: u32) {
        if mutant::is_broken(Mutant::SettingNotInCheckpoint) && format >= TAGGED_FORMAT {
            let mut definition = ConsumerDefinition::clone(&self.definition);
            definition.settings.backoff_ms.clear();
            definition.put_for(out, format);
        } else {
            self.definition.put_for(out, format);
        }
        put!(
            out,
            self.id,
            self.revision,
            self.created_us,
            self.newest_below,
            self.next
        );
        put!(
            out,
            self.delivered,
            self.ack_floor,
            self.redeliveries,
            self.exhausted
        );
        put!(
            out,
            self.active_ms,
            self.turns.0,
            self.delivered_us,
            self.acknowledged_us
        );
        put!(out, self.pending_count());
        for (offset, pending) in self.pending.iter() {
            put!(out, *offset, pending.attempts, pending.sequence, pending.due_ms);
        }
    }

    pub(crate) fn read_base(reader: &mut Reader) -> Result<Self, DecodeError> {
        Self::read_start(reader, false)
    }

    fn read_start(reader: &mut Reader, has_receipts: bool) -> Result<Self, DecodeError> {
        let definition = reader.get("consumer definition")?;
        let mut number = || reader.varint("consumer position");
        let (id, revision, created_us) = (number()?, number()?, number()?.cast_signed());
        let start = ConsumerStart {
            newest_below: number()?,
            offset: number()?,
        };
        let mut consumer = Self::new(id, created_us, definition, start);
        (consumer.revision, consumer.has_receipts) = (revision, has_receipts);
        consumer.delivered = (number()?, number()?);
        consumer.answered = Answered::after(consumer.delivered.0);
        consumer.ack_floor = (number()?, number()?);
        (consumer.redeliveries, consumer.exhausted) = (number()?, number()?);
        consumer.active_ms = number()?;
        consumer.turns.0 = reader.get("consumer nodes")?;
        (consumer.delivered_us, consumer.acknowledged_us) =
            reader.get("last delivery and acknowledgement")?;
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
            let failure = pending.failure.map_or(0, |failure| failure as u64 + 1)
                + 8 * pending.fate.map_or(0, |fate| fate as u64 + 1);
            put!(out, pending.place, failure, pending.delivery, pending.holder);
            put!(out, pending.losses, pending.key, pending.error, pending.copy);
        }
        let left_out = if mutant::is_broken(Mutant::LocksNotInCheckpoint) {
            usize::MAX
        } else {
            0
        };
        put!(out, self.locks.len().saturating_sub(left_out) as u64);
        for (key, lock) in self.locks.iter().skip(left_out) {
            put!(out, *key, lock.from, lock.is_taken, lock.has_passed, lock.queued);
        }
        let holders = &self.holders;
        put!(out, self.marks.scope, self.marks.count, self.marks.ranges);
        put!(out, holders.last_number, holders.last_served);
        put!(out, holders.iter().len() as u64);
        for (number, holder) in holders.iter() {
            put!(out, number, *holder);
        }
        let has_more = self.ledger.is_some();
        let waiting = u64::from(self.has_capacity) + u64::from(self.is_idle) + HAS_MORE * u64::from(has_more);
        put!(
            out,
            self.wake_ms,
            waiting,
            self.skips,
            self.events,
            self.resets,
            self.kept
        );
        if mutant::is_broken(Mutant::HistoryNotInCheckpoint) {
            put!(out, super::history::History::default());
        } else {
            put!(out, self.history);
        }
        if let Some(of) = &self.ledger {
            put!(
                out,
                self.marks.inherited,
                of.jobs,
                of.cursor,
                of.is_quiet,
                of.first,
                of.seen
            );
            put!(out, of.done, of.cancelled, of.lost, of.dead);
            put!(
                out,
                of.cancelled_ahead,
                of.letters,
                of.letters_lost_before,
                of.deferred_until_ms
            );
            put!(out, of.missed, of.whole_from, of.special_lanes);
            if mutant::is_broken(Mutant::DismissalNotInCheckpoint) {
                put!(out, super::dismissal::Dismissal::default());
            } else {
                put!(out, of.dismissal);
            }
            let counted = || self.locks.iter().filter(|(_, lock)| lock.passed_count > 0);
            put!(out, counted().count() as u64);
            for (key, lock) in counted() {
                put!(out, *key, lock.passed_count);
            }
            self.put_lanes(out);
        }
    }

    fn read_rest(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for offset in self.pending.keys().copied().collect::<Vec<_>>() {
            let base = self.take(offset).unwrap_or_default();
            let (place, both) = (reader.get("place")?, reader.u8("failure")?);
            let known = FAILURES
                .get(usize::from(both % 8))
                .zip(FATES.get(usize::from(both / 8)));
            let (&failure, &fate) = known.ok_or(DecodeError::unknown("failure", both))?;
            let pending = Pending {
                place,
                failure,
                fate,
                delivery: reader.varint("delivery")?,
                holder: reader.varint("holder")?,
                losses: reader.u8("losses")?,
                rare: Rare {
                    key: reader.get("locked key")?,
                    error: reader.get("worker's error")?,
                    copy: reader.option("dead letter")?,
                }
                .boxed(),
                ..base
            };
            self.put(offset, pending);
        }
        for _ in 0..reader.count("locks")? {
            let key = reader.get("locked key")?;
            let lock = Lock {
                from: reader.get("lock")?,
                is_taken: reader.get("lock")?,
                has_passed: reader.get("lock")?,
                passed_count: 0,
                queued: reader.get("lock")?,
            };
            self.locks.put(key, lock);
        }
        (self.marks.scope, self.marks.count) = reader.get("marks")?;
        self.marks.ranges = reader.get("marks")?;
        (self.holders.last_number, self.holders.last_served) = reader.get("holders")?;
        for _ in 0..reader.count("holders")? {
            self.holders.put(reader.varint("holder")?, reader.get("holder")?);
        }
        self.wake_ms = reader.get("wake time")?;
        let waiting = reader.varint("capacity")?;
        (self.has_capacity, self.is_idle) = (waiting % HAS_MORE > 0, waiting % HAS_MORE > 1);
        self.skips = reader.get("skips")?;
        self.events = reader.get("events")?;
        self.resets = reader.get("resets")?;
        self.kept = reader.get("kept messages")?;
        self.history = reader.get("history")?;
        if waiting >= HAS_MORE {
            self.marks.inherited = reader.varint("inherited dead letters")?;
            self.ledger = Some(Box::new(Ledger {
                jobs: reader.get("jobs")?,
                cursor: reader.get("cursor")?,
                is_quiet: reader.get("cursor")?,
                first: reader.get("first job")?,
                seen: reader.get("deletions")?,
                done: reader.get("done jobs")?,
                cancelled: reader.get("cancelled jobs")?,
                lost: reader.get("lost jobs")?,
                dead: reader.get("dead jobs")?,
                cancelled_ahead: reader.get("cancelled jobs")?,
                letters: reader.get("dead jobs")?,
                letters_lost_before: reader.get("dead jobs")?,
                deferred_until_ms: reader.get("deferral")?,
                missed: reader.get("deleted jobs")?,
                whole_from: reader.get("deleted jobs")?,
                special_lanes: reader.get("settings of lanes")?,
                dismissal: reader.get("dismissed harms")?,
                ..Ledger::default()
            }));
            for _ in 0..reader.count("passed keys")? {
                self.locks
                    .set_passed_count(&reader.get("passed key")?, reader.get("passed records")?);
            }
            self.read_lanes(reader)?;
        }
        Ok(())
    }
}
