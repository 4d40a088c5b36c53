//! Delivers the messages of one consumer to the pulls that wait on this node.
//!
//! Each round plans the next messages from this node's state and reads them. A local consumer then counts and sends
//! them. For a replicated consumer, the node commits a request for that many messages, and sends those that applying
//! the request has chosen. They differ from the plan if another node was faster. So every delivery is in the log before
//! it is sent, and no two nodes send the same attempt. [`Grants`] makes the requests.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Duration};

use serde_json::json;
use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout},
};
use wiber_broker::{Granted, Grants, observe::counters::count};
use wiber_protocol::{
    record::Record,
    stream_op::{ConsumerDefinition, DeliveryRequest},
};
use wiber_state::{
    Delivery, Grant, Plan, Selector, Wanted,
    mutant::{self, Mutant},
};

use super::{
    Served,
    outgoing::Outgoing,
    pulls::{Demand, Pull},
};
use crate::nats::jetstream::{error::ApiError, time_text};

/// Maximum number of messages in one round.
const ROUND_MESSAGES: u64 = 1_024;
/// The pause while the clients read their backlog.
const CONGESTION_PAUSE: Duration = Duration::from_millis(2);
/// The pause after a failed round, and between the checks of a push consumer without a subscriber.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// With more push consumers than this, each checks less often.
const CHECKS_PER_PAUSE: usize = 1_000;
/// A node waits this fraction of the heartbeat interval for each node whose turn comes first.
const TURNS_PER_HEARTBEAT: u32 = 25;
/// A count of the remaining messages that took several steps is used for this long.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// The next round of a consumer, according to this node's state.
struct Round {
    plan: Plan,
    revision: u64,
    /// The grants that the plan would get.
    grants: Vec<Grant>,
    /// The time until the next redelivery.
    due_in: Option<Duration>,
    /// The number of nodes whose turn comes first, and the number of all nodes that want messages.
    turns: (usize, usize),
    /// The number of pulls that were added before the plan.
    added: u64,
}

/// The task that delivers messages.
struct Courier<'a> {
    served: &'a Served,
    grants: Grants<'a>,
    /// A revision of the consumer, and the offset below which it has no new message.
    searched: (u64, u64),
    /// The remaining messages according to an expensive count, and until when that is used.
    counted: Option<(u64, Instant)>,
    has_waited_turn: bool,
}

