//! Remembers message ids, so that a retried message is stored only once. `window.rs` has the dedup window of recent
//! ids. `forgotten.rs` summarizes the ids that have left the window. `long.rs` has the ids of streams with a longer
//! window.

mod forgotten;
mod long;
mod window;

use wiber_protocol::record::Record;

pub use self::{
    forgotten::ForgottenIds,
    window::{DedupWindow, RememberedId, WindowLimits},
};
pub(crate) use self::{
    long::{LongId, LongIds},
    window::{content_hash, without_trace},
};
use crate::{
    Invariant,
    invariant::CheckResult,
    journal::{Changes, Journaled},
    now::Now,
};

#[derive(Clone, Debug, Default)]
pub struct MessageIds {
    pub window: DedupWindow,
    pub(crate) long: LongIds,
    /// The number of ids added to the dedup window since the last index segment was sealed.
    added: usize,
}

impl MessageIds {
    pub(crate) fn new(window: DedupWindow, long: Journaled<LongId, u64>) -> Self {
        Self {
            window,
            long: LongIds::new(long),
            added: 0,
        }
    }

    /// Adds the id of `record`, which was stored at `offset`, to the dedup window. Does nothing unless the publisher
    /// chose the id.
    pub(crate) fn remember(&mut self, record: &Record, scope: u64, offset: u64, clock_ms: u64) {
        if record.client_id {
            self.window.remember(record, scope, offset, clock_ms);
            self.added += 1;
        }
    }

    /// Looks for an earlier message with the same id as `record`, stored within the last `window_ms`. Returns that
    /// message's offset.
    pub(crate) fn offset_of(
        &self,
        record: &Record,
        scope: u64,
        window_ms: u64,
        clock_ms: u64,
    ) -> Option<u64> {
        match self.window.find(record, scope) {
            Some(seen) if !seen.is_expired(window_ms, clock_ms) => Some(seen.offset),
            _ => self.long.find(record, scope, clock_ms.saturating_sub(window_ms)),
        }
    }

    /// Forgets some of the ids that are older than the longest window of all streams.
    pub(crate) fn expire_long_window_ids(&mut self, longest_window_ms: u64, now: Now) {
        let before_ms = now.clock_ms.saturating_sub(longest_window_ms);
        self.long.forget(now.format.expiries_per_entry(), before_ms);
    }

    /// Estimates the cost of saving the message ids that have changed since the last index segment was sealed. This is
    /// one of the costs that [`crate::State::is_segment_full`] adds up.
    pub(crate) fn sealing_cost(&self) -> usize {
        self.long.by_age.changed_count() / 2 + self.added / 8
    }

    /// Returns how the remembered message ids have changed since the last call, to be saved with the index segment that
    /// is being sealed.
    ///
    /// The first value lists the ids added to the normal deduplication window. The second has the changes for streams
    /// with a longer window.
    pub(crate) fn seal(&mut self) -> (Vec<RememberedId>, Changes<LongId, u64>) {
        let added = self.window.newest(std::mem::take(&mut self.added));
        (added.collect(), self.long.by_age.take_changes())
    }

    pub(crate) fn check(&self) -> CheckResult {
        Invariant::Window.require(self.window.is_consistent(), &[])?;
        Invariant::LongIds.require(self.long == LongIds::new(self.long.by_age.clone()), &[])
    }
}
