//! Collects a user's publishes and changes, and submits them to the leader together.

mod cancelling;
mod jobs;
mod named;
mod steps;
mod submitted;

use std::{io, sync::Arc};

use bytes::Bytes;
use wiber_protocol::{
    chat::{
        conversation::people_of,
        message::Event,
        op::{ChatOp, HEADER_DELETED},
        update::ChatRole,
    },
    event::EventKind,
    group_op::{GroupAction, GroupOp},
    job_op::{JobOp, NOTES_TOPIC},
    line::{HEADER_REPLY_TO, LineError, PublishCommand, PublishOptions, TopicCommand},
    record::{Extras, Record},
    topic_op::TopicAction,
    work_op::{Receipt, Verdict, WorkAction},
};
use wiber_state::{HEADER_PURGE_JOBS, Key};
use wiber_telemetry::audit::{Entry, Outcome};

pub(super) use self::steps::step_record;
pub use self::{
    jobs::JobResult,
    named::{RecordNames, Request},
    steps::StepWrite,
    submitted::Submitted,
};
use super::{AccessError, Session, audit::PendingAudit};
use crate::{
    broker::{Route, Write},
    clock::Moment,
    delivery::Receipts,
    read::fetch::FetchError,
    rights::SubjectUse,
    write::Stamper,
};

/// A writer is full at this number of records or bytes.
const SUBMISSION_RECORDS: usize = 512;
const SUBMISSION_BYTES: usize = 256 << 10;

/// Why a [`Writer`] has refused a message or a change.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error("a message has at most {max_bytes} bytes")]
    TooLarge { max_bytes: usize },
    #[error("only a NATS client can publish a schedule of a stream")]
    NatsSchedule,
    #[error("the receipt is of another group or cluster")]
    ForeignReceipt,
    #[error("no delayed message has the id {0}")]
    NotDelayed(String),
    #[error("cannot read the delayed record: {0}")]
    Unreadable(#[from] io::Error),
    #[error("cannot read the job, to learn where its result belongs: {0}")]
    UnreadableJob(FetchError),
    #[error("{0}")]
    Invalid(LineError),
}

/// A message that has passed the rights check. The check runs before the body arrives, so the body of a refused message
/// uses no memory.
#[derive(Default)]
pub struct Message {
    topic: String,
    id: Option<String>,
    headers: Vec<(String, String)>,
    expect: Option<u64>,
    options: PublishOptions,
    /// The job's options. `None` if the message is not a job.
    job_op: Option<Box<JobOp>>,
    pub(super) chat_op: Option<Box<ChatOp>>,
    pub(super) chat_role: Option<Box<ChatRole>>,
    body_bytes: usize,
    body: Bytes,
}

/// A job's acknowledgement that has passed the rights check. `Writer::publish_all` commits it together with messages.
pub struct Finish {
    key: Key,
    receipt: Receipt,
    /// The receipt as text. A message that is published with this acknowledgement and has no id gets the id
    /// `<text>.<number>`. So if the worker repeats the request, its messages get the same ids again.
    text: String,
    pub result: Option<JobResult>,
}

/// The records that a user has written and not submitted yet. They keep their order.
pub struct Writer {
    session: Session,
    /// The topic of the last record. The next record reuses this string if it has the same topic.
    topic: Arc<str>,
    /// Caches the group of the most recently answered job, and the parser for that group's receipts.
    group: Option<(Key, Receipts)>,
    records: Vec<Record>,
    audited: Vec<PendingAudit>,
    bytes: usize,
    /// The time at which the first record was added. All records of the submission get this publish time.
    moment: Option<Moment>,
    /// Whether each request must be submitted on its own. Set if the disks were full when the first record was added.
    ///
    /// With full disks, the leader can accept an acknowledgement but refuse a publish. If the two were submitted
    /// together, it would refuse both.
    goes_alone: bool,
}

impl Message {
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    /// Returns the announced size of the body.
    pub fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    /// Sets the body once it has arrived.
    ///
    /// # Panics
    /// If the body does not have the announced size.
    pub fn set_body(&mut self, body: Bytes) {
        assert_eq!(body.len(), self.body_bytes, "the announced size was checked");
        self.body = body;
    }

