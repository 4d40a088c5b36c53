//! Picks out the messages of one client that concern `JetStream`: messages for streams, acknowledgements and requests.
//! Those that arrive together are submitted together.

mod acks;

use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::{sync::mpsc, time::Instant};
use wiber_broker::{
    clock::Moment,
    observe::counters::count,
    rights::{Rights, TopicRight},
};
use wiber_protocol::record::Record;

use super::{
    JetStream,
    api::Call,
    consumer::acks::AckSubject,
    error::{ApiError, require},
    headers,
    pipeline::{self, Answer, Batch, Step},
    publish::{Draft, Target},
    routes::Routes,
};
use crate::nats::{
    op::{self, Limits, Message, Op},
    router::ConnectionId,
};

/// A batch is submitted when it reaches this number of messages or bytes.
const BATCH_MESSAGES: usize = 512;
const BATCH_BYTES: usize = 256 << 10;

/// The header that makes a message the result of a job, and acknowledges that job in the same commit.
const FINISH_HEADER: &str = "Wiber-Ack";

/// Copies small bodies into shared blocks of memory, which saves an allocation for each.
#[derive(Default)]
struct Bodies(BytesMut);

impl Bodies {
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

/// The `JetStream` side of one connection.
pub(in crate::nats) struct Ingress {
    pub jetstream: Arc<JetStream>,
    client: ConnectionId,
    /// The routes and the time for the messages of one read.
    current: Option<(Arc<Routes>, Option<Moment>)>,
    /// Whether this node has caught up with the leader since the last read.
    has_caught_up: bool,
    batch: Batch,
    bodies: Bodies,
    /// The number of messages in `batch`. Several acknowledgements share a record.
    messages: usize,
    /// A request that follows `batch`.
    call: Option<Call>,
    /// `None` until the client first uses `JetStream`.
    steps: Option<mpsc::Sender<Step>>,
}

impl Ingress {
    pub(in crate::nats) fn new(jetstream: Arc<JetStream>, client: ConnectionId) -> Self {
        Self {
            jetstream,
            client,
            current: None,
            has_caught_up: false,
            batch: Batch::default(),
            bodies: Bodies::default(),
            messages: 0,
            call: None,
            steps: None,
        }
    }

    /// Returns whether the rights for a stream decide about messages to `subject`, instead of those for the subject.
    pub(in crate::nats) fn owns(subject: &str) -> bool {
        ["$JS.API.", "$JS.ACK.", "$JS.FC."]
            .iter()
            .any(|start| subject.starts_with(start))
    }

    /// Takes a message if it concerns `JetStream`. The caller must then call [`Self::submit`] if [`Self::is_full`].
    pub(in crate::nats) fn take(&mut self, message: &Message<'_>, rights: &Rights) -> bool {
        let Some(rest) = message.subject.strip_prefix("$JS.") else {
            return self.store(message, rights);
        };
        let body = &message.body[message.header_bytes..];
        if let Some(name) = rest.strip_prefix("API.") {
            self.call = Some(Call::new(name, message.reply, body, rights));
        } else if let Some(subject) = rest.strip_prefix("ACK.").and_then(AckSubject::parse) {
            self.acknowledge(subject, message, rights);
        } else if let Some(rest) = rest.strip_prefix("FC.") {
            super::consumer::resume_flow(rest, &self.jetstream.broker.session(rights.clone()));
        } else {
            return self.store(message, rights);
        }
        true
    }

    /// Returns the stream of a subject, and the time for its message.
    fn target(&mut self, subject: &str) -> Option<(Arc<Target>, Moment)> {
        let (routes, moment) = self
            .current
            .get_or_insert_with(|| (self.jetstream.routes(), None));
        Some((
            routes.storing(subject)?.clone(),
            *moment.get_or_insert_with(|| self.jetstream.broker.stamper().moment()),
        ))
    }

    fn store(&mut self, message: &Message<'_>, rights: &Rights) -> bool {
        let Some((target, moment)) = self.target(message.subject) else {
            return false;
        };
        let reply = if target.config.no_ack { "" } else { message.reply };
        match self.add_records(&target, &moment, message, rights) {
            Ok(Some(answer)) => self.batch.answer_last(reply, answer),
            Ok(None) => self.jetstream.answer(reply, 0, &[]),
            Err(error) => {
                let mut answer = Vec::new();
                self.jetstream.write_answer(&target, Err(&error), &mut answer);
                self.jetstream.answer(reply, 0, &answer);
            }
        }
        true
    }

