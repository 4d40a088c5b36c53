//! The consumers that this node's clients use. Each has a task that delivers messages (`delivery.rs`) and keeps its
//! timers (`timers.rs`).
//!
//! A *replicated* consumer is part of the replicated state, and several nodes can serve it at once. A *local* consumer
//! has the same kind of state in the memory of one node, and writes nothing to the log.

pub(super) mod acks;
mod delivery;
mod outgoing;
mod pace;
mod pull;
mod pulls;
mod request;
mod review;
#[cfg(test)]
mod tests;
mod timers;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{Replica, platform::runtime, rights::Rights};
use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerStart};
use wiber_state::Consumer;

use self::{pull::Pull, pulls::Pulls};
use super::{JetStream, config::ConsumerConfig, error::ApiError};

pub(super) use self::request::PullRequest;

/// Maximum number of local consumers. Further ones are refused.
const MAX_LOCAL: usize = 10_000;

/// Maximum number of waiting pulls of all consumers on this node. Further ones are refused.
const MAX_PULLS: usize = 100_000;

/// The name of a stream, and the name of one of its consumers.
type Key = (Arc<str>, Arc<str>);

/// The consumers that have a task on this node.
pub(super) struct Consumers {
    served: Mutex<BTreeMap<Key, Arc<Served>>>,
    places: Arc<Semaphore>,
}

/// A consumer that has a task on this node.
pub(super) struct Served {
    jetstream: Arc<JetStream>,
    replica: Arc<Replica>,
    key: Key,
    name: wiber_state::Key,
    /// The id of a replicated consumer, or the id of a local consumer's stream.
    id: u64,
    is_local: bool,
    /// Locked before the replicated state and before the router.
    inner: Mutex<Inner>,
    /// Whether the last attempt to deliver has failed.
    is_failing: AtomicBool,
    /// The consumer's revision at the last review.
    reviewed: AtomicU64,
    has_demand: Arc<Notify>,
    has_timers: Notify,
    ended: CancellationToken,
}

struct Inner {
    /// The state of a local consumer.
    local: Option<Consumer>,
    /// The consumer's configuration and its revision.
    config: (Arc<ConsumerConfig>, u64),
    pulls: Pulls,
    /// A number of [`Consumer::resets`], and the offset below which a waiting pull has found no new message since then. A
    /// wider filter does not bring back what was passed.
    searched: (u64, u64),
    /// When a client of this node last pulled or waited.
    used_at: Option<Instant>,
    /// The earliest time for the next check whether the consumer is in use.
    check_at: Instant,
    /// When the task of the timers wakes next.
    tick_at: Option<Instant>,
}

impl Inner {
    fn searched(&self, consumer: &Consumer) -> u64 {
        if self.searched.0 == consumer.resets {
            self.searched.1
        } else {
            0
        }
    }
}

impl Default for Consumers {
    fn default() -> Self {
        Self {
            served: Mutex::default(),
            places: Arc::new(Semaphore::new(MAX_PULLS)),
        }
    }
}

impl Consumers {
    fn get(&self, stream: &str, name: &str) -> Option<Arc<Served>> {
        self.served.lock().get(&(stream.into(), name.into())).cloned()
    }

    pub(super) fn local(&self, stream: &str, name: &str) -> Option<Arc<Served>> {
        self.get(stream, name)
            .filter(|served| served.is_local && served.exists())
    }

    fn has_room_for_local(&self) -> bool {
        let all = self.served.lock();
        all.len() < MAX_LOCAL || all.values().filter(|served| served.is_local).count() < MAX_LOCAL
    }

    pub(super) fn local_names(&self, stream: &str) -> Vec<Arc<str>> {
        let served = self.served.lock();
        let of_stream = served
            .range((stream.into(), "".into())..)
            .take_while(|((of, _), _)| **of == *stream);
        of_stream
            .filter(|(_, served)| served.is_local)
            .map(|((_, name), _)| name.clone())
            .collect()
    }

