//! The public types of this crate: entries, options, recovery results, callbacks and statistics.

use std::{io, path::PathBuf, time::Duration};

use bytes::Bytes;

use crate::{entry::Stamp, lost_tail::LostTail};

/// The maximum size of a vote, in bytes. The log does not interpret the vote.
pub const MAX_VOTE_BYTES: usize = 64;

/// The settings with which a log is opened.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Maximum size of a segment file, in bytes, up to [`LogOptions::MAX_SEGMENT_BYTES`]. A larger entry gets a segment
    /// of its own.
    pub segment_bytes: u64,
    /// Maximum memory for the newest entries, in bytes. Entries that are not flushed yet stay in memory even beyond
    /// this limit.
    pub hot_tail_bytes: usize,
    /// The disk space that is reserved for writes to a full disk, in bytes. It should be at least the size of the
    /// largest entry. Otherwise, such a write can fail.
    pub reserve_bytes: u64,
    /// The number of zero bytes that a flush may write after the newest entry. Later entries overwrite the zeros, which
    /// is faster than extending the file.
    pub fill_bytes: u64,
    pub stamp: Stamp,
    /// Whether opening fails if the folder contains no log. Set this if the node had a log before, because a new, empty
    /// log would silently lack the node's vote.
    pub must_exist: bool,
    /// A function that extracts the term from a saved vote. No entry in the log has a higher term, so this term is an
    /// upper bound for a [`LostTail`].
    pub term_of_vote: fn(&[u8]) -> u64,
    /// Lets opening skip the checks of the entries below this index, which must all be committed. If set, each sealed
    /// (completed) segment gets a summary file, and only segments with a summary are skipped. Damage to an unchecked
    /// entry is found later, by a read or by [`crate::Log::scrub`].
    pub unchecked_below: Option<u64>,
}

impl LogOptions {
    /// Maximum value of `segment_bytes`. It ensures that every position inside a segment fits into 32 bits.
    pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;

    /// Returns the defaults: segments of 64 MiB, 32 MiB of memory for the newest entries, 16 MiB of reserved disk
    /// space, and 256 KiB of zeros written ahead. With these defaults, opening a folder without a log creates a log.
    pub fn new(stamp: Stamp) -> Self {
        Self {
            segment_bytes: 64 << 20,
            hot_tail_bytes: 32 << 20,
            reserve_bytes: 16 << 20,
            fill_bytes: 256 << 10,
            stamp,
            must_exist: false,
            term_of_vote: |_| u64::MAX,
            unchecked_below: None,
        }
    }
}

/// The contents of a log when it was opened. All of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    pub vote: Option<Bytes>,
    /// `(term, index)` of an entry that is known to be committed, at most `last`. Later entries may be committed, too.
    pub committed: Option<(u64, u64)>,
    /// `(term, index)` of the last purged entry, which is the one before the log's start.
    pub purged: Option<(u64, u64)>,
    /// `(term, index)` of the last entry. If the log is empty, this is the same as `purged`.
    pub last: Option<(u64, u64)>,
    /// The size of the incomplete write that was removed from the end of the log, in bytes.
    pub cut_bytes: u64,
    /// The entries that were removed from the log's end during this opening or an earlier one. They are reported on
    /// every opening until [`crate::Log::settle_lost_tail`] is called.
    pub lost: Option<LostTail>,
}

/// Called once when a command ends: with `Ok` if its data is on disk, or with `Err` if it failed. After an error, the
/// data may still be on disk.
///
/// The callback must be short and must not call the log: it usually runs on the log's writer thread, which would then
/// wait for itself.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A damaged or missing file that is not a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileDamage {
    /// The file was written again.
    Repaired(PathBuf),
    /// The disk is too full to write the file again.
    NoSpace(PathBuf),
}

/// The interface through which a log reports flushes, disk space changes and its failure. The methods are called on the
/// writer's thread.
pub trait Observer: Send + Sync {
    /// A flush ended. `bytes` is the number of bytes written since the previous flush, `elapsed` is the duration of the
    /// last write and the sync, and `last_index` is the newest durable index.
    ///
    /// Also called after the newest entries were deleted, because `last_index` may then be lower. In this case, `bytes`
    /// and `elapsed` are 0.
    fn flushed(&self, last_index: Option<u64>, bytes: u64, elapsed: Duration);
    /// The value of [`crate::Log::has_disk_space`] changed.
    fn disk_space_changed(&self, has_disk_space: bool);
    /// The log failed and accepts no more writes, see [`crate::Log::failed`]. Called once.
    fn failed(&self, error: &str);
}

pub struct NoObserver;

impl Observer for NoObserver {
    fn flushed(&self, _last_index: Option<u64>, _bytes: u64, _elapsed: Duration) {}
    fn disk_space_changed(&self, _has_disk_space: bool) {}
    fn failed(&self, _error: &str) {}
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    pub segments: usize,
    /// The size of all segment files, including headers.
    pub bytes: u64,
    /// The number of flushes since the log was opened.
    pub fsync_count: u64,
    /// The median duration of the last 1,024 flushes, in microseconds. The next two fields cover the same flushes.
    pub fsync_p50_us: u64,
    pub fsync_p99_us: u64,
    pub fsync_max_us: u64,
}
