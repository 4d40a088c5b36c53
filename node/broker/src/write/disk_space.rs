//! Lets a cluster recover from a full disk. The log reserves some disk space, and this module spends it only on entries
//! that can free space: deletions, consuming a work queue, and log cleaning.
//!
//! A log has no gaps. So before a follower with a full disk can receive an entry that frees space, it must store all
//! earlier entries. Its reserve is enough for those only if the leader stops accepting new records. So when commits
//! stall, the leader asks the followers for their free space. If no majority has space, the leader refuses new records,
//! and allows the followers to store its outstanding entries in their reserves. A single follower with a full disk gets
//! the same permission if that lets it catch up.
//!
//! No reserve of a fixed size is enough for every work queue: consuming a message can take more space than it frees,
//! and space is freed only in whole log segments. So each node reserves extra space for every message that waits in a
//! work queue, and for the largest step that cleaning might need ([`crate::upkeep::disk_space`]).
//!
//! Workers can also write without limit, by failing jobs, extending deadlines or reconnecting. These writes must not
//! use the space that is reserved for cleaning. When one of them is refused, the queues count as *starved*. Cleaning
//! then runs even if it expects to free little space. It deletes the entries of such writes, which hold no live data.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use wiber_protocol::{ids::RaftId, rpc::DiskReport};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::Log;

use crate::timings::Timings;

/// How often the leader checks whether commits have stalled. While they are stalled or disks are full, it also asks the
/// followers for their disk space this often.
pub(crate) const PERIOD: Duration = Duration::from_millis(250);
/// The sentinel that is reported as the number of spare bytes when a disk is not full.
pub(crate) const UNLIMITED: u64 = u64::MAX;
/// The log's approximate overhead per record, in addition to [`wiber_protocol::record::Record::size_bytes`].
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 48;
/// How long queues count as *starved* of disk space after a worker's write was refused. Workers retry within this time,
/// so the queues stay starved as long as the retries are refused.
const STARVED_TIME: Duration = Duration::from_secs(10);
/// How long a disk still counts as "recently full" once it has space again. While workers drain the queues, a disk
/// alternates between full and not full. This makes that whole period count as recently full.
const RECOVERY_TIME: Duration = Duration::from_mins(10);

/// Why a write needs the reserved disk space. The variants are ordered from least to most urgent. A write must leave
/// space for all more urgent purposes. [`super::purpose`] determines the purpose of each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WritePurpose {
    /// Storing a job's large result. This is the least urgent write, because a job can end without its result. It must
    /// leave enough space to end all other jobs.
    LargeResult,
    /// Messages that a job needs to make progress: messages published together with an acknowledgement, dead letters,
    /// and delayed messages that have become due.
    Storing,
    /// Queue operations that bring no job closer to its end, such as a nack or a retry.
    Retrying,
    /// Deleting the messages of conversations and rooms. This must leave space for removing and blocking their authors.
    Erasing,
    /// The writes that are needed to deliver the jobs of a queue and to end them, and to remove or restrict a user.
    Consuming,
    Expiry,
    Copies,
    TopicChange,
    /// Entries that a follower receives from a leader that has allowed it to use the reserved disk space. The follower
    /// must still leave space for elections, and for deleting the start of the log.
    Replication,
}

impl WritePurpose {
    /// Returns how much of the log's fixed reserve this purpose must leave unused, in units of 1/32.
    fn protected_reserve_share(self) -> u64 {
        match self {
            Self::LargeResult | Self::Storing => 16,
            Self::Retrying => 12,
            Self::Erasing => 10,
            Self::Consuming if mutant::is_broken(Mutant::NoRoomToConsume) => 16,
            Self::Consuming => 8,
            Self::Expiry => 6,
            Self::Copies => 3,
            Self::TopicChange => 2,
            Self::Replication => 1,
        }
    }
}

/// Tracks how much disk space is left for new log entries, on this node and on the other members.
pub(crate) struct DiskSpace {
    pub(crate) log: Log,
    /// The index of the newest flushed entry.
    pub(crate) flushed: watch::Receiver<Option<u64>>,
    /// The disk space that the log reserves so that workers can still finish queued jobs on a full disk.
    pub(crate) extra_bytes: AtomicU64,
    /// The reserved disk space for the next snapshot, in bytes. Deleting the start of the log requires a snapshot, even
    /// on a full disk. The index also reserves space for a snapshot, but only enough for one such deletion.
    pub(crate) promised_bytes: AtomicU64,
    /// The extra disk space that future snapshots will need, beyond `promised_bytes`. Log cleaning can borrow this
    /// space for its copies, because it then deletes the old log files and so gives the space back.
    pub(crate) growth_bytes: AtomicU64,
    /// The disk's free space plus the log's size, at the last measurement. Writing to the log does not change this sum.
    pub(crate) usable_bytes: AtomicU64,
    /// The spare disk space of a majority: more than half of the nodes each have at least this many bytes. Only
    /// meaningful while this node leads.
    of_majority: Mutex<u64>,
    /// The latest disk report of each other member. Only meaningful while this node leads.
    pub(crate) of_members: Mutex<Vec<(RaftId, DiskReport)>>,
    /// `(first index, size)` of the newest log file at the time of this node's last attempt to start a new file.
    pub(crate) sealed_at: Mutex<(u64, u64)>,
    /// The leader that has allowed this node to write into its reserved disk space, and when the permission expires.
    refusing_leader: Mutex<Option<(RaftId, Instant)>>,
    /// The running total of the bytes passed to `spend`.
    spent_bytes: AtomicU64,
    /// When a worker's write was last refused because the reserve had no room.
    starved_at: Mutex<Option<Instant>>,
    /// When this node or one of its followers last had a full disk.
    full_at: Mutex<Option<Instant>>,
    /// True if the disk is too full both for a worker's write and for one step of log cleaning, which would free space.
    pub(crate) cannot_clean: AtomicBool,
}

