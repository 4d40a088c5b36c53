//! How far a subscription has got, for `PROGRESS`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

#[derive(Default)]
pub(in crate::line) struct Sent {
    log_index: AtomicU64,
    /// An idle subscription is not woken by the entries of other topics, so its index does not rise.
    is_idle: AtomicBool,
}

impl Sent {
    /// Returns a log index up to which the subscription has queued all its records.
    pub(in crate::line) fn log_index(&self) -> u64 {
        if self.is_idle.load(SeqCst) {
            u64::MAX
        } else {
            self.log_index.load(SeqCst)
        }
    }

    pub(super) fn reach(&self, log_index: u64) {
        self.log_index.fetch_max(log_index, SeqCst);
    }

    pub(super) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, SeqCst);
    }
}