    /// Returns the offset below which this node has found no new message for a consumer.
    pub(super) fn searched(&self, stream: &str, name: &str) -> u64 {
        let Some(served) = self.get(stream, name) else {
            return 0;
        };
        let inner = served.inner.lock();
        served
            .look(&inner, |consumer, _| inner.searched(consumer))
            .unwrap_or(0)
    }

    /// Counts the pulls that wait on this node.
    pub(super) fn waiting_pulls(&self, stream: &str, name: &str) -> usize {
        let Some(served) = self.get(stream, name) else {
            return 0;
        };
        let mut inner = served.inner.lock();
        if inner.config.0.is_push() {
            return 0;
        }
        inner.pulls.forget_abandoned(&served.jetstream.hub.router.lock());
        inner.pulls.len()
    }
}

impl JetStream {
    /// Returns a consumer, and starts its task if necessary.
    pub(super) fn consumer(self: &Arc<Self>, stream: &str, name: &str) -> Option<Arc<Served>> {
        match self.consumers.get(stream, name) {
            Some(served) if served.exists() => return Some(served),
            Some(deleted) => deleted.end(),
            None => {}
        }
        let replica = self.broker.replica()?;
        let id = replica.state().consumers.nats(stream, name)?.id;
        Some(self.serve(&replica, (stream, name), id, None))
    }

    /// Creates a local consumer.
    pub(super) fn define_local(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        (stream, name): (&str, &str),
        definition: ConsumerDefinition,
        start: ConsumerStart,
    ) -> Result<(), ApiError> {
        if self.consumer(stream, name).is_some() {
            return Err(ApiError::OUTDATED);
        }
        let id = replica.state().streams.get(stream).ok_or(ApiError::NO_STREAM)?.id;
        if !self.consumers.has_room_for_local() {
            return Err(ApiError::TOO_MANY_CONSUMERS);
        }
        let created_us = self.now_us();
        self.serve(
            replica,
            (stream, name),
            id,
            Some(Consumer::new(id, created_us, definition.into(), start)),
        );
        Ok(())
    }

    fn serve(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        (stream, name): (&str, &str),
        id: u64,
        local: Option<Consumer>,
    ) -> Arc<Served> {
        let mut all = self.consumers.served.lock();
        let served = all.entry((stream.into(), name.into())).or_insert_with_key(|key| {
            let served = Arc::new(Served {
                jetstream: self.clone(),
                replica: replica.clone(),
                key: key.clone(),
                name: wiber_state::Key::nats(key.0.clone(), key.1.clone()),
                id,
                is_local: local.is_some(),
                inner: Mutex::new(Inner {
                    used_at: local.as_ref().map(|_| Instant::now()),
                    local,
                    config: (Arc::default(), 0),
                    pulls: Pulls::default(),
                    searched: (0, 0),
                    check_at: Instant::now(),
                    tick_at: None,
                }),
                is_failing: AtomicBool::new(false),
                reviewed: AtomicU64::new(0),
                has_demand: Arc::default(),
                has_timers: Notify::new(),
                ended: CancellationToken::new(),
            });
            runtime::spawn(self.stop.clone().run_until_cancelled_owned(served.clone().run()));
            served
        });
        served.clone()
    }

    /// Handles a confirmation of flow control. `rest` is `<stream>.<consumer>.<number>`.
    pub(super) fn resume_flow(&self, rest: &str, rights: &Rights) {
        if let [stream, name, number] = rest.split('.').collect::<Vec<_>>()[..]
            && self.check_consumer(rights, stream, name).is_ok()
            && let Some((served, number)) = self.consumers.get(stream, name).zip(number.parse().ok())
        {
            served
                .inner
                .lock()
                .pulls
                .confirm(&mut self.hub.router.lock(), number);
            served.has_demand.notify_one();
        }
    }
}

