//! Requests messages for a replicated NATS consumer. For each message, the cluster commits a *grant*: a permission for
//! this node to send it. If the node does not send the message, it gives the grant back.
//!
//! A grant uses up a delivery attempt even if this node lags and has not seen it yet. To waste few attempts, a task has
//! only one request open at a time. If the result is overdue, the task fetches the grants from the leader, gives them
//! back, and waits until this node has caught up.

mod advance;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wiber_protocol::{
    record::Record,
    rpc::{PublishOutcome, Request, Response},
    stream_op::{Ack, ConsumerOp, DeliveryRequest, StreamOp},
};
use wiber_state::{
    Advisory, AdvisoryKind, Delivery, DeliveryGrant,
    mutant::{self, Mutant},
};

use super::NatsConsumer;
use crate::{
    applied::deliveries::Mailbox,
    broker::Route,
    read::{ReadIndexError, fetch::FetchError},
    refusal::Unavailable,
    replica::{Replica, leader::Leader},
    timings::LEADER_TIMEOUT,
    write::PublishResult,
};

/// Why this node cannot deliver now.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("this node does not keep up with the leader")]
    Behind,
    #[error(transparent)]
    Unconfirmed(#[from] ReadIndexError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("cannot read the stream: {0}")]
    Unreadable(#[from] FetchError),
    #[error("{}, so nothing was stored", Unavailable::NoLeader)]
    NoLeader,
    #[error("a node's disk is full, so nothing was stored")]
    DiskFull,
    #[error("the request was not confirmed in time")]
    Unknown,
    #[error("the consumer was deleted")]
    Deleted,
}

/// A request whose result has not reached this node yet. It is not yet known whether the request was committed.
#[derive(Clone, Copy)]
struct OpenRequest {
    receiver: u64,
    added: u64,
}

/// The result of a delivery request: the messages that this node may send.
pub(in crate::broker) struct Granted {
    pub delivery: Delivery,
    /// Only the first `added` pulls can get these messages: the pulls that arrived before the delivery was requested. A
    /// later pull could otherwise get a message that was acknowledged before the pull arrived.
    pub added: u64,
}

/// Tracks the delivery requests of one consumer's task, and the granted messages that must be given back.
pub(super) struct Grants<'a> {
    served: &'a NatsConsumer,
    mailbox: Mailbox,
    open: Option<OpenRequest>,
    /// Set if the current delivery request was sent in advance, to wait for new messages: the leader that it was sent
    /// to. `None` for an ordinary request, which the leader commits at once.
    advanced_to: Option<Leader>,
    /// The id of the last delivery request whose messages this node gave back early, before it applied the request's
    /// log entry. When it applies that entry, it must not give them back again.
    fetched: Option<u64>,
    must_catch_up: bool,
    /// The messages that this node was allowed to send, and must still give back or acknowledge. The list stays short,
    /// because no new delivery request is made until it is empty.
    unsent: Vec<(u64, Ack)>,
}

impl<'a> Grants<'a> {
    pub(super) fn new(served: &'a NatsConsumer) -> Self {
        Self {
            served,
            mailbox: served.replica.deliveries.open_mailbox(),
            open: None,
            advanced_to: None,
            fetched: None,
            must_catch_up: false,
            unsent: Vec::new(),
        }
    }

    /// Returns whether [`Self::finish_outstanding`] has work: unsent messages to give back, or a delivery request whose
    /// result has not arrived.
    pub(super) fn is_unsettled(&self) -> bool {
        (self.open.is_some() && !self.has_advance_request()) || !self.unsent.is_empty()
    }

    /// Completes the previous delivery request. If it left messages that this node has not sent (`unsent`), gives them
    /// back to the consumer. Otherwise waits for the request's result.
    pub(super) async fn finish_outstanding(&mut self) -> Result<Option<Granted>, DeliveryError> {
        if self.unsent.is_empty() {
            return self.await_result().await;
        }
        let op = ConsumerOp::Acknowledge(self.unsent.clone());
        let returned = self.served.commit(Route::Reachable, op).await;
        // Retry `unsent` only if the commit has certainly failed. If it did succeed, another node may have delivered
        // the message since, and a retry would cancel that delivery.
        if !matches!(returned, Err(DeliveryError::NoLeader | DeliveryError::DiskFull)) {
            self.unsent.clear();
        }
        returned.map(|()| None)
    }

