//! Delivers the messages of one consumer to the pulls that wait on this node.
//!
//! Each round plans the next messages from this node's state and reads them. A local consumer then counts and sends
//! them. For a replicated consumer, the node commits a request for that many messages, and sends those that applying
//! the request has chosen. They differ from the plan if another node was faster. So every delivery is in the log before
//! it is sent, and no two nodes send the same attempt. [`Grants`] makes the requests.

mod advance;
mod sending;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout},
};
use wiber_broker::Grants;
use wiber_protocol::{
    record::Record,
    stream_op::{ConsumerDefinition, DeliveryRequest},
};
use wiber_state::{Advisory, AdvisoryKind, Grant, Plan, Selector, Wanted};

use super::{Served, pace::Pace, pull::Pull, pulls::Demand};
use crate::nats::jetstream::{LEADER_TIMEOUT, error::ApiError};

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
    /// With the replay policy `original`, the time of the consumer's creation.
    replays_until_us: Option<i64>,

    /// The consumer's definition, if it has a filter and nothing left to do.
    idle: Option<Arc<ConsumerDefinition>>,
    /// Whether this node may request the next messages in advance.
    may_advance: bool,
    /// The number of pulls that were added before the plan.
    added: u64,
}

impl Round {
    fn request(&self, count: usize) -> DeliveryRequest {
        DeliveryRequest {
            revision: self.revision,
            skip_to: self.plan.skip_to,
            // Without room for a message, the request would not go on with the search.
            count: (count as u64)
                .max((self.plan.offsets.is_empty() && self.plan.abandoned.is_empty()).into()),
            receiver: 0,
        }
    }
}

/// The task that delivers messages.
struct Courier<'a> {
    served: &'a Served,
    grants: Grants<'a>,
    advance: Option<advance::Advance<'a>>,
    /// Until when no advance request is made, because the last one was refused.
    refused_until: Instant,
    /// This node has applied all that was committed when this number of pulls had been added.
    current_for: u64,

    /// The remaining messages according to an expensive count, and until when that is used.
    counted: Option<(u64, Instant)>,
    has_waited_turn: bool,
    /// Whether a read has failed, so that the next request waits for its messages.
    reads_first: bool,
    pace: Pace,
    /// A revision of the consumer, and the offset below which it has no new message.
    searched: (u64, u64),
    /// [`super::pulls::Pulls::added_patient`] at the last search, if that found nothing.
    idle_for: Option<u64>,
}

