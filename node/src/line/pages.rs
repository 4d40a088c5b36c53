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
    /// The lines to write, or `None` after a read error. Then the connection is closed, so that the client notices.
    pub page: Option<Arc<Vec<u8>>>,
    /// Whether the subscription ends with this page.
    pub last: bool,
    pub on_send: Option<OnSend>,
}

/// The queue on which a connection's subscriptions send pages to its responder, and the budget that the pages count towards.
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