impl DiskSpace {
    pub(crate) fn new(log: Log, flushed: watch::Receiver<Option<u64>>) -> Self {
        Self {
            log,
            flushed,
            extra_bytes: AtomicU64::new(0),
            promised_bytes: AtomicU64::new(0),
            growth_bytes: AtomicU64::new(0),
            usable_bytes: AtomicU64::new(UNLIMITED),
            of_majority: Mutex::new(UNLIMITED),
            of_members: Mutex::default(),
            sealed_at: Mutex::default(),
            refusing_leader: Mutex::new(None),
            spent_bytes: AtomicU64::new(0),
            starved_at: Mutex::new(None),
            full_at: Mutex::new(None),
            cannot_clean: AtomicBool::new(false),
        }
    }

    /// Returns whether this leader must refuse new records.
    pub(crate) fn is_full(&self) -> bool {
        self.spare_bytes(WritePurpose::Replication) < UNLIMITED
    }

    /// Returns how many more bytes the log accepts for `purpose`. This is the spare space minus the space that is kept
    /// for more urgent purposes.
    pub(crate) fn budget(&self, purpose: WritePurpose) -> u64 {
        let (spare_bytes, reserve_bytes) = (self.spare_bytes(purpose), self.log.reserve_bytes());
        let (reserved, extra_bytes) = (self.log.reserved(), self.extra_bytes.load(Relaxed));
        // Keep enough space for one whole step of cleaning. Copying only part of a log file frees no disk space, so the
        // space for the rest of the copying must be available from the start.
        let step_bytes = reserved.step_bytes + self.growth_bytes.load(Relaxed);
        let lacks_step =
            spare_bytes < reserved.unspent_bytes + reserve_bytes / 8 || self.cannot_clean.load(Relaxed);
        let further_bytes = match purpose {
            WritePurpose::LargeResult => step_bytes + extra_bytes,
            // If a step of log cleaning no longer fits anyway, keep no space for it. Finishing jobs or deleting messages
            // is then the only way to make progress.
            WritePurpose::Erasing | WritePurpose::Consuming if lacks_step => 0,
            WritePurpose::Storing
            | WritePurpose::Retrying
            | WritePurpose::Erasing
            | WritePurpose::Consuming => step_bytes,
            WritePurpose::Copies if self.budget(WritePurpose::Consuming) > 0 && !self.is_starved() => {
                extra_bytes
            }
            WritePurpose::Expiry
            | WritePurpose::Copies
            | WritePurpose::TopicChange
            | WritePurpose::Replication => 0,
        };
        spare_bytes.saturating_sub(reserve_bytes / 32 * purpose.protected_reserve_share() + further_bytes)
    }

    /// Returns whether the disk has room to write `bytes` for this `purpose`. If a write for a queue's jobs does not
    /// fit, remembers the refusal for `is_starved`.
    pub(crate) fn admits(&self, purpose: WritePurpose, bytes: u64) -> bool {
        let fits = bytes <= self.budget(purpose);
        if !fits && purpose <= WritePurpose::Consuming {
            self.note_starved();
        }
        fits
    }

    pub(crate) fn note_starved(&self) {
        *self.starved_at.lock() = Some(Instant::now());
    }

    /// Returns whether the disk is so full that workers cannot make progress: a worker's write was recently refused
    /// because even the reserved disk space had no room.
    pub(crate) fn is_starved(&self) -> bool {
        let starved_at = *self.starved_at.lock();
        starved_at.is_some_and(|at| at.elapsed() < STARVED_TIME) && self.is_full()
    }

    /// Subtracts `bytes`, which this leader is appending, from the majority's spare space (`of_majority`). This keeps
    /// that estimate current between the members' periodic reports.
    pub(crate) fn spend(&self, bytes: u64) {
        let mut of_majority = self.of_majority.lock();
        self.spent_bytes.fetch_add(bytes, Relaxed);
        if *of_majority < UNLIMITED {
            *of_majority = of_majority.saturating_sub(bytes);
        }
    }

    pub(crate) fn spent_bytes(&self) -> u64 {
        self.spent_bytes.load(Relaxed)
    }

