//! The queue of output pages from the subscriptions of a connection to its responder.

use std::sync::Arc;

use tokio::sync::mpsc;
use wiber_broker::{
    OnSend,
    budget::output::{Account, MemoryCharge},
};

/// The output format of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RecordFormat {
    /// `MSG` lines of nine fields, for `SUB`.
    Msg,
    /// `RECORD` lines with a JSON document, for `SUBSCRIBE`.
    Record,
}

/// A page of output that a subscription sends to its connection.
pub(super) struct Delivery {
    pub key: (String, RecordFormat),
    pub number: u64,
    /// The lines to write. `None` signals a read error: the responder then closes the connection, so that the client
    /// notices.
    pub page: Option<Arc<Vec<u8>>>,
    /// Whether the subscription ends with this page.
    pub last: bool,
    pub on_send: Option<OnSend>,
}

/// The channel that carries pages from a connection's subscriptions to its responder. Queued pages are charged to the
/// memory budget in `account`.
#[derive(Clone)]
pub(super) struct Pages {
    pub queue: mpsc::Sender<QueuedPage>,
    pub account: Arc<Account>,
}

/// A page in the queue. It counts towards the memory budget for output while it waits.
pub(super) type QueuedPage = (Delivery, MemoryCharge);

impl Pages {
    /// Queues a page for the responder. Returns `None` if the connection is closed.
    pub(super) async fn send(&self, delivery: Delivery) -> Option<()> {
        let charge = self
            .account
            .charge(delivery.page.as_deref().map_or(0, Vec::capacity));
        self.queue.send((delivery, charge)).await.ok()
    }
}
