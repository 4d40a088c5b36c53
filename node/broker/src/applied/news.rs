//! Passes the [`StreamEvent`] of applied entries to the NATS port.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wiber_protocol::ids::LogId;
use wiber_state::StreamEvent;

/// Maximum size of the queued stream events. Further events are dropped, like any core NATS message that is not read in
/// time.
const MAX_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(crate) struct NewsQueue {
    /// The waiting entries, and their total size.
    entries: Mutex<(VecDeque<Entry>, usize)>,
    filled: Notify,
}

struct Entry {
    log_id: LogId,
    news: Vec<StreamEvent>,
    bytes: usize,
}

impl NewsQueue {
    /// Queues the stream events (`news`) of a log entry, or drops them if the queue is full. The events keep the whole
    /// entry in memory, so its size (`entry_bytes`) counts toward the queue's limit.
    pub(crate) fn add(&self, log_id: LogId, entry_bytes: usize, news: Vec<StreamEvent>) {
        let (entries, total) = &mut *self.entries.lock();
        if !news.is_empty() && *total < MAX_BYTES {
            let bytes = entry_bytes + size_of_val(&*news);
            *total += bytes;
            entries.push_back(Entry { log_id, news, bytes });
            self.filled.notify_one();
        }
    }

    /// Waits for the stream events of the next log entry, and returns them with the entry's id.
    pub(crate) async fn next(&self) -> (LogId, Vec<StreamEvent>) {
        loop {
            {
                let (entries, total) = &mut *self.entries.lock();
                if let Some(Entry { log_id, news, bytes }) = entries.pop_front() {
                    *total -= bytes;
                    return (log_id, news);
                }
            }
            self.filled.notified().await;
        }
    }
}
