//! A NATS consumer that has a task on this node.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use wiber_state::{
    Consumer, Key, State,
    mutant::{self, Mutant},
};

use super::{Broker, NatsPort, PullEndReason, Receivers};
use crate::{jetstream::config::ConsumerConfig, replica::Replica};

/// A NATS consumer on this node. The code that serves the NATS port gets it from [`crate::Session::consumer`].
pub struct NatsConsumer {
    pub(super) broker: Arc<Broker>,
    pub(super) replica: Arc<Replica>,
    pub(super) port: Arc<dyn NatsPort>,
    pub(crate) receivers: Box<dyn Receivers>,
    pub(super) key: Key,
    /// For a replicated consumer, the consumer's id. For a local (unreplicated) consumer, the id of its stream.
    pub(super) id: u64,
    pub(super) is_local: bool,
    /// Lock order: take this lock before the replicated state's lock and the receivers' lock.
    pub(super) own: Mutex<LocalState>,
    /// Whether the last attempt to deliver has failed.
    pub(super) is_failing: AtomicBool,
    /// The consumer's revision when `review_consumers` last ran.
    pub(super) reviewed: AtomicU64,
    pub(super) has_demand: Arc<Notify>,
    pub(super) pulled: Notify,
    pub(super) redefined: Notify,
    ended: CancellationToken,
}

/// The part of a consumer's state that is not replicated, and exists only on this node.
pub(super) struct LocalState {
    /// The consumer's state, if the consumer is local: kept only in this node's memory and not replicated.
    pub local: Option<Consumer>,
    /// The consumer's configuration and its revision.
    config: (Arc<ConsumerConfig>, u64),
    /// The offset where the search for new messages continues, as `(consumer's reset count, offset)`.
    ///
    /// Resetting the consumer invalidates the offset. Widening its filter does not, so messages that the old filter
    /// skipped stay undelivered.
    pub searched: (u64, u64),
}

impl LocalState {
    pub(super) fn searched_offset(&self, consumer: &Consumer) -> u64 {
        if self.searched.0 == consumer.nats.resets {
            self.searched.1
        } else {
            0
        }
    }
}

impl NatsConsumer {
    pub(super) fn new(
        broker: &Arc<Broker>,
        replica: &Arc<Replica>,
        port: Arc<dyn NatsPort>,
        key: Key,
        id: u64,
        local: Option<Consumer>,
    ) -> Self {
        Self {
            broker: broker.clone(),
            replica: replica.clone(),
            receivers: port.clone().receivers(),
            port,
            key,
            id,
            is_local: local.is_some(),
            own: Mutex::new(LocalState {
                local,
                config: (Arc::default(), 0),
                searched: (0, 0),
            }),
            is_failing: AtomicBool::new(false),
            reviewed: AtomicU64::new(0),
            has_demand: Arc::default(),
            pulled: Notify::new(),
            redefined: Notify::new(),
            ended: CancellationToken::new(),
        }
    }

    /// Returns the names of the stream and of the consumer.
    pub fn names(&self) -> (&str, &str) {
        (&self.key.topic, &self.key.name)
    }

    pub fn is_local(&self) -> bool {
        self.is_local
    }

    /// Returns this consumer's receivers from [`NatsPort::receivers`], downcast to `T`.
    pub fn receivers<T: Receivers>(&self) -> Option<&T> {
        (&*self.receivers as &dyn Any).downcast_ref()
    }

    /// Returns the current configuration, or `None` if the consumer is deleted.
    pub fn config(&self) -> Option<Arc<ConsumerConfig>> {
        Some(self.config_and_revision()?.0)
    }

    /// Tells the consumer's tasks that a client's pull request has arrived.
    pub fn notify_pull(&self) {
        self.pulled.notify_one();
        self.has_demand.notify_one();
    }

    /// Returns the signal that wakes the consumer's delivery task, which then calls `Receivers::demand` again.
    pub fn demand_signal(&self) -> &Arc<Notify> {
        &self.has_demand
    }

