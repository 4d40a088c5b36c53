//! Limits the memory of all data that waits for the gateway's clients: records in the client library, and unsent
//! output.
//!
//! Each client can always receive a few small records. Large records and pages are received only when enough of the
//! budget is free. While any reservation waits for memory, clients that do not read lose their connection.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use tokio::sync::{Mutex, Notify};
use wiber_client::{Holding, Need};
use wiber_protocol::record::MAX_BODY_BYTES;

/// The limit for the sum of used and reserved memory.
pub(super) const MAX_BYTES: usize = 128 << 20;
/// Memory counts as scarce above this total: subscriptions then stop reading far ahead of their clients. This value
/// also limits the memory of the records that are held back for reordering.
const SCARCITY_THRESHOLD_BYTES: usize = 24 << 20;
/// While a reservation is waiting for memory, clients are disconnected until the memory in use falls to this value.
/// That leaves room for the largest page of records.
const EVICTION_TARGET_BYTES: usize = 2 * SCARCITY_THRESHOLD_BYTES;
/// How much of the memory budget must stay free when a large page of records is reserved, so that other work can go on.
const LARGE_PAGE_HEADROOM_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Budget {
    total: AtomicUsize,
    /// This counter and the next two cover memory that will be freed even if no client reads from its socket.
    receiving: AtomicUsize,
    held_back: AtomicUsize,
    reserved: AtomicUsize,
    /// The queues in which reservations wait for memory: one for each kind of `Need`, and one for the first record of
    /// every client.
    ///
    /// The queues take turns. This keeps a flood of new streams from delaying requests, or existing streams whose
    /// clients keep reading.
    queues: [Mutex<()>; 5],
    turn: Mutex<()>,
    awaited: AtomicUsize,
    /// The extra bytes that each reservation needs if the configured message size limit is above the default.
    extra_bytes: usize,
    released: Notify,
}

/// Memory that is reserved until this value is dropped.
pub(super) struct Reservation(Arc<Budget>, usize);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.reserved.fetch_sub(self.1, SeqCst);
        self.0.wake_waiters();
    }
}

/// A guard that counts as one waiter for memory until it is dropped.
struct WaitGuard<'a>(&'a AtomicUsize);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Budget {
    pub(super) fn new(max_message_bytes: usize) -> Self {
        Self {
            extra_bytes: 3 * max_message_bytes.saturating_sub(MAX_BODY_BYTES),
            ..Self::default()
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.total.load(SeqCst)
    }

    fn counters(&self, holding: Holding) -> impl Iterator<Item = &AtomicUsize> {
        let part = match holding {
            Holding::Queued => None,
            Holding::Receiving => Some(&self.receiving),
            Holding::HeldBack => Some(&self.held_back),
        };
        part.into_iter().chain([&self.total])
    }

    /// Adds memory that is already in use to the budget. This never waits or fails, even if the total exceeds the
    /// limit.
    pub(super) fn add(&self, holding: Holding, bytes: usize) {
        for counter in self.counters(holding) {
            counter.fetch_add(bytes, SeqCst);
        }
    }

    pub(super) fn release(&self, holding: Holding, bytes: usize) {
        for counter in self.counters(holding) {
            counter.fetch_sub(bytes, SeqCst);
        }
        self.wake_waiters();
    }

    fn wake_waiters(&self) {
        if self.awaited.load(SeqCst) > 0 {
            self.released.notify_waiters();
        }
    }

    pub(super) fn is_scarce(&self, holding: Holding) -> bool {
        match holding {
            Holding::Queued | Holding::Receiving => self.bytes() > SCARCITY_THRESHOLD_BYTES,
            Holding::HeldBack => self.held_back.load(SeqCst) > SCARCITY_THRESHOLD_BYTES,
        }
    }

    /// Returns how many bytes must be freed by disconnecting clients that do not read.
    pub(super) fn excess_bytes(&self) -> usize {
        let total = self.bytes();
        if self.awaited.load(SeqCst) > 0 || total > MAX_BYTES {
            total.saturating_sub(EVICTION_TARGET_BYTES)
        } else {
            0
        }
    }

    /// Waits until enough of the budget is free, and reserves it. `is_first` is true for the client's first
    /// reservation.
    pub(super) async fn reserve(self: &Arc<Self>, need: Need, is_first: bool) -> Reservation {
        // The reserved sizes allow for two copies of the data. A record exists twice for a moment: as received, and in
        // its parsed or encoded form.
        let (queue, bytes, limit) = match need {
            Need::Record => (usize::from(is_first), (4 << 20) + self.extra_bytes, MAX_BYTES),
            Need::Jobs => (2, (8 << 20) + self.extra_bytes, MAX_BYTES),
            Need::Page => (3, (2 << 20) + self.extra_bytes, MAX_BYTES),
            Need::LargePage(bytes) => (
                4,
                (2 * bytes).max(self.extra_bytes),
                MAX_BYTES - LARGE_PAGE_HEADROOM_BYTES,
            ),
        };
        let _first = self.queues[queue].lock().await;
        // A reservation for a large page does not take the shared `turn` lock. It can wait a long time for memory, and
        // would block all other reservations meanwhile.
        let _turn = match need {
            Need::LargePage(_) => None,
            _ => Some(self.turn.lock().await),
        };
        self.awaited.fetch_add(1, SeqCst);
        let _awaiting = WaitGuard(&self.awaited);
        loop {
            let released = self.released.notified();
            let within = |reserved: usize| {
                // While nothing is reserved, ignore the memory of half-received lines. Those lines need a reservation
                // before they can be completed and freed, so counting them could block every reservation forever.
                let ignored = if reserved == 0 {
                    self.receiving.load(SeqCst)
                } else {
                    0
                };
                Some(reserved + bytes).filter(|all| self.bytes().saturating_sub(ignored) + all <= limit)
            };
            if self.reserved.try_update(SeqCst, SeqCst, within).is_ok() {
                return Reservation(self.clone(), bytes);
            }
            released.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_page_overtakes_a_crowd_of_streams_and_stalled_clients_give_way_only_while_room_is_awaited() {
        let budget = Arc::<Budget>::default();
        budget.add(Holding::Queued, MAX_BYTES);
        assert_eq!(budget.excess_bytes(), 0);
        let mut crowd: Vec<_> = (0..9)
            .map(|_| budget.reserve(Need::Record, true).boxed())
            .collect();
        let mut page = pin!(budget.reserve(Need::Page, true));
        assert!(crowd.iter_mut().all(|room| room.now_or_never().is_none()));
        assert!(page.as_mut().now_or_never().is_none());
        assert_eq!(budget.excess_bytes(), MAX_BYTES - EVICTION_TARGET_BYTES);
        budget.release(Holding::Queued, 8 << 20);
        let granted: Vec<_> = crowd
            .iter_mut()
            .filter_map(futures_util::FutureExt::now_or_never)
            .collect();
        assert_eq!(granted.len(), 1);
        assert!(page.now_or_never().is_some());
    }

    #[test]
    fn half_received_lines_cannot_block_each_other_for_ever() {
        let budget = Arc::<Budget>::default();
        budget.add(Holding::Receiving, MAX_BYTES);
        let rooms = [(); 2].map(|()| budget.reserve(Need::Record, true).now_or_never());
        assert_eq!(rooms.each_ref().map(Option::is_some), [true, false]);
    }
}