    /// Returns the size of the body, id, key and headers.
    pub fn content_bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|(key, value)| [key, value]);
        let texts = headers.chain(&self.id).chain(&self.options.key);
        self.body.len() + texts.map(String::len).sum::<usize>()
    }

    /// Returns the approximate size of the message's allocations.
    pub fn heap_bytes(&self) -> usize {
        self.content_bytes() + self.topic.len() + size_of_val(self.headers.as_slice())
    }
}

impl Session {
    pub fn writer(&self) -> Writer {
        Writer {
            session: self.clone(),
            topic: Arc::from(""),
            group: None,
            records: Vec::new(),
            audited: Vec::new(),
            bytes: 0,
            moment: None,
            goes_alone: false,
        }
    }
}

impl Writer {
    /// Checks a message, for [`Self::publish`] or [`Self::publish_all`].
    pub async fn check_message(&self, command: PublishCommand<'_>) -> Result<Message, WriteError> {
        let header = |wanted: &str| {
            Some(
                command
                    .headers
                    .iter()
                    .find(|(name, _)| name == wanted)?
                    .1
                    .as_str(),
            )
        };
        let is_amendment = command
            .id
            .and_then(|id| Event::find(id, header)?.amended())
            .is_some();
        if is_amendment && self.is_chat(command.topic) {
            return Err(WriteError::Invalid(LineError::Usage(
                "in a conversation or a room, only an edit or a reaction has this id together with its header",
            )));
        }
        let session = &self.session;
        let key = command.options.key.as_deref();
        session.authorize(SubjectUse::publish(command.topic, key)).await?;
        let is_schedule = |(name, _): &(String, String)| name.eq_ignore_ascii_case("Nats-Schedule");
        if command.headers.iter().any(is_schedule) && session.has_nats_schedules(command.topic) {
            return Err(WriteError::NatsSchedule);
        }
        if command.headers.iter().any(|(name, _)| name == HEADER_DELETED) && self.is_chat(command.topic) {
            return Err(WriteError::Invalid(LineError::Usage(
                "in a conversation or a room, only a deletion writes the header wiber-deleted",
            )));
        }
        // The user needs the right to publish to the reply topic, too. Otherwise the user could make a responder
        // publish to a forbidden topic.
        for (name, topic) in &command.headers {
            if name == HEADER_REPLY_TO && !session.rights.has_inbox(topic) {
                session.authorize(SubjectUse::publish(topic, None)).await?;
            }
        }
        Ok(Message {
            body_bytes: self.check_size(command.body_bytes.try_into().unwrap_or(usize::MAX))?,
            topic: command.topic.to_owned(),
            id: command.id.map(str::to_owned),
            headers: command.headers,
            expect: command.expect,
            options: command.options,
            ..Message::default()
        })
    }

    /// Checks the right to publish and the size of a record whose headers the session has made.
    pub(super) async fn check_chat_message(
        &self,
        channel: &str,
        id: &str,
        headers: Vec<(String, String)>,
        body: Bytes,
    ) -> Result<Message, WriteError> {
        self.session.authorize(SubjectUse::publish(channel, None)).await?;
        Ok(Message {
            body_bytes: self.check_size(body.len())?,
            topic: channel.to_owned(),
            id: Some(id.to_owned()),
            headers,
            body,
            ..Message::default()
        })
    }

    fn is_chat(&self, topic: &str) -> bool {
        let replica = self.session.broker.serving_replica();
        people_of(topic).is_some() || replica.is_ok_and(|replica| replica.state.read().rooms.is_room(topic))
    }

    /// Checks that the client may acknowledge a job, and parses the job's receipt `text`. Pass the result to
    /// [`Self::publish_all`].
    pub async fn check_finish(&mut self, group: (&str, &str), text: String) -> Result<Finish, WriteError> {
        let (key, receipt) = self.authorize_and_parse_receipt(group, &text).await?;
        Ok(Finish {
            key,
            receipt,
            text,
            result: None,
        })
    }

    pub fn publish(&mut self, message: Message) {
        self.add_message(message, false, None);
    }

    /// Adds `messages` as one atomic batch. If `finish` is given, that job's acknowledgement is part of the batch.
    ///
    /// # Panics
    /// If `messages` is empty.
    pub fn publish_all(&mut self, mut finish: Option<Finish>, messages: Vec<Message>) {
        let count = messages.len();
        assert!(count > 0, "a batch has a message");
        if let Some(finish) = finish.as_mut().filter(|finish| finish.result.is_none()) {
            finish.result = self.result_for_parent(finish, &messages);
        }
        if let Some(Finish { key, receipt, .. }) = &finish {
            self.add(&key.topic, |stamper, _, _| stamper.finish_record(key, *receipt));
        }
        for (number, message) in (1..).zip(messages) {
            let default_id = finish.as_ref().map(|finish| format!("{}.{number}", finish.text));
            self.add_message(message, number < count, default_id);
        }
        if let Some(finish) = finish {
            self.add_result(finish);
        }
    }

