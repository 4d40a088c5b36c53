//! Requests the grants of a replicated consumer, and returns those that this node does not send.
//!
//! A grant spends a delivery attempt as soon as it is committed, but this node learns of it only by applying the
//! request. So a task has one open request at a time. If the result is overdue, the task asks the leader for the grants,
//! returns them unsent, and requests no more until this node has caught up.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;
use wiber_broker::{Mailbox, Replica, Route};
use wiber_protocol::stream_op::{Ack, ConsumerOp, DeliveryRequest, StreamOp};
use wiber_state::{
    Delivery, Grant,
    mutant::{self, Mutant},
};

use super::Served;
use crate::nats::jetstream::{error::ApiError, time_text};

/// A request that is committed, or may be, and whose result this node does not have.
#[derive(Clone, Copy)]
struct Open {
    receiver: u64,
    added: u64,
}

/// The result of a request.
pub(super) struct Granted {
    pub delivery: Delivery,
    /// The number of pulls that were added before the request. Only these may get the messages: a later pull may have
    /// begun after another client has acknowledged them.
    pub added: u64,
}

pub(super) struct Grants<'a> {
    served: &'a Served,
    mailbox: Mailbox,
    open: Option<Open>,
    /// The last request whose grants came from the leader. They must not be returned again when it is applied.
    fetched: Option<u64>,
    must_catch_up: bool,
    /// The grants to return. No request is made while there are any, so they belong to a few requests at most.
    unsent: Vec<(u64, Ack)>,
}

impl<'a> Grants<'a> {
    pub(super) fn new(served: &'a Served) -> Self {
        Self {
            served,
            mailbox: served.replica.deliveries().mailbox(),
            open: None,
            fetched: None,
            must_catch_up: false,
            unsent: Vec::new(),
        }
    }

    /// Returns whether [`Self::settle`] has work.
    pub(super) fn is_unsettled(&self) -> bool {
        self.open.is_some() || !self.unsent.is_empty()
    }

    /// Returns the unsent grants to the consumer, or else waits for the result of the open request.
    pub(super) async fn settle(&mut self) -> Result<Option<Granted>, ApiError> {
        if self.unsent.is_empty() {
            return self.await_result().await;
        }
        let (stream, name) = &self.served.key;
        let op = StreamOp::Consumer(name.to_string(), ConsumerOp::Acknowledge(self.unsent.clone()));
        let returned = self
            .served
            .jetstream
            .commit_to(Route::Reachable, stream, op)
            .await;
        // If the result is unknown, a repetition could return an attempt that another node has sent in the meantime.
        if !returned.as_ref().is_err_and(ApiError::is_worth_repeating) {
            self.unsent.clear();
        }
        returned.map(|_| None)
    }

    /// Fails if this node is behind. Returns `true` if it has just caught up, so that an earlier plan is outdated.
    pub(super) async fn catch_up(&mut self) -> Result<bool, ApiError> {
        if mutant::is_broken(Mutant::BehindNodePulls) {
            return Ok(false);
        }
        if self.served.jetstream.standing.is_behind() {
            return Err(ApiError::unavailable(
                "this node does not keep up with the leader",
            ));
        }
        if self.must_catch_up {
            await_current(&self.served.replica).await?;
        }
        Ok(std::mem::take(&mut self.must_catch_up))
    }

    /// Commits `request` for the first `added` pulls, and waits for its result. Sets the request's receiver.
    pub(super) async fn request(
        &mut self,
        request: DeliveryRequest,
        added: u64,
    ) -> Result<Option<Granted>, ApiError> {
        let (served, receiver) = (self.served, self.mailbox.next_receiver());
        self.open = Some(Open { receiver, added });
        let op = ConsumerOp::Deliver(DeliveryRequest { receiver, ..request });
        let op = StreamOp::Consumer(served.key.1.to_string(), op);
        let committed = tokio::select! {
            biased;
            granted = self.receive() => return Ok(Some(granted)),
            committed = served.jetstream.commit(&served.key.0, op) => committed,
        };
        if let Err(error) = committed {
            self.open = self.open.filter(|_| error == ApiError::UNKNOWN_RESULT);
            return Err(error);
        }
        self.await_result().await
    }

    pub(super) fn give_back(&mut self, grants: impl IntoIterator<Item = Grant>) {
        let unsent = grants
            .into_iter()
            .map(|grant| (grant.offset, Ack::Unsent(grant.attempt)));
        self.unsent.extend(unsent);
    }

    /// Waits for the next result that this node applies. Returns it if it belongs to the open request. The grants of an
    /// earlier request are given back.
    pub(super) async fn receive_any(&mut self) -> Option<Granted> {
        let delivery = self.mailbox.next().await;
        self.advise(&delivery.exhausted);
        if let Some(Open { added, .. }) = self.open.take_if(|open| open.receiver == delivery.receiver) {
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

    /// Waits until this node applies the open request.
    async fn receive(&mut self) -> Granted {
        loop {
            if let Some(granted) = self.receive_any().await {
                return granted;
            }
        }
    }

    /// Waits for the result of the open request. Fails if the request is still open after a while.
    async fn await_result(&mut self) -> Result<Option<Granted>, ApiError> {
        let Some(Open { receiver, .. }) = self.open else {
            return Ok(None);
        };
        let served = self.served;
        let overdue = async {
            sleep(served.patience()).await;
            if mutant::is_broken(Mutant::BehindNodePulls) {
                return Ok(None);
            }
            match served.replica.leaders_grants(receiver).await {
                Some(grants) => Ok(Some(grants)),
                // If this node catches up without the result, the request was lost, or a snapshot has replaced it.
                None => await_current(&served.replica).await.map(|()| None),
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

    /// Publishes an advisory for each message whose last attempt was not acknowledged.
    fn advise(&self, exhausted: &[(u64, u64)]) {
        let (jetstream, (stream, name)) = (&self.served.jetstream, &self.served.key);
        for (offset, attempts) in exhausted {
            let advisory = json!({
                "type": "io.nats.jetstream.advisory.v1.max_deliver",
                "id": format!("{}-{offset}", self.served.id),
                "timestamp": time_text(Some(jetstream.broker.stamper().moment().corrected_us)),
                "stream": **stream,
                "consumer": **name,
                "stream_seq": offset,
                "deliveries": attempts,
            });
            let subject = format!("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.{name}");
            jetstream.answer(&subject, 0, advisory.to_string().as_bytes());
        }
    }
}

impl Served {
    /// Returns how long this node may take to apply a committed request. A message's last attempt must be returned
    /// before it times out.
    fn patience(&self) -> Duration {
        let timeout_ms = self.with_state(|consumer| {
            let definition = &consumer.definition;
            definition
                .max_deliveries
                .and(definition.ack_timeouts_ms.iter().copied().min())
        });
        let timings = self.replica.timings();
        let half = timeout_ms
            .flatten()
            .map_or(Duration::MAX, |ms| Duration::from_millis(ms / 2));
        half.clamp(timings.heartbeat, timings.read_index)
    }
}

async fn await_current(replica: &Replica) -> Result<(), ApiError> {
    let current = replica.await_read_index().await;
    current.map_err(|error| ApiError::unavailable(&error.to_string()))
}
