//! The requests for a consumer's messages that wait on this node. Does no I/O and reads no clock.
//!
//! The requests take turns, one message each. The subscription of a push consumer is a request without an end.

use std::{collections::VecDeque, time::Duration};

use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::PullRequest;
use crate::nats::{
    jetstream::{
        config::ConsumerConfig,
        headers::{self, Added},
    },
    op::Message,
    router::Router,
};

/// A pull ends this much before its client stops listening, so that no message arrives too late.
const EARLY: Duration = Duration::from_millis(5);
/// Shorter heartbeat intervals count as this one.
const SHORTEST_HEARTBEAT: Duration = Duration::from_millis(10);
/// A client with a larger backlog gets no messages until it has read some.
const MAX_BACKLOG: usize = 4 << 20;
/// With flow control, the client must confirm each time that it has handled this many bytes. Deliveries pause at twice
/// as many.
const FLOW_BYTES: usize = 1 << 20;

/// What a request still takes.
#[derive(Clone, Copy)]
struct Budget {
    messages: u64,
    bytes: Option<usize>,
}

impl Budget {
    /// Takes a message of this size, unless it is too large.
    fn spend(&mut self, size: impl FnOnce() -> usize) -> bool {
        if let Some(left) = &mut self.bytes {
            let Some(rest) = left.checked_sub(size()) else {
                return false;
            };
            *left = rest;
        }
        self.messages -= 1;
        true
    }

    fn is_spent(self) -> bool {
        self.messages == 0 || self.bytes == Some(0)
    }
}

/// The flow control of a push consumer.
struct Flow {
    /// The subject of the next confirmation is this text and `number`.
    prefix: String,
    number: u64,
    /// The bytes that were sent and not confirmed.
    bytes: usize,
    /// The part of `bytes` that an open request for a confirmation covers.
    requested: Option<usize>,
}

pub(super) struct Pull {
    reply: String,
    budget: Budget,
    /// Whether the request ends as soon as there are no more messages. A `no_wait` with `expires` waits for its first.
    ends_when_empty: bool,
    no_wait: bool,
    expires: Option<Instant>,
    /// The interval of heartbeats, and the time of the next one.
    heartbeat: Option<(Duration, Instant)>,
    /// The queue group of a push consumer, which may be empty, and whether other nodes know the consumer. `None` for a pull.
    group: Option<(String, bool)>,
    flow: Option<Flow>,
    /// The value of [`Pulls::added`] before the request.
    serial: u64,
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
                messages: request.messages(),
                bytes: Some(request.max_bytes).filter(|bytes| *bytes > 0),
            },
            ends_when_empty: request.no_wait && request.expires == 0,
            no_wait: request.no_wait,
            expires: time(request.expires).map(|wait| received + wait - EARLY.min(wait / 10)),
            heartbeat: heartbeat.map(|interval| (interval, received + interval)),
            group: None,
            flow: None,
            serial: 0,
            _place: place,
        }
    }

    /// Returns the endless request of a push consumer. `flow_prefix` begins the subjects of its flow control.
    pub(super) fn of_push(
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
            flow: config.flow_control.then_some(Flow {
                prefix: flow_prefix,
                number: 1,
                bytes: 0,
                requested: None,
            }),
            ..Self::new(&endless, &config.deliver_subject, now, None)
        }
    }

    /// Returns when the request expires or needs a heartbeat.
    pub(super) fn due(&self) -> Option<Instant> {
        self.expires
            .into_iter()
            .chain(self.heartbeat.map(|(_, next)| next))
            .min()
    }

    /// Returns the backlog of the receiver, or `None` if nobody listens any more.
    fn backlog(&self, router: &Router) -> Option<usize> {
        match &self.group {
            Some((group, is_shared)) => router.backlog_of_push(&self.reply, group, *is_shared),
            None => router.backlog_of(&self.reply),
        }
    }

    fn send(&self, router: &mut Router, message: &Message<'_>) {
        if self.group.is_some() {
            router.send_everywhere(&self.reply, message);
        } else {
            router.send_local(&self.reply, message);
        }
    }

    /// Returns the subject of the confirmation for which deliveries have paused.
    fn stalled_at(&self) -> Option<String> {
        let flow = self.flow.as_ref().filter(|flow| flow.bytes >= 2 * FLOW_BYTES)?;
        Some(format!("{}{}", flow.prefix, flow.number))
    }

    fn tell(&self, router: &mut Router, status: &str, reply: &str, headers: Added<'_>) {
        let block = headers::status(status, headers);
        let message = Message {
            subject: &self.reply,
            reply,
            header_bytes: block.len(),
            body: &block,
        };
        self.send(router, &message);
    }

    /// Ends the request with a status that says what it did not get.
    fn end(&self, router: &mut Router, status: &str) {
        let Budget { messages, bytes } = self.budget;
        self.tell(
            router,
            status,
            "",
            &[
                ("Nats-Pending-Messages", &messages),
                ("Nats-Pending-Bytes", &bytes.unwrap_or(0)),
            ],
        );
    }

    /// Asks for a confirmation if enough bytes were sent.
    fn control_flow(&mut self, router: &mut Router) {
        if let Some(flow) = self
            .flow
            .as_mut()
            .filter(|flow| flow.bytes >= FLOW_BYTES && flow.requested.is_none())
        {
            flow.requested = Some(flow.bytes);
            let subject = format!("{}{}", flow.prefix, flow.number);
            self.tell(router, "100 FlowControl Request", &subject, &[]);
        }
    }
}