impl Served {
    async fn run(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.ended.cancelled() => {}
            () = self.keep_timers() => {}
            () = Box::pin(self.deliver()) => {}
        }
        self.end();
    }

    /// Ends the task, and tells the waiting clients.
    pub(super) fn end(self: &Arc<Self>) {
        self.ended.cancel();
        let mut all = self.jetstream.consumers.served.lock();
        if all.get(&self.key).is_some_and(|known| Arc::ptr_eq(known, self)) {
            all.remove(&self.key);
        }
        drop(all);
        let mut inner = self.inner.lock();
        inner.pulls.unbind();
        inner
            .pulls
            .end_all(&mut self.jetstream.hub.router.lock(), "409 Consumer Deleted");
    }

    pub(super) fn change_local(&self, change: impl FnOnce(&mut Consumer)) {
        if let Some(local) = &mut self.inner.lock().local {
            change(local);
        }
        self.wake();
    }

    fn wake(&self) {
        self.has_demand.notify_one();
        self.has_timers.notify_one();
    }

    fn exists(&self) -> bool {
        self.with_state(|_| ()).is_some()
    }

    /// Returns whether this is a replicated consumer whose stream has unread messages on this node.
    pub(super) fn has_unread(&self) -> bool {
        !self.is_local
            && self.look(&self.inner.lock(), |consumer, state| {
                consumer.next <= state.topics.high_watermark(&self.key.0)
            }) == Some(true)
    }

    /// Looks at the consumer's state. Returns `None` if the consumer is deleted.
    pub(super) fn with_state<T>(&self, look: impl FnOnce(&Consumer) -> T) -> Option<T> {
        self.look(&self.inner.lock(), |consumer, _| look(consumer))
    }

    fn look<T>(&self, inner: &Inner, look: impl FnOnce(&Consumer, &wiber_state::State) -> T) -> Option<T> {
        let state = self.replica.state();
        let stream = state
            .streams
            .get(&self.key.0)
            .filter(|_| !self.ended.is_cancelled())?;
        let consumer = match &inner.local {
            Some(local) => Some(local).filter(|_| stream.id == self.id),
            None => state
                .consumers
                .get(&self.name)
                .filter(|consumer| consumer.id == self.id),
        };
        consumer.map(|consumer| look(consumer, &state))
    }

    /// Returns the current configuration, or `None` if the consumer is deleted.
    fn config(&self, inner: &mut Inner) -> Option<Arc<ConsumerConfig>> {
        let (revision, definition) = self.look(inner, |consumer, _| {
            (consumer.revision, consumer.definition.clone())
        })?;
        if revision != inner.config.1 {
            inner.config = (Arc::new(ConsumerConfig::stored(&definition)), revision);
            // The subject of a push consumer may have changed.
            inner.pulls.unbind();
        }
        Some(inner.config.0.clone())
    }

    /// Adds a request for messages. `is_current` means that a read index has followed it. Fails with the status for the client.
    pub(super) fn pull(
        &self,
        request: &PullRequest,
        reply: &str,
        received: Instant,
        is_current: bool,
    ) -> Result<(), String> {
        let mut inner = self.inner.lock();
        let config = self.config(&mut inner).ok_or("409 Consumer Deleted")?;
        request.check(&config)?;
        let is_full = |pulls: &Pulls| pulls.len() as u64 >= config.max_waiting.unsigned_abs();
        if is_full(&inner.pulls) {
            inner.pulls.forget_abandoned(&self.jetstream.hub.router.lock());
        }
        let place = self.jetstream.consumers.places.clone().try_acquire_owned().ok();
        let place = place
            .filter(|_| !is_full(&inner.pulls))
            .ok_or("409 Exceeded MaxWaiting")?;
        let mut pull = Pull::new(request, reply, received, Some(place));
        pull.is_confirmed = is_current;
        self.add(&mut inner, pull);
        Ok(())
    }

    fn add(&self, inner: &mut Inner, pull: Pull) {
        let check_at = inner.config.0.inactive_time().map(|_| inner.check_at);
        let due = pull.due().into_iter().chain(check_at).min();
        if inner
            .tick_at
            .is_none_or(|tick_at| due.is_some_and(|due| due < tick_at))
        {
            self.has_timers.notify_one();
        }
        inner.pulls.add(pull);
        inner.used_at = Some(Instant::now());
        self.has_demand.notify_one();
    }
}
