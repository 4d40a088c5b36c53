//! The send queue of one connection. Adding bytes never blocks, so the caller must check the backlog to keep the queue
//! from growing without limit.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    budget::output::{Holder, OutputBudget},
    observe::counters::{Counters, increment},
};

use super::op::{Message, write_line};

/// Small writes are collected into chunks of about this size.
const CHUNK_BYTES: usize = 32 << 10;
/// The usual size of a control line without its subjects.
const LINE_BYTES: usize = 32;
/// A body of at least this size is copied only once, and all outboxes share the copy.
const SHARED_BODY_BYTES: usize = 16 << 10;

/// Charges the chunks of all outboxes to the node's memory budget for output.
#[derive(Clone)]
pub(super) struct OutboxMemory(pub Arc<OutputBudget>);

/// Bytes that count towards a [`OutboxMemory`] until they are dropped.
struct CountedBytes(Vec<u8>, OutboxMemory);

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.1.0.release(self.0.capacity());
    }
}

impl OutboxMemory {
    fn counted_bytes(&self, bytes: Vec<u8>) -> Bytes {
        self.0.add(bytes.capacity());
        Bytes::from_owner(CountedBytes(bytes, self.clone()))
    }

    /// Returns a copy of `body` for [`Outbox::push_message`], if the body is large.
    pub(super) fn shared_copy_if_large(&self, body: &[u8]) -> Option<Bytes> {
        (body.len() >= SHARED_BODY_BYTES).then(|| self.counted_bytes(body.to_vec()))
    }
}

pub(super) struct Outbox {
    queue: Mutex<Queue>,
    filled: Notify,
    closed: CancellationToken,
    memory: OutboxMemory,
}

#[derive(Default)]
struct Queue {
    /// Each chunk, with the number of messages that begin in it.
    chunks: VecDeque<(Bytes, u64)>,
    /// The total size of `chunks`.
    bytes: usize,
    /// When sending last made progress, or when the first chunk was queued if that is later. `None` if there are no
    /// chunks.
    since: Option<Instant>,
    /// The newest bytes, which are still being collected into the next chunk.
    open: Vec<u8>,
    open_messages: u64,
    /// The number of messages that were dropped because they were still waiting when the outbox was closed.
    lost: u64,
    is_closed: bool,
}

impl Queue {
    fn push(&mut self, chunk: Bytes) {
        self.bytes += chunk.len();
        self.since.get_or_insert_with(Instant::now);
        self.chunks
            .push_back((chunk, std::mem::take(&mut self.open_messages)));
    }

    fn end_chunk(&mut self, memory: &OutboxMemory) {
        let mut open = std::mem::take(&mut self.open);
        open.shrink_to_fit();
        self.push(memory.counted_bytes(open));
    }
}

impl Holder for Outbox {
    fn waiting(&self) -> Option<(usize, Instant)> {
        let queue = self.queue.lock();
        Some((queue.bytes, queue.since?))
    }

    fn disconnect(&self, counters: &Counters) {
        increment(&counters.nats_slow_consumers);
        self.close();
    }
}

impl Outbox {
    pub(super) fn new(memory: OutboxMemory) -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::default(),
            filled: Notify::new(),
            closed: CancellationToken::new(),
            memory,
        })
    }

    /// Returns the number of waiting bytes.
    pub(super) fn backlog(&self) -> usize {
        let queue = self.queue.lock();
        queue.bytes + queue.open.len()
    }

    pub(super) fn push(&self, text: &str) {
        self.change(|queue| queue.open.extend_from_slice(text.as_bytes()));
    }

    /// Queues a message. [`write_line`] explains `sid`. If `shared` is set, it must be a buffer that ends with the
    /// message's body. The outbox then references that buffer instead of copying the body.
    pub(super) fn push_message(&self, message: &Message<'_>, sid: Option<&str>, shared: Option<&Bytes>) {
        self.change(|queue| {
            queue
                .open
                .reserve(LINE_BYTES + if shared.is_some() { 0 } else { message.size_bytes() });
            write_line(message, sid, &mut queue.open);
            queue.open_messages += 1;
            if let Some(shared) = shared {
                queue.end_chunk(&self.memory);
                queue.push(shared.slice(shared.len() - message.body.len()..));
            } else {
                queue.open.extend_from_slice(message.body);
            }
            queue.open.extend_from_slice(b"\r\n");
        });
    }

    fn change(&self, change: impl FnOnce(&mut Queue)) {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return;
        }
        let was_empty = queue.open.is_empty() && queue.chunks.is_empty();
        change(&mut queue);
        if queue.open.len() >= CHUNK_BYTES {
            queue.end_chunk(&self.memory);
        }
        if was_empty {
            self.filled.notify_one();
        }
    }

    /// Removes and returns the oldest waiting bytes, if there are any. The result is a copy, not a reference into a
    /// chunk. So closing the outbox frees all chunks at once, even while the result is still being written.
    pub(super) fn take(&self) -> Option<Bytes> {
        let mut queue = self.queue.lock();
        let Some((chunk, _)) = queue.chunks.front_mut() else {
            queue.open_messages = 0;
            return (!queue.open.is_empty()).then(|| std::mem::take(&mut queue.open).into());
        };
        let taken = Bytes::copy_from_slice(&chunk.split_to(chunk.len().min(2 * CHUNK_BYTES)));
        queue.chunks.pop_front_if(|(chunk, _)| chunk.is_empty());
        queue.bytes -= taken.len();
        queue.since = (!queue.chunks.is_empty()).then(Instant::now);
        Some(taken)
    }

    /// Waits until the outbox is not empty, then removes and returns the oldest bytes.
    pub(super) async fn next(&self) -> Bytes {
        loop {
            if let Some(chunk) = self.take() {
                return chunk;
            }
            self.filled.notified().await;
        }
    }

    /// Closes the outbox: drops the waiting bytes, and any that are added later. The connection's task must then end.
    /// Returns the number of dropped messages; repeated calls return it again.
    pub(super) fn close(&self) -> u64 {
        self.closed.cancel();
        let mut queue = self.queue.lock();
        let lost =
            queue.lost + queue.open_messages + queue.chunks.iter().map(|(_, messages)| messages).sum::<u64>();
        *queue = Queue {
            lost,
            is_closed: true,
            ..Queue::default()
        };
        lost
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(super) async fn closed(&self) {
        self.closed.cancelled().await;
    }
}