    /// Adds the records for a message. Returns `None` if it waits for the commit of its atomic batch.
    fn add_records(
        &mut self,
        target: &Arc<Target>,
        moment: &Moment,
        message: &Message<'_>,
        rights: &Rights,
    ) -> Result<Option<Answer>, ApiError> {
        let (block, body) = message.body.split_at(message.header_bytes);
        let finish = headers::take(block, FINISH_HEADER);
        let draft = Draft::new(
            message.subject,
            finish.as_ref().map_or(block, |(_, rest)| rest),
            self.bodies.copy(body),
        );
        let Some(id) = draft.header("Nats-Batch-Id") else {
            let ack = finish
                .as_ref()
                .map(|(subject, _)| self.jetstream.finish_record(subject, rights))
                .transpose()?;
            let record = target.record(
                target.check(draft, rights)?,
                self.jetstream.broker.stamper(),
                moment,
            );
            let answer = if ack.is_some() {
                Answer::Finished
            } else {
                Answer::Stored
            };
            ack.into_iter()
                .chain([record])
                .for_each(|record| self.add(record));
            return Ok(Some(answer(target.clone())));
        };
        target.allow(rights, TopicRight::Publish)?;
        target.check_size(message.subject, 0, message.body.len())?;
        require(
            finish.is_none(),
            (400, 10177),
            "atomic publish unsupported header used: Wiber-Ack",
        )?;
        let Some(drafts) = self
            .jetstream
            .batches
            .lock()
            .add(self.client, target, &id, &draft)?
        else {
            return Ok(None);
        };
        let count = drafts.len();
        for (number, draft) in (1..).zip(target.check_batch(drafts, rights)?) {
            let mut record = target.record(draft, self.jetstream.broker.stamper(), moment);
            record.extras.get_or_insert_default().with_next = number < count;
            self.add(record);
        }
        Ok(Some(Answer::Committed(target.clone(), id.into(), count)))
    }

    fn add(&mut self, record: Record) {
        self.batch.bytes += record.size_bytes();
        self.messages += wiber_broker::write::weight(&record);
        self.batch.records.push(record);
    }

    /// Stores a message that the node itself has sent to the subject `to`. Its headers were meant for another stream, so only
    /// its id and its time to live count.
    fn copy(&mut self, to: &str, message: &Message<'_>) {
        let Some((target, moment)) = self.target(to) else {
            return;
        };
        let (block, body) = message.body.split_at(message.header_bytes);
        let mut draft = Draft::new(message.subject, block, self.bodies.copy(body));
        // A delivery keeps its subject. If that is one of this stream, the message goes in a circle, or around the rights to it.
        let source = message.reply.strip_prefix("$JS.ACK.").and_then(AckSubject::parse);
        let is_foreign = source
            .is_none_or(|source| source.stream != &*target.name && !target.has_subject(message.subject));
        if source.is_none() {
            target.transform(&mut draft);
        }
        let has_valid_ttl = !target.config.allow_msg_ttl || target.read_ttl(&mut draft).is_ok();
        if is_foreign
            && has_valid_ttl
            && target
                .check_size(&draft.subject, block.len(), message.body.len())
                .is_ok()
        {
            self.add(target.record(draft, self.jetstream.broker.stamper(), &moment));
            self.batch.answer_last("", Answer::Stored(target));
        } else {
            count(&self.jetstream.broker.counters().nats_dropped);
        }
    }

    pub(in crate::nats) fn is_full(&self) -> bool {
        self.call.is_some() || self.messages >= BATCH_MESSAGES || self.batch.bytes >= BATCH_BYTES
    }

    /// Passes the collected messages on. Waits while too many earlier ones have no result yet.
    pub(in crate::nats) async fn submit(&mut self) {
        (self.current, self.messages) = (None, 0);
        let batch = Some(std::mem::take(&mut self.batch)).filter(|batch| !batch.records.is_empty());
        for mut step in batch
            .map(Step::Batch)
            .into_iter()
            .chain(self.call.take().map(Step::Call))
        {
            step.reserve(self.jetstream.broker.input()).await;
            let steps = self
                .steps
                .get_or_insert_with(|| pipeline::start(self.jetstream.clone()));
            // The pipeline ends before its sender only when the node stops.
            drop(steps.send(step).await);
        }
    }

    /// Submits the rest of one read from the client.
    pub(in crate::nats) async fn end_read(&mut self) {
        self.has_caught_up = false;
        self.submit().await;
    }

    /// Waits for the streams that were created before the last read, perhaps through another node. Without this wait,
    /// the first message to a new stream could get "no responders". Gives up quickly, because core NATS needs no leader.
    pub(in crate::nats) async fn catch_up(&mut self) {
        if std::mem::replace(&mut self.has_caught_up, true) {
            return;
        }
        self.submit().await;
        // Without a leader, the message is treated like any other that nobody answers.
        drop(self.jetstream.current_replica(Instant::now()).await);
    }
}

impl Drop for Ingress {
    fn drop(&mut self) {
        self.jetstream.batches.lock().forget(self.client);
    }
}

/// Stores the answers, deliveries and republished messages that this node sends to the subjects of streams. Runs forever.
pub(super) async fn store_own_messages(jetstream: Arc<JetStream>) {
    let sink = jetstream.hub.router.lock().sink.clone();
    let (mut ingress, mut input, mut to) = (Ingress::new(jetstream, 0), BytesMut::new(), String::new());
    loop {
        input.extend_from_slice(&sink.next().await);
        while let Some((op, len)) =
            op::parse(&input, Limits::OF_NODES).expect("the router writes valid operations within the limits")
        {
            match op {
                Op::To(subject) => subject.clone_into(&mut to),
                Op::Pub(message) => ingress.copy(&to, &message),
                _ => {}
            }
            input.advance(len);
        }
        ingress.submit().await;
    }
}
