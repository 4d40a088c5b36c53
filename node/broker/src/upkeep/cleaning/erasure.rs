//! Starts and cancels an *erasure*, which removes deleted records from the disks. Log cleaning first copies the records
//! that are still needed, and then deletes the old part of the log.
//!
//! The copies use disk space that is reserved for cleaning, so an erasure cannot fill a disk.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use wiber_protocol::upkeep::Upkeep;

use super::{commit, copy::CHUNK_BYTES};
use crate::{
    platform::runtime,
    replica::{Replica, leader::Leader},
    timings::COMMIT_TIMEOUT,
    upgrade::SwitchError,
    upkeep::disk_space::members,
};

/// How long an erasure waits for the deletion of the edits and reactions whose messages are gone. Its client then asks again.
const ORPHANS_WAIT: Duration = Duration::from_secs(2);

/// The reason why an erasure could not be started or cancelled.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    #[error("{}", SwitchError::NotLeading)]
    NotLeading,
    #[error("nothing was done, because the disk of {0} is full; delete records or free space, and try again")]
    DiskFull(String),
    #[error("a large deletion is still in progress; try again")]
    Deleting,
}

impl Replica {
    fn leading_term(&self) -> Result<u64, EraseError> {
        match self.leader() {
            Leader::Own { term } if self.log_format.has_applied_own_term(term) => Ok(term),
            _ => Err(EraseError::NotLeading),
        }
    }

    /// Fails if this node does not lead, or if a member reports a full disk.
    pub(crate) async fn check_room_to_erase(&self) -> Result<(), EraseError> {
        self.leading_term()?;
        let full = members::members_with_full_disks(self).await;
        if full.is_empty() {
            Ok(())
        } else {
            Err(EraseError::DiskFull(full.join(" and ")))
        }
    }

    /// Starts erasing all deleted records from the disks. The erasure is complete when [`Self::erased_before`] has reached
    /// the returned index on every member.
    pub async fn erase(&self) -> Result<u64, EraseError> {
        let term = self.leading_term()?;
        let has_no_orphans = self.await_orphans_deleted(Instant::now() + ORPHANS_WAIT).await;
        if !has_no_orphans || self.state.read().next_work_ms() == Some(0) {
            return Err(EraseError::Deleting);
        }
        let attempt = async {
            let _turn = self.cleaner.copy_turn.acquire().await;
            commit(self, term, Upkeep::Erase.into()).await.ok()?;
            self.state.read().upkeep.erase_index
        };
        let index = timeout(COMMIT_TIMEOUT, attempt).await;
        index.ok().flatten().ok_or(EraseError::NotLeading)
    }

    /// Cancels the running erasure. The erasure stops after its current round of copying. Returns whether one
    /// was running.
    pub async fn cancel_erasure(&self) -> Result<bool, EraseError> {
        let term = self.leading_term()?;
        if self.running_erasure_end().is_none() {
            return Ok(false);
        }
        match timeout(COMMIT_TIMEOUT, commit(self, term, Upkeep::CancelErase.into())).await {
            Ok(Ok(())) => Ok(true),
            _ => Err(EraseError::NotLeading),
        }
    }

    /// Returns the log index up to which the running erasure deletes the log, or `None` if no erasure runs.
    pub(super) fn running_erasure_end(&self) -> Option<u64> {
        self.state.read().upkeep.unfinished_erase_index()
    }

    /// Returns the log index up to which the running erasure deletes the log. If no erasure runs, returns the index up
    /// to which the log was last deleted, or 0 if it never was.
    pub(crate) fn erasure_end_index(&self) -> u64 {
        let cut = || Some(self.state.read().upkeep.cut?.index);
        self.running_erasure_end().or_else(cut).unwrap_or(0)
    }

    /// Estimates how many bytes the running erasure has yet to read. It reads the chunks of earlier cleaning twice: to copy
    /// them, and with the other entries.
    pub fn bytes_left_to_erase(&self) -> u64 {
        let last = self.erasure_end_index();
        let (uncleaned, chunk_count) = {
            let chunks = &self.state.read().upkeep.chunks;
            (chunks.uncleaned, chunks.count_up_to(last))
        };
        let log = self.log.log();
        let entry_bytes = log
            .bytes_before(last + 1)
            .saturating_sub(log.bytes_before(uncleaned));
        entry_bytes + chunk_count as u64 * CHUNK_BYTES as u64
    }

    /// Returns the index of the oldest entry whose data could still be in this node's files. All earlier entries are
    /// erased.
    pub(crate) async fn erased_before(&self) -> std::io::Result<u64> {
        let log = self.log.log().clone();
        // Check only the log files. Old index data is always deleted before the matching log data, so the index files
        // need no check.
        let purged = log.purged().map_or(0, |(_, index)| index);
        Ok(purged.min(runtime::blocking(move || log.first_index_in_files()).await??))
    }
}