/// How many messages the waiting requests want.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    None,
    /// Requests wait, but their clients must read first.
    Congested,
    Messages(u64),
}

#[derive(Default)]
pub(super) struct Pulls {
    /// The request whose turn it is comes first.
    waiting: VecDeque<Pull>,
    /// The number of requests that were ever added.
    pub added: u64,
}

impl Pulls {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn have_byte_limit(&self) -> bool {
        self.waiting.iter().any(|pull| pull.budget.bytes.is_some())
    }

    pub(super) fn add(&mut self, pull: Pull) {
        self.waiting.push_back(Pull {
            serial: self.added,
            ..pull
        });
        self.added += 1;
    }

    /// Forgets the requests whose clients have unsubscribed or left.
    pub(super) fn forget_abandoned(&mut self, router: &Router) {
        self.waiting.retain(|pull| pull.backlog(router).is_some());
    }

    /// Forgets the subscription of a push consumer.
    pub(super) fn unbind(&mut self) {
        self.waiting.retain(|pull| pull.group.is_none());
    }

    /// Returns how many messages can be sent now, up to `most`.
    pub(super) fn demand(&mut self, router: &Router, most: u64) -> Demand {
        let (mut messages, mut is_congested) = (0_u64, false);
        self.waiting.retain(|pull| {
            match pull.backlog(router) {
                None => return false,
                Some(MAX_BACKLOG..) => is_congested = true,
                Some(_) if pull.stalled_at().is_some() => {}
                Some(_) => messages = messages.saturating_add(pull.budget.messages),
            }
            true
        });
        match messages {
            0 if is_congested => Demand::Congested,
            0 => Demand::None,
            _ => Demand::Messages(messages.min(most)),
        }
    }

    /// Returns how many of `count` messages the requests take. `size` returns the size of the message at a position. If
    /// the first message fits no request, ends the requests.
    pub(super) fn fit(&mut self, router: &mut Router, count: usize, size: impl Fn(usize) -> usize) -> usize {
        let mut budgets: VecDeque<Budget> = self.waiting.iter().map(|pull| pull.budget).collect();
        let mut taken = 0;
        while taken < count
            && let Some(mut budget) = budgets.pop_front()
        {
            if budget.spend(|| size(taken)) {
                taken += 1;
                budgets.extend(Some(budget).filter(|budget| !budget.is_spent()));
            }
        }
        if taken == 0 && count > 0 {
            self.waiting
                .drain(..)
                .for_each(|pull| pull.end(router, "409 Message Size Exceeds MaxBytes"));
        }
        taken
    }

