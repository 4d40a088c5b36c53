//! One connection's share of the node's memory budget for output. The budget throttles output that is read from the
//! log, because such a read can be put off until there is room.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{Holder, MAX_BYTES, OutputBudget};
use crate::observe::counters::Counters;

/// The default amount of memory reserved for reading one page. It fits the largest record plus that record's formatted
/// protocol line.
pub(super) const READ_BYTES: usize = 2 << 20;
/// A connection stops reading pages ahead from the log while it has this many bytes of unsent output.
const MAX_READ_AHEAD_BYTES: usize = 8 << 20;
/// While the output of all clients exceeds this size, a connection reads a page only after its client has received all
/// earlier pages.
const MEMORY_PRESSURE_BYTES: usize = MAX_BYTES / 8 * 3;
/// If a client's last output was below this size, its next page counts as small and need not queue behind large reads.
const SMALL_BYTES: usize = 256 << 10;
/// Extra time before a slow client is disconnected, granted while the node is not writing to that client. During that
/// time the node causes the delay, not the client.
///
/// The extra time must be finite to avoid a deadlock. The node could be postponing the write until an answer is ready,
/// while that answer waits for the memory of the unwritten output.
const BUSY_GRACE_PERIOD: Duration = Duration::from_secs(30);

pub struct Account {
    budget: Arc<OutputBudget>,
    held: Mutex<AccountUsage>,
    /// Lets only one subscription at a time wait for the client to read its output. The connection's other
    /// subscriptions queue on this semaphore.
    turn: Semaphore,
    released: Notify,
    disconnected: CancellationToken,
}

struct AccountUsage {
    bytes: usize,
    /// The number of pages that are being read.
    reads: usize,
    /// Whether the node is writing to the client. While it is, any delay counts against the client.
    is_writing: bool,
    /// The start of the current stall: when the client last read, or when output became pending, whichever is later.
    since: Instant,
    reads_small_pages: bool,
    /// Whether the client was disconnected to free memory. If so, this account has released all its bytes and counts no
    /// new ones.
    is_closed: bool,
}

/// A guard that charges memory to an [`Account`]. Dropping it releases the memory.
pub struct MemoryCharge {
    account: Arc<Account>,
    bytes: usize,
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        let (account, mut held) = (&self.account, self.account.held.lock());
        if !held.is_closed {
            held.bytes -= self.bytes;
            account.budget.release(self.bytes);
        }
        account.wake();
    }
}

/// A guard that reserves memory for reading a page. Dropping it releases the reservation.
pub struct PageReservation {
    account: Arc<Account>,
    bytes: usize,
}

impl Drop for PageReservation {
    fn drop(&mut self) {
        self.account.held.lock().reads -= 1;
        self.account.budget.end_reservation(self.bytes);
        self.account.wake();
    }
}

impl Account {
    /// Returns the number of bytes that are buffered for sending to the client.
    pub fn bytes(&self) -> usize {
        self.held.lock().bytes
    }

    pub fn open(budget: &Arc<OutputBudget>) -> Arc<Self> {
        let account = Arc::new(Self {
            budget: budget.clone(),
            held: Mutex::new(AccountUsage {
                bytes: 0,
                reads: 0,
                is_writing: false,
                since: Instant::now(),
                reads_small_pages: false,
                is_closed: false,
            }),
            turn: Semaphore::new(1),
            released: Notify::new(),
            disconnected: CancellationToken::new(),
        });
        budget.register(Arc::<Self>::downgrade(&account));
        account
    }

    /// Waits until a subscription is allowed to read its next page, and reserves memory for the page. The client must
    /// have kept up with its output, and the node's output budget must have room.
    pub async fn reserve_page(self: &Arc<Self>) -> PageReservation {
        if self.turn.available_permits() > 0 && self.may_read_ahead() {
            return self.reserve_answer_page(0).await;
        }
        // Box the waiting future. Otherwise, it would enlarge the future of every subscription.
        Box::pin(async {
            let _turn = self.turn.acquire().await;
            while !self.may_read_ahead() {
                self.released.notified().await;
            }
            self.reserve_answer_page(0).await
        })
        .await
    }

    /// Reserves memory for reading one page of an answer, plus `kept_bytes`. Waits until the memory budget has room.
    ///
    /// It must not also wait for the connection's other output to be sent. That would deadlock, because that output is
    /// queued behind this answer.
    pub async fn reserve_answer_page(self: &Arc<Self>, kept_bytes: usize) -> PageReservation {
        let bytes = self.budget.read_bytes.load(Relaxed) + kept_bytes;
        let is_small = kept_bytes == 0 && self.held.lock().reads_small_pages;
        if !self.budget.try_reserve(bytes, is_small) {
            Box::pin(self.budget.reserve(bytes)).await;
        }
        self.held.lock().reads += 1;
        let account = self.clone();
        PageReservation { account, bytes }
    }

    /// Charges `bytes` of already allocated output to this account, even if that exceeds the budget's limit.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> MemoryCharge {
        let mut held = self.held.lock();
        if !held.is_closed {
            if held.bytes == 0 {
                held.since = Instant::now();
            }
            held.bytes += bytes;
            self.budget.add(bytes);
        }
        let account = self.clone();
        MemoryCharge { account, bytes }
    }

    /// Records that the node is starting to write the next part of its output. At this point, the client has read all
    /// earlier parts.
    pub fn mark_writing(&self) {
        let mut held = self.held.lock();
        held.is_writing = true;
        if held.bytes > 0 {
            held.since = Instant::now();
        }
    }

    /// Records that all buffered output has been written to the client. `bytes` is the size of that output.
    pub fn mark_written(&self, bytes: usize) {
        let mut held = self.held.lock();
        (held.is_writing, held.reads_small_pages) = (false, bytes < SMALL_BYTES);
        if held.bytes > 0 {
            held.since = Instant::now();
        }
    }

    /// Waits until the output budget disconnects this client for reading too slowly.
    pub async fn disconnected(&self) {
        self.disconnected.cancelled().await;
    }

    fn may_read_ahead(&self) -> bool {
        let held = self.held.lock();
        let held_bytes = held.bytes + held.reads * self.budget.read_bytes.load(Relaxed);
        held_bytes == 0 || (held_bytes < MAX_READ_AHEAD_BYTES && self.budget.bytes() < MEMORY_PRESSURE_BYTES)
    }

    fn wake(&self) {
        if self.turn.available_permits() == 0 {
            self.released.notify_one();
        }
    }
}

impl Holder for Account {
    fn waiting(&self) -> Option<(usize, Instant)> {
        let held = self.held.lock();
        let more = if held.is_writing {
            Duration::ZERO
        } else {
            BUSY_GRACE_PERIOD
        };
        (held.bytes > 0).then(|| (held.bytes, held.since + more))
    }

    fn disconnect(&self, _: &Counters) {
        let mut held = self.held.lock();
        held.is_closed = true;
        self.budget.release(std::mem::take(&mut held.bytes));
        self.disconnected.cancel();
    }
}
