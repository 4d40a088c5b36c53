//! The state of the disk, as seen by the hung-disk detector (`cluster/hung_disk.rs`). The rest of the node reads it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

/// How long the disk has stalled, and whether the node has silenced its Raft engine because of the stall.
pub(crate) struct DiskState {
    /// How long the log has been waiting for a flush, in milliseconds.
    pub(crate) stalled_ms: AtomicU64,
    /// Whether the engine's messages are held back. Shared with [`crate::raft::Network`].
    pub(crate) is_muted: Arc<AtomicBool>,
    /// The last term in which this node's Raft engine wrongly kept the role of leader. That happens on a full disk: the
    /// engine cannot step down, although a new leader is already committing entries.
    pub(crate) replaced_term: AtomicU64,
}

impl DiskState {
    pub(crate) fn new(is_muted: Arc<AtomicBool>) -> Self {
        Self {
            stalled_ms: AtomicU64::new(0),
            is_muted,
            replaced_term: AtomicU64::new(0),
        }
    }

    pub(crate) fn stalled_ms(&self) -> u64 {
        self.stalled_ms.load(Relaxed)
    }

    /// Returns whether the Raft engine's messages are held back. The node then does not act as the leader, even if the
    /// engine still has that role.
    pub(crate) fn is_muted(&self) -> bool {
        self.is_muted.load(Relaxed)
    }
}
