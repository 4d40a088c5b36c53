//! The fields of a record that need log format 2.
//!
//! ```text
//! extras = flags: varint · [key: bytes] · [expect_key: varint] · [ttl_ms: varint] · [delay_ms: varint]
//!        · [at_us: zigzag varint] · [log_index: varint · ordinal: varint] · [topic_op]
//!        · [stream_message] · [stream_op] · [work_op] · [schedule_op] · [original: bytes] · [revocation] · [job_op]
//!        · [restored] · [chat_op] · [erasure] · [amendment] · [chat_role] · [chat_update]
//! ```

mod chat;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::{
    chat::{
        op::{AmendmentCheck, ChatOp, Erasure, HISTORY_FORMAT, Seen},
        update::ChatRole,
    },
    codec::{Compact, DecodeError, Reader, Wire, put_bytes, put_varint, unzigzag, zigzag},
    job::WorkerInfo,
    job_op::{JobOp, Terms},
    restore::{RESTORE_FORMAT, Restored},
    revocation::{REVOCATIONS_FORMAT, Revocation},
    schedule::ScheduleOp,
    stream_op::{StreamMessage, StreamOp, Timing, import::Imported},
    topic_op::TopicAction,
    work_op::{Receipt, WorkOp},
};

/// Maximum length of a record's key, in bytes.
pub const MAX_KEY_BYTES: usize = 256;

const FLAG_KEY: u64 = 1;
const FLAG_ENDS_KEY: u64 = 1 << 1;
const FLAG_EXPECT_KEY: u64 = 1 << 2;
const FLAG_TTL: u64 = 1 << 3;
const FLAG_WITH_NEXT: u64 = 1 << 4;
const FLAG_DELAY: u64 = 1 << 5;
const FLAG_AT: u64 = 1 << 6;
const FLAG_RELEASES: u64 = 1 << 7;
const FLAG_TOPIC_OP: u64 = 1 << 8;
const FLAG_STREAM_MESSAGE: u64 = 1 << 9;
const FLAG_STREAM_OP: u64 = 1 << 10;
const FLAG_WORK_OP: u64 = 1 << 11;
const FLAG_ORIGINAL: u64 = 1 << 12;
const FLAG_SCHEDULE_OP: u64 = 1 << 13;
const FLAG_REVOCATION: u64 = 1 << 14;
const FLAG_JOB_OP: u64 = 1 << 15;
const FLAG_RESTORED: u64 = 1 << 16;
const FLAG_CHAT_OP: u64 = 1 << 17;
const FLAG_ERASURE: u64 = 1 << 18;
const FLAG_AMENDMENT: u64 = 1 << 19;
const FLAG_CHAT_ROLE: u64 = 1 << 20;
const FLAG_CHAT_UPDATE: u64 = 1 << 21;

/// The time at which a delayed record becomes part of its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// After this many milliseconds of the cluster's running time.
    ForMs(u64),
    /// At this cluster time, in microseconds since the Unix epoch.
    UntilUs(i64),
}

/// The record's original position in the log. When log cleaning copies the record, the copy keeps this position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub log_index: u64,
    /// The position in the entry's batch.
    pub ordinal: u32,
}

/// The fields of a record that need log format 2.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    pub key: Option<String>,
    /// Whether the record is a tombstone: its key has no value from now on.
    pub ends_key: bool,
    /// If set, the record is stored only if the value of its key has this offset. 0 means that the key has no value.
    pub expect_key: Option<u64>,
    /// The record's time to live in its topic, in milliseconds. Only time during which the cluster runs counts.
    pub ttl_ms: Option<u64>,
    /// Whether this record and the next one belong to one atomic batch.
    pub with_next: bool,
    /// If set, the record is delayed and has no offset. When the delay ends, the leader publishes a copy whose
    /// `releases` points to this record.
    pub delay: Option<Delay>,
    /// Set on the copy that the leader publishes when a delayed record is due. Identifies the delayed record.
    pub releases: Option<Origin>,
    /// If set, the record is not a message. It changes its topic.
    pub topic_op: Option<TopicAction>,
    /// Set if a NATS client has published the record.
    pub stream_message: Option<StreamMessage>,
    /// If set, the record is not a message. It changes the stream of its topic.
    pub stream_op: Option<Box<StreamOp>>,
    /// If set, the record is not a message. It changes a group of its topic. Needs log format 3.
    pub work_op: Option<Box<WorkOp>>,
    /// If set, the record is either the message of a schedule's run, or a change to a schedule.
    pub schedule_op: Option<Box<ScheduleOp>>,
    /// In a dead letter, the additional data that is needed to restore the original record. Only the broker reads this
    /// field. It needs log format 4.
    pub original: Option<Bytes>,
    /// If set, the record revokes connections. It is not a message and has no topic. Needs log format 5.
    pub revocation: Option<Box<Revocation>>,
    /// Job data or an operation on individual jobs, such as a new job's options or a cancellation. Needs log format 5.
    pub job_op: Option<Box<JobOp>>,
    /// Set if the record was written to restore a topic from a backup. Needs log format 5.
    pub restored: Option<Box<Restored>>,
    /// Set if the record concerns a chat. Needs log format 7.
    pub chat_op: Option<Box<ChatOp>>,
    /// Needs log format 8.
    pub chat_role: Option<Box<ChatRole>>,
}

