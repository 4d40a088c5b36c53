//! Delivers the messages of one NATS consumer to the pulls that wait on this node.
//!
//! The task works in *rounds*. Each round picks the next messages from this node's state (the *plan*) and reads them.
//! For a local consumer, the task then counts the deliveries and sends the messages.
//!
//! For a replicated consumer, the task first commits a request for the planned number of messages, using [`Grants`].
//! Applying the request *grants* messages to this node, and the task sends those messages. They differ from the plan if
//! another node's request was applied first. So every delivery is in the log before it is sent, and no two nodes send
//! the same attempt.

mod advance;
mod sending;

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use wiber_protocol::{
    record::Record,
    stream_op::{AckPolicy, DeliveryRequest},
};
use wiber_state::{ChoiceLimits, DeliveryGrant, Selector};

use super::{
    NatsConsumer, PullDemand, PullEndReason, ReceiverDemand,
    grants::{DeliveryError, Grants},
    pace::ReplayPace,
};
use crate::{
    delivery::forecast::DeliveryForecast, jetstream::config::ConsumerConfig, read::fetch::FetchError,
    timings::LEADER_TIMEOUT,
};

/// Maximum number of messages in one round.
const ROUND_MESSAGES: u64 = 1_024;
/// How long delivery pauses while the clients have not yet read the messages that were already sent.
const CONGESTION_PAUSE: Duration = Duration::from_millis(2);
/// The pause after a failed round. Also the base pause between two checks whether a push consumer has gained a
/// subscriber.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause after a round failed because this node could not read a message.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);
/// Limits how often push consumers poll for a missing subscriber. The pause between two polls is
/// `RETRY_PAUSE * (1 + push consumers / CHECKS_PER_PAUSE)`.
const CHECKS_PER_PAUSE: usize = 1_000;
/// Nodes take turns to request messages. One turn lasts `heartbeat interval / TURNS_PER_HEARTBEAT`. A node that has two
/// other nodes ahead of it, for example, waits for two turns.
const TURNS_PER_HEARTBEAT: u32 = 25;
/// The longest time that this task sleeps before it plans deliveries again. The task must poll: when the cluster is at
/// its limit of pending messages and other consumers free some room, nothing wakes this task.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// Loaded messages by offset. `None` is a message that this node cannot read.
type Records = BTreeMap<u64, Option<Record>>;

/// The plan for a consumer's next round of deliveries, computed from this node's copy of the state.
struct DeliveryRound {
    /// The total demand of the client pulls that had arrived when this round was planned.
    wants: PullDemand,
    forecast: DeliveryForecast,
    revision: u64,
    /// The deliveries that this node expects to be granted when it requests the planned messages.
    grants: Vec<DeliveryGrant>,
    /// This node's place in the rotation of nodes that request messages: `(number of nodes ahead of this node, number
    /// of nodes that want messages)`.
    turns: (usize, usize),
    /// The consumer's creation time, if its replay policy is `original`. Messages published up to this time are
    /// delivered at their original intervals.
    replays_until_us: Option<i64>,
    /// Whether this node may request deliveries in advance. The request then waits at the leader until new messages
    /// arrive.
    may_advance: bool,
}

impl DeliveryRound {
    fn request(&self, count: usize) -> DeliveryRequest {
        let plan = &self.forecast.plan;
        DeliveryRequest {
            revision: self.revision,
            skip_to: plan.skip_to,
            // Request at least one message if the plan is empty, because a request for none would not move the
            // consumer's search position forward.
            count: (count as u64).max((plan.offsets.is_empty() && plan.abandoned.is_empty()).into()),
            receiver: 0,
        }
    }
}

/// The state of the task that delivers one NATS consumer's messages.
struct DeliveryDriver<'a> {
    served: &'a NatsConsumer,
    grants: Grants<'a>,
    advance: Option<advance::OpenAdvanceRequest<'a>>,
    /// No advance request (`driver/advance.rs`) is made before this time, because the last one was refused.
    refused_until: Instant,
    /// How many pulls can be answered from the local state. These pulls arrived before this node last caught up with
    /// the leader, so the state includes everything that was committed before them.
    current_for: u64,
    /// Caches an expensive count: `(remaining messages, expiry of the cached value)`.
    counted: Option<(u64, Instant)>,
    has_waited_turn: bool,
    /// Set after a read from the log has failed. The next round then reads its messages before requesting them, instead
    /// of doing both at once.
    reads_first: bool,
    pace: ReplayPace,
    /// How far the search for new messages has got, as `(consumer revision, offset)`. There is no new message below the
    /// offset. Once the consumer has another revision, the offset is no longer valid.
    searched: (u64, u64),
    /// Used to detect whether a new pull has begun to wait since the last search. Holds the value of
    /// [`PullDemand::added_patient`] at that search, or `None` if that search found messages.
    idle_for: Option<u64>,
}

