//! The NATS consumers that this node's clients use. Each consumer has a task. The task delivers messages (`driver.rs`)
//! to the [`Receivers`] of the NATS port, and detects when the consumer is unused (`inactivity.rs`).
//!
//! A *replicated* consumer is part of the replicated state, and several nodes can serve it at once. A *local* consumer
//! keeps the same kind of state only in the memory of one node, and writes nothing to the log.

mod driver;
mod grants;
mod inactivity;
mod news;
mod pace;
mod port;
mod review;
mod served;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerStart};
pub use wiber_state::DeliveryGrant;
use wiber_state::{Consumer, Key};

pub use self::{
    port::{FirstPull, NatsPort, OfferedMessage, PullDemand, PullEndReason, ReceiverDemand, Receivers},
    served::NatsConsumer,
};
use super::{Broker, life::spawn_until};
use crate::{jetstream::error::ApiError, replica::Replica};

/// Maximum number of local NATS consumers, which exist only on this node and are not replicated. Further ones are
/// refused.
const MAX_LOCAL: usize = 10_000;

/// The consumers that have a task on this node.
#[derive(Default)]
pub(crate) struct Consumers {
    served: Mutex<BTreeMap<Key, Arc<NatsConsumer>>>,
    /// The attached NATS port, and the token that cancels the consumers' tasks.
    port: Mutex<Option<(Arc<dyn NatsPort>, CancellationToken)>>,
}

impl Consumers {
    pub(crate) fn get(&self, stream: &str, name: &str) -> Option<Arc<NatsConsumer>> {
        self.served.lock().get(&Key::nats(stream, name)).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<NatsConsumer>> {
        self.served.lock().values().cloned().collect()
    }

    pub(crate) fn local(&self, stream: &str, name: &str) -> Option<Arc<NatsConsumer>> {
        self.get(stream, name)
            .filter(|served| served.is_local && served.exists())
    }

    fn is_below_local_limit(&self) -> bool {
        let all = self.served.lock();
        all.len() < MAX_LOCAL || all.values().filter(|served| served.is_local).count() < MAX_LOCAL
    }

    pub(crate) fn local_names(&self, stream: &str) -> Vec<Arc<str>> {
        let served = self.served.lock();
        let of_stream = served
            .range(Key::nats(stream, "")..)
            .take_while(|(key, _)| *key.topic == *stream);
        let local = of_stream.filter(|(_, served)| served.is_local);
        local.map(|(key, _)| key.name.clone()).collect()
    }

    /// Returns the offset where this node's search for the consumer's next message stopped. The search found no new
    /// message below that offset. Returns 0 if the offset is unknown.
    pub(crate) fn searched_offset(&self, stream: &str, name: &str) -> u64 {
        self.get(stream, name)
            .and_then(|served| served.searched_offset())
            .unwrap_or(0)
    }

    /// Counts the pulls that wait on this node.
    pub(crate) fn waiting_pulls(&self, stream: &str, name: &str) -> usize {
        self.get(stream, name)
            .map_or(0, |served| served.receivers.count_pulls())
    }
}

impl Broker {
    /// Looks up a consumer, and starts its task if necessary. If the consumer was deleted, ends its task.
    pub(crate) fn consumer(self: &Arc<Self>, stream: &str, name: &str) -> Option<Arc<NatsConsumer>> {
        match self.consumers.get(stream, name) {
            Some(served) if served.exists() => return Some(served),
            Some(deleted) => deleted.end(),
            None => {}
        }
        let replica = self.replica()?;
        let id = replica.state.read().consumers.nats_consumer(stream, name)?.id;
        self.serve_consumer(&replica, Key::nats(stream, name), id, None)
    }

    /// Creates a local consumer, which lives only in this node's memory and is not replicated.
    pub(crate) fn create_local_consumer(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        (stream, name): (&str, &str),
        definition: ConsumerDefinition,
        start: ConsumerStart,
    ) -> Result<(), ApiError> {
        if self.consumer(stream, name).is_some() {
            return Err(ApiError::OUTDATED);
        }
        let id = replica
            .state
            .read()
            .streams
            .get(stream)
            .ok_or(ApiError::NO_STREAM)?
            .id;
        if !self.consumers.is_below_local_limit() {
            return Err(ApiError::TOO_MANY_CONSUMERS);
        }
        let local = Consumer::new(id, self.stamper.moment().corrected_us, definition.into(), start);
        self.serve_consumer(replica, Key::nats(stream, name), id, Some(local));
        Ok(())
    }

    /// Starts the consumer's task unless it is running, and returns the consumer. Returns `None` while no NATS port is
    /// attached.
    fn serve_consumer(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        key: Key,
        id: u64,
        local: Option<Consumer>,
    ) -> Option<Arc<NatsConsumer>> {
        let (port, stop) = self.consumers.port.lock().clone()?;
        let mut all = self.consumers.served.lock();
        let served = all.entry(key).or_insert_with_key(|key| {
            let served = Arc::new(NatsConsumer::new(self, replica, port, key.clone(), id, local));
            spawn_until(&stop, served.clone().run());
            served
        });
        Some(served.clone())
    }
}