crate::wire! { Compact: struct Origin { log_index, ordinal } }

impl Extras {
    /// The extras of a record that has none.
    pub const NONE: &Self = &Self {
        key: None,
        ends_key: false,
        expect_key: None,
        ttl_ms: None,
        with_next: false,
        delay: None,
        releases: None,
        topic_op: None,
        stream_message: None,
        stream_op: None,
        work_op: None,
        schedule_op: None,
        original: None,
        revocation: None,
        job_op: None,
        restored: None,
        chat_op: None,
        chat_role: None,
    };

    /// Returns the value for [`super::Record::extras`]: `None` if no field is set.
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != *Self::NONE).then(|| Box::new(self))
    }

    /// Returns whether the record can be deleted from the middle of its topic. Nodes must track such records in memory.
    pub fn is_tracked(&self) -> bool {
        self.key.is_some() || self.ttl_ms.is_some()
    }

    /// Returns the job options of a message that was enqueued as a job.
    pub fn terms(&self) -> Option<&Terms> {
        match self.job_op.as_deref()? {
            JobOp::Enqueue(terms) => Some(terms),
            _ => None,
        }
    }

    /// If the record joins a queue's group or pulls from it, returns the worker that sent the request.
    pub fn worker(&self) -> Option<&Arc<WorkerInfo>> {
        match self.job_op.as_deref()? {
            JobOp::Worker(worker) => Some(worker),
            _ => None,
        }
    }

    /// If the record is a job's result or error, returns the job's queue and the receipt of its delivery.
    pub fn note(&self) -> Option<(&Arc<str>, Receipt)> {
        match self.job_op.as_deref()? {
            JobOp::Note { queue, receipt } => Some((queue, *receipt)),
            _ => None,
        }
    }

    /// Returns whether the record might get its offset only some time after it is stored. A delayed record gets it when
    /// due, and a job with a unique name when that name is free.
    pub fn may_wait(&self) -> bool {
        self.delay.is_some()
            || (self.releases.is_none() && self.terms().is_some_and(|terms| terms.unique.is_some()))
    }

    /// Returns what the sender of a message, an edit or a reaction had read.
    pub fn seen(&self) -> Option<Seen> {
        match self.chat_op.as_deref() {
            Some(ChatOp::Send { seen, .. }) => *seen,
            _ => self.amendment()?.seen,
        }
    }

    /// Returns the check of an edit or a reaction.
    pub fn amendment(&self) -> Option<&AmendmentCheck> {
        let ChatOp::Amend(check) = self.chat_op.as_deref()? else {
            return None;
        };
        Some(check)
    }

    /// Returns what a notice erases besides its target.
    pub fn erasure(&self) -> Option<&Erasure> {
        let ChatOp::Delete(notice) = self.chat_op.as_deref()? else {
            return None;
        };
        notice.erasure.as_ref()
    }

    /// Lets a notice erase more than its target.
    pub fn set_erasure(&mut self, erasure: Erasure) {
        if let Some(ChatOp::Delete(notice)) = self.chat_op.as_deref_mut() {
            notice.erasure = Some(erasure);
        }
    }

    pub fn timing(&self) -> Option<&Timing> {
        self.stream_message.as_ref()?.timing.as_deref()
    }

    pub fn imported(&self) -> Option<Imported> {
        self.stream_message.as_ref()?.imported
    }

    /// Returns whether the record comes from another server or from a backup. Such a record keeps its original time,
    /// which differs from the time of its log entry.
    pub fn is_copy(&self) -> bool {
        self.imported().is_some() || self.restored.is_some() || self.is_of_chat_import()
    }

    pub fn is_of_chat_import(&self) -> bool {
        self.chat_role.as_deref().is_some_and(ChatRole::is_of_import)
    }

    /// Returns whether the record changes a topic, a stream, a group, a schedule or a participant, or revokes connections.
    pub fn is_change(&self) -> bool {
        self.topic_op.is_some()
            || self.stream_op.is_some()
            || self.work_op.is_some()
            || self.revocation.is_some()
            || matches!(
                self.chat_op.as_deref(),
                Some(ChatOp::Read { .. } | ChatOp::Adopt { .. } | ChatOp::Change(_) | ChatOp::Update(_))
            )
            || matches!(self.job_op.as_deref(), Some(JobOp::Steer { .. }))
            || self.schedule_op.as_ref().is_some_and(|op| !op.is_run())
    }

    /// Returns the approximate size in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        if self.is_change()
            || matches!(self.job_op.as_deref(), Some(JobOp::Step(_) | JobOp::Signal(_)))
            || self.erasure().is_some()
        {
            return self.encode().len();
        }
        let of_stream = self
            .stream_message
            .as_ref()
            .map_or(0, |message| message.header_block.as_ref().map_or(0, Bytes::len));
        self.key.as_ref().map_or(0, String::len)
            + of_stream
            + self.restored.as_ref().map_or(0, |of| of.part.len())
            + self.original.as_ref().map_or(0, Bytes::len)
            + self
                .terms()
                .and_then(|terms| terms.unique.as_ref())
                .map_or(0, |unique| unique.name.len())
    }

    /// Returns the oldest log format that can store these fields.
    pub(super) fn log_format(&self) -> u32 {
        let has_long_key = self.key.as_ref().is_some_and(|key| key.len() > MAX_KEY_BYTES);
        let of_message = if self.original.is_some() || self.imported().is_some() {
            4
        } else if has_long_key || self.timing().is_some() {
            3
        } else {
            2
        };
        of_message
            .max(self.topic_op.as_ref().map_or(0, TopicAction::log_format))
            .max(self.stream_op.as_deref().map_or(0, StreamOp::log_format))
            .max(self.work_op.as_deref().map_or(0, WorkOp::log_format))
            .max(self.schedule_op.as_deref().map_or(0, ScheduleOp::log_format))
            .max(self.revocation.as_ref().map_or(0, |_| REVOCATIONS_FORMAT))
            .max(self.job_op.as_deref().map_or(0, JobOp::log_format))
            .max(self.restored.as_ref().map_or(0, |_| RESTORE_FORMAT))
            .max(self.chat_op.as_deref().map_or(0, ChatOp::log_format))
            .max(self.chat_role.as_ref().map_or(0, |_| HISTORY_FORMAT))
    }

    /// Encodes the fields in the oldest log format that can store them, so the bytes are the same before and after the
    /// cluster switches formats.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        self.put(&mut out, 0);
        out.freeze()
    }

    pub(super) fn put(&self, out: &mut BytesMut, format: u32) {
        let flags = [
            (FLAG_KEY, self.key.is_some()),
            (FLAG_ENDS_KEY, self.ends_key),
            (FLAG_EXPECT_KEY, self.expect_key.is_some()),
            (FLAG_TTL, self.ttl_ms.is_some()),
            (FLAG_WITH_NEXT, self.with_next),
            (FLAG_DELAY, matches!(self.delay, Some(Delay::ForMs(_)))),
            (FLAG_AT, matches!(self.delay, Some(Delay::UntilUs(_)))),
            (FLAG_RELEASES, self.releases.is_some()),
            (FLAG_TOPIC_OP, self.topic_op.is_some()),
            (FLAG_STREAM_MESSAGE, self.stream_message.is_some()),
            (FLAG_STREAM_OP, self.stream_op.is_some()),
            (FLAG_WORK_OP, self.work_op.is_some()),
            (FLAG_SCHEDULE_OP, self.schedule_op.is_some()),
            (FLAG_ORIGINAL, self.original.is_some()),
            (FLAG_REVOCATION, self.revocation.is_some()),
            (FLAG_JOB_OP, self.job_op.is_some()),
            (FLAG_RESTORED, self.restored.is_some()),
            (self.chat_op.as_deref().map_or(0, chat::flags), true),
            (FLAG_CHAT_ROLE, self.chat_role.is_some()),
        ];

        put_varint(
            out,
            flags.iter().map(|(flag, is_set)| flag * u64::from(*is_set)).sum(),
        );
        if let Some(key) = &self.key {
            put_bytes(out, key.as_bytes());
        }
        let delay = self.delay.map(|delay| match delay {
            Delay::ForMs(ms) => ms,
            Delay::UntilUs(us) => zigzag(us),
        });
        for number in [self.expect_key, self.ttl_ms, delay].into_iter().flatten() {
            put_varint(out, number);
        }
        if let Some(origin) = self.releases {
            origin.put(out);
        }
        if let Some(op) = &self.topic_op {
            op.put(out);
        }
        if let Some(message) = &self.stream_message {
            message.put(out);
        }
        if let Some(op) = &self.stream_op {
            op.put_for(out, format);
        }
        if let Some(op) = &self.work_op {
            op.put(out, format);
        }
        if let Some(op) = &self.schedule_op {
            op.put(out);
        }
        if let Some(original) = &self.original {
            put_bytes(out, original);
        }
        if let Some(revocation) = &self.revocation {
            revocation.put(out);
        }
        if let Some(op) = &self.job_op {
            op.put(out);
        }
        if let Some(restored) = &self.restored {
            restored.put(out);
        }
        chat::put(self.chat_op.as_deref(), self.chat_role.as_deref(), out);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let flags = reader.varint("record extras")?;
        let has = |flag| flags & flag != 0;
        if flags >= FLAG_CHAT_UPDATE << 1 || (has(FLAG_DELAY) && has(FLAG_AT)) {
            return Err(DecodeError::unknown("record extras", flags));
        }
        let key = has(FLAG_KEY).then(|| reader.string("record key")).transpose()?;
        let mut number = |flag, what| has(flag).then(|| reader.varint(what)).transpose();
        let expect_key = number(FLAG_EXPECT_KEY, "key expectation")?;
        let ttl_ms = number(FLAG_TTL, "time to live")?;
        let delay = number(FLAG_DELAY, "delay")?.map(Delay::ForMs);
        let at = number(FLAG_AT, "delivery time")?.map(|us| Delay::UntilUs(unzigzag(us)));
        let mut extras = Self {
            key,
            ends_key: has(FLAG_ENDS_KEY),
            expect_key,
            ttl_ms,
            with_next: has(FLAG_WITH_NEXT),
            delay: delay.or(at),
            releases: has(FLAG_RELEASES)
                .then(|| reader.get("released record"))
                .transpose()?,
            topic_op: has(FLAG_TOPIC_OP)
                .then(|| reader.get("topic action"))
                .transpose()?,
            stream_message: has(FLAG_STREAM_MESSAGE)
                .then(|| StreamMessage::read(reader))
                .transpose()?,
            stream_op: has(FLAG_STREAM_OP)
                .then(|| reader.get("stream action").map(Box::new))
                .transpose()?,
            work_op: has(FLAG_WORK_OP)
                .then(|| WorkOp::read(reader).map(Box::new))
                .transpose()?,
            schedule_op: has(FLAG_SCHEDULE_OP)
                .then(|| reader.get("schedule action").map(Box::new))
                .transpose()?,
            original: has(FLAG_ORIGINAL).then(|| reader.bytes("original")).transpose()?,
            revocation: has(FLAG_REVOCATION)
                .then(|| Revocation::read(reader).map(Box::new))
                .transpose()?,
            job_op: has(FLAG_JOB_OP)
                .then(|| reader.get("job action").map(Box::new))
                .transpose()?,
            restored: has(FLAG_RESTORED)
                .then(|| reader.get("restored").map(Box::new))
                .transpose()?,
            chat_op: None,
            chat_role: None,
        };
        (extras.chat_op, extras.chat_role) = chat::read(flags, reader)?;
        Ok(extras)
    }
}
