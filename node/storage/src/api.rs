//! The public types of this crate: entries, options, recovery results, callbacks and statistics.

use std::{io, path::PathBuf, time::Duration};

use bytes::Bytes;

use crate::{entry::Stamp, lost_tail::LostTail};

/// The maximum size of a vote, in bytes. The log does not interpret the vote.
pub const MAX_VOTE_BYTES: usize = 64;

/// The options for opening a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Maximum size of a segment file, in bytes, up to [`LogOptions::MAX_SEGMENT_BYTES`]. A larger entry gets a segment
    /// of its own.
    pub segment_bytes: u64,
    /// Maximum memory for the newest entries, in bytes. Entries that are not flushed yet stay in memory even beyond
    /// this limit.
    pub hot_tail_bytes: usize,
    /// The disk space to reserve in advance, in bytes, so that the log can still be written when the disk is full. Make
    /// it at least as large as the largest entry, or writing that entry to a full disk can fail.
    pub reserve_bytes: u64,
    /// How many zero bytes a flush is allowed to write after the newest entry. Later entries overwrite the zeros, which
    /// is faster than extending the file.
    pub fill_bytes: u64,
    pub stamp: Stamp,
    /// Whether opening fails if the folder contains no log. Set this if the node had a log before, because a new, empty
    /// log would silently lack the node's vote.
    pub must_exist: bool,
    /// A function that extracts the term from a saved vote. When the log has lost entries and their terms are unknown,
    /// [`LostTail`] uses the vote's term as an upper bound. That is safe, because no entry has a higher term than the
    /// vote.
    pub term_of_vote: fn(&[u8]) -> u64,
    /// Speeds up opening: entries below this index are not checked. They must all be committed.
    ///
    /// If this is set, the log writes a summary file for each sealed (completed) segment. Opening skips a segment only
    /// if it has a summary. Damage to an unchecked entry is found later, by a read or by [`crate::Log::scrub`].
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
    /// The entries that recovery removed from the log's end. They are reported each time the log is opened, until
    /// [`crate::Log::settle_lost_tail`] is called.
    pub lost: Option<LostTail>,
}

/// A callback that is called once when a command ends: with `Ok` if the command's data is on disk, or with `Err` if the
/// command failed. `Err` does not guarantee that the data was not written.
///
/// The callback must be short and must not call the log. It usually runs on the log's writer thread, so a call that
/// waits for the writer would deadlock.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A damaged or missing file that is not a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileDamage {
    /// The file was written again.
    Repaired(PathBuf),
    /// The file could not be repaired, because the disk is full.
    NoSpace(PathBuf),
}

/// Receives a log's events: flushes, changes in disk space, and the log's failure. The methods are called on the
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