impl NatsConsumer {
    /// Runs until the consumer is deleted.
    pub(super) async fn deliver(&self) {
        let mut driver = DeliveryDriver {
            served: self,
            grants: Grants::new(self),
            advance: None,
            refused_until: Instant::now(),
            current_for: 0,
            counted: None,
            has_waited_turn: false,
            reads_first: false,
            pace: ReplayPace::default(),
            searched: (0, 0),
            idle_for: None,
        };
        let mut last_error = String::new();
        loop {
            let stepped = driver.step().await;
            let is_unreadable = matches!(stepped, Err(DeliveryError::Unreadable(FetchError::Io(_))));
            let stepped = stepped.map_err(|error| error.to_string());
            self.is_failing.store(stepped.is_err(), Relaxed);
            let Err(error) = stepped else { continue };
            if !self.exists() {
                return;
            }
            if !self.is_local {
                self.receivers.end(PullEndReason::Failure);
            }
            if error != last_error {
                let (stream, name) = self.names();
                tracing::warn!(target: "nats", "cannot deliver for the consumer {name} of {stream}, trying again: {error}");
            }
            last_error = error;
            sleep(if is_unreadable {
                UNREADABLE_PAUSE
            } else {
                RETRY_PAUSE
            })
            .await;
        }
    }

    /// Returns whether delivery can skip a message that this node cannot read, and continue with later messages. This
    /// requires explicit acknowledgements, because any other policy would lose the skipped message.
    fn may_skip_unreadable(&self) -> bool {
        let is_explicit = self.with_state(|consumer| consumer.definition.ack_policy == AckPolicy::Explicit);
        is_explicit == Some(true) && !self.is_local
    }

    /// Reads the messages at `offsets` from the log. Deleted messages are left out.
    async fn load_messages(&self, mut offsets: Vec<u64>) -> Result<Records, DeliveryError> {
        offsets.sort_unstable();
        let (mut records, mut unread) = (Records::new(), &offsets[..]);
        while !unread.is_empty() {
            let page = self.replica.load_each(&self.key, unread, usize::MAX).await?;
            let read;
            (read, unread) = unread.split_at(page.len());
            for (&offset, loaded) in read.iter().zip(page) {
                match loaded {
                    Ok(found) => records.extend(found.map(|found| (offset, Some(found.record)))),
                    Err(_) if self.may_skip_unreadable() => _ = records.insert(offset, None),
                    Err(error) => return Err(FetchError::Io(error).into()),
                }
            }
        }
        Ok(records)
    }
}

