//! The state of cleaning that a node keeps only in memory.

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The state that the cleaning task shares with the node's other tasks.
pub(crate) struct Cleaner {
    /// Keeps log cleaning and erasures from overlapping. Otherwise cleaning could read a record just before it is
    /// erased, and then copy it back into the log.
    ///
    /// Cleaning holds this permit from before it reads the records until their copies are committed.
    pub copy_turn: Semaphore,
    /// The message that explains why cleaning is paused. Set only while cleaning is needed but has too little disk
    /// space to run.
    pub obstacle: Mutex<Option<String>>,
}

impl Default for Cleaner {
    fn default() -> Self {
        Self {
            copy_turn: Semaphore::new(1),
            obstacle: Mutex::default(),
        }
    }
}

impl Cleaner {
    pub(crate) fn pause_reason(&self) -> Option<String> {
        self.obstacle.lock().clone()
    }
}
