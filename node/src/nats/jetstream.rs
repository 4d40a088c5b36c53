//! `JetStream`: streams, consumers and key-value buckets for NATS clients (`docs/nats.md`).
//!
//! Every node serves its own clients. It submits their messages and changes to the log (`ingress.rs`, `pipeline.rs`),
//! answers requests from its own state (`api/`), and delivers messages from its own log (`consumer/`). Nothing here
//! depends on the leader's NATS port or on the connections of `mesh.rs`.

mod api;
mod config;
mod consumer;
mod error;
mod headers;
mod ingress;
mod pipeline;
mod publish;
mod rights;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wiber_broker::{Broker, Replica, Route, Write, platform::runtime};
use wiber_protocol::{rpc::PublishOutcome, stream_op::StreamOp};

use self::{consumer::Consumers, error::ApiError, ingress::Routes};
use super::{Hub, op::Message, standing::Standing};

pub(super) use self::ingress::Ingress;

/// A message or a request waits this long for a leader. That covers an election, and ends before most clients give up.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// What all `JetStream` clients of a node share.
pub(super) struct JetStream {
    hub: Arc<Hub>,
    broker: Arc<Broker>,
    routes: Mutex<Arc<Routes>>,
    consumers: Consumers,
    pub standing: Standing,
    stop: CancellationToken,
}

impl JetStream {
    /// Starts the tasks that run until `stop` is cancelled.
    pub(super) fn start(
        hub: Arc<Hub>,
        broker: Arc<Broker>,
        standing: Standing,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let jetstream = Arc::new(Self {
            hub,
            broker,
            routes: Mutex::default(),
            consumers: Consumers::default(),
            standing,
            stop,
        });
        runtime::spawn(jetstream.clone().supervise());
        let own = jetstream.clone();
        let checks = async move { own.standing.keep(own.broker.loaded().await).await };
        runtime::spawn(jetstream.stop.clone().run_until_cancelled_owned(checks));
        jetstream
    }

    /// Returns the replica once it has applied everything that was committed before the call. Tries until `deadline`,
    /// but at least once.
    async fn current_replica(&self, deadline: Instant) -> Result<Arc<Replica>, ApiError> {
        let current = self.broker.current(deadline).await;
        current.map_err(|reason| ApiError::unavailable(&reason))
    }

    /// Commits a change, and returns the number of records that it deleted.
    async fn commit(&self, stream: &str, op: StreamOp) -> Result<u64, ApiError> {
        let records = vec![self.broker.stamper().stream_op(stream, op)];
        let write = Write {
            records,
            ..Write::default()
        };
        let pending = self
            .broker
            .submit(write, Route::Working(Instant::now() + LEADER_TIMEOUT))
            .await;
        let outcomes = ApiError::unless_committed(pending.result().await.0)?;
        match outcomes[..] {
            [PublishOutcome::TopicChanged { removed }] => Ok(removed),
            [PublishOutcome::Sweeping { .. }] => Err(ApiError::UNKNOWN_RESULT),
            [refusal] => Err(self.refusal(stream, refusal)),
            _ => Err(ApiError::UNKNOWN_RESULT),
        }
    }

    /// Answers a request. An empty `reply` means that the client wants no answer.
    fn answer(&self, reply: &str, header_bytes: usize, body: &[u8]) {
        let message = Message {
            subject: reply,
            reply: "",
            header_bytes,
            body,
        };
        self.hub.router.lock().send(&message);
    }

    /// Answers a request with a status such as `404 No Messages`.
    fn answer_status(&self, reply: &str, status: &str) {
        let block = headers::status(status, &[]);
        self.answer(reply, block.len(), &block);
    }
}

/// Formats microseconds since the Unix epoch as in RFC 3339. `None` gives the time that NATS uses for "never".
fn time_text(us: Option<i64>) -> String {
    match us.and_then(chrono::DateTime::from_timestamp_micros) {
        Some(time) => time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true),
        None => "0001-01-01T00:00:00Z".to_owned(),
    }
}
