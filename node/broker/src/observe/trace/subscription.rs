//! A subscription to the trace: first the events in the ring, then new events, in batches.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::sync::{
    broadcast::{
        Receiver,
        error::{RecvError, TryRecvError},
    },
    watch,
};
use wiber_protocol::event::{TraceBatch, TraceEvent};

use super::Trace;

/// How long a batch waits for further trace events after its first event.
const BATCH_WINDOW: Duration = Duration::from_millis(50);
/// The maximum number of events in a batch. Further events go into the next batch.
pub(super) const BATCH_EVENTS: usize = 512;

/// A subscription to the trace. [`Trace::subscribe`] creates it, and dropping it ends it.
#[derive(Debug)]
pub struct TraceSubscription {
    trace: Trace,
    /// The events for the next batch. They are kept here, so that none is lost if [`Self::next_batch`] is cancelled.
    pending: VecDeque<Arc<TraceEvent>>,
    live: Receiver<Arc<TraceEvent>>,
    notable: watch::Receiver<()>,
    lagged: u64,
}

impl TraceSubscription {
    pub(super) fn new(
        trace: Trace,
        ring: VecDeque<Arc<TraceEvent>>,
        live: Receiver<Arc<TraceEvent>>,
    ) -> Self {
        Self {
            notable: trace.0.notable.subscribe(),
            trace,
            pending: ring,
            live,
            lagged: 0,
        }
    }

    /// Returns the pending events at once. If there are none, waits for an event, and then collects further events for
    /// [`BATCH_WINDOW`]. This function is cancel safe.
    pub async fn next_batch(&mut self) -> TraceBatch {
        if self.pending.is_empty() {
            while self.pending.is_empty() {
                match self.live.recv().await {
                    Ok(event) => self.pending.push_back(event),
                    Err(RecvError::Lagged(missed)) => self.lagged += missed,
                    // The channel cannot be closed here, because `self.trace` owns its sender.
                    Err(RecvError::Closed) => std::future::pending().await,
                }
            }
            tokio::time::sleep(BATCH_WINDOW).await;
        }
        self.take_batch()
    }

    /// Waits for an event that is newer than the last batch, and belongs to neither a heartbeat nor a read index. This
    /// function is cancel safe.
    pub async fn await_notable(&mut self) {
        // The wait cannot fail, because `self.trace` owns the sender.
        drop(self.notable.changed().await);
    }

    /// Returns whether events wait for [`Self::take_batch`].
    pub fn has_events(&self) -> bool {
        !(self.pending.is_empty() && self.live.is_empty())
    }

    /// Returns the oldest waiting events, at most `BATCH_EVENTS`.
    pub fn take_batch(&mut self) -> TraceBatch {
        self.notable.mark_unchanged();
        self.gather();
        let count = self.pending.len().min(BATCH_EVENTS);
        TraceBatch {
            events: self
                .pending
                .drain(..count)
                .map(|event| TraceEvent::clone(&event))
                .collect(),
            rpcs_left_out: self.trace.rpcs_left_out(),
            lagged: self.lagged,
        }
    }

    /// Moves the available events to `pending`, up to the size of a batch.
    fn gather(&mut self) {
        while self.pending.len() < BATCH_EVENTS {
            match self.live.try_recv() {
                Ok(event) => self.pending.push_back(event),
                Err(TryRecvError::Lagged(missed)) => self.lagged += missed,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }
}
