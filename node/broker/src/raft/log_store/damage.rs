//! Handles damage to the log.
//!
//! A read that finds a damaged entry can wait until the entry is repaired. If the end of the log is damaged, recovery
//! cuts it off. This module then remembers the highest id that a lost entry could have had.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use wiber_protocol::ids::LogId;
use wiber_state::mutant::{self, Mutant};
use wiber_storage::{FileDamage, LostTail, Patch, StoredEntry};

use super::{LogEntry, LogStore, await_flush, completion_channel, decode};
use crate::platform::runtime;

/// How long a read that has found damage waits for the repair, and how often it checks meanwhile.
const REPAIR_WAIT: Duration = Duration::from_secs(1);
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The highest log id that this node may have lost when recovery cut off the log's damaged end. `repair::lost_tail`
/// lowers this bound.
pub(crate) struct LostEntriesBound(Mutex<Option<LogId>>);

impl LostEntriesBound {
    pub(crate) fn from_lost_tail(lost: Option<LostTail>) -> Self {
        let lost = lost.filter(|_| !mutant::is_broken(Mutant::LostTailForgotten));
        Self(Mutex::new(lost.map(
            |LostTail {
                 last: (term, index), ..
             }| LogId { term, index },
        )))
    }

    /// Returns whether the bound is above `last`, the log's last entry. If so, the log might lack entries that this
    /// node has acknowledged.
    pub(crate) fn is_above(&self, last: Option<LogId>) -> bool {
        *self.0.lock() > last
    }

    pub(crate) fn lower_to(&self, last: Option<LogId>) {
        let mut bound = self.0.lock();
        *bound = last.min(*bound);
    }
}

impl LogStore {
    /// Returns an upper bound on the ids of the entries that were lost when recovery truncated the log.
    pub(crate) fn lost_entries_bound(&self) -> &LostEntriesBound {
        &self.shared.bound
    }

    /// Returns the index of the first entry that recovery cut from the log. Returns `None` once the log certainly
    /// contains every entry that this node had acknowledged.
    pub(crate) fn first_possibly_lost_index(&self) -> Option<u64> {
        self.shared
            .lost_from
            .filter(|_| self.lost_entries_bound().is_above(self.last()))
    }

    /// Clears the flag that says recovery lost entries from the log's damaged end, and waits until that is on disk. See
    /// [`Log::settle_lost_tail`].
    pub(crate) async fn settle_lost_tail(&self) -> io::Result<()> {
        let (done, wait) = completion_channel();
        self.log.settle_lost_tail(done);
        await_flush(wait).await
    }

    /// Writes `patch` to the log and waits for the flush. Returns whether it was written, see [`Log::patch`].
    pub(crate) async fn patch(&self, patch: Patch) -> io::Result<bool> {
        let ((done, wait), is_written) = (completion_channel(), Arc::<AtomicBool>::default());
        self.log.patch(patch, Arc::clone(&is_written), done);
        await_flush(wait)
            .await
            .map(|()| is_written.load(Ordering::SeqCst))
    }

    /// Checks and repairs the log's files other than its segments. See [`Log::scrub_small_files`].
    pub(crate) async fn scrub_small_files(&self, summary: Option<u64>) -> io::Result<Vec<FileDamage>> {
        let ((done, wait), found) = (completion_channel(), Arc::<Mutex<_>>::default());
        let (log, finding) = (self.log.clone(), found.clone());
        runtime::blocking(move || log.scrub_small_files(summary, finding, done)).await?;
        await_flush(wait)
            .await
            .map(|()| std::mem::take(&mut *found.lock()))
    }

    /// If `error` is a read error caused by damage, waits briefly for the log to be repaired. Returns true if the
    /// damage is repaired. The caller should then repeat the read.
    pub(crate) async fn await_repair(&self, error: &io::Error) -> bool {
        if !wiber_storage::is_damage(error) {
            return false;
        }
        let repaired = async {
            loop {
                tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
                if self.log.damage().is_none() {
                    return;
                }
            }
        };
        // Box this rare wait, so that its timers do not enlarge the future of every subscription.
        Box::pin(tokio::time::timeout(REPAIR_WAIT, repaired))
            .await
            .is_ok()
    }

    /// Like [`Self::read_stored`], but waits a moment for the repair of damaged entries.
    pub(crate) async fn read_awaiting_repair(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> io::Result<Vec<StoredEntry>> {
        loop {
            match self.read_stored(from, to, max_bytes).await {
                Err(error) if self.await_repair(&error).await => {}
                read => return read,
            }
        }
    }

    /// Reads and decodes entries. If they are damaged, returns `None` instead of an error, which would stop the engine.
    pub(super) async fn try_read(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> io::Result<Option<Vec<LogEntry>>> {
        match self.read_awaiting_repair(from, to, max_bytes).await {
            Err(error) if wiber_storage::is_damage(&error) => Ok(None),
            read => read?.into_iter().map(decode).collect::<io::Result<_>>().map(Some),
        }
    }
}