    /// Catches up with the leader if `must_catch_up` is set. Returns `true` if it had to catch up. The caller's
    /// delivery plan is then outdated.
    ///
    /// Fails at once if the port reports that this node is behind.
    pub(super) async fn catch_up(&mut self) -> Result<bool, DeliveryError> {
        if mutant::is_broken(Mutant::BehindNodePulls) {
            return Ok(false);
        }
        if self.served.port.is_behind() {
            return Err(DeliveryError::Behind);
        }
        if self.must_catch_up {
            self.served.replica.await_read_index().await?;
        }
        Ok(std::mem::take(&mut self.must_catch_up))
    }

    /// Commits `request` and waits for its result. `added` is the number of pulls that have arrived so far. Overwrites
    /// `request.receiver` with a new id, which matches the result to the request.
    pub(super) async fn request(
        &mut self,
        request: DeliveryRequest,
        added: u64,
    ) -> Result<Option<Granted>, DeliveryError> {
        let (served, receiver) = (self.served, self.mailbox.next_request_id());
        self.open = Some(OpenRequest { receiver, added });
        let op = ConsumerOp::Deliver(DeliveryRequest { receiver, ..request });
        let committed = tokio::select! {
            biased;
            granted = self.receive() => return Ok(Some(granted)),
            committed = served.commit(Route::Working, op) => committed,
        };
        if let Err(error) = committed {
            self.open = self.open.filter(|_| matches!(error, DeliveryError::Unknown));
            return Err(error);
        }
        self.await_result().await
    }

    pub(super) fn give_back(&mut self, grants: impl IntoIterator<Item = DeliveryGrant>) {
        let unsent = grants
            .into_iter()
            .map(|grant| (grant.offset, Ack::Unsent(grant.attempt)));
        self.unsent.extend(unsent);
    }

    /// Queues acknowledgements for messages that this node has sent. Used for consumers whose clients send no
    /// acknowledgements themselves. See [`Delivery::awaits_sending`].
    pub(super) fn queue_acks(&mut self, grants: impl Iterator<Item = DeliveryGrant>) {
        self.unsent.extend(grants.map(|grant| (grant.offset, Ack::Done)));
    }

    /// Waits until this node applies one of this task's delivery requests. Returns the result if it is the current
    /// request. The messages granted to an earlier request are given back instead.
    pub(super) async fn receive_any(&mut self) -> Option<Granted> {
        let delivery = self.mailbox.next().await;
        for &(offset, attempts) in &delivery.exhausted {
            self.served.advise_exhausted(offset, attempts);
        }
        if let Some(OpenRequest { added, .. }) = self.open.take_if(|open| open.receiver == delivery.receiver)
        {
            self.advanced_to = None;
            return Some(Granted { delivery, added });
        }
        if self
            .fetched
            .take_if(|fetched| *fetched == delivery.receiver)
            .is_none()
        {
            self.give_back(delivery.grants);
        }
        None
    }

    /// Waits until this node applies the log entry of the delivery request in progress.
    async fn receive(&mut self) -> Granted {
        loop {
            if let Some(granted) = self.receive_any().await {
                return granted;
            }
        }
    }

