//! Limits the total memory that client connections use.
//!
//! If publishes use too much memory, the node stops reading from the clients that publish.
//!
//! Subscriptions with `--order` buffer records for a while to sort them. If these buffers use too much memory, the
//! earliest records are delivered ahead of time.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wiber_protocol::record::MAX_BODY_BYTES;

/// Maximum total size of all publishes whose results are not known yet, in bytes of bodies and ids. At this limit, the
/// node stops reading from the clients that publish.
const PUBLISH_BYTES: usize = 256 << 20;
/// Reservations for publishes are rounded up to a multiple of this size, in bytes.
const UNIT_BYTES: usize = 1 << 10;
/// Maximum number of connections that can receive a large line, body or batch at the same time. Further connections
/// wait. If the maximum message size is above its default, proportionally fewer connections are admitted.
pub const LARGE_INPUTS: usize = 128;
/// Maximum total size of all order buffers, in bytes. A subscription with `--order` keeps records in its order buffer
/// for a while to sort them. Above this limit, the earliest records are delivered ahead of time.
const ORDER_BYTES: usize = 256 << 20;

/// A reservation from the memory budget. Dropping it releases the reserved memory.
pub type MemoryPermit = OwnedSemaphorePermit;

/// The memory budget that all client connections share.
pub struct MemoryBudget {
    publishes: Arc<Semaphore>,
    large_inputs: Arc<Semaphore>,
    orders: OrderMemory,
}

impl MemoryBudget {
    pub fn new() -> Self {
        Self {
            publishes: Arc::new(Semaphore::new(PUBLISH_BYTES / UNIT_BYTES)),
            large_inputs: Arc::new(Semaphore::new(LARGE_INPUTS)),
            orders: OrderMemory::new(ORDER_BYTES),
        }
    }

    /// Reserves `bytes` bytes for publishes. Waits until that much memory is free. Returns `None` only if the node
    /// stops.
    pub async fn reserve_for_publishes(&self, bytes: usize) -> Option<MemoryPermit> {
        let units = bytes.div_ceil(UNIT_BYTES).clamp(1, PUBLISH_BYTES / UNIT_BYTES);
        let units = u32::try_from(units).ok()?;
        self.publishes.clone().acquire_many_owned(units).await.ok()
    }

    /// Waits for a permit to receive a large line, body or batch. `message_bytes` is the maximum size of one message.
    /// Returns `None` only if the node stops.
    pub async fn reserve_large_input(&self, message_bytes: usize) -> Option<MemoryPermit> {
        let permits = message_bytes.div_ceil(MAX_BODY_BYTES).clamp(1, LARGE_INPUTS);
        let permits = u32::try_from(permits).ok()?;
        self.large_inputs.clone().acquire_many_owned(permits).await.ok()
    }

    /// Returns a counter for the memory in which one subscription holds records back to put them in order.
    pub fn order_buffer_permit(&self) -> OrderPermit {
        self.orders.permit()
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new()
    }
}

/// The total memory that all subscriptions use to hold records back until they can be delivered in order.
pub struct OrderMemory {
    held_bytes: Arc<AtomicUsize>,
    max_bytes: usize,
}

impl OrderMemory {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            held_bytes: Arc::default(),
            max_bytes,
        }
    }

    pub fn permit(&self) -> OrderPermit {
        OrderPermit {
            all: self.held_bytes.clone(),
            max_bytes: self.max_bytes,
            own_bytes: 0,
        }
    }
}

/// Counts the memory of one order buffer. Dropping the counter subtracts this memory from the total.
pub struct OrderPermit {
    all: Arc<AtomicUsize>,
    max_bytes: usize,
    own_bytes: usize,
}

impl OrderPermit {
    /// Sets the current size of the buffer, in bytes.
    pub fn set(&mut self, bytes: usize) {
        // Add the new size before subtracting the old one, so that other tasks never see a total that is too low.
        self.all.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_sub(self.own_bytes, Ordering::Relaxed);
        self.own_bytes = bytes;
    }

    /// Returns whether the order buffers of all subscriptions together exceed their memory limit.
    pub fn is_exceeded(&self) -> bool {
        self.all.load(Ordering::Relaxed) > self.max_bytes
    }
}

impl Drop for OrderPermit {
    fn drop(&mut self) {
        self.set(0);
    }
}
