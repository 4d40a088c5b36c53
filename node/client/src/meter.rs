//! Lets a program that reads on behalf of many clients, such as the gateway, keep all their records within one memory
//! budget.
//!
//! The library reports its memory use to the program's meter. Before it receives more than a few KiB, it asks the meter
//! for a reservation, and waits until the meter grants it.

use std::{fmt, sync::Arc};

use futures_util::future::BoxFuture;
use wiber_protocol::line::RecordDetails;

use crate::Client;

/// The approximate size in bytes of a parsed record without its content.
const RECORD_OVERHEAD_BYTES: usize = 512;

/// The purpose of a piece of memory that the library reports to its meter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holding {
    /// Records that were received, and that the application has not read yet.
    Queued,
    /// Bytes received from a node that are not yet a complete record or answer.
    Receiving,
    /// Records that are held back so that [`crate::Subscribe::order`] can sort them.
    HeldBack,
}

/// The kind of data that the library is about to receive, and needs a memory reservation for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The rest of one record.
    Record,
    /// The rest of the answer to a pull.
    Jobs,
    /// One page of a read. It contains up to 1 MiB of records, or a single record.
    Page,
    /// One page of a read that can exceed 1 MiB. The value is its maximum size in bytes.
    LargePage(usize),
}

/// A memory reservation. The library drops it once the data has been received.
pub type Room = Box<dyn Send + Sync>;

/// The memory budget of a client; see [`Client::metered`].
pub trait Meter: fmt::Debug + Send + Sync + 'static {
    /// Counts memory that the library holds.
    fn add(&self, holding: Holding, bytes: usize);

    /// Stops counting memory that was counted with [`Self::add`].
    fn release(&self, holding: Holding, bytes: usize);

    /// Returns whether memory is short for the kind of data in `holding`. If so, the library receives less data at a
    /// time, or delivers the records that it is holding back early.
    fn is_scarce(&self, holding: Holding) -> bool;

    /// Returns `None` if a subscription or member can queue another record now. Otherwise returns a future that it must
    /// await first.
    fn pause(&self) -> Option<BoxFuture<'_, ()>>;

    /// Waits until the budget has enough memory for `need`, and reserves that memory.
    fn room(&self, need: Need) -> BoxFuture<'_, Room>;

    /// Returns a multiplier, at least 1, for the wait of a subscription or member before it reconnects. Without longer
    /// waits, thousands of reconnecting readers would keep the program busy while the cluster is down.
    fn backoff_factor(&self) -> u32;
}

impl Client {
    /// Returns a clone whose subscriptions, members, pulls and [pages](Self::read_page) count towards `meter`.
    #[must_use]
    pub fn metered(&self, meter: Arc<dyn Meter>) -> Self {
        Self {
            meter: Some(meter),
            ..self.clone()
        }
    }
}

/// Returns the approximate memory of a record.
pub(crate) fn record_bytes(record: &RecordDetails) -> usize {
    let optional = record.data.iter().chain(&record.header_block);
    let texts = optional.chain(record.headers.values()).chain([&record.text]);
    RECORD_OVERHEAD_BYTES + texts.map(String::len).sum::<usize>()
}

/// Memory that counts towards a meter until this value is dropped.
#[derive(Debug)]
pub(crate) struct HeldMemory {
    meter: Arc<dyn Meter>,
    holding: Holding,
    bytes: usize,
}

impl HeldMemory {
    pub(crate) fn new(meter: &Arc<dyn Meter>, holding: Holding) -> Self {
        Self {
            meter: meter.clone(),
            holding,
            bytes: 0,
        }
    }

    pub(crate) fn for_record(meter: &Arc<dyn Meter>, holding: Holding, record: &RecordDetails) -> Self {
        let mut held = Self::new(meter, holding);
        held.set(record_bytes(record));
        held
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.meter.add(self.holding, bytes - self.bytes);
        } else if bytes < self.bytes {
            self.meter.release(self.holding, self.bytes - bytes);
        }
        self.bytes = bytes;
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}