impl Served {
    /// Runs until the consumer is deleted.
    pub(super) async fn deliver(&self) {
        let advise = |offset, attempts| self.advise(offset, attempts);
        let mut courier = Courier {
            served: self,
            grants: Grants::new(&self.jetstream.broker, &self.replica, &self.name, &advise),
            searched: (0, 0),
            counted: None,
            has_waited_turn: false,
        };
        let mut last_error = None;
        loop {
            let stepped = courier.step().await;
            self.is_failing.store(stepped.is_err(), Relaxed);
            match stepped {
                Ok(()) => {}
                Err(_) if !self.exists() => return,
                Err(error) => {
                    let (stream, name) = &self.key;
                    if last_error.as_ref() != Some(&error) {
                        tracing::warn!(target: "nats", "cannot deliver for the consumer {name} of {stream}, trying again: {}", error.description);
                    }
                    last_error = Some(error);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Publishes the advisory for a message whose last attempt was not acknowledged.
    fn advise(&self, offset: u64, attempts: u64) {
        let (jetstream, (stream, name)) = (&self.jetstream, &self.key);
        let advisory = json!({
            "type": "io.nats.jetstream.advisory.v1.max_deliver",
            "id": format!("{}-{offset}", self.id),
            "timestamp": time_text(Some(jetstream.broker.stamper().moment().corrected_us)),
            "stream": **stream,
            "consumer": **name,
            "stream_seq": offset,
            "deliveries": attempts,
        });
        let subject = format!("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.{name}");
        jetstream.answer(&subject, 0, advisory.to_string().as_bytes());
    }

    /// Reads messages. A redriven one may be left only as its dead letter.
    async fn read(&self, offsets: Vec<u64>) -> Result<BTreeMap<u64, Record>, ApiError> {
        let mut records = self.replica.read_offsets(&self.key.0, offsets.clone()).await?;
        for offset in offsets {
            if !records.contains_key(&offset)
                && let Some(restored) = self.replica.restore(&self.name, offset).await?
            {
                records.insert(offset, restored.record);
            }
        }
        Ok(records)
    }

    /// Returns the demand, and whether the consumer waits for a subscriber.
    fn demand(&self) -> Result<(Demand, bool), ApiError> {
        let mut inner = self.inner.lock();
        let config = self.config(&mut inner).ok_or(ApiError::NO_CONSUMER)?;
        let router = self.jetstream.hub.router.lock();
        let mut demand = inner.pulls.demand(&router, ROUND_MESSAGES);
        if inner.pulls.len() == 0
            && router.has_subscriber(&config.deliver_subject, &config.deliver_group, false)
        {
            let flow_prefix = format!("$JS.FC.{}.{}.", self.key.0, self.key.1);
            self.add(&mut inner, Pull::of_push(&config, flow_prefix, Instant::now()));
            demand = inner.pulls.demand(&router, ROUND_MESSAGES);
        }
        Ok((demand, config.is_push() && inner.pulls.len() == 0))
    }
}

impl Courier<'_> {
    /// Does one round, or waits until one may be possible.
    async fn step(&mut self) -> Result<(), ApiError> {
        if self.grants.is_unsettled() {
            let granted = self.grants.settle().await?;
            return self.send(granted, BTreeMap::new()).await;
        }
        let served = self.served;
        let subscribed = served.jetstream.hub.subscribed.notified();
        let mut changed = served.replica.watch_topic(&served.key.0);
        let demand = match served.demand()? {
            (Demand::Messages(demand), _) => demand,
            (Demand::Congested, _) => return self.wait(sleep(CONGESTION_PAUSE)).await,
            (Demand::None, true) => {
                self.wait(subscribed).await?;
                // Most subscriptions are for other subjects, and there may be thousands each second.
                let is_unbound = served.demand()?.1;
                let (pushing, _) = served.replica.state().consumers.pushing().size_hint();
                let pause = RETRY_PAUSE * u32::try_from(1 + pushing / CHECKS_PER_PAUSE).unwrap_or(1);
                return self.wait(sleep(pause * u32::from(is_unbound))).await;
            }
            (Demand::None, false) => return self.wait(std::future::pending()).await,
        };
        let round = self.plan(demand).ok_or(ApiError::NO_CONSUMER)?;
        if !round.plan.offsets.is_empty() || round.plan.has_other_effects() {
            return self.carry_out(round, demand).await;
        }
        self.has_waited_turn = false;
        if round.plan.is_unfinished {
            yield_now().await;
            return Ok(());
        }
        served
            .inner
            .lock()
            .pulls
            .end_impatient(&mut served.jetstream.hub.router.lock(), round.added);
        // Other streams can free the cluster's room for pending messages, and that wakes nobody here.
        let longest = round.due_in.unwrap_or(Duration::MAX).min(Duration::from_secs(5));
        self.wait(async { drop(timeout(longest, changed.changed()).await) })
            .await
    }

    /// Waits for `event`, for a new pull, or for the late result of a request.
    async fn wait(&mut self, event: impl Future<Output = ()>) -> Result<(), ApiError> {
        tokio::select! {
            biased;
            late = self.grants.receive_any() => return self.send(late, BTreeMap::new()).await,
            () = self.served.has_demand.notified() => {}
            () = event => {}
        }
        Ok(())
    }

    fn plan(&mut self, demand: u64) -> Option<Round> {
        let served = self.served;
        let inner = served.inner.lock();
        served.look(&inner, |consumer, state| {
            let (now_ms, node) = (
                served.replica.deliveries().clock_ms(state.clock_ms),
                served.jetstream.broker.stamper().node(),
            );
            let skip_to = if self.searched.0 == consumer.revision {
                self.searched.1
            } else {
                0
            };
            let plan = state.plan(&served.name, consumer, now_ms, Wanted::records(demand, skip_to));
            self.searched = (consumer.revision, plan.skip_to);
            let grants = (consumer.delivered.0 + 1..)
                .zip(&plan.offsets)
                .map(|(sequence, &offset)| Grant {
                    offset,
                    attempt: consumer.attempts(offset) + 1,
                    sequence,
                });
            Round {
                revision: consumer.revision,
                grants: grants.collect(),
                due_in: consumer
                    .due_ms()
                    .map(|due_ms| Duration::from_millis(due_ms.saturating_sub(now_ms))),
                turns: (consumer.turns.ahead_of(node), consumer.turns.count_with(node)),
                added: inner.pulls.added,
                plan,
            }
        })
    }

    async fn carry_out(&mut self, mut round: Round, demand: u64) -> Result<(), ApiError> {
        let (served, (ahead, nodes)) = (self.served, round.turns);
        if !served.is_local
            && self
                .grants
                .catch_up(served.jetstream.standing.is_behind())
                .await?
        {
            return Ok(());
        }
        // With enough messages for everybody, no node needs to wait.
        if nodes > 1 && ((round.grants.len() as u64) < demand || round.plan.is_at_end) {
            if ahead > 0 && !std::mem::replace(&mut self.has_waited_turn, true) {
                sleep(
                    served.replica.timings().heartbeat / TURNS_PER_HEARTBEAT
                        * u32::try_from(ahead).unwrap_or(1),
                )
                .await;
                return Ok(());
            }
            round.grants.truncate(round.grants.len().div_ceil(nodes));
        }
        self.has_waited_turn = false;
        let offsets = round.grants.iter().map(|grant| grant.offset).collect();
        let records = served.read(offsets).await?;
        round.grants.retain(|grant| records.contains_key(&grant.offset));
        let next = round
            .grants
            .iter()
            .map(|grant| grant.offset + 1)
            .fold(round.plan.skip_to, u64::max);
        let has_byte_limit = served.inner.lock().pulls.have_byte_limit();
        let remaining = if served.is_local || has_byte_limit {
            self.remaining(next, round.grants.len()).await?
        } else {
            0
        };
        let (count, added) = self.fit(&round, &records, remaining);
        if served.is_local || (count == 0 && !round.plan.has_other_effects()) {
            return Ok(());
        }
        let request = DeliveryRequest {
            revision: round.revision,
            skip_to: round.plan.skip_to,
            // Without room for a message, the request would not go on with the search.
            count: (count as u64)
                .max((round.plan.offsets.is_empty() && round.plan.abandoned.is_empty()).into()),
            receiver: 0,
        };
        let granted = self.grants.request(request, added).await?;
        self.send(granted, records).await
    }

    /// Returns how many of the planned messages the waiting pulls take, and [`super::Pulls::added`]. A local consumer
    /// sends the messages at once.
    fn fit(&self, round: &Round, records: &BTreeMap<u64, Record>, remaining: u64) -> (usize, u64) {
        let served = self.served;
        let mut inner = served.inner.lock();
        let headers_only = inner.config.0.headers_only;
        let outgoing = |at: usize, grant: Grant| {
            let later = (round.grants.len() - at - 1) as u64;
            Outgoing::new(
                served,
                &records[&grant.offset],
                grant,
                remaining + later,
                headers_only,
            )
        };
        let super::Inner { pulls, local, .. } = &mut *inner;
        let mut router = served.jetstream.hub.router.lock();
        let Some(consumer) = local
            .as_mut()
            .filter(|consumer| consumer.revision == round.revision)
        else {
            let size = |at| outgoing(at, round.grants[at]).size();
            return (pulls.fit(&mut router, round.grants.len(), size), pulls.added);
        };
        let (now, now_us) = (
            Instant::now(),
            served.jetstream.broker.stamper().moment().corrected_us,
        );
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
    async fn send(
        &mut self,
        granted: Option<Granted>,
        mut records: BTreeMap<u64, Record>,
    ) -> Result<(), ApiError> {
        let Some(Granted { delivery, added }) = granted.filter(|granted| !granted.delivery.grants.is_empty())
        else {
            return Ok(());
        };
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
                let outgoing = records
                    .get(&grant.offset)
                    .map(|record| Outgoing::new(served, record, grant, remaining + new as u64, headers_only));
                if outgoing.is_some_and(|outgoing| pulls.send(&mut router, &outgoing.message(), now)) {
                    count(&served.jetstream.broker.counters().nats_deliveries);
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
    async fn remaining(&mut self, from: u64, taken: usize) -> Result<u64, ApiError> {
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
