//! Spends the log's reserved space on entries that can free a full disk: changes that delete records, consuming a work
//! queue, and cleaning.
//!
//! A log has no gaps, so a full follower needs all earlier records before such an entry. It can afford them only if no
//! new ones follow. So a leader whose commits stall asks the followers for their space. If it has no majority with space,
//! it refuses new records and tells the followers, which then accept everything that it sends.
//!
//! Consuming a message can take more space than the message frees, and space returns only in whole segments. So no fixed
//! reserve lasts for every work queue. Each node reserves extra space for every message that waits in one.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::{ids::RaftId, rpc::Response};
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
    Copies,
    Expiry,
    TopicChange,
    /// The entries of a leader that refuses new records. The rest is for elections and cuts.
    Replication,
}

impl Purpose {
    /// Returns how many sixteenths of the log's reserve the purpose leaves.
    fn kept_sixteenths(self) -> u64 {
        match self {
            Self::Consuming => 8,
            Self::Copies => 4,
            Self::Expiry => 3,
            Self::TopicChange => 2,
            Self::Replication => 1,
        }
    }
}

/// The space for new log entries.
pub(crate) struct DiskSpace {
    pub(crate) log: Log,
    /// The space that the log reserves for consuming the work queues.
    pub(crate) extra_bytes: AtomicU64,
    /// While this node leads, the spare bytes that a majority has.
    pub(crate) of_majority: Mutex<u64>,
    /// The leader that refuses new records, and until when this node relies on that.
    refusing_leader: Mutex<Option<(RaftId, Instant)>>,
}

impl DiskSpace {
    pub(crate) fn new(log: Log) -> Self {
        Self {
            log,
            extra_bytes: AtomicU64::new(0),
            of_majority: Mutex::new(UNLIMITED),
            refusing_leader: Mutex::new(None),
        }
    }

    /// Returns whether this leader must refuse new records.
    pub(crate) fn is_full(&self) -> bool {
        self.spare_bytes() < UNLIMITED
    }

    /// Returns how many bytes may still be appended for `purpose`.
    pub(crate) fn budget(&self, purpose: Purpose) -> u64 {
        let mut kept_bytes = self.log.reserve_bytes() / 16 * purpose.kept_sixteenths();
        if matches!(purpose, Purpose::Copies) {
            kept_bytes += self.extra_bytes.load(Relaxed);
        }
        self.spare_bytes().saturating_sub(kept_bytes)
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

    /// Answers [`Request::DiskSpace`].
    pub(crate) fn answer(&self, leader: RaftId, refuses_records: bool, timings: &Timings) -> Response {
        let until = Instant::now() + 2 * (PERIOD + timings.comparison);
        *self.refusing_leader.lock() = refuses_records.then_some((leader, until));
        Response::DiskSpace {
            spare_bytes: self.own_spare_bytes(),
        }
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