    /// Adds a plain text message, without headers or options, to the pending writes.
    pub async fn publish_text(
        &mut self,
        topic: &str,
        id: Option<&str>,
        text: Bytes,
    ) -> Result<(), WriteError> {
        self.session.authorize(SubjectUse::publish(topic, None)).await?;
        self.check_size(text.len())?;
        self.add(topic, |stamper, moment, topic| {
            stamper.record(moment, topic, id, text)
        });
        Ok(())
    }

    /// Adds a change of a topic. With `--jobs`, a purge also cancels the running and delayed jobs of a queue. For a cancellation, see [`Self::cancel`].
    pub async fn change_topic(&mut self, change: &TopicCommand<'_>) -> Result<(), WriteError> {
        let used = match &change.op {
            TopicAction::Cancel { id } => {
                let request = self.prepare_cancel(change, id).await;
                return Box::pin(self.cancel(request)).await;
            }
            TopicAction::Purge { key, .. } => SubjectUse::manage(change.topic, key.as_deref()),
            _ => SubjectUse::manage(change.topic, None),
        };
        let allowed = self.session.authorize(used).await;
        let is_routine = allowed.is_ok() && self.session.is_declared(change.topic, &change.op).await;
        let entry = self.session.audit_topic_change(change.topic, &change.op);
        self.audit_next(entry, allowed.map_err(Into::into), is_routine)?;
        self.add(change.topic, |stamper, moment, topic| Record {
            headers: Vec::from_iter(
                change
                    .is_flagged
                    .then(|| (HEADER_PURGE_JOBS.to_owned(), String::new())),
            ),
            ..stamper.topic_op(moment, topic, change.id, change.op.clone())
        });
        Ok(())
    }

    /// Adds an operation on a group: acknowledging records by offset, moving the group's position, or deleting the
    /// group.
    pub async fn change_group(&mut self, topic: &str, op: GroupOp) -> Result<(), WriteError> {
        let used = match op.action {
            GroupAction::Ack { .. } => SubjectUse::read(topic, None),
            _ => SubjectUse::manage(topic, None),
        };
        let allowed = self.session.authorize(used).await.map_err(Into::into);
        match self.session.audit_group_change(topic, &op) {
            Some(entry) => self.audit_next(entry, allowed, false)?,
            None => allowed?,
        }
        self.add(topic, |stamper, moment, topic| {
            stamper.group_op(moment, topic, op)
        });
        Ok(())
    }

    /// Adds a worker's answer to a job.
    pub async fn answer(
        &mut self,
        group: (&str, &str),
        receipt: &str,
        verdict: Verdict,
    ) -> Result<(), WriteError> {
        let (key, receipt) = self.authorize_and_parse_receipt(group, receipt).await?;
        let error = match &verdict {
            Verdict::Nack { error, .. } | Verdict::Reject { error } if key.is_queue() => error.clone(),
            _ => None,
        };
        self.add_answer(&key, receipt, verdict);
        if let Some(error) = error {
            self.add_error(&key.topic, receipt, error, None);
        }
        Ok(())
    }

