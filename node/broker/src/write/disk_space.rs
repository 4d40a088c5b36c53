//! Spends the log's reserved space on entries that can free a full disk: changes that delete records, consuming a work
//! queue, and cleaning.
//!
//! A log has no gaps, so a full follower needs all earlier records before such an entry. It can afford them only if no
//! new ones follow. So a leader whose commits stall asks the followers for their space. If it has no majority with space,
//! it refuses new records and tells the followers, which then accept everything that it sends. A single full follower gets
//! the same permission when that lets it catch up.
//!
//! Consuming a message can take more space than the message frees, and space returns only in whole segments. So no fixed
//! reserve lasts for every work queue. Each node reserves extra space for every message that waits in one, and for the
//! largest step that cleaning may have to take ([`crate::upkeep::disk_space`]).

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use wiber_protocol::{ids::RaftId, rpc::DiskReport};
use wiber_storage::Log;

use crate::timings::Timings;

/// How often the leader checks whether commits stall, and asks the followers while they do or disks are full.
pub(crate) const PERIOD: Duration = Duration::from_millis(250);
/// The spare bytes of a disk that is not full.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// A use of the reserved space. Each purpose leaves space for the more urgent ones below it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// The deliveries and acknowledgements of a work queue.
    Consuming,
    Expiry,
    Copies,
    TopicChange,
    /// The entries of a leader that refuses new records, or that waits with a cut. The rest is for elections and cuts.
    Replication,
}

impl Purpose {
    /// Returns how many thirty-seconds of the log's fixed reserve the purpose leaves.
    fn kept_parts(self) -> u64 {
        match self {
            Self::Consuming => 16,
            Self::Expiry => 6,
            Self::Copies => 3,
            Self::TopicChange => 2,
            Self::Replication => 1,
        }
    }
}

/// The space for new log entries.
pub(crate) struct DiskSpace {
    pub(crate) log: Log,
    /// The index of the newest flushed entry.
    pub(crate) flushed: watch::Receiver<Option<u64>>,
    /// The space that the log reserves for consuming the work queues.
    pub(crate) extra_bytes: AtomicU64,
    /// The free space and the log's own, at the last measurement. Writing the log does not change the sum.
    pub(crate) usable_bytes: AtomicU64,
    /// While this node leads, the spare bytes that a majority has.
    pub(crate) of_majority: Mutex<u64>,
    /// While this node leads, the last answers of the other members.
    pub(crate) of_members: Mutex<Vec<(RaftId, DiskReport)>>,
    /// The first index and the size of the log's newest file when this node last tried to end it.
    pub(crate) sealed_at: Mutex<(u64, u64)>,
    /// The leader that lets this node spend its reserve, and until when this node relies on that.
    refusing_leader: Mutex<Option<(RaftId, Instant)>>,
}

impl DiskSpace {
    pub(crate) fn new(log: Log, flushed: watch::Receiver<Option<u64>>) -> Self {
        Self {
            log,
            flushed,
            extra_bytes: AtomicU64::new(0),
            usable_bytes: AtomicU64::new(UNLIMITED),
            of_majority: Mutex::new(UNLIMITED),
            of_members: Mutex::default(),
            sealed_at: Mutex::default(),
            refusing_leader: Mutex::new(None),
        }
    }

    /// Returns whether this leader must refuse new records.
    pub(crate) fn is_full(&self) -> bool {
        self.spare_bytes() < UNLIMITED
    }

    /// Returns how many bytes may still be appended for `purpose`.
    pub(crate) fn budget(&self, purpose: Purpose) -> u64 {
        let (spare_bytes, reserve_bytes) = (self.spare_bytes(), self.log.reserve_bytes());
        let further_bytes = match purpose {
            // Redeliveries must not use up the space for cleaning. If that is missing anyway, only consuming can help.
            Purpose::Consuming => Some(self.log.reserved().unspent_bytes)
                .filter(|bytes| spare_bytes >= bytes + reserve_bytes / 4)
                .unwrap_or(0),
            Purpose::Copies if self.budget(Purpose::Consuming) > 0 => self.extra_bytes.load(Relaxed),
            _ => 0,
        };
        spare_bytes.saturating_sub(reserve_bytes / 32 * purpose.kept_parts() + further_bytes)
    }

    /// Returns whether this follower replaces its log with a snapshot of `leader` although its disk is full. It then lacks
    /// its records for a while, which only a log of some size is worth.
    pub(crate) fn gives_up_log_for(&self, leader: RaftId) -> bool {
        self.is_refusing(leader) && self.log.file_bytes() >= self.smallest_step()
    }

    /// Returns the size below which the log is not divided further.
    pub(crate) fn smallest_step(&self) -> u64 {
        self.log.reserve_bytes() / 4
    }

    /// Returns how many bytes of any entries this follower accepts from `leader` on a full disk.
    pub(crate) fn budget_of(&self, leader: RaftId) -> u64 {
        if self.is_refusing(leader) {
            self.budget(Purpose::Replication)
        } else {
            0
        }
    }

    /// Returns whether `leader` accepts records for which this follower has no space.
    pub(crate) fn is_left_behind_by(&self, leader: RaftId) -> bool {
        !self.log.has_disk_space() && !self.is_refusing(leader)
    }

    fn is_refusing(&self, leader: RaftId) -> bool {
        let refusing = *self.refusing_leader.lock();
        refusing.is_some_and(|(id, until)| id == leader && Instant::now() < until)
    }

    /// Answers a leader's question for the disk space.
    pub(crate) fn answer(&self, leader: RaftId, spends_reserve: bool, timings: &Timings) -> DiskReport {
        let until = Instant::now() + 2 * (PERIOD + timings.comparison);
        *self.refusing_leader.lock() = spends_reserve.then_some((leader, until));
        self.report()
    }

    pub(crate) fn report(&self) -> DiskReport {
        let reserved = self.log.reserved();
        let measured = DiskReport {
            spare_bytes: self.own_spare_bytes(),
            log_bytes: self.log.file_bytes(),
            capacity_bytes: self
                .usable_bytes
                .load(Relaxed)
                .saturating_sub(reserved.wanted_bytes),
            copy_bytes: reserved.unspent_bytes,
            end_index: self.log.last().map_or(0, |(_, index)| index + 1),
        };
        within_quota(measured, self.log.reserve_bytes())
    }

    fn spare_bytes(&self) -> u64 {
        self.own_spare_bytes().min(*self.of_majority.lock())
    }

    fn own_spare_bytes(&self) -> u64 {
        if self.log.has_disk_space() {
            return UNLIMITED;
        }
        self.log.spare_bytes().saturating_sub(self.log.unflushed_bytes())
    }
}

/// Corrects the capacity of a disk that is full although its file system has room, which does not show a user's quota. Without
/// a quota, a full disk has at most the room that the reserve of a new file needs.
fn within_quota(mut report: DiskReport, reserve_bytes: u64) -> DiskReport {
    if report.is_full() && report.room_bytes() > 4 * reserve_bytes {
        report.capacity_bytes = report.log_bytes;
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_full_by_quota_has_no_room() {
        let capacity = |spare_bytes, capacity_bytes| {
            let measured = DiskReport {
                spare_bytes,
                log_bytes: 1_000,
                capacity_bytes,
                copy_bytes: 0,
                end_index: 0,
            };
            within_quota(measured, 16).capacity_bytes
        };
        assert_eq!(capacity(5, 9_000), 1_000);
        assert_eq!(capacity(UNLIMITED, 9_000), 9_000);
        assert_eq!(capacity(5, 1_010), 1_010);
        assert_eq!(capacity(5, 900), 900);
    }
}
