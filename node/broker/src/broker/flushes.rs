//! Reacts to events of the log writer: flushes, changes of disk space, and errors.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::{mpsc, watch};
use wiber_protocol::event::EventKind;

use crate::report::status::StatusBoard;

/// A flush that takes at least this long is logged.
const SLOW_FLUSH: Duration = Duration::from_millis(50);

/// Receives the events of the log writer, on the writer's thread.
pub(super) struct FlushObserver {
    pub(super) board: Arc<StatusBoard>,
    pub(super) fatal: mpsc::Sender<String>,
    /// Whether the disk has space for the log.
    pub(super) disk_space: watch::Sender<bool>,
    /// The index of the newest flushed entry.
    pub(super) newest: watch::Sender<Option<u64>>,
}

impl wiber_storage::Observer for FlushObserver {
    fn flushed(&self, last_index: Option<u64>, bytes: u64, elapsed: Duration) {
        let local = &self.board.local;
        self.board
            .flushed_us
            .store(local.clock.monotonic_us(), Ordering::Relaxed);
        if elapsed >= SLOW_FLUSH {
            tracing::warn!(target: "storage", "slow flush: {bytes} bytes took {} ms", elapsed.as_millis());
        }
        let before = self.newest.send_replace(last_index);
        // Count a flush only if bytes were written. `bytes` is 0 if entries were only removed from the log.
        if bytes > 0 {
            local.counters.flush_times.record(elapsed);
        }
        if let Some(index) = last_index
            && bytes > 0
        {
            let first = before.map_or(0, |before| before + 1);
            local
                .trace
                .record_entries_event(EventKind::Flush, 0, first..=index, |_| {});
        }
        if bytes > 0 {
            self.board.progress.send_replace(last_index.unwrap_or(0));
        }
    }

    fn disk_space_changed(&self, has_disk_space: bool) {
        if has_disk_space {
            tracing::info!(target: "storage", "disk space is available again: accepting messages");
        } else {
            tracing::error!(target: "storage", "the disk is full: rejecting messages until space is available; reads continue");
        }
        self.disk_space.send_replace(has_disk_space);
        self.board.notify_changed();
    }

    fn failed(&self, error: &str) {
        tracing::error!(target: "storage", "{error}");
        // Ignore a full channel. It already contains an error, and one error is enough to stop the node.
        drop(self.fatal.try_send(error.to_owned()));
    }
}