    /// Waits for the result of the delivery request in progress. Fails if there is still no result after a while.
    async fn await_result(&mut self) -> Result<Option<Granted>, DeliveryError> {
        let Some(OpenRequest { receiver, .. }) = self.open else {
            return Ok(None);
        };
        let (replica, patience) = (&self.served.replica, self.apply_timeout());
        let overdue = async {
            sleep(patience).await;
            if mutant::is_broken(Mutant::BehindNodePulls) {
                return Ok(None);
            }
            match replica.fetch_grants_from_leader(receiver).await {
                Some(grants) => Ok(Some(grants)),
                // The leader does not know the request's result, so catch up with the log, which produces the result if
                // the request was committed. If none appears, the request was lost, or a snapshot has replaced its
                // entry.
                None => replica.await_read_index().await.map(|()| None),
            }
        };
        let fetched = tokio::select! {
            biased;
            granted = self.receive() => return Ok(Some(granted)),
            fetched = overdue => fetched?,
        };
        self.open = None;
        if let Some(grants) = fetched {
            let unsent = grants
                .into_iter()
                .map(|(offset, attempt)| (offset, Ack::Unsent(attempt)));
            self.unsent.extend(unsent);
            (self.fetched, self.must_catch_up) = (Some(receiver), true);
        }
        Ok(None)
    }

    /// Returns how long the task waits for this node to apply a committed delivery request. The result lies between the
    /// heartbeat interval and the read index timeout.
    ///
    /// If the consumer limits delivery attempts, it aims for half the acknowledgement timeout. That leaves time to give
    /// unsent messages back before they lose an attempt.
    fn apply_timeout(&self) -> Duration {
        let timeout_ms = self.served.with_state(|consumer| {
            let definition = &consumer.definition;
            definition
                .max_deliveries()
                .and(definition.ack_timeouts_ms().min())
        });
        let (timeout_ms, timings) = (timeout_ms.flatten(), self.served.replica.timings);
        let half = timeout_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms / 2));
        half.clamp(timings.heartbeat, timings.read_index)
    }
}

impl NatsConsumer {
    fn build_op_record(&self, op: ConsumerOp) -> Record {
        let op = StreamOp::Consumer(self.key.name.to_string(), op);
        self.broker.stamper.stream_op(&self.key.topic, op)
    }

    pub(super) async fn commit(
        &self,
        route: fn(Instant) -> Route,
        op: ConsumerOp,
    ) -> Result<(), DeliveryError> {
        let route = route(Instant::now() + LEADER_TIMEOUT);
        match self.broker.commit(vec![self.build_op_record(op)], route).await {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => match outcomes[..] {
                [PublishOutcome::NoSuchGroup | PublishOutcome::NoSuchTopic] => Err(DeliveryError::Deleted),
                [PublishOutcome::TopicChanged { .. }] => Ok(()),
                _ => Err(DeliveryError::Unknown),
            },
            PublishResult::Unknown => Err(DeliveryError::Unknown),
            PublishResult::NoRoom => Err(DeliveryError::DiskFull),
            PublishResult::NotLeader | PublishResult::Unreachable(_) => Err(DeliveryError::NoLeader),
        }
    }

    /// Publishes the `MaxDeliveries` advisory for a message whose last attempt was not acknowledged. From log format 3
    /// on, the leader publishes that advisory instead.
    fn advise_exhausted(&self, offset: u64, attempt: u64) {
        let advisory = Advisory {
            kind: AdvisoryKind::MaxDeliveries,
            serial: self.id,
            consumer: self.key.clone(),
            grant: DeliveryGrant {
                offset,
                attempt,
                sequence: 0,
            },
            reason: String::new(),
        };
        self.broker.send_advisory(&*self.port, &advisory);
    }
}

impl Replica {
    /// Asks the leader which messages it granted to the delivery request with the id `receiver`. Returns `(offset,
    /// attempt)` for each message, or `None` if the leader has no record of the request.
    async fn fetch_grants_from_leader(&self, receiver: u64) -> Option<Vec<(u64, u64)>> {
        let Leader::Other { id, member, .. } = self.followed_leader() else {
            return None;
        };
        let link = self.links.get(&member)?;
        link.connected()?;
        match link
            .call(Request::Grants { receiver }, Some(id), self.timings.comparison)
            .await
        {
            Ok(Response::Grants(grants)) => grants,
            other => {
                tracing::debug!(target: "nats", "the leader did not name the grants of a request: {other:?}");
                None
            }
        }
    }
}
