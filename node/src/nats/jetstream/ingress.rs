//! Picks out the messages of one client that concern `JetStream`: messages for streams, acknowledgements and requests.
//! Those that arrive together are submitted together.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::{sync::mpsc, time::Instant};
use wiber_broker::{clock::Moment, rights::Rights};
use wiber_protocol::{
    record::Record,
    stream_op::{ConsumerOp, StreamOp},
    work::stored_error,
    work_op::{Receipt, Verdict, WorkAction},
};
use wiber_state::{Key, Streams};

use super::{
    JetStream,
    api::Call,
    config::StreamConfig,
    consumer::acks::AckSubject,
    error::ApiError,
    headers,
    pipeline::{self, Answer, Batch, Step},
    publish::Target,
};
use crate::nats::{op::Message, subjects::Patterns};

/// A batch is submitted when it reaches this number of messages or bytes.
const BATCH_MESSAGES: usize = 512;
const BATCH_BYTES: usize = 256 << 10;

/// The header that makes a message the result of a job, and acknowledges that job in the same commit.
const FINISH_HEADER: &str = "Wiber-Ack";

/// The streams by their subjects.
#[derive(Default)]
pub(super) struct Routes {
    /// The [`Streams::streams_revision`] that the routes show.
    revision: u64,
    targets: Patterns<Option<Arc<Target>>>,
}

impl Routes {
    fn of(streams: &Streams) -> Self {
        let mut targets = Patterns::default();
        for (name, stream) in streams.iter() {
            let target = Arc::new(Target::new(
                name.clone(),
                StreamConfig::stored(&stream.definition),
                stream.definition.subjects.clone(),
            ));
            for subject in &stream.definition.subjects {
                targets.change(subject, |known: &mut Option<_>| {
                    *known = Some(target.clone());
                    true
                });
            }
        }
        let revision = streams.streams_revision;
        Self { revision, targets }
    }
}

impl JetStream {
    fn has_stream(&self, name: &str) -> bool {
        self.broker
            .replica()
            .is_some_and(|replica| replica.state().streams.get(name).is_some())
    }

    /// Returns the acknowledgement of a finish. `subject` is the reply subject of the delivery.
    fn finish_record(&self, subject: &[u8], rights: &Rights) -> Result<Record, ApiError> {
        let subject = str::from_utf8(subject)
            .ok()
            .and_then(|subject| subject.strip_prefix("$JS.ACK."));
        let Some(AckSubject {
            stream,
            consumer,
            receipt,
        }) = subject
            .and_then(AckSubject::parse)
            .filter(AckSubject::has_valid_names)
        else {
            return Err(ApiError::new(
                400,
                10003,
                "the header Wiber-Ack must be the reply subject of a delivery",
            ));
        };
        self.check_consumer(rights, stream, consumer)
            .map_err(ApiError::forbidden)?;
        Ok(self
            .broker
            .stamper()
            .finish(&Key::nats(stream, consumer), receipt))
    }

    /// Returns the record that takes the reason of a `+TERM` into the dead letter, if the consumer writes one.
    fn rejection(&self, stream: &str, consumer: &str, receipt: Receipt, body: &[u8]) -> Option<Record> {
        let reason = String::from_utf8_lossy(body.strip_prefix(b"+TERM ")?);
        let (key, replica) = (Key::nats(stream, consumer), self.broker.replica()?);
        let has_dead_letters = replica
            .state()
            .consumers
            .get(&key)?
            .definition
            .rules
            .has_dead_letters;
        let verdict = Verdict::Reject {
            error: Some(stored_error(&reason).to_owned()),
        };
        has_dead_letters.then(|| {
            self.broker
                .stamper()
                .work_op(&key, WorkAction::Answer { receipt, verdict })
        })
    }

