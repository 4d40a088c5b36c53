//! Sends the messages of a round to the waiting pulls, each with the number of those that remain.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use wiber_broker::{Granted, observe::counters::count};
use wiber_protocol::{record::Record, stream_op::ConsumerDefinition};
use wiber_state::{
    Delivery, Grant, Selector,
    mutant::{self, Mutant},
};

use super::{Courier, Round};
use crate::nats::jetstream::{
    consumer::{Inner, outgoing::Outgoing},
    error::ApiError,
};

/// A count of the remaining messages that took several steps is used for this long.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

impl Courier<'_> {
    /// Returns how many of the planned messages the waiting pulls take, and the number of added pulls. A local consumer
    /// sends the messages at once.
    pub(super) fn fit(&self, round: &Round, records: &BTreeMap<u64, Record>, remaining: u64) -> (usize, u64) {
        let served = self.served;
        let mut inner = served.inner.lock();
        let headers_only = inner.config.0.headers_only;
        let outgoing = |at: usize, grant: Grant| {
            let later = (round.grants.len() - at - 1) as u64;
            Outgoing::new(
                served,
                0,
                &records[&grant.offset],
                grant,
                remaining + later,
                headers_only,
            )
        };
        let Inner { pulls, local, .. } = &mut *inner;
        let mut router = served.jetstream.hub.router.lock();
        let Some(consumer) = local
            .as_mut()
            .filter(|consumer| consumer.revision == round.revision)
        else {
            let size = |at| outgoing(at, round.grants[at]).size();
            return (pulls.fit(&mut router, round.grants.len(), size), pulls.added);
        };
        let (now, now_us) = (Instant::now(), served.jetstream.now_us());
        for (at, planned) in round.grants.iter().enumerate() {
            let sequence = consumer.delivered.0 + 1;
            if !pulls.send(
                &mut router,
                &outgoing(at, Grant { sequence, ..*planned }).message(),
                now,
            ) {
                return (at, pulls.added);
            }
            consumer.grant(planned.offset, 0);
            consumer.delivered_us = Some(now_us);
            count(&served.jetstream.broker.counters().nats_deliveries);
        }
        (round.grants.len(), pulls.added)
    }

    /// Sends the messages of a committed request, and gives back those that no pull takes. `records` are those that were
    /// already read.
    pub(super) async fn send(
        &mut self,
        granted: Option<Granted>,
        mut records: BTreeMap<u64, Record>,
    ) -> Result<(), ApiError> {
        let Some(Granted { delivery, added }) = granted.filter(|granted| !granted.delivery.grants.is_empty())
        else {
            return Ok(());
        };
        // The request is later in the log than all that was committed before these pulls.
        self.current_for = self.current_for.max(added);
        let served = self.served;
        let mut new = delivery.grants.iter().filter(|grant| grant.attempt == 1).count();
        let remaining = match self.prepare(&delivery, new, &mut records).await {
            Ok(remaining) => remaining,
            Err(error) => {
                self.grants.give_back(delivery.grants);
                return Err(error);
            }
        };
        let added = if mutant::is_broken(Mutant::GrantToLaterPull) {
            u64::MAX
        } else {
            added
        };
        let (mut inner, now) = (served.inner.lock(), Instant::now());
        let (headers_only, mut router) = (inner.config.0.headers_only, served.jetstream.hub.router.lock());
        inner.pulls.with_first(added, |pulls| {
            for grant in delivery.grants {
                new -= usize::from(grant.attempt == 1);
                let outgoing = records.get(&grant.offset).map(|record| {
                    Outgoing::new(
                        served,
                        delivery.receipt_id,
                        record,
                        grant,
                        remaining + new as u64,
                        headers_only,
                    )
                });
                if outgoing.is_some_and(|outgoing| pulls.send(&mut router, &outgoing.message(), now)) {
                    count(&served.jetstream.broker.counters().nats_deliveries);
                    if delivery.awaits_sending {
                        self.grants.confirm(grant);
                    }
                } else {
                    self.grants.give_back([grant]);
                }
            }
        });
        Ok(())
    }

    /// Adds the missing records of a delivery with `new` first attempts, and counts the messages after it.
    async fn prepare(
        &mut self,
        delivery: &Delivery,
        new: usize,
        records: &mut BTreeMap<u64, Record>,
    ) -> Result<u64, ApiError> {
        let offsets = delivery.grants.iter().map(|grant| grant.offset);
        let unread = offsets.filter(|offset| !records.contains_key(offset)).collect();
        records.extend(self.served.read(unread).await?);
        self.remaining(delivery.next, new).await
    }

    /// Counts the new messages from the offset `from` on. The last count was `taken` messages earlier.
    pub(super) async fn remaining(&mut self, from: u64, taken: usize) -> Result<u64, ApiError> {
        let (served, replica) = (self.served, &self.served.replica);
        let selection = served.with_state(|consumer| (consumer.definition.clone(), consumer.newest_below));
        let (definition, newest_below): (std::sync::Arc<ConsumerDefinition>, _) =
            selection.ok_or(ApiError::NO_CONSUMER)?;
        let selector = Selector {
            newest_below,
            ..Selector::of(&served.key.0, &definition.filters)
        };
        // Clients take 0 for the end of the stream. So the old count is used only while a message is known to remain.
        if let Some((left, until)) = &mut self.counted
            && *left > taken as u64
            && Instant::now() < *until
            && replica.has_wanted_nearby(selector, from)
        {
            *left -= taken as u64;
            return Ok(*left);
        }
        let (remaining, was_expensive) = replica.count_wanted(selector, from).await;
        self.counted = was_expensive.then(|| (remaining, Instant::now() + COUNT_LIFETIME));
        Ok(remaining)
    }
}
