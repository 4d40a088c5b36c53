//! What the watch for a hanging disk tells the rest of the node.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

/// What the node knows about its disk, beyond [`crate::replica::OutOfService::disk_hangs`].
pub(crate) struct DiskState {
    /// For how long the log has waited for a flush.
    pub(crate) stalled_ms: AtomicU64,
    /// Whether the engine's messages are held back. Shared with [`crate::raft::Network`].
    pub(crate) is_muted: Arc<AtomicBool>,
}

impl DiskState {
    pub(crate) fn new(is_muted: Arc<AtomicBool>) -> Self {
        let stalled_ms = AtomicU64::new(0);
        Self { stalled_ms, is_muted }
    }

    pub(crate) fn stalled_ms(&self) -> u64 {
        self.stalled_ms.load(Relaxed)
    }

    /// Returns whether this node has given up any leadership, whatever the engine believes.
    pub(crate) fn is_muted(&self) -> bool {
        self.is_muted.load(Relaxed)
    }
}
