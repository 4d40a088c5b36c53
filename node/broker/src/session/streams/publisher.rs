//! Collects one connection's stream messages and acknowledgements into batches of records.

mod acks;
mod batch;
mod commit;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    pattern::Pattern,
    record::{MAX_BODY_BYTES, Record},
};
use wiber_telemetry::audit::{Entry, Outcome};

pub use self::batch::{Answer, Batch, Submitted};
use self::{batch::Request, commit::Commit};
use super::{AllowedMessage, Message};
use crate::{
    clock::Moment,
    jetstream::{
        acks::AckSubject,
        error::{ApiError, require},
        headers,
        routes::Routes,
        stream_target::{MessageDraft, StreamTarget},
    },
    observe::counters::increment,
    rights::TopicRight,
    session::Session,
    write::apply_weight,
};

/// A batch is full when it reaches this number of messages or bytes.
const BATCH_MESSAGES: usize = 512;
const BATCH_BYTES: usize = 256 << 10;

/// The header that makes a message the result of a job, and acknowledges that job in the same commit.
const FINISH_HEADER: &str = "Wiber-Ack";

/// Copies small bodies into shared blocks of memory, which saves an allocation for each.
#[derive(Default)]
struct BodyArena(BytesMut);

impl BodyArena {
    const BLOCK_BYTES: usize = 32 << 10;

    fn copy(&mut self, body: &[u8]) -> Bytes {
        if body.len() > Self::BLOCK_BYTES / 4 {
            return Bytes::copy_from_slice(body);
        }
        if self.0.capacity() < body.len() {
            self.0 = BytesMut::with_capacity(Self::BLOCK_BYTES);
        }
        self.0.extend_from_slice(body);
        self.0.split().freeze()
    }
}

/// Collects the records that one connection publishes to streams.
///
/// Some messages can be answered without waiting for a commit. For those, the methods call their callback at once, as
/// `answer(reply subject, reply)`.
pub struct Publisher {
    session: Session,
    /// Identifies the connection's open atomic batches.
    id: u64,
    /// The routes from subjects to streams, and the timestamp for new messages. Both are read once per `batch`.
    current: Option<(Arc<Routes>, Option<Moment>)>,
    batch: Batch,
    /// A complete atomic batch that waits to be appended after the records in `batch`.
    commit: Option<Box<Commit>>,
    bodies: BodyArena,
    /// The number of messages in `batch`. This can exceed the number of records, because several acknowledgements share
    /// one record.
    messages: usize,
}

impl Session {
    pub fn stream_publisher(&self) -> Publisher {
        Publisher {
            session: self.clone(),
            id: self.broker.atomic_batches.lock().next_connection_id(),
            current: None,
            batch: Batch::default(),
            commit: None,
            bodies: BodyArena::default(),
            messages: 0,
        }
    }
}

