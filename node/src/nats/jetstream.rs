//! `JetStream`: streams, consumers and key-value buckets for NATS clients (`docs/reference/nats.md`).
//!
//! Every node serves its own clients. It submits their messages and changes to the log (`ingress.rs`, `pipeline.rs`),
//! answers requests from its own state (`api/`), and delivers messages from its own log (`consumer/`).

mod api;
mod consumer;
mod ingress;
mod pipeline;

use std::{io::Write as _, sync::Arc};

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    jetstream::headers,
    platform::runtime,
    streams::{Answer, Message, NatsNode},
};

pub(super) use self::{api::Details, ingress::Ingress};
use super::Hub;

/// The state that all `JetStream` clients of a node share.
pub(super) struct JetStream {
    hub: Arc<Hub>,
    node: NatsNode,
    /// The revision of the stream definitions at the router's last update. A newer revision means that the router's
    /// stream subjects must be updated.
    routed: Mutex<u64>,
    /// Limits the number of waiting pulls on this node. Each waiting pull owns one permit.
    pull_places: Arc<Semaphore>,
    /// `(requests, errors)`: how many requests this node has answered, and how many of those answers were errors.
    requests: Mutex<(u64, u64)>,
    domain: Option<String>,
    has_streams: CancellationToken,
}

impl JetStream {
    /// Starts the tasks that run until `stop` is cancelled.
    pub(super) fn start(
        hub: Arc<Hub>,
        node: NatsNode,
        domain: Option<&str>,
        stop: &CancellationToken,
    ) -> Arc<Self> {
        let jetstream = Arc::new(Self {
            hub,
            node,
            routed: Mutex::default(),
            pull_places: Arc::new(Semaphore::new(consumer::MAX_PULLS)),
            requests: Mutex::default(),
            has_streams: CancellationToken::new(),
            domain: domain.map(str::to_owned),
        });
        jetstream.node.attach(jetstream.clone(), stop);
        let own = jetstream.clone();
        let tasks = async move {
            let has_port = |name: &str| {
                own.hub
                    .directory
                    .borrow()
                    .get(name)
                    .is_some_and(|other| other.address.is_some())
            };
            tokio::join!(biased; own.node.monitor_freshness(has_port), ingress::store_own_messages(own.clone()))
        };
        runtime::spawn(stop.clone().run_until_cancelled_owned(tasks));
        jetstream
    }

    /// If `subject` contains the cluster's `JetStream` domain, returns the subject without the domain.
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

    /// Updates the router's list of stream subjects, if the streams have changed. Locks the router, so the caller must
    /// not hold that lock.
    fn update_routes(&self) {
        let mut routed = self.routed.lock();
        if let Some(stored) = self.node.changed_subjects(&mut routed) {
            self.hub.router.lock().stored = stored;
            self.hub.subscribed.notify_waiters();
            self.has_streams.cancel();
        }
    }

    /// Waits until the cluster's first stream exists. After that it always returns at once, even if all streams are
    /// deleted.
    pub(super) async fn await_streams(&self) {
        self.has_streams.cancelled().await;
    }

    /// Answers a message or an acknowledgement. `body` is a reusable buffer for the answer's text.
    fn answer_publisher(&self, reply: &str, answer: Answer<'_>, body: &mut Vec<u8>) {
        body.clear();
        let written = match answer {
            Answer::Accepted => Ok(()),
            Answer::Stored(stream, stored) => {
                let domain = self.domain.iter().flat_map(|name| [r#","domain":""#, name, "\""]);
                for part in [r#"{"stream":"#, stream].into_iter().chain(domain) {
                    body.extend_from_slice(part.as_bytes());
                }
                match stored {
                    Ok((offset, false)) => write!(body, r#","seq":{offset}}}"#),
                    Ok((offset, true)) => write!(body, r#","seq":{offset},"duplicate":true}}"#),
                    Err(error) => write!(body, r#","seq":0,"error":{}}}"#, json!(error)),
                }
            }
            Answer::Committed {
                stream,
                id,
                size,
                last,
            } => {
                write!(
                    body,
                    "{}",
                    json!({ "stream": stream, "seq": last, "batch": id, "count": size })
                )
            }
            Answer::NoConsumer(subject) => return self.answer_no_responders(reply, subject),
            Answer::UnknownAcknowledgement => {
                return self.answer_status(reply, "400 Bad Request - unknown acknowledgement");
            }
        };
        written.expect("a vector takes any bytes");
        self.answer(reply, 0, body);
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
        let block = headers::status_block("503", &[("Nats-Subject", &subject)]);
        self.answer(reply, block.len(), &block);
    }

    /// Answers a request with a status such as `404 No Messages`.
    fn answer_status(&self, reply: &str, status: &str) {
        let block = headers::status_block(status, &[]);
        self.answer(reply, block.len(), &block);
    }
}
