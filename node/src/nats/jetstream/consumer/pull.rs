//! One request for a consumer's messages. The subscription of a push consumer is treated as a request that never ends.

use std::time::Duration;

use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use wiber_broker::{
    SubjectLimit,
    jetstream::{
        config::ConsumerConfig,
        headers::{self, AddedHeaders},
    },
};

use super::PullRequest;
use crate::nats::{op::Message, router::Router};

/// A pull expires this long before its client stops listening, so that no message arrives too late.
const EARLY_EXPIRY_MARGIN: Duration = Duration::from_millis(5);
/// The minimum heartbeat interval. Shorter intervals are raised to this value.
const SHORTEST_HEARTBEAT: Duration = Duration::from_millis(10);
/// With flow control, the client must send a confirmation each time that it has handled this many bytes. Deliveries
/// pause when twice this many bytes are unconfirmed.
const FLOW_CONTROL_WINDOW_BYTES: usize = 1 << 20;

/// The number of messages and bytes that a request can still receive.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub messages: u64,
    pub bytes: Option<usize>,
}

impl Budget {
    /// Subtracts a message of this size from the budget. Returns false if the message is too large.
    pub(super) fn spend(&mut self, size: impl FnOnce() -> usize) -> bool {
        if let Some(left) = &mut self.bytes {
            let Some(rest) = left.checked_sub(size()) else {
                return false;
            };
            *left = rest;
        }
        self.messages -= 1;
        true
    }

    pub(super) fn is_spent(self) -> bool {
        self.messages == 0 || self.bytes == Some(0)
    }
}

/// The flow control of a push consumer.
pub(super) struct FlowControl {
    /// The start of the subject for flow-control confirmations. The next confirmation's subject is this prefix followed
    /// by `number`.
    prefix: String,
    pub number: u64,
    /// The bytes that were sent and not confirmed.
    pub bytes: usize,
    /// How many of `bytes` the client will confirm by answering the pending flow-control request. `None` if no request
    /// is pending.
    pub requested: Option<usize>,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Pull {
    pub reply: String,
    pub budget: Budget,
    /// Whether the request ends as soon as no message is available. A `no_wait` request that also sets `expires` first
    /// waits for one message, and only then is this set.
    pub ends_when_empty: bool,
    pub no_wait: bool,
    /// Whether this node is known to have applied everything that was committed when the request arrived.
    pub is_confirmed: bool,
    /// Whether the request has not received any message yet.
    pub is_fresh: bool,
    pub expires: Option<Instant>,
    /// The interval of heartbeats, and the time of the next one.
    pub heartbeat: Option<(Duration, Instant)>,
    /// `None` for a pull. For a push consumer, the name of its NATS queue group (empty if it has none), and whether the
    /// consumer exists on all nodes.
    pub group: Option<(String, bool)>,
    pub flow: Option<FlowControl>,
    /// The request's sequence number: the value of [`super::pulls::Pulls::added`] before this request was added.
    pub serial: u64,
    /// Set if the user is allowed to read only some of the stream's subjects.
    pub limit: Option<SubjectLimit>,
    _place: Option<OwnedSemaphorePermit>,
}

impl Pull {
    pub(super) fn new(
        request: &PullRequest,
        reply: &str,
        received: Instant,
        place: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let time = |ns| (ns > 0).then(|| Duration::from_nanos(ns));
        let heartbeat = time(request.idle_heartbeat).map(|interval| interval.max(SHORTEST_HEARTBEAT));
        Self {
            reply: reply.to_owned(),
            budget: Budget {
                messages: request.batch_size(),
                bytes: usize::try_from(request.max_bytes).ok().filter(|bytes| *bytes > 0),
            },
            ends_when_empty: request.no_wait && request.expires == 0,
            no_wait: request.no_wait,
            is_fresh: true,
            is_confirmed: false,
            expires: time(request.expires).map(|wait| received + wait - EARLY_EXPIRY_MARGIN.min(wait / 10)),
            heartbeat: heartbeat.map(|interval| (interval, received + interval)),
            group: None,
            flow: None,
            serial: 0,
            limit: None,
            _place: place,
        }
    }

    /// Creates the never-ending request that represents a push consumer's subscription. `flow_prefix` is the prefix of
    /// its flow-control subjects.
    pub(super) fn for_push_consumer(
        config: &ConsumerConfig,
        is_shared: bool,
        flow_prefix: String,
        now: Instant,
    ) -> Self {
        let endless = PullRequest {
            batch: i64::MAX,
            ..PullRequest::default()
        };
        Self {
            heartbeat: config.heartbeat().map(|interval| (interval, now + interval)),
            group: Some((config.deliver_group.clone(), is_shared)),
            flow: config.flow_control.then_some(FlowControl {
                prefix: flow_prefix,
                number: 1,
                bytes: 0,
                requested: None,
            }),
            ..Self::new(&endless, &config.deliver_subject, now, None)
        }
    }

    /// Returns when the request expires or needs a heartbeat.
    pub(super) fn next_timer_at(&self) -> Option<Instant> {
        self.expires
            .into_iter()
            .chain(self.heartbeat.map(|(_, next)| next))
            .min()
    }

    /// Returns how many bytes wait to be sent to the request's client, or `None` if the client no longer listens.
    pub(super) fn backlog(&self, router: &Router) -> Option<usize> {
        match &self.group {
            Some((group, is_shared)) => router.backlog_of_push(&self.reply, group, *is_shared),
            None => router.backlog_of(&self.reply),
        }
    }

    pub(super) fn send(&self, router: &mut Router, message: &Message<'_>) {
        if self.group.is_some() {
            router.send_everywhere(&self.reply, message);
        } else {
            router.send_local(&self.reply, message);
        }
    }

    /// If flow control has paused the deliveries, returns the subject for the confirmation that resumes them.
    pub(super) fn stalled_flow_subject(&self) -> Option<String> {
        let flow = self
            .flow
            .as_ref()
            .filter(|flow| flow.bytes >= 2 * FLOW_CONTROL_WINDOW_BYTES)?;
        Some(format!("{}{}", flow.prefix, flow.number))
    }

    pub(super) fn send_status(
        &self,
        router: &mut Router,
        status: &str,
        reply: &str,
        headers: AddedHeaders<'_>,
    ) {
        let block = headers::status_block(status, headers);
        let message = Message {
            subject: &self.reply,
            reply,
            header_bytes: block.len(),
            body: &block,
        };
        self.send(router, &message);
    }

    /// Ends the request with a status message. Its headers report the number of requested messages and bytes that were
    /// not delivered.
    pub(super) fn end(&self, router: &mut Router, status: &str) {
        let Budget { messages, bytes } = self.budget;
        self.send_status(
            router,
            status,
            "",
            &[
                ("Nats-Pending-Messages", &messages),
                ("Nats-Pending-Bytes", &bytes.unwrap_or(0)),
            ],
        );
    }

    /// Asks the client for a flow-control confirmation if enough bytes were sent.
    pub(super) fn control_flow(&mut self, router: &mut Router) {
        if let Some(flow) = self
            .flow
            .as_mut()
            .filter(|flow| flow.bytes >= FLOW_CONTROL_WINDOW_BYTES && flow.requested.is_none())
        {
            flow.requested = Some(flow.bytes);
            let subject = format!("{}{}", flow.prefix, flow.number);
            self.send_status(router, "100 FlowControl Request", &subject, &[]);
        }
    }
}