impl Served {
    /// Runs until the consumer is deleted.
    pub(super) async fn deliver(&self) {
        let advise = |offset, attempts| self.advise(offset, attempts);
        let mut courier = Courier {
            served: self,
            grants: Grants::new(&self.jetstream.broker, &self.replica, &self.name, &advise),
            advance: None,
            refused_until: Instant::now(),
            current_for: 0,

            counted: None,
            has_waited_turn: false,
            reads_first: false,
            pace: Pace::default(),
            searched: (0, 0),
            idle_for: None,
        };
        let mut last_error = None;
        loop {
            let stepped = courier.step().await;
            self.is_failing.store(stepped.is_err(), Relaxed);
            match stepped {
                Ok(()) => {}
                Err(_) if !self.exists() => return,
                Err(error) => {
                    self.inner.lock().pulls.end_impatient(
                        &mut self.jetstream.hub.router.lock(),
                        if self.is_local { 0 } else { u64::MAX },
                        "503",
                    );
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

    /// Reports a message whose last attempt was not acknowledged. From log format 3 on, the leader does this.
    fn advise(&self, offset: u64, attempt: u64) {
        self.jetstream.advise(&Advisory {
            kind: AdvisoryKind::MaxDeliveries,
            serial: self.id,
            consumer: self.name.clone(),
            grant: Grant {
                offset,
                attempt,
                sequence: 0,
            },
            reason: String::new(),
        });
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
            && config.is_push()
            && router
                .backlog_of_push(&config.deliver_subject, &config.deliver_group, !self.is_local)
                .is_some()
        {
            let flow_prefix = format!("$JS.FC.{}.{}.", self.key.0, self.key.1);
            self.add(
                &mut inner,
                Pull::of_push(&config, !self.is_local, flow_prefix, Instant::now()),
            );
            demand = inner.pulls.demand(&router, ROUND_MESSAGES);
        }
        Ok((demand, config.is_push() && inner.pulls.len() == 0))
    }
}

impl Courier<'_> {
    /// Does one round, or waits until one may be possible.
    async fn step(&mut self) -> Result<(), ApiError> {
        self.advance.take_if(|_| !self.grants.has_advance());
        if self.grants.is_unsettled() {
            let granted = self.grants.settle().await?;
            return self.send(granted, BTreeMap::new()).await;
        }
        let served = self.served;
        let subscribed = served.jetstream.hub.subscribed.notified();
        let mut changed = served.replica.watch_topic(&served.key.0);
        let demand = match served.demand()? {
            (Demand::Messages(demand), _) => demand,
            _ if self.advance.is_some() => return self.withdraw().await,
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
        let (has_work, advance_lasts) = (
            !round.plan.offsets.is_empty() || round.plan.has_other_effects(),
            self.advance_lasts(&round),
        );
        if self.advance.is_some() && (has_work || advance_lasts.is_zero()) {
            return self.withdraw().await;
        }
        if has_work {
            return self.carry_out(round, demand).await;
        }
        self.has_waited_turn = false;
        if round.plan.is_unfinished {
            yield_now().await;
            return Ok(());
        }
        if self.end_impatient(round.added).await? || self.ask_in_advance(&round).await {
            return Ok(());
        }
        // Other streams can free the cluster's room for pending messages, and that wakes nobody here.
        let longest = round
            .due_in
            .unwrap_or(Duration::MAX)
            .min(Duration::from_secs(5))
            .min(advance_lasts);
        // Without pending messages, nothing but its own subjects and requests concerns a consumer.
        let narrow = round
            .idle
            .map(|definition| served.replica.watch_subjects(&served.name, &definition.filters));
        if let Some(narrow) = &narrow
            && matches!(changed.has_changed(), Ok(false))
        {
            changed = narrow.changed.clone();
        }
        self.wait(async { drop(timeout(longest, changed.changed()).await) })
            .await
    }

    async fn withdraw(&mut self) -> Result<(), ApiError> {
        let granted = Box::pin(self.grants.withdraw()).await;
        self.send(granted, BTreeMap::new()).await
    }

    /// Tells the pulls that do not wait that a search after the first `added` pulls has found nothing. That needs a current
    /// state. Returns whether there were such pulls, so that the caller must plan again.
    async fn end_impatient(&mut self, added: u64) -> Result<bool, ApiError> {
        let served = self.served;
        let unsure = {
            let pulls = &mut served.inner.lock().pulls;
            if pulls.impatient(added).next().is_none() {
                return Ok(false);
            }
            let serials = pulls
                .impatient(added)
                .filter(|pull| !pull.is_confirmed)
                .map(|pull| pull.serial);
            let unsure = serials.filter(|serial| *serial >= self.current_for).min();
            pulls.end_impatient(
                &mut served.jetstream.hub.router.lock(),
                unsure.unwrap_or(added),
                "404 No Messages",
            );
            unsure
        };
        if unsure.is_some() {
            Box::pin(served.jetstream.current_replica(Instant::now() + LEADER_TIMEOUT)).await?;
            self.current_for = added;
        }
        Ok(true)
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
        let mut inner = served.inner.lock();
        let pause = served.config(&mut inner)?.pause_left(served.jetstream.now_us());
        let mut searched = inner.searched;
        let round = served.look(&inner, |consumer, state| {
            let (now_ms, node) = (
                served.replica.deliveries().clock_ms(state.clock_ms),
                served.jetstream.broker.stamper().node(),
            );
            // A pause may have begun since the configuration was read.
            let (mut plan, is_outdated) = (Plan::default(), consumer.revision != inner.config.1);
            let definition = &consumer.definition;
            let is_narrow = !definition.filters.is_empty() && consumer.pending_count() == 0;
            if pause.is_none() && !is_outdated {
                let known = if self.searched.0 == consumer.revision {
                    self.searched.1
                } else {
                    inner.searched(consumer)
                };
                let topic = state.topics.get(&served.key.0).filter(|_| is_narrow);
                let known = topic.map_or(known, |topic| {
                    Selector::of(&served.key.0, &definition.filters).leap(topic, known.max(consumer.next))
                });
                plan = state.plan(&served.name, consumer, now_ms, Wanted::records(demand, known));
                self.searched = (consumer.revision, plan.skip_to);
                // A later filter can want the messages that arrive while a request waits in vain.
                let idle_for =
                    (plan.offsets.is_empty() && !plan.is_unfinished).then_some(inner.pulls.added_patient);
                let stays_idle = idle_for.is_some() && idle_for == self.idle_for;
                self.idle_for = idle_for;
                if !inner.pulls.only_look() && !stays_idle {
                    searched = (consumer.resets, plan.skip_to);
                }
            }
            plan.is_unfinished |= is_outdated;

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
                due_in: pause.or(consumer
                    .due_ms()
                    .map(|due_ms| Duration::from_millis(due_ms.saturating_sub(now_ms)))),
                turns: (consumer.turns.ahead_of(node), consumer.turns.count_with(node)),
                added: inner.pulls.added,
                may_advance: plan.is_at_end
                    && consumer.turns.ahead_of(node) == 0
                    && served.may_advance(consumer),
                idle: (is_narrow && plan.is_at_end).then(|| definition.clone()),
                replays_until_us: inner.config.0.replays().then_some(consumer.created_us),
                plan,
            }
        });
        inner.searched = searched;
        round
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
        let (has_byte_limit, added) = {
            let pulls = &served.inner.lock().pulls;
            (pulls.have_byte_limit(), pulls.added)
        };
        // Unless the messages decide how many are requested, or may be unreadable, they are read during the commit.
        if !(served.is_local || has_byte_limit || round.replays_until_us.is_some() || self.reads_first) {
            let request = round.request(round.grants.len());
            let (granted, records) =
                tokio::join!(biased; self.grants.request(request, added), served.read(offsets));
            self.reads_first = records.is_err();
            // `send` reads what is missing, and reports the error.
            return self.send(granted?, records.unwrap_or_default()).await;
        }
        let records = served.read(offsets).await?;
        self.reads_first = false;
        round.grants.retain(|grant| records.contains_key(&grant.offset));
        if let Some(created_us) = round.replays_until_us {
            let times = round
                .grants
                .iter()
                .map(|grant| records[&grant.offset].corrected_us);
            match self.pace.take(times, created_us, Instant::now()) {
                Ok(count) => round.grants.truncate(count),
                Err(pause) => return self.wait(sleep(pause)).await,
            }
        }
        let next = round
            .grants
            .iter()
            .map(|grant| grant.offset + 1)
            .fold(round.plan.skip_to, u64::max);

        let remaining = if served.is_local || has_byte_limit {
            self.remaining(next, round.grants.len()).await?
        } else {
            0
        };
        let (count, added) = self.fit(&round, &records, remaining);
        if served.is_local || (count == 0 && !round.plan.has_other_effects()) {
            return Ok(());
        }

        let granted = self.grants.request(round.request(count), added).await?;
        self.send(granted, records).await
    }
}