impl Publisher {
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Handles a published message if a stream stores its subject. Returns whether the message was handled.
    pub fn publish(&mut self, message: &AllowedMessage<'_>, answer: impl FnOnce(&str, Answer<'_>)) -> bool {
        let Some((target, moment)) = self.target(message.subject).filter(|_| message.is_public()) else {
            return false;
        };
        let reply = if target.config.no_ack { "" } else { message.reply };
        let purge = self.audit_purge(&target, message.subject, &message.body[..message.header_bytes]);
        let added = self.add_records(&target, &moment, message, reply);
        match (purge, &added) {
            (Some(entry), Err(error)) => entry.end(Outcome::refused(&error.description)),
            (Some(entry), Ok(Some(Request::Store(_) | Request::Finish(_)))) => {
                self.batch.audited.push((self.batch.records.len() - 1, entry));
            }
            // Discard this audit line. The message is part of an atomic batch, and the audit lines of such a batch are
            // written when it is committed.
            (Some(entry), Ok(_)) => entry.end(Outcome::Void),
            (None, _) => {}
        }
        match added {
            Ok(Some(request)) => self.batch.register_last_request(reply, request),
            Ok(None) if self.commit.is_some() => {}
            Ok(None) => answer(reply, Answer::Accepted),
            Err(error) => answer(reply, Answer::Stored(&target.quoted_name, Err(error))),
        }
        true
    }

    /// Returns whether the batch is full. The caller must then call [`Self::take_batch`] before it adds another
    /// message.
    pub fn is_full(&self) -> bool {
        self.commit.is_some() || self.messages >= BATCH_MESSAGES || self.batch.bytes >= BATCH_BYTES
    }

    /// Returns the collected records, if there are any. Waits until the memory budget of all clients has space for them.
    pub async fn take_batch(&mut self, answer: impl FnOnce(&str, Answer<'_>)) -> Option<Batch> {
        if let Some(mut commit) = self.commit.take() {
            let purges = commit
                .drafts
                .iter()
                .zip(self.batch.records.len()..)
                .filter_map(|(draft, at)| {
                    Some((
                        at,
                        self.audit_purge(&commit.target, &draft.subject, &draft.block)?,
                    ))
                });
            let purges: Vec<_> = purges.collect();
            match Box::pin(commit.records(&self.session)).await {
                Ok(records) => {
                    self.batch.audited.extend(purges);
                    let request = Request::Commit(commit.target, commit.id.into(), records.len());
                    for record in records {
                        self.add(record);
                    }
                    self.batch.register_last_request(&commit.reply, request);
                }
                Err(error) => {
                    for (_, entry) in purges {
                        entry.end(Outcome::refused(&error.description));
                    }
                    answer(
                        &commit.reply,
                        Answer::Stored(&commit.target.quoted_name, Err(error)),
                    );
                }
            }
        }
        (self.current, self.messages) = (None, 0);
        let mut batch = Some(std::mem::take(&mut self.batch)).filter(|batch| !batch.records.is_empty())?;
        batch.memory = self
            .session
            .input_budget()
            .reserve_for_publishes(batch.bytes)
            .await;
        Some(batch)
    }

    /// Returns the stream that stores `subject`, and the timestamp to give the message. All messages of a batch get the
    /// same timestamp.
    fn target(&mut self, subject: &str) -> Option<(Arc<StreamTarget>, Moment)> {
        let broker = &self.session.broker;
        let (routes, moment) = self.current.get_or_insert_with(|| (broker.routes(), None));
        let target = routes.stream_for_subject(subject)?.clone();
        Some((target, *moment.get_or_insert_with(|| broker.stamper().moment())))
    }

    /// Begins an audit line if the message's headers (`block`) request a destructive rollup: one that purges a key, or
    /// deletes the messages of other subjects. Any other rollup only replaces a value, and is not audited.
    fn audit_purge(&self, target: &StreamTarget, subject: &str, block: &[u8]) -> Option<Entry> {
        if block.is_empty() {
            return None;
        }
        let rollup = headers::header_value(block, "Nats-Rollup")?;
        let action = if rollup.eq_ignore_ascii_case(b"all")
            || !Pattern::new(subject).is_ok_and(|own| own.is_literal())
        {
            "roll up stream"
        } else {
            headers::header_value(block, "KV-Operation").map(|_| "purge key")?
        };
        Some(self.session.audit(action, &target.name))
    }

    /// Adds the records for a message. Returns `None` if it belongs to an atomic batch.
    fn add_records(
        &mut self,
        target: &Arc<StreamTarget>,
        moment: &Moment,
        message: &Message<'_>,
        reply: &str,
    ) -> Result<Option<Request>, ApiError> {
        require(
            !reply.ends_with(".$FI"),
            (400, 10205),
            "batch publish is disabled",
        )?;
        let (block, body) = message.body.split_at(message.header_bytes);
        let finish = headers::take_header(block, FINISH_HEADER);
        let block = finish.as_ref().map_or(block, |(_, rest)| rest);
        let draft = MessageDraft::new(message.subject, block, self.bodies.copy(body));
        let Session { broker, rights, .. } = &self.session;
        let Some(id) = draft.header("Nats-Batch-Id") else {
            let ack = finish
                .as_ref()
                .map(|(subject, _)| self.finish_record(subject))
                .transpose()?;
            let record = target.build_record(target.check(draft, rights)?, broker.stamper(), moment);
            let request = if ack.is_some() {
                Request::Finish
            } else {
                Request::Store
            };
            ack.into_iter()
                .chain([record])
                .for_each(|record| self.add(record));
            return Ok(Some(request(target.clone())));
        };
        rights.check_topic(TopicRight::Publish, &target.name)?;
        target.check_size(message.subject, 0, message.body.len())?;
        let text = "atomic publish unsupported header used: Wiber-Ack";
        require(finish.is_none(), (400, 10177), text)?;
        let drafts = broker.atomic_batches.lock().add(
            self.id,
            target,
            &id,
            &draft,
            self.session.max_message_bytes(),
        )?;
        self.commit = drafts.map(|drafts| {
            Box::new(Commit {
                target: target.clone(),
                id,
                drafts,
                moment: *moment,
                reply: reply.to_owned(),
            })
        });
        Ok(None)
    }

    fn add(&mut self, record: Record) {
        self.batch.bytes += record.size_bytes();
        self.messages += apply_weight(&record);
        self.batch.records.push(record);
    }

    /// Stores a message that the node itself has sent to the subject `to`. Of the message's headers, only the id and
    /// the time to live take effect. The others were meant for a different stream.
    pub(super) fn store_own_message(&mut self, to: &str, message: &Message<'_>) {
        let Some((target, moment)) = self.target(to) else {
            return;
        };
        let (block, body) = message.body.split_at(message.header_bytes);
        let mut draft = MessageDraft::new(message.subject, block, self.bodies.copy(body));
        // A message delivered by a consumer keeps its original subject. Drop it if the target is the consumer's own
        // stream, or a stream that stores that subject. Storing it there could cause a loop, or bypass the subject's
        // permission check.
        let source = message.reply.strip_prefix("$JS.ACK.").and_then(AckSubject::parse);
        let is_foreign = source
            .is_none_or(|source| source.stream != &*target.name && !target.has_subject(message.subject));
        if source.is_none() {
            target.transform(&mut draft);
        }
        let has_valid_ttl = !target.config.allow_msg_ttl || target.read_ttl(&mut draft).is_ok();
        let size = target.check_size(&draft.subject, block.len(), message.body.len());
        let fits = size.is_ok() && message.body.len() <= self.session.max_message_bytes().max(MAX_BODY_BYTES);
        if is_foreign && has_valid_ttl && fits {
            self.add(target.build_record(draft, self.session.broker.stamper(), &moment));
            self.batch.register_last_request("", Request::Store(target));
        } else {
            increment(&self.session.counters().nats_dropped);
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.session
            .broker
            .atomic_batches
            .lock()
            .forget_connection(self.id);
    }
}
