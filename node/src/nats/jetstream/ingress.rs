//! Handles the `JetStream` messages of one client: publishes to streams, acknowledgements and API requests. Messages
//! that arrive together are submitted together.

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use wiber_broker::{
    Session,
    jetstream::acks::AckSubject,
    streams::{AllowedMessage, Answer, Message, Publisher},
};

use super::{
    JetStream,
    api::ApiCall,
    pipeline::{self, QueuedRequest},
};
use crate::nats::op::{self, Limits, Op};

/// The `JetStream` side of one connection.
pub(in crate::nats) struct Ingress {
    pub jetstream: Arc<JetStream>,
    publisher: Publisher,
    /// Whether this node has caught up with the leader since the last read from the client's socket.
    has_caught_up: bool,
    /// An API request that must be queued after the records that the publisher has collected.
    call: Option<ApiCall>,
    /// Completes when the client's last request that defines or deletes a stream is answered.
    routing: Option<oneshot::Receiver<()>>,
    /// The queue to this connection's pipeline task. `None` until the client first uses `JetStream`.
    steps: Option<mpsc::Sender<QueuedRequest>>,
}

impl Ingress {
    pub(in crate::nats) fn new(jetstream: Arc<JetStream>, session: &Session) -> Self {
        Self {
            jetstream,
            publisher: session.stream_publisher(),
            has_caught_up: false,
            call: None,
            routing: None,
            steps: None,
        }
    }

    pub(in crate::nats) fn session(&self) -> &Session {
        self.publisher.session()
    }

    /// Returns a future that the caller must await before routing a message to `subject`, or `None` if there is nothing
    /// to wait for. It completes when the client's pending request is answered, because that request can change which
    /// stream stores `subject`.
    pub(in crate::nats) fn pending_routing_change(&mut self, subject: &str) -> Option<oneshot::Receiver<()>> {
        self.routing.take_if(|_| !subject.starts_with("$JS.API."))
    }

    /// Handles the message if it is meant for `JetStream`, and returns whether it was handled. Afterwards, the caller
    /// must call [`Self::submit`] if [`Self::is_full`] returns true.
    pub(in crate::nats) fn try_handle_message(&mut self, message: &AllowedMessage<'_>) -> bool {
        let jetstream = &self.jetstream;
        let answer =
            |reply: &str, answer: Answer<'_>| jetstream.answer_publisher(reply, answer, &mut Vec::new());
        let Some(rest) = message.subject.strip_prefix("$JS.") else {
            return self.publisher.publish(message, answer);
        };
        if let Some(name) = rest.strip_prefix("API.") {
            let call = self
                .call
                .insert(ApiCall::new(name, message.reply, message.payload()));
            call.needs_newer =
                wiber_broker::jetstream::needs_newer_api(&message.body[..message.header_bytes]);
        } else if let Some(delivery) = rest.strip_prefix("ACK.").and_then(AckSubject::parse) {
            // `+NXT` acknowledges a message and also pulls the next one. The reply subject is meant for the pulled
            // message, so do not answer the acknowledgement there.
            let pull = message.payload().strip_prefix(b"+NXT");
            let ack = Message {
                reply: pull.map_or(message.reply, |_| ""),
                ..**message
            };
            if let Err(forbidden) = self.publisher.acknowledge(delivery, &ack, answer) {
                jetstream.answer_status(message.reply, &format!("403 {forbidden}"));
            } else if let Some(pull) = pull {
                let name = format!("CONSUMER.MSG.NEXT.{}.{}", delivery.stream, delivery.consumer);
                self.call = Some(ApiCall::new(&name, message.reply, pull));
            }
        } else if let Some(rest) = rest.strip_prefix("FC.") {
            super::consumer::resume_flow(rest, self.publisher.session());
        } else {
            return self.publisher.publish(message, answer);
        }
        true
    }

    pub(in crate::nats) fn is_full(&self) -> bool {
        self.call.is_some() || self.publisher.is_full()
    }

    /// Passes the collected messages to the pipeline task. Waits while too many earlier messages have no result yet.
    pub(in crate::nats) async fn submit(&mut self) {
        let jetstream = &self.jetstream;
        let answer =
            |reply: &str, answer: Answer<'_>| jetstream.answer_publisher(reply, answer, &mut Vec::new());
        if let Some(batch) = self.publisher.take_batch(answer).await {
            self.send_to_pipeline(QueuedRequest::Batch(batch)).await;
        }
        if let Some(mut call) = self.call.take() {
            self.routing = call.watch_routing().or(self.routing.take());
            call.reserve(self.session()).await;
            self.send_to_pipeline(QueuedRequest::Call(call)).await;
        }
    }

    async fn send_to_pipeline(&mut self, step: QueuedRequest) {
        let start = || pipeline::start(self.jetstream.clone(), self.publisher.session().clone());
        // Ignore a send error, which occurs only when the node stops.
        drop(self.steps.get_or_insert_with(start).send(step).await);
    }

    /// Submits the remaining collected messages, at the end of one read from the client's socket.
    pub(in crate::nats) async fn end_read(&mut self) {
        self.has_caught_up = false;
        self.submit().await;
    }

    /// Waits until this node knows every stream that existed when the client's socket was last read.
    ///
    /// The client may just have created a stream through another node. Without this wait, the first message to that
    /// stream could fail with "no responders". The timeout is short, because core NATS must work without a leader.
    pub(in crate::nats) async fn catch_up(&mut self) {
        if std::mem::replace(&mut self.has_caught_up, true) {
            return;
        }
        self.submit().await;
        // Ignore an error. Without a leader, the message is treated like any other message that has no responder.
        drop(self.session().streams(Instant::now()).await);
    }
}

/// Stores this node's own messages (answers, deliveries and republished messages) if their subject belongs to a stream.
/// Runs forever.
pub(super) async fn store_own_messages(jetstream: Arc<JetStream>) {
    let (node, sink) = (&jetstream.node, jetstream.hub.router.lock().sink.clone());
    let mut ingress = Ingress::new(jetstream.clone(), &node.session);
    let (mut input, mut to) = (BytesMut::new(), String::new());
    loop {
        input.extend_from_slice(&sink.next().await);
        while let Some((op, len)) = op::parse(&input, Limits::FOR_NODES)
            .expect("the router writes valid operations within the limits")
        {
            match op {
                Op::To(subject) => subject.clone_into(&mut to),
                Op::Pub(message) => node.store(&mut ingress.publisher, &to, &message),
                _ => {}
            }
            input.advance(len);
        }
        ingress.submit().await;
    }
}