    /// Returns whether this node's copy of the stream has messages beyond the consumer's position. Always false for a
    /// local (unreplicated) consumer.
    pub fn has_unread(&self) -> bool {
        let is_behind = |consumer: &Consumer, state: &State| {
            consumer.next_offset() <= state.topics.high_watermark(&self.key.topic)
        };
        !self.is_local && self.with_consumer_and_state(&self.own.lock(), is_behind) == Some(true)
    }

    /// Returns `(number of deliveries, last delivered offset)` for a heartbeat.
    ///
    /// Returns `None`, for no heartbeat, if the clients could have missed a message:
    ///
    /// - This node has no working leader.
    /// - This node lacked committed entries a moment ago (`is_current` is false).
    /// - Deliveries are failing, and the consumer exists only on this node, so no other node can deliver instead.
    pub fn heartbeat_position(&self, is_current: bool) -> Option<(u64, u64)> {
        let is_informed = self.replica.has_working_leader()
            && (is_current || mutant::is_broken(Mutant::HeartbeatsWhileBehind))
            && !(self.is_local && self.is_failing.load(Relaxed));
        self.with_state(|consumer| consumer.progress.delivered)
            .filter(|_| is_informed)
    }

    pub(super) async fn run(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.ended.cancelled() => {}
            () = self.receivers.run(&self) => {}
            () = self.watch_inactivity() => {}
            () = Box::pin(self.deliver()) => {}
        }
        self.end();
    }

    /// Ends the consumer's task on this node, and tells the waiting clients that the consumer is deleted. A local
    /// consumer exists only on this node, so this call deletes it.
    pub(crate) fn end(self: &Arc<Self>) {
        self.ended.cancel();
        let mut all = self.broker.consumers.served.lock();
        if all.get(&self.key).is_some_and(|known| Arc::ptr_eq(known, self)) {
            all.remove(&self.key);
        }
        drop(all);
        self.receivers.end(PullEndReason::Deletion);
    }

    pub(crate) fn change_local(&self, change: impl FnOnce(&mut Consumer)) {
        if let Some(local) = &mut self.own.lock().local {
            change(local);
        }
        self.notify_redefined();
    }

    pub(super) fn notify_redefined(&self) {
        self.has_demand.notify_one();
        self.redefined.notify_one();
    }

    pub(super) fn exists(&self) -> bool {
        self.with_state(|_| ()).is_some()
    }

    pub(super) fn searched_offset(&self) -> Option<u64> {
        let own = self.own.lock();
        self.with_consumer_and_state(&own, |consumer, _| own.searched_offset(consumer))
    }

    /// Calls `look` with the consumer's state. Returns `None` if the consumer is deleted.
    pub(crate) fn with_state<T>(&self, look: impl FnOnce(&Consumer) -> T) -> Option<T> {
        self.with_consumer_and_state(&self.own.lock(), |consumer, _| look(consumer))
    }

    pub(super) fn with_consumer_and_state<T>(
        &self,
        own: &LocalState,
        look: impl FnOnce(&Consumer, &State) -> T,
    ) -> Option<T> {
        let state = self.replica.state.read();
        let stream = state
            .streams
            .get(&self.key.topic)
            .filter(|_| !self.ended.is_cancelled())?;
        let consumer = match &own.local {
            Some(local) => (stream.id == self.id).then_some(local),
            None => state
                .consumers
                .get(&self.key)
                .filter(|consumer| consumer.id == self.id),
        };
        consumer.map(|consumer| look(consumer, &state))
    }

    pub(super) fn config_and_revision(&self) -> Option<(Arc<ConsumerConfig>, u64)> {
        let mut own = self.own.lock();
        let (revision, definition) = self.with_consumer_and_state(&own, |consumer, _| {
            (consumer.revision, consumer.definition.clone())
        })?;
        if revision != own.config.1 {
            own.config = (Arc::new(ConsumerConfig::from_definition(&definition)), revision);
        }
        Some(own.config.clone())
    }

    pub(super) fn now_us(&self) -> i64 {
        self.broker.stamper.moment().corrected_us
    }
}