    fn add_answer(&mut self, key: &Key, receipt: Receipt, verdict: Verdict) {
        let action = WorkAction::Answer { receipt, verdict };
        self.add(&key.topic, |stamper, moment, _| {
            stamper.work_op_at(moment, key, action)
        });
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns whether the records should be submitted before more are added.
    pub fn is_full(&self) -> bool {
        self.goes_alone || self.records.len() >= SUBMISSION_RECORDS || self.bytes >= SUBMISSION_BYTES
    }

    /// Queues the collected records for the currently known leader, which stores them in one log entry. First waits for
    /// room in the input memory budget, which all clients share. Returns `None` if the node stops.
    pub async fn submit(&mut self) -> Option<Submitted> {
        let broker = &self.session.broker;
        let bytes = std::mem::take(&mut self.bytes);
        let memory = Some(broker.input.reserve_for_publishes(bytes).await?);
        (self.moment, self.goes_alone) = (None, false);
        let (records, audited) = (
            std::mem::take(&mut self.records),
            std::mem::take(&mut self.audited),
        );
        let (named, is_followed) = (
            RecordNames::from_records(&records),
            broker.trace().follow_submission(),
        );
        let write = Write {
            records,
            memory,
            is_followed,
            is_patient: false,
        };
        let pending = broker.submit(write, Route::Known).await;
        Some(Submitted {
            named,
            pending,
            audited,
            is_followed,
        })
    }

    /// Audits the change that the caller is about to add. If `allowed` is an error, writes the audit line at once and
    /// returns the error. Otherwise the line is written when the change's result is known.
    fn audit_next(
        &mut self,
        mut entry: Entry,
        allowed: Result<(), WriteError>,
        is_routine: bool,
    ) -> Result<(), WriteError> {
        if let Err(error) = allowed {
            entry.end(match &error {
                WriteError::NotDelayed(_) => Outcome::refused("not delayed"),
                error => Outcome::refused(error),
            });
            return Err(error);
        }
        if is_routine {
            entry.mark_routine();
        }
        self.audited.push(PendingAudit {
            at: self.records.len(),
            entry,
            _open: (!is_routine).then(|| self.session.memory.open_changes.clone()),
        });
        Ok(())
    }

    fn check_size(&self, bytes: usize) -> Result<usize, WriteError> {
        let max_bytes = self.session.max_message_bytes();
        (bytes <= max_bytes)
            .then_some(bytes)
            .ok_or(WriteError::TooLarge { max_bytes })
    }

    async fn authorize_and_parse_receipt(
        &mut self,
        (topic, group): (&str, &str),
        text: &str,
    ) -> Result<(Key, Receipt), WriteError> {
        self.session.authorize(SubjectUse::read(topic, None)).await?;
        let replica = self.session.broker.serving_replica().map_err(AccessError::from)?;
        let last = (self.group.as_ref()).filter(|(key, _)| (&*key.topic, &*key.name) == (topic, group));
        if let Some(known) = last.and_then(|(key, receipts)| Some((key.clone(), receipts.parse(text)?))) {
            return Ok(known);
        }
        let (key, receipts) = (Key::group(topic, group), replica.receipts(topic, group));
        let receipt = receipts.parse(text).ok_or(WriteError::ForeignReceipt)?;
        self.group = Some((key.clone(), receipts));
        Ok((key, receipt))
    }

    /// Adds the record of a message. `with_next` puts it into one atomic batch with the following record. If the
    /// message has no id, `default_id` is used instead of a generated id.
    fn add_message(&mut self, message: Message, with_next: bool, default_id: Option<String>) {
        let extras = Extras {
            with_next,
            job_op: message.job_op,
            chat_op: message.chat_op,
            chat_role: message.chat_role,
            ..message.options.into()
        };
        self.add(&message.topic, |stamper, moment, topic| {
            let stamped = stamper.record(moment, topic, message.id.as_deref(), message.body);
            Record {
                id: default_id.filter(|_| message.id.is_none()).unwrap_or(stamped.id),
                headers: message.headers,
                expect: message.expect,
                binary_safe: true,
                extras: extras.boxed(),
                ..stamped
            }
        });
    }

    fn add(&mut self, topic: &str, make: impl FnOnce(&Stamper, &Moment, Arc<str>) -> Record) {
        if *self.topic != *topic {
            self.topic = topic.into();
        }
        if self.records.is_empty() {
            let replica = self.session.broker.serving_replica();
            self.goes_alone = replica.is_ok_and(|replica| replica.disk_space.may_refuse());
        }
        let (stamper, trace) = (self.session.broker.stamper(), self.session.trace());
        let moment = self.moment.get_or_insert_with(|| stamper.moment());
        let mut record = make(stamper, moment, Arc::clone(&self.topic));
        record.sender = self.session.sender();
        if record.extras().note().is_none()
            && topic != NOTES_TOPIC
            && trace.allow_local_event(EventKind::Publish)
        {
            trace.record_local_event(EventKind::Publish, 0, |event| {
                event.records = Some(1);
                event.topic = Some(topic.to_owned());
                event.detail = Some(format!("{} {}", record.topic, record.id));
            });
        }
        self.bytes += record.size_bytes();
        self.records.push(record);
    }
}
