//! Tells the tasks of NATS consumers what applying the log has decided: the messages to deliver, and the time of the
//! replicated clock.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::{sync::mpsc, time::Instant};

use crate::{platform::runtime, state::Delivery};

/// Maximum number of results that wait for one task. A further one is dropped, and its messages are delivered again
/// after their acknowledgement timeout.
const QUEUED_DELIVERIES: usize = 16;

#[derive(Default)]
pub struct Deliveries {
    receivers: Mutex<BTreeMap<u64, mpsc::Sender<Delivery>>>,
    /// The replicated clock in milliseconds, and when this node applied the entry with that time.
    clock: Mutex<Option<(u64, Instant)>>,
}

/// Receives the results of the requests that name its `id`.
pub(crate) struct Mailbox {
    pub id: u64,
    pub results: mpsc::Receiver<Delivery>,
    all: Arc<Deliveries>,
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.all.receivers.lock().remove(&self.id);
    }
}

impl Deliveries {
    pub(crate) fn mailbox(self: &Arc<Self>) -> Mailbox {
        let (id, (sender, results)) = (runtime::rng().random(), mpsc::channel(QUEUED_DELIVERIES));
        self.receivers.lock().insert(id, sender);
        let all = self.clone();
        Mailbox { id, results, all }
    }

    /// Passes on the results of a log entry. Those for other nodes have no mailbox here.
    pub(crate) fn applied(&self, clock_ms: u64, deliveries: Vec<Delivery>) {
        let mut clock = self.clock.lock();
        if clock.is_none_or(|(known_ms, _)| known_ms < clock_ms) {
            *clock = Some((clock_ms, Instant::now()));
        }
        for delivery in deliveries {
            if let Some(sender) = self.receivers.lock().get(&delivery.receiver) {
                drop(sender.try_send(delivery));
            }
        }
    }

    /// Estimates the time that the next log entry will have. `applied_ms` is the time of the last applied one.
    pub(crate) fn clock_ms(&self, applied_ms: u64) -> u64 {
        let mut clock = self.clock.lock();
        let known = clock.filter(|(known_ms, _)| *known_ms >= applied_ms);
        let (known_ms, since) = *clock.insert(known.unwrap_or((applied_ms, Instant::now())));
        known_ms + u64::try_from(since.elapsed().as_millis()).unwrap_or(0)
    }
}
