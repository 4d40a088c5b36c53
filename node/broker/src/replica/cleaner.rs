//! The state of cleaning that a node keeps only in memory.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The state that the cleaning task shares with the node's other tasks.
pub(crate) struct Cleaner {
    /// A permit that keeps cleaning and erasures from overlapping. Cleaning holds the permit from reading the records
    /// that it copies until the chunk with the copies is committed. Without the permit, an erasure could run in
    /// between, and the chunk would then write copies of the erased records back into the log.
    pub copy_turn: Semaphore,
    /// The log index of a cancelled erasure. Kept here when the log's format is too old to record the cancellation.
    pub cancelled: AtomicU64,
    /// The message that explains why cleaning is paused. Set only while cleaning is needed but has too little disk
    /// space to run.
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
    pub(crate) fn pause_reason(&self) -> Option<String> {
        self.obstacle.lock().clone()
    }
}