    fn routes(&self) -> Arc<Routes> {
        let mut routes = self.routes.lock();
        if let Some(replica) = self.broker.replica() {
            let streams = &replica.state().streams;
            if streams.streams_revision != routes.revision {
                *routes = Arc::new(Routes::of(streams));
            }
        }
        routes.clone()
    }
}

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
    jetstream: Arc<JetStream>,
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
    pub(in crate::nats) fn new(jetstream: Arc<JetStream>) -> Self {
        Self {
            jetstream,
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
            self.acknowledge(subject, message.reply, body, rights);
        } else if let Some(rest) = rest.strip_prefix("FC.") {
            self.jetstream.resume_flow(rest, rights);
        } else {
            return false;
        }
        true
    }

    fn store(&mut self, message: &Message<'_>, rights: &Rights) -> bool {
        let (routes, moment) = self
            .current
            .get_or_insert_with(|| (self.jetstream.routes(), None));
        let Some(target) = routes.targets.matching(message.subject).flatten().next() else {
            return false;
        };
        let stamper = self.jetstream.broker.stamper();
        let reply = if target.config.no_ack { "" } else { message.reply };
        let (block, body) = message.body.split_at(message.header_bytes);
        let moment = moment.get_or_insert_with(|| stamper.moment());
        let finish = headers::take(block, FINISH_HEADER);
        let block = finish.as_ref().map_or(block, |(_, rest)| rest);
        let record = target.record(
            message.subject,
            block,
            self.bodies.copy(body),
            rights,
            stamper,
            moment,
        );
        let ack = finish
            .as_ref()
            .map(|(subject, _)| self.jetstream.finish_record(subject, rights));
        match ack.transpose().and_then(|ack| Ok((ack, record?))) {
            Ok((ack, record)) => {
                let answer = if ack.is_some() {
                    Answer::Finished
                } else {
                    Answer::Stored
                };
                for record in ack.into_iter().chain([record]) {
                    self.batch.bytes += record.size_bytes();
                    self.messages += wiber_broker::write::weight(&record);
                    self.batch.records.push(record);
                }
                self.batch.answer_last(reply, answer(target.clone()));
            }
            Err(error) => {
                let mut answer = Vec::new();
                target.write_answer(Err(&error), &mut answer);
                self.jetstream.answer(reply, 0, &answer);
            }
        }
        true
    }

    fn acknowledge(&mut self, subject: AckSubject<'_>, mut reply: &str, body: &[u8], rights: &Rights) {
        let AckSubject {
            stream,
            consumer,
            receipt: receipt @ Receipt { offset, .. },
        } = subject;
        if let Err(reason) = self.jetstream.check_consumer(rights, stream, consumer) {
            return self.jetstream.answer_status(reply, &format!("403 {reason}"));
        }
        if let Some(pull) = body.strip_prefix(b"+NXT") {
            let name = format!("CONSUMER.MSG.NEXT.{stream}.{consumer}");
            self.call = Some(Call::new(&name, std::mem::take(&mut reply), pull, rights));
        }
        let Some(ack) = super::consumer::acks::parse(body) else {
            return self
                .jetstream
                .answer_status(reply, "400 Bad Request - unknown acknowledgement");
        };
        // The rejection needs a current receipt. The plain `+TERM` behind it also counts late.
        if let Some(record) = self.jetstream.rejection(stream, consumer, receipt, body) {
            self.batch.bytes += size_of_val(&record) + body.len();
            self.batch.records.push(record);
        }
        let last = self
            .batch
            .records
            .last_mut()
            .filter(|record| *record.topic == *stream);
        match last.and_then(|record| record.extras.as_mut()?.stream_op.as_deref_mut()) {
            Some(StreamOp::Consumer(name, ConsumerOp::Acknowledge(acks))) if name == consumer => {
                acks.push((offset, ack));
            }
            _ if self.jetstream.consumers.local(stream, consumer).is_some() => {
                return self.jetstream.answer(reply, 0, &[]);
            }
            _ if !self.jetstream.has_stream(stream) => return self.jetstream.answer_status(reply, "503"),
            _ => {
                let op =
                    StreamOp::Consumer(consumer.to_owned(), ConsumerOp::Acknowledge(vec![(offset, ack)]));
                let record = self.jetstream.broker.stamper().stream_op(stream, op);
                self.batch.bytes += size_of_val(&record) + record.size_bytes();
                self.batch.records.push(record);
            }
        }
        self.batch.answer_last(reply, Answer::Acknowledged);
        self.messages += 1;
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
