//! Connects the waiting pulls of one consumer with the router, the clock and the broker's task.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use wiber_broker::{
    Session,
    consumers::{NatsConsumer, OfferedMessage, PullEndReason, ReceiverDemand, Receivers},
    jetstream::config::ConsumerConfig,
};

use super::{PullRequest, outgoing::OutgoingDelivery, pull::Pull, pulls::Pulls};
use crate::nats::{
    jetstream::JetStream,
    router::{Router, Watch},
};

/// The requests that wait on this node for one consumer's messages.
pub(in crate::nats) struct WaitingPulls {
    jetstream: Arc<JetStream>,
    /// Lock order: take this lock before the router's lock.
    inner: Mutex<Inner>,
    has_timers: Notify,
}

#[derive(Default)]
struct Inner {
    pulls: Pulls,
    /// The consumer's configuration at the broker's last call of `demand`.
    config: Arc<ConsumerConfig>,
    /// When to check next for expired requests and due heartbeats.
    tick_at: Option<Instant>,
    watch: Option<Watch>,
}

impl WaitingPulls {
    pub(super) fn new(jetstream: Arc<JetStream>) -> Self {
        Self {
            jetstream,
            inner: Mutex::default(),
            has_timers: Notify::new(),
        }
    }

    fn from_consumer(consumer: &NatsConsumer) -> &Self {
        consumer.receivers().expect("this port makes all receivers")
    }

    fn with_locks<T>(&self, change: impl FnOnce(&mut Inner, &mut Router) -> T) -> T {
        change(&mut self.inner.lock(), &mut self.jetstream.hub.router.lock())
    }

    /// Adds a request for messages. `is_current` means that this node has caught up with the leader since the request
    /// arrived. On failure, returns the status to send to the client, such as `409 Consumer Deleted`.
    pub(in crate::nats) fn pull(
        session: &Session,
        consumer: &NatsConsumer,
        request: &PullRequest,
        reply: &str,
        received: Instant,
        is_current: bool,
    ) -> Result<(), String> {
        let (own, config) = (
            Self::from_consumer(consumer),
            consumer.config().ok_or("409 Consumer Deleted")?,
        );
        request.check(&config)?;
        let limit = session.subject_limit(consumer.names().0);
        let mut inner = own.inner.lock();
        if inner.pulls.is_closed {
            return Err("409 Consumer Deleted".to_owned());
        }
        let is_full = |pulls: &Pulls| pulls.len() as u64 >= config.max_waiting.unsigned_abs();
        if is_full(&inner.pulls) {
            inner.pulls.forget_abandoned(&own.jetstream.hub.router.lock());
        }
        let place = own.jetstream.pull_places.clone().try_acquire_owned().ok();
        let place = place
            .filter(|_| !is_full(&inner.pulls))
            .ok_or("409 Exceeded MaxWaiting")?;
        let mut pull = Pull::new(request, reply, received, Some(place));
        (pull.is_confirmed, pull.limit) = (is_current, limit);
        own.add(consumer, &mut inner, pull);
        Ok(())
    }

    /// Handles a client's reply to the flow control message `number`.
    pub(super) fn confirm_flow_control(consumer: &NatsConsumer, number: u64) {
        Self::from_consumer(consumer)
            .with_locks(|inner, router| inner.pulls.confirm_flow_control(router, number));
        consumer.demand_signal().notify_one();
    }

    fn add(&self, consumer: &NatsConsumer, inner: &mut Inner, pull: Pull) {
        if pull
            .next_timer_at()
            .is_some_and(|due| inner.tick_at.is_none_or(|tick_at| due < tick_at))
        {
            self.has_timers.notify_one();
        }
        inner.pulls.add(pull);
        consumer.notify_pull();
    }

