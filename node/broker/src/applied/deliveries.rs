//! Passes two results of applying the log to the tasks of NATS consumers: the messages to deliver, and the time of the
//! replicated clock.

mod recent;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::{sync::mpsc, time::Instant};
use wiber_state::Delivery;

use self::recent::RecentResults;
use crate::platform::runtime;

/// Maximum number of delivery results that are queued for one consumer's task. Further results are dropped, and their
/// messages are delivered again after their acknowledgement timeout.
const QUEUED_DELIVERIES: usize = 16;
/// The mask for the low bits of a request id (the `receiver` field). The low bits count the requests of one task. The
/// high bits identify the task's mailbox.
const SERIAL_MASK: u64 = 0xffff;

fn mailbox_of(receiver: u64) -> u64 {
    receiver & !SERIAL_MASK
}

#[derive(Default)]
pub(crate) struct Deliveries {
    pub news: super::news::NewsQueue,
    receivers: Mutex<BTreeMap<u64, mpsc::Sender<Delivery>>>,
    /// The results of the delivery requests that other nodes made recently.
    recent: Mutex<RecentResults>,
    /// The latest reading of the replicated clock: `(time in milliseconds, local instant at which this node applied
    /// it)`.
    clock: Mutex<Option<(u64, Instant)>>,
}

/// The inbox of one NATS consumer's task. It receives the result of each delivery request that the task has made.
pub(crate) struct Mailbox {
    id: u64,
    requests: u64,
    results: mpsc::Receiver<Delivery>,
    all: Arc<Deliveries>,
}

impl Mailbox {
    /// Returns the id for a new request. The id routes the request's result to this mailbox.
    pub(crate) fn next_request_id(&mut self) -> u64 {
        self.requests += 1;
        self.id | (self.requests & SERIAL_MASK)
    }

    pub(crate) async fn next(&mut self) -> Delivery {
        let result = self.results.recv().await;
        result.expect("the sender lives as long as the mailbox")
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.all.receivers.lock().remove(&self.id);
    }
}

impl Deliveries {
    pub(crate) fn open_mailbox(self: &Arc<Self>) -> Mailbox {
        let (id, (sender, results)) = (
            mailbox_of(runtime::rng().random()),
            mpsc::channel(QUEUED_DELIVERIES),
        );
        self.receivers.lock().insert(id, sender);
        let all = self.clone();
        Mailbox {
            id,
            requests: 0,
            results,
            all,
        }
    }

    pub(crate) fn has_mailboxes(&self) -> bool {
        !self.receivers.lock().is_empty()
    }

    /// Sends each delivery of an applied entry to the mailbox of the task that requested it. If that mailbox is not on
    /// this node, stores the delivery in `recent`.
    pub(crate) fn dispatch_applied(&self, clock_ms: u64, deliveries: Vec<Delivery>) {
        let mut clock = self.clock.lock();
        if clock.is_none_or(|(known_ms, _)| known_ms < clock_ms) {
            *clock = Some((clock_ms, Instant::now()));
        }
        for delivery in deliveries {
            match self.receivers.lock().get(&mailbox_of(delivery.receiver)) {
                Some(sender) => drop(sender.try_send(delivery)),
                None => self.recent.lock().add(clock_ms, delivery),
            }
        }
    }

    /// Returns `(offset, attempt)` for each record that was delivered in answer to another node's request. `receiver`
    /// is the request's id. Returns `None` if this node does not remember the request.
    pub(crate) fn grants(&self, receiver: u64) -> Option<Vec<(u64, u64)>> {
        let recent = self.recent.lock();
        let grants = recent.grants(receiver)?.iter();
        Some(grants.map(|grant| (grant.offset, grant.attempt)).collect())
    }

    /// Estimates the current time of the replicated clock, which the next log entry will carry. `applied_ms` is the
    /// time of the last applied entry.
    pub(crate) fn clock_ms(&self, applied_ms: u64) -> u64 {
        let mut clock = self.clock.lock();
        let known = clock.filter(|(known_ms, _)| *known_ms >= applied_ms);
        let (known_ms, since) = *clock.insert(known.unwrap_or((applied_ms, Instant::now())));
        known_ms + u64::try_from(since.elapsed().as_millis()).unwrap_or(0)
    }
}