    /// Calls `serve` with only the first `added` requests, as far as they still wait.
    pub(super) fn with_first(&mut self, added: u64, serve: impl FnOnce(&mut Self)) {
        let mut later = VecDeque::new();
        if added < self.added {
            (self.waiting, later) = self.waiting.drain(..).partition(|pull| pull.serial < added);
        }
        serve(self);
        self.waiting.append(&mut later);
    }

    /// Sends a message to the request whose turn it is. Returns false if no request takes it.
    pub(super) fn send(&mut self, router: &mut Router, message: &Message<'_>, now: Instant) -> bool {
        let size = message.size_bytes();
        let mut congested = 0;
        while let Some(mut pull) = self.waiting.pop_front() {
            match pull.backlog(router) {
                None => continue,
                // The message is already counted, so a slow client gets it if there is no other.
                Some(MAX_BACKLOG..) if congested < self.waiting.len() => {
                    congested += 1;
                    self.waiting.push_back(pull);
                    continue;
                }
                Some(_) => {}
            }
            if !pull.budget.spend(|| size) {
                pull.end(router, "409 Message Size Exceeds MaxBytes");
                continue;
            }
            pull.send(router, message);
            router.store(&pull.reply, message);
            pull.ends_when_empty = pull.no_wait;
            if let Some((interval, next)) = &mut pull.heartbeat {
                *next = now + *interval;
            }
            if let Some(flow) = &mut pull.flow {
                flow.bytes += size;
            }
            pull.control_flow(router);
            if !pull.budget.is_spent() {
                self.waiting.push_back(pull);
            } else if pull.budget.bytes > Some(0) {
                pull.end(router, "409 Batch Completed");
            }
            return true;
        }
        false
    }

    /// Ends the requests that do not wait, because a search that began after the first `added` requests found nothing.
    pub(super) fn end_impatient(&mut self, router: &mut Router, added: u64) {
        self.waiting.retain(|pull| {
            let ends = pull.ends_when_empty && pull.serial < added;
            if ends {
                pull.tell(router, "404 No Messages", "", &[]);
            }
            !ends
        });
    }

    pub(super) fn shut_down(&mut self, router: &mut Router) {
        self.unbind();
        self.waiting
            .drain(..)
            .for_each(|pull| pull.end(router, "409 Server Shutdown"));
    }

    pub(super) fn end_all(&mut self, router: &mut Router, status: &str) {
        for pull in self.waiting.drain(..) {
            pull.tell(router, status, "", &[]);
        }
    }

    /// Handles the confirmation with this number.
    pub(super) fn confirm(&mut self, router: &mut Router, number: u64) {
        for pull in &mut self.waiting {
            if let Some(flow) = pull.flow.as_mut().filter(|flow| flow.number == number)
                && let Some(confirmed) = flow.requested.take()
            {
                (flow.bytes, flow.number) = (flow.bytes - confirmed, number + 1);
                pull.control_flow(router);
            }
        }
    }

    /// Ends the expired requests and sends the heartbeats that are due. Returns when to call it again.
    ///
    /// `delivered` is the consumer's position for the heartbeats. Without it, they are left out.
    pub(super) fn tick(
        &mut self,
        router: &mut Router,
        now: Instant,
        delivered: Option<(u64, u64)>,
    ) -> Option<Instant> {
        self.waiting.retain_mut(|pull| {
            if pull.expires.is_some_and(|expires| expires <= now) {
                pull.end(router, "408 Request Timeout");
                return false;
            }
            let Some((interval, next)) = pull.heartbeat.as_mut().filter(|(_, next)| *next <= now) else {
                return true;
            };
            *next = now + *interval;
            if let Some((deliveries, offset)) = delivered {
                let stalled = pull.stalled_at();
                let mut headers: Vec<(_, &dyn std::fmt::Display)> =
                    vec![("Nats-Last-Consumer", &deliveries), ("Nats-Last-Stream", &offset)];
                if let Some(subject) = &stalled {
                    headers.push(("Nats-Consumer-Stalled", subject));
                }
                pull.tell(router, "100 Idle Heartbeat", "", &headers);
            }
            pull.backlog(router).is_some()
        });
        self.waiting.iter().filter_map(Pull::due).min()
    }
}