    /// Stores how much disk space a majority of the nodes has left: the reported `spare_bytes`, minus what this leader
    /// has written since it asked for the reports. `spent_before` is the value of [`Self::spent_bytes`] when it asked.
    pub(crate) fn set_majority_spare_bytes(&self, spare_bytes: u64, spent_before: u64) {
        let mut of_majority = self.of_majority.lock();
        *of_majority = match spare_bytes {
            UNLIMITED => UNLIMITED,
            _ => spare_bytes.saturating_sub(self.spent_bytes() - spent_before),
        };
    }

    /// Sets `full_at` to now. Call it when this node or one of its followers has a full disk.
    pub(crate) fn note_full(&self) {
        *self.full_at.lock() = Some(Instant::now());
    }

    pub(crate) fn was_full_recently(&self) -> bool {
        self.full_at.lock().is_some_and(|at| at.elapsed() < RECOVERY_TIME)
    }

    /// Returns whether this follower agrees to use its reserved disk space to replace its log with a snapshot from
    /// `leader`.
    ///
    /// That frees space, but leaves the follower without its records for a while. So the follower refuses if its log is
    /// too small to be worth it.
    pub(crate) fn accepts_snapshot_replacing_log(&self, leader: RaftId) -> bool {
        !self.is_left_behind_by(leader) && self.log.file_bytes() >= self.min_cleaning_step_bytes()
    }

    /// Returns the minimum size of one step of log cleaning, in bytes. Cleaning closes the newest log file early only
    /// if the file has reached this size.
    pub(crate) fn min_cleaning_step_bytes(&self) -> u64 {
        self.log.reserve_bytes() / 4
    }

    /// Returns the minimum number of bytes that cleaning must free to be worthwhile on a full disk.
    pub(crate) fn min_cleaning_gain_bytes(&self) -> u64 {
        self.min_cleaning_step_bytes() / 4
    }

    /// Returns the largest log size that fits on this node and on a majority of the members.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        let own = self.report().capacity_bytes;
        let others = self.of_members.lock();
        let mut all: Vec<_> = others.iter().map(|(_, report)| report.capacity_bytes).collect();
        all.push(own);
        all.sort_unstable();
        own.min(all[(all.len() - 1) / 2])
    }

    /// Returns whether the leader could currently refuse records for lack of disk space. If so, do not mix kinds of
    /// writes (`WritePurpose`) in one submission, because the leader accepts or refuses it as a whole.
    pub(crate) fn may_refuse(&self) -> bool {
        let refusing = *self.refusing_leader.lock();
        self.is_full() || refusing.is_some_and(|(_, until)| Instant::now() < until)
    }

    /// Returns how many bytes of entries, of any kind, this follower accepts from `leader` while its disk is full.
    /// Returns 0 unless `leader` has permitted it to spend the reserve.
    pub(crate) fn replication_budget_bytes(&self, leader: RaftId) -> u64 {
        if self.has_reserve_permission_from(leader) {
            self.budget(WritePurpose::Replication)
        } else {
            0
        }
    }

    /// Returns whether this follower's disk is full while `leader` still accepts new records, so that the follower
    /// falls behind.
    pub(crate) fn is_left_behind_by(&self, leader: RaftId) -> bool {
        !self.log.has_disk_space() && !self.has_reserve_permission_from(leader)
    }

    fn has_reserve_permission_from(&self, leader: RaftId) -> bool {
        let refusing = *self.refusing_leader.lock();
        refusing.is_some_and(|(id, until)| id == leader && Instant::now() < until)
    }

    /// Answers the leader's poll with this node's disk report. If `spends_reserve` is set, also records that `leader`
    /// permits this node to use its reserve for a short time.
    pub(crate) fn answer_disk_poll(
        &self,
        leader: RaftId,
        spends_reserve: bool,
        timings: &Timings,
    ) -> DiskReport {
        let until = Instant::now() + 2 * (PERIOD + timings.comparison);
        *self.refusing_leader.lock() = spends_reserve.then_some((leader, until));
        self.report()
    }

    pub(crate) fn report(&self) -> DiskReport {
        let reserved = self.log.reserved();
        let measured = DiskReport {
            spare_bytes: self.own_spare_bytes(WritePurpose::Copies),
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

    fn spare_bytes(&self, purpose: WritePurpose) -> u64 {
        self.own_spare_bytes(purpose).min(*self.of_majority.lock())
    }

    /// Returns how many bytes this node's disk has left for `purpose`. Only topic changes (such as deletions) and
    /// replication are allowed to use the space set aside for the next snapshot (`promised_bytes`).
    fn own_spare_bytes(&self, purpose: WritePurpose) -> u64 {
        if self.log.has_disk_space() {
            return UNLIMITED;
        }
        let all = self.log.spare_bytes().saturating_sub(self.log.unflushed_bytes());
        if purpose > WritePurpose::Copies {
            return all;
        }
        let for_deletions = self.log.reserve_bytes() / 32 * WritePurpose::Copies.protected_reserve_share();
        all.saturating_sub(self.promised_bytes.load(Relaxed))
            .max(all.min(for_deletions))
    }
}

/// Lowers the reported capacity to the log's size if a disk quota seems to be used up.
///
/// The file system ignores quotas when it reports free space. So a quota is assumed if the disk is full although plenty
/// of space is reported.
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