impl DeliveryDriver<'_> {
    /// Runs one round of deliveries. If nothing can be delivered now, waits for an event that could change that.
    async fn step(&mut self) -> Result<(), DeliveryError> {
        self.advance.take_if(|_| !self.grants.has_advance_request());
        if self.grants.is_unsettled() {
            let granted = self.grants.finish_outstanding().await?;
            return self.send(granted, Records::new()).await;
        }
        let served = self.served;
        let changed = served.replica.watch_topic(&served.key.topic);
        let (config, revision) = served.config_and_revision().ok_or(DeliveryError::Deleted)?;
        let mut wants = match served.receivers.demand(served, &config) {
            ReceiverDemand::Messages(wants) => wants,
            _ if self.advance.is_some() => return self.withdraw_advance_request().await,
            ReceiverDemand::Congested => return self.wait(sleep(CONGESTION_PAUSE)).await,
            ReceiverDemand::Unbound(subscribed) => {
                self.wait(subscribed).await?;
                // Pause if the push consumer still has no subscriber. Without the pause, this task would run for every
                // new subscription to any subject, and there may be thousands per second.
                let config = served.config().ok_or(DeliveryError::Deleted)?;
                let is_unbound = matches!(
                    served.receivers.demand(served, &config),
                    ReceiverDemand::Unbound(_)
                );
                let (pushing, _) = served.replica.state.read().consumers.push_consumers().size_hint();
                let pause = RETRY_PAUSE * u32::try_from(1 + pushing / CHECKS_PER_PAUSE).unwrap_or(1);
                return self.wait(sleep(pause * u32::from(is_unbound))).await;
            }
            ReceiverDemand::None => return self.wait(std::future::pending()).await,
        };
        wants.messages = wants.messages.min(ROUND_MESSAGES);
        let round = self
            .plan(wants, &config, revision)
            .ok_or(DeliveryError::Deleted)?;
        let (has_work, advance_lasts) = (round.forecast.has_work(), self.advance_time_left(&round));
        if self.advance.is_some() && (has_work || advance_lasts.is_zero()) {
            return self.withdraw_advance_request().await;
        }
        if has_work {
            return self.execute_round(round).await;
        }
        self.has_waited_turn = false;
        if round.forecast.plan.is_unfinished {
            yield_now().await;
        } else if wants.has_impatient {
            if !served.receivers.end_empty(wants.added, self.current_for) {
                Box::pin(served.broker.up_to_date_replica(Instant::now() + LEADER_TIMEOUT)).await?;
                self.current_for = wants.added;
            }
        } else if !self.ask_in_advance(&round).await {
            let longest = LONGEST_WAIT.min(advance_lasts);
            self.wait(
                round
                    .forecast
                    .wait(&served.replica, &served.key, changed, longest),
            )
            .await?;
        }
        Ok(())
    }

    async fn withdraw_advance_request(&mut self) -> Result<(), DeliveryError> {
        let granted = Box::pin(self.grants.withdraw()).await;
        self.send(granted, Records::new()).await
    }

    /// Waits until `event` happens, a client sends a new pull, or an earlier delivery request of this task is answered.
    async fn wait(&mut self, event: impl Future<Output = ()>) -> Result<(), DeliveryError> {
        tokio::select! {
            biased;
            late = self.grants.receive_any() => return self.send(late, Records::new()).await,
            () = self.served.has_demand.notified() => {}
            () = event => {}
        }
        Ok(())
    }

    /// Plans the next round. `config` is the consumer's configuration at `revision`. Returns `None` if the consumer is
    /// deleted.
    fn plan(&mut self, wants: PullDemand, config: &ConsumerConfig, revision: u64) -> Option<DeliveryRound> {
        let (served, key) = (self.served, &self.served.key);
        let (pause, node) = (config.pause_left(served.now_us()), served.broker.stamper.node());
        let mut own = served.own.lock();
        let mut searched = own.searched;
        let round = served.with_consumer_and_state(&own, |consumer, state| {
            let mut forecast = DeliveryForecast {
                due_in: pause,
                ..DeliveryForecast::default()
            };
            // If the consumer has changed since `config` was read, force a new plan. The change could have paused the
            // consumer.
            forecast.plan.is_unfinished = consumer.revision != revision;
            if pause.is_none() && !forecast.plan.is_unfinished {
                let mut known = if self.searched.0 == revision {
                    self.searched.1
                } else {
                    own.searched_offset(consumer)
                };
                let filters = &consumer.definition.filters;
                if !filters.is_empty()
                    && consumer.pending_count() == 0
                    && let Some(topic) = state.topics.get(&key.topic)
                {
                    known = Selector::for_subjects(&key.topic, filters)
                        .skip_unwanted(topic, known.max(consumer.next_offset()));
                }
                forecast = DeliveryForecast::compute(
                    &served.replica,
                    state,
                    key,
                    consumer,
                    ChoiceLimits::for_record_count(wants.messages, known),
                );
                let plan = &forecast.plan;
                self.searched = (revision, plan.skip_to);
                // Do not save the search position while the consumer is idle. That would skip the non-matching messages
                // for good, although a later change of the filter could make them match.
                //
                // Idle means that two searches in a row found nothing, and no new pull began to wait between them.
                let idle_for =
                    (plan.offsets.is_empty() && !plan.is_unfinished).then_some(wants.added_patient);
                let stays_idle = idle_for.is_some() && idle_for == self.idle_for;
                self.idle_for = idle_for;
                if !wants.only_look && !stays_idle {
                    searched = (consumer.nats.resets, plan.skip_to);
                }
            }
            let grants = (consumer.progress.delivered.0 + 1..)
                .zip(&forecast.plan.offsets)
                .map(|(sequence, &offset)| DeliveryGrant {
                    offset,
                    attempt: consumer.attempts(offset) + 1,
                    sequence,
                });
            let turns = (
                consumer.nats.turns.nodes_ahead_of(node),
                consumer.nats.turns.count_including(node),
            );
            DeliveryRound {
                wants,
                revision: consumer.revision,
                grants: grants.collect(),
                turns,
                may_advance: forecast.plan.is_at_end
                    && turns.0 == 0
                    && served.may_request_in_advance(consumer),
                replays_until_us: config
                    .replays_at_original_pace()
                    .then_some(consumer.nats.created_us),
                forecast,
            }
        });
        own.searched = searched;
        round
    }

    async fn execute_round(&mut self, mut round: DeliveryRound) -> Result<(), DeliveryError> {
        let (served, wants, (ahead, nodes)) = (self.served, round.wants, round.turns);
        if !served.is_local && self.grants.catch_up().await? {
            return Ok(());
        }
        // If there might be too few messages for all nodes, split them fairly. The nodes take turns: first sleep one
        // turn for each node that comes before this one, and then request only this node's share.
        if nodes > 1 && ((round.grants.len() as u64) < wants.messages || round.forecast.plan.is_at_end) {
            if ahead > 0 && !std::mem::replace(&mut self.has_waited_turn, true) {
                let turn = served.replica.timings.heartbeat / TURNS_PER_HEARTBEAT;
                sleep(turn * u32::try_from(ahead).unwrap_or(1)).await;
                return Ok(());
            }
            round.grants.truncate(round.grants.len().div_ceil(nodes));
        }
        self.has_waited_turn = false;
        let offsets = round.grants.iter().map(|grant| grant.offset).collect();
        let needs_sizes = served.is_local || wants.has_byte_limit;
        // Normally, read the messages while the request is being committed. Read them before the request only if their
        // sizes or publish times determine how many to request, or if a read has just failed.
        if !(needs_sizes || round.replays_until_us.is_some() || self.reads_first) {
            let request = round.request(round.grants.len());
            let (granted, records) = tokio::join!(biased; self.grants.request(request, wants.added), served.load_messages(offsets));
            self.reads_first = records.is_err();
            // Ignore a failed read here: `send` reads the missing records again, and reports the error.
            return self.send(granted?, records.unwrap_or_default()).await;
        }
        let records = served.load_messages(offsets).await?;
        self.reads_first = false;
        round.grants.retain(|grant| records.contains_key(&grant.offset));
        let is_readable = |grant: &&DeliveryGrant| records[&grant.offset].is_some();
        let unreadable = round
            .grants
            .iter()
            .take_while(|grant| !is_readable(grant))
            .count();
        if unreadable > 0 {
            // This node cannot read the next messages. Request them anyway: `send` can postpone a message only after it
            // has been granted to this node.
            let granted = self
                .grants
                .request(round.request(unreadable), wants.added)
                .await?;
            return self.send(granted, records).await;
        }
        round
            .grants
            .truncate(round.grants.iter().take_while(is_readable).count());
        if let Some(created_us) = round.replays_until_us {
            let times = round
                .grants
                .iter()
                .filter_map(|grant| Some(records[&grant.offset].as_ref()?.corrected_us));
            match self.pace.take_due(times, created_us, Instant::now()) {
                Ok(count) => round.grants.truncate(count),
                Err(pause) => return self.wait(sleep(pause)).await,
            }
        }
        let ends = round.grants.iter().map(|grant| grant.offset + 1);
        let next = ends.fold(round.forecast.plan.skip_to, u64::max);
        let remaining = if needs_sizes {
            self.count_remaining(next, round.grants.len()).await?
        } else {
            0
        };
        let offers = sending::planned_offers(&round.grants, &records, remaining);
        if served.is_local {
            served.send_local(&round, offers);
            return Ok(());
        }
        let count = served.receivers.fit(served, wants.added, &offers);
        if count == 0 && !round.forecast.plan.has_other_effects() {
            return Ok(());
        }
        let granted = self.grants.request(round.request(count), wants.added).await?;
        self.send(granted, records).await
    }
}