    /// Ends the expired pulls and sends heartbeats. Returns when to call it again.
    fn tick(&self, consumer: &NatsConsumer) -> Option<Instant> {
        let delivered = consumer.heartbeat_position(self.jetstream.node.standing.is_current());
        self.with_locks(|inner, router| {
            let before = inner.pulls.len();
            inner.tick_at = inner.pulls.tick(router, Instant::now(), delivered);
            if inner.config.is_push() && inner.pulls.len() < before {
                // A push consumer has lost its subscriber. Wake the consumer's task, so that it starts to wait for the
                // next subscriber.
                consumer.demand_signal().notify_one();
            }
            inner.tick_at
        })
    }
}

impl Receivers for WaitingPulls {
    fn run<'a>(&'a self, consumer: &'a NatsConsumer) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                let tick_at = self
                    .tick(consumer)
                    .unwrap_or_else(|| Instant::now() + Duration::from_hours(24));
                drop(timeout_at(tick_at, self.has_timers.notified()).await);
            }
        })
    }

    fn demand(&self, consumer: &NatsConsumer, config: &Arc<ConsumerConfig>) -> ReceiverDemand<'_> {
        let (subscribed, is_shared) = (self.jetstream.hub.subscribed.notified(), !consumer.is_local());
        self.with_locks(|inner, router| {
            if !Arc::ptr_eq(&inner.config, config) {
                inner.config = config.clone();
                // Drop the current push subscription, because the new configuration may have another delivery subject.
                inner.pulls.unbind();
            }
            inner.pulls.end_forbidden(router, config);
            let demand = inner.pulls.demand(router);
            if !config.is_push() || inner.pulls.len() > 0 {
                return demand;
            }
            if router
                .backlog_of_push(&config.deliver_subject, &config.deliver_group, is_shared)
                .is_none()
            {
                return ReceiverDemand::Unbound(subscribed);
            }
            let (stream, name) = consumer.names();
            let pull = Pull::for_push_consumer(
                config,
                is_shared,
                format!("$JS.FC.{stream}.{name}."),
                Instant::now(),
            );
            self.add(consumer, inner, pull);
            inner.pulls.demand(router)
        })
    }

    fn fit(&self, consumer: &NatsConsumer, added: u64, offers: &[OfferedMessage<'_>]) -> usize {
        self.with_locks(|Inner { pulls, config, .. }, router| {
            let size = |at| {
                OutgoingDelivery::new(consumer, &offers[at], config.headers_only)
                    .message()
                    .size_bytes()
            };
            pulls.with_oldest_requests(added, |pulls| {
                pulls.count_accepted_messages(router, offers.len(), size)
            })
        })
    }

    fn send(&self, consumer: &NatsConsumer, added: u64, offers: &[OfferedMessage<'_>]) -> usize {
        let now = Instant::now();
        self.with_locks(|Inner { pulls, config, .. }, router| {
            pulls.with_oldest_requests(added, |pulls| {
                let messages = offers
                    .iter()
                    .map(|offer| OutgoingDelivery::new(consumer, offer, config.headers_only));
                messages
                    .take_while(|outgoing| pulls.send(router, &outgoing.message(), now))
                    .count()
            })
        })
    }

    fn end_empty(&self, added: u64, current_for: u64) -> bool {
        self.with_locks(|inner, router| inner.pulls.end_empty(router, added, current_for))
    }

    fn watch(&self, consumer: &NatsConsumer, serial: Option<u64>) {
        self.with_locks(|inner, router| {
            if let Some(old) = inner.watch.take() {
                router.unwatch(&old);
            }
            let pull = inner.pulls.first().filter(|pull| Some(pull.serial) == serial);
            inner.watch = pull.map(|pull| router.watch(&pull.reply, consumer.demand_signal().clone()));
        });
    }

    fn count_pulls(&self) -> usize {
        self.with_locks(|inner, router| {
            if inner.config.is_push() {
                return 0;
            }
            inner.pulls.forget_abandoned(router);
            inner.pulls.len()
        })
    }

    fn forget_abandoned(&self) -> bool {
        self.with_locks(|inner, router| inner.pulls.forget_abandoned(router))
    }

    fn end(&self, reason: PullEndReason) {
        self.with_locks(|inner, router| inner.pulls.end(router, reason));
    }
}
