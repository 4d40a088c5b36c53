//! Sends a NATS consumer's next messages to the waiting pull requests. Each message tells the client how many messages
//! remain after it.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::work_op::Receipt;
use wiber_state::{
    Delivery, DeliveryGrant, Selector,
    mutant::{self, Mutant},
};

use super::{DeliveryDriver, DeliveryError, DeliveryRound, NatsConsumer, Records};
use crate::{
    broker::consumers::{OfferedMessage, grants::Granted},
    observe::counters::increment_by,
};

/// How long an expensive count of the remaining messages is cached.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// Builds the messages for waiting pull requests from the planned, uncommitted deliveries in `grants`. `remaining` is
/// the number of messages after the last of them.
pub(super) fn planned_offers<'a>(
    grants: &[DeliveryGrant],
    records: &'a Records,
    remaining: u64,
) -> Vec<OfferedMessage<'a>> {
    let offer = |(at, grant): (usize, &DeliveryGrant)| {
        Some(OfferedMessage {
            record: records[&grant.offset].as_ref()?,
            grant: *grant,
            receipt_id: 0,
            remaining: remaining + (grants.len() - at - 1) as u64,
        })
    };
    grants.iter().enumerate().map_while(offer).collect()
}

impl NatsConsumer {
    /// Sends the messages of a consumer that is not replicated, and counts the deliveries. Does nothing if the consumer
    /// was changed after `round` was planned.
    pub(super) fn send_local(&self, round: &DeliveryRound, mut offers: Vec<OfferedMessage<'_>>) {
        let mut own = self.own.lock();
        let Some(consumer) = own
            .local
            .as_mut()
            .filter(|consumer| consumer.revision == round.revision)
        else {
            return;
        };
        // Renumber the deliveries. Messages that were deleted after the deliveries were planned have left gaps in the
        // numbers.
        for (sequence, offer) in (consumer.progress.delivered.0 + 1..).zip(&mut offers) {
            offer.grant.sequence = sequence;
        }
        let now_us = self.now_us();
        for offer in &offers[..self.send(round.wants.added, &offers)] {
            consumer.deliver_unreplicated(offer.grant.offset, 0);
            consumer.nats.delivered_us = Some(now_us);
        }
    }

    fn send(&self, added: u64, offers: &[OfferedMessage<'_>]) -> usize {
        let sent = self.receivers.send(self, added, offers);
        increment_by(&self.broker.counters().nats_deliveries, sent);
        sent
    }
}

impl DeliveryDriver<'_> {
    /// Sends messages to the waiting pull requests, once the cluster has committed their delivery. Gives back any
    /// message that no request accepts. Records that are not in `records` yet are read from the log.
    pub(super) async fn send(
        &mut self,
        granted: Option<Granted>,
        mut records: Records,
    ) -> Result<(), DeliveryError> {
        let Some(Granted { delivery, added }) = granted.filter(|granted| !granted.delivery.grants.is_empty())
        else {
            return Ok(());
        };
        // The first `added` pull requests can now be answered from this node's state. They arrived before this node
        // asked the leader for messages, and the node has now applied the log up to that request.
        self.current_for = self.current_for.max(added);
        let new = delivery.grants.iter().filter(|grant| grant.attempt == 1).count();
        let mut remaining = match self.load_and_count_remaining(&delivery, new, &mut records).await {
            Ok(remaining) => remaining + new as u64,
            Err(error) => {
                self.grants.give_back(delivery.grants);
                return Err(error);
            }
        };
        let mut offers = Vec::with_capacity(delivery.grants.len());
        for grant in delivery.grants {
            remaining -= u64::from(grant.attempt == 1);
            match records.get(&grant.offset) {
                Some(Some(record)) => offers.push(OfferedMessage {
                    record,
                    grant,
                    receipt_id: delivery.receipt_id,
                    remaining,
                }),
                Some(None) => {
                    let receipt = Receipt {
                        consumer: delivery.receipt_id,
                        offset: grant.offset,
                        delivery: grant.sequence,
                    };
                    self.served.replica.defer_unreadable(&self.served.key, receipt);
                }
                None => self.grants.give_back([grant]),
            }
        }
        let added = if mutant::is_broken(Mutant::GrantToLaterPull) {
            u64::MAX
        } else {
            added
        };
        let (sent, unsent) = offers.split_at(self.served.send(added, &offers));
        if delivery.awaits_sending {
            self.grants.queue_acks(sent.iter().map(|offer| offer.grant));
        }
        self.grants.give_back(unsent.iter().map(|offer| offer.grant));
        Ok(())
    }

    /// Loads the delivery's records into `records`, and returns how many messages remain undelivered. `new` counts the
    /// delivery's messages that are not redeliveries.
    async fn load_and_count_remaining(
        &mut self,
        delivery: &Delivery,
        new: usize,
        records: &mut Records,
    ) -> Result<u64, DeliveryError> {
        let offsets = delivery.grants.iter().map(|grant| grant.offset);
        let unread = offsets.filter(|offset| !records.contains_key(offset)).collect();
        records.extend(self.served.load_messages(unread).await?);
        let in_lanes = self
            .served
            .with_state(wiber_state::Consumer::backlog_of_lanes)
            .unwrap_or(0);
        Ok(self.count_remaining(delivery.next, new).await? + in_lanes)
    }

    /// Counts the undelivered messages, starting at the offset `from`. `taken` is the number of messages delivered
    /// since the previous count.
    pub(super) async fn count_remaining(&mut self, from: u64, taken: usize) -> Result<u64, DeliveryError> {
        let (served, replica) = (self.served, &self.served.replica);
        let selection = served.with_state(|consumer| (consumer.definition.clone(), consumer.newest_below()));
        let (definition, newest_below) = selection.ok_or(DeliveryError::Deleted)?;
        let selector = Selector {
            newest_below,
            ..Selector::for_subjects(&served.key.topic, &definition.filters)
        };
        // Use the cached count only if messages are sure to remain and the count stays above 0. The cache is
        // approximate, but 0 must be exact, because clients treat it as the end of the stream.
        if let Some((left, until)) = &mut self.counted
            && *left > taken as u64
            && Instant::now() < *until
            && replica.has_match_nearby(selector, from)
        {
            *left -= taken as u64;
            return Ok(*left);
        }
        let (remaining, was_expensive) = replica.count_matching(selector, from).await;
        self.counted = was_expensive.then(|| (remaining, Instant::now() + COUNT_LIFETIME));
        Ok(remaining)
    }
}
