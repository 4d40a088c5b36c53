//! Limits the total memory of unsent output to clients, across all ports.
//!
//! Reading records from the log can wait until the budget has room: see [`Account`]. A message between NATS clients
//! cannot wait, so its port calls [`OutputBudget::enforce`] to make room. In both cases, a client that does not read is
//! disconnected when other clients need its memory.

mod account;
#[cfg(test)]
mod tests;

use std::{
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout_at},
};

use crate::observe::counters::{Counters, increment};

pub use self::account::{Account, MemoryCharge, PageReservation};

/// Maximum total size of the output that waits for clients, in bytes.
pub const MAX_BYTES: usize = 256 << 20;
/// Large pages are read only while the budget's total use stays below this size. The rest of the budget is reserved for
/// subscribers with small messages, so that they never queue behind many large reads.
const LARGE_PAGES_BYTES: usize = MAX_BYTES / 4 * 3;
/// The part of the budget that unsent output must leave free for reading from the log.
///
/// A read that lacks memory disconnects stalled clients only if their unsent output leaves less than this. Otherwise
/// the read waits for other reads to release their memory.
const READ_HEADROOM_BYTES: usize = 32 << 20;
/// A client that has not read its output for this long is disconnected, but only if another client is waiting for
/// memory.
const STALLED_CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// A client connection that holds unsent output in memory.
pub trait Holder: Send + Sync {
    /// Returns `(bytes of waiting output, when the client last read)`. Returns `None` if nothing waits.
    fn waiting(&self) -> Option<(usize, Instant)>;

    /// Ends the connection. Its waiting output is released from the budget at once.
    fn disconnect(&self, counters: &Counters);
}

/// One node's memory budget for the output that waits to be sent to clients.
pub struct OutputBudget {
    /// The node's counters. [`Counters::output_bytes`] holds the total size of the waiting output.
    pub counters: Arc<Counters>,
    /// The memory reserved by the page reads in progress. Most of it is never used. So a reservation can delay other
    /// reads, but never causes a client to be disconnected.
    reserved: AtomicUsize,
    /// The number of bytes that each read reserves.
    read_bytes: AtomicUsize,
    holders: Mutex<Vec<Weak<dyn Holder>>>,
    /// Makes the readers that wait for memory take turns. Only the reader that has the permit checks for free memory.
    turn: Semaphore,
    released: Notify,
}

impl Default for OutputBudget {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl OutputBudget {
    pub fn new(counters: Arc<Counters>) -> Self {
        Self {
            counters,
            reserved: AtomicUsize::new(0),
            read_bytes: AtomicUsize::new(account::READ_BYTES),
            holders: Mutex::default(),
            turn: Semaphore::new(1),
            released: Notify::new(),
        }
    }

    /// Raises the memory that each read reserves to twice `bytes`, so that a message of that size and its formatted
    /// copy both fit. The reservation never shrinks, because large messages remain in the log.
    pub fn raise_read_reservation(&self, bytes: usize) {
        self.read_bytes.fetch_max(2 * bytes, Relaxed);
    }

    pub fn bytes(&self) -> usize {
        self.counters.output_bytes.load(Relaxed)
    }

    /// Adds `bytes` of already allocated memory to the total, even if that exceeds the limit.
    pub fn add(&self, bytes: usize) {
        self.counters.output_bytes.fetch_add(bytes, Relaxed);
    }

    pub fn release(&self, bytes: usize) {
        self.counters.output_bytes.fetch_sub(bytes, Relaxed);
        self.wake();
    }

    fn end_reservation(&self, bytes: usize) {
        self.reserved.fetch_sub(bytes, Relaxed);
        self.wake();
    }

    fn wake(&self) {
        if self.has_waiting_readers() {
            self.released.notify_one();
        }
    }

    pub fn register(&self, holder: Weak<dyn Holder>) {
        let mut holders = self.holders.lock();
        if holders.len() == holders.capacity() {
            holders.retain(|holder| holder.strong_count() > 0);
            // Leave the list at most half full. Otherwise each new connection could trigger another scan of the whole
            // list.
            let open = holders.len();
            holders.reserve(open);
        }
        holders.push(holder);
    }

    /// Disconnects clients until the total output is within the limit. Clients that have stopped reading go first,
    /// followed by those with the most unsent output.
    pub fn enforce(&self) {
        while self.bytes() > MAX_BYTES {
            let now = Instant::now();
            let slowest = self
                .clients_with_output()
                .max_by_key(|(_, bytes, since)| (*since + STALLED_CLIENT_TIMEOUT <= now, *bytes));
            let Some((slowest, ..)) = slowest else { return };
            self.disconnect(&*slowest);
        }
    }

    pub fn disconnect(&self, slow: &dyn Holder) {
        increment(&self.counters.slow_clients);
        slow.disconnect(&self.counters);
    }

    fn has_waiting_readers(&self) -> bool {
        self.turn.available_permits() == 0
    }

    fn try_add(&self, bytes: usize, max_bytes: usize) -> bool {
        let within = |reserved: usize| Some(reserved + bytes).filter(|all| self.bytes() + all <= max_bytes);
        self.reserved.try_update(Relaxed, Relaxed, within).is_ok()
    }

    /// Reserves `bytes` if the budget has enough free memory. Only a small reservation is allowed to overtake readers
    /// that already wait for memory.
    fn try_reserve(&self, bytes: usize, is_small: bool) -> bool {
        if is_small {
            self.try_add(bytes, MAX_BYTES)
        } else {
            !self.has_waiting_readers() && self.try_add(bytes, LARGE_PAGES_BYTES)
        }
    }

    /// Waits until the budget has enough free memory, and reserves `bytes`.
    async fn reserve(&self, bytes: usize) {
        let _turn = self.turn.acquire().await;
        let mut next_search = Instant::now();
        while !self.try_add(bytes, LARGE_PAGES_BYTES) {
            let now = Instant::now();
            if now >= next_search {
                let is_taken = self.bytes() + bytes.max(READ_HEADROOM_BYTES) > LARGE_PAGES_BYTES;
                next_search = if is_taken {
                    self.disconnect_stalled(now)
                } else {
                    now + STALLED_CLIENT_TIMEOUT
                };
            } else {
                // Try again when memory is released or at `next_search`, whichever comes first.
                drop(timeout_at(next_search, pin!(self.released.notified())).await);
            }
        }
    }

    /// Disconnects the client that has not read for the longest time, if it has stalled for at least `STALLED_CLIENT_TIMEOUT`.
    /// Returns the earliest time at which the next client could be disconnected.
    fn disconnect_stalled(&self, now: Instant) -> Instant {
        match self.clients_with_output().min_by_key(|(.., since)| *since) {
            Some((stalled, _, since)) if since + STALLED_CLIENT_TIMEOUT <= now => {
                self.disconnect(&*stalled);
                now
            }
            Some((.., since)) => since.min(now) + STALLED_CLIENT_TIMEOUT,
            None => now + STALLED_CLIENT_TIMEOUT,
        }
    }

    fn clients_with_output(&self) -> impl Iterator<Item = (Arc<dyn Holder>, usize, Instant)> {
        let holders: Vec<_> = self.holders.lock().iter().filter_map(Weak::upgrade).collect();
        holders.into_iter().filter_map(|holder| {
            let (bytes, since) = holder.waiting()?;
            Some((holder, bytes, since))
        })
    }
}
