//! The state of cleaning that is not in the log.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// What the task of cleaning shares with others.
pub(crate) struct Cleaner {
    /// Cleaning holds this permit from reading a chunk's records until the chunk is committed. If an erasure came in between,
    /// the chunk would put copies of deleted records after the erasure's entry, where they would survive.
    pub copy_turn: Semaphore,
    /// The entry of an erasure that is cancelled, although the log's format cannot say so.
    pub cancelled: AtomicU64,
    /// Why cleaning is paused although somebody waits for it.
    pub obstacle: Mutex<Option<String>>,
}

impl Default for Cleaner {
    fn default() -> Self {
        Self {
            copy_turn: Semaphore::new(1),
            cancelled: AtomicU64::new(0),
            obstacle: Mutex::default(),
        }
    }
}

impl Cleaner {
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.obstacle.lock().clone()
    }
}
