//! `JetStream`: streams, consumers and key-value buckets for NATS clients (`docs/nats.md`).
//!
//! Every node serves its own clients. It submits their messages and changes to the log (`ingress.rs`, `pipeline.rs`),
//! answers requests from its own state (`api/`), and delivers messages from its own log (`consumer/`).

mod api;
mod batches;
mod consumer;
mod ingress;
mod pipeline;
mod rights;

use std::{io::Write as _, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, Replica, Route, Write,
    jetstream::{
        config, error, headers,
        routes::{self, Routes},
        target as publish, times,
    },
    platform::runtime,
};
use wiber_protocol::{pattern::PatternMap, rpc::PublishOutcome, stream_op::StreamOp};

use self::error::ApiError;
use super::{Hub, op::Message, standing::Standing};

pub(super) use self::{api::Details, ingress::Ingress, times::time_text};

/// A message or a request waits this long for a leader. That covers an election, and ends before most clients give up.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// What all `JetStream` clients of a node share.
pub(super) struct JetStream {
    hub: Arc<Hub>,
    broker: Arc<Broker>,
    /// The revision of the streams whose subjects the router knows.
    routed: Mutex<u64>,
    /// A permit for each waiting pull.
    pull_places: Arc<Semaphore>,
    batches: Mutex<batches::Batches>,
    /// The number of requests that this node has answered, and of the errors among them.
    requests: Mutex<(u64, u64)>,
    pub standing: Standing,
    domain: Option<String>,
    has_streams: CancellationToken,
    stop: CancellationToken,
}

impl JetStream {
    /// Starts the tasks that run until `stop` is cancelled.
    pub(super) fn start(
        hub: Arc<Hub>,
        broker: Arc<Broker>,
        standing: Standing,
        domain: Option<&str>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let jetstream = Arc::new(Self {
            hub,
            broker,
            routed: Mutex::default(),
            pull_places: Arc::new(Semaphore::new(consumer::MAX_PULLS)),
            batches: Mutex::default(),
            requests: Mutex::default(),
            standing,
            has_streams: CancellationToken::new(),
            domain: domain.map(str::to_owned),
            stop,
        });
        jetstream.broker.attach_nats(jetstream.clone(), &jetstream.stop);
        jetstream.spawn(|own, replica| async move { own.standing.keep(replica).await });
        jetstream.spawn(|own, _| ingress::store_own_messages(own));
        jetstream
    }

    /// Runs a task from the loading of the replica until the node stops.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        task: fn(Arc<Self>, Arc<Replica>) -> F,
    ) {
        let own = self.clone();
        let run = async move {
            let replica = own.broker.loaded().await;
            task(own, replica).await;
        };
        runtime::spawn(self.stop.clone().run_until_cancelled_owned(run));
    }

    /// Returns the plain form of a subject that names the cluster's domain.
    pub(super) fn without_domain(&self, subject: &str) -> Option<String> {
        let rest = subject
            .strip_prefix("$JS.")?
            .strip_prefix(self.domain.as_ref()?)?
            .strip_prefix(".API.")?;
        Some(if rest.starts_with("$KV.") || rest.starts_with("$O.") {
            rest.to_owned()
        } else {
            format!("$JS.API.{rest}")
        })
    }

    /// Returns the current routes. The caller must hold no lock of the state or the router.
    fn routes(&self) -> Arc<Routes> {
        let (mut routed, routes) = (self.routed.lock(), self.broker.routes());
        if std::mem::replace(&mut *routed, routes.revision) != routes.revision {
            let mut stored = PatternMap::default();
            for subject in routes.all().flat_map(|target| &target.subjects) {
                stored.change(subject, |()| true);
            }
            self.hub.router.lock().stored = stored;
            self.hub.subscribed.notify_waiters();
            self.has_streams.cancel();
        }
        routes
    }

    /// Writes the answer to a message: its sequence and whether it is a duplicate, or why it was not stored.
    fn write_answer(
        &self,
        target: &publish::Target,
        stored: Result<(u64, bool), &ApiError>,
        out: &mut Vec<u8>,
    ) {
        let domain = self.domain.iter().flat_map(|name| [r#","domain":""#, name, "\""]);
        for part in [r#"{"stream":"#, &target.quoted_name].into_iter().chain(domain) {
            out.extend_from_slice(part.as_bytes());
        }
        let written = match stored {
            Ok((offset, false)) => write!(out, r#","seq":{offset}}}"#),
            Ok((offset, true)) => write!(out, r#","seq":{offset},"duplicate":true}}"#),
            Err(error) => write!(out, r#","seq":0,"error":{}}}"#, serde_json::json!(error)),
        };
        written.expect("a vector takes any bytes");
    }

    /// Waits until the cluster has had a stream.
    pub(super) async fn await_streams(&self) {
        self.has_streams.cancelled().await;
    }

    /// Returns the cluster time in microseconds since the Unix epoch.
    pub(super) fn now_us(&self) -> i64 {
        self.broker.stamper().moment().corrected_us
    }

    /// Returns the replica once it has applied everything that was committed before the call. Tries until `deadline`,
    /// but at least once.
    async fn current_replica(&self, deadline: Instant) -> Result<Arc<Replica>, ApiError> {
        let current = self.broker.current(deadline).await;
        current.map_err(|reason| ApiError::unavailable(&reason.to_string()))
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
            [refusal] => Err(self.broker.refusal(stream, refusal)),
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

    fn answer_no_responders(&self, reply: &str, subject: &str) {
        let block = headers::status("503", &[("Nats-Subject", &subject)]);
        self.answer(reply, block.len(), &block);
    }

    /// Answers a request with a status such as `404 No Messages`.
    fn answer_status(&self, reply: &str, status: &str) {
        let block = headers::status(status, &[]);
        self.answer(reply, block.len(), &block);
    }
}
