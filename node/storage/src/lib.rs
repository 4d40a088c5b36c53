//! The durable segmented log of a node. It stores opaque entries at consecutive indexes, a vote, and the index at which
//! the log starts. This crate knows nothing of Raft, uses no async code, and does not interpret entries.
//!
//! Writing: [`Log::append`] adds entries to the hot tail, which is in memory, and to the writer's queue. The entries
//! can be read at once. The [`Writer`] takes everything in the queue and writes it to the end of the newest segment:
//! each entry becomes a frame, which is a header followed by the entry's bytes. Then the writer syncs once and calls
//! the callbacks.
//!
//! Reading: [`Log::read`] takes the newest entries from the hot tail, and older ones from their segment. A sparse index
//! in memory contains the positions of some frames. The reader starts at the nearest of them before the wanted entry.
//!
//! Opening: recovery finds out what the files contain without changing them. If a crash interrupted the last writes,
//! the log has a torn tail: incomplete frames at its end. Repair removes them and reports a [`LostTail`]. If flushed
//! data is damaged, the log refuses to open and describes the [`Damage`]. Entries from another copy can fill a [`Gap`],
//! also while the log is open.
//!
//! # On disk
//!
//! All integers are little-endian; `crc32c` is the Castagnoli checksum. A folder holds one log: the files `vote`,
//! `start` and `committed`, and segments named by their first index in 20 digits, `00000000000000000000.seg`. The
//! `vote` file is created last, so if it exists, all other files do. A sealed segment may have a summary, `<index>.sum` (`summary.rs`).
//!
//! A segment is a header, followed by frames without gaps up to the end of the file. The header is durable before the
//! first frame is written. All earlier entries are durable before a new segment is created.
//!
//! ```text
//! segment header, 128 bytes
//!   0  magic          8 bytes "WIBERSEG"
//!   8  version u32    that of `start` when the segment was created
//!  12  group u32      with cluster: the stamp
//!  16  cluster u128
//!  32  base_index u64 the first index, as in the file name
//!  40  base_term u64  term of the entry before base_index, 0 if there is none
//!  48  prefix_hash u64 hash of the log up to the entry before base_index
//!  56  chain_from u64 the index at which the prefix hash starts: 0, or the first index after the log was emptied
//!  64  flushed_end u64 entries below this index were durable when the segment was created
//!  72  zeros, reserved
//! 124  crc32c u32     of bytes 0..124
//!
//! frame, a multiple of 8 bytes
//!   0  magic u32      "WFRM"
//!   4  entry_len u32  at most 32 MiB
//!   8  index u64
//!  16  term u64
//!  24  flushed_end u64 entries below this index were durable when the frame was written
//!  32  prefix_hash u64 hash of the log up to and including this entry: mixes the previous hash, index, term and entry_crc
//!  40  entry_crc u32  crc32c of the entry
//!  44  header_crc u32 crc32c of: cluster, group, base_index, the frame's position u64, bytes 0..44
//!  48  the entry's bytes, then zeros to a multiple of 8
//!
//! slot, 128 bytes at 0 and at 4096 of `vote`, `start` and `committed` (8192 bytes each)
//!   0  magic u32      "WSLT"
//!   4  version u32    1; in `start`, more after `Log::raise_version`
//!   8  sequence u64   the valid slot with the higher number is current; odd numbers are written at 4096.
//!                     After the sync, `vote` and `start` copy the slot to the other place
//!  16  cluster u128
//!  32  group u32
//!  36  kind u32       1 vote, 2 start, 3 committed
//!  40  len u32        of the payload, at most 64
//!  44  zeros, reserved
//!  48  payload        vote: opaque, empty for none
//!                     start: first_index u64, purged u64 (0 or 1), purged_term u64, log_end u64;
//!                            after these 32 bytes and not counted in len, the lost tail: 1 u64, from u64, term u64,
//!                            index u64, or zeros
//!                     committed: term u64, index u64, durable_end u64; empty for none
//! 124  crc32c u32     of bytes 0..124
//! ```
//!
//! The checksum of a frame's header also covers the frame's position. So if an entry contains a copy of a frame, the
//! copy is never taken for a real frame.

mod api;
mod appender;
mod damage;
mod demand;
mod disk;
mod entry;
mod error;
mod failure;
mod format;
#[cfg(unix)]
mod free_descriptor;
mod gap;
mod hot_tail;
mod log;
mod lost_tail;
mod open_files;
mod reader;
#[cfg(unix)]
mod real_disk;
mod recovery;
mod repair;
mod reserve;
mod scan;
mod segment;
mod shared;
mod state;
mod stats;
mod summary;
mod tail;
mod terms;
mod truncation;
mod vote;
mod writer;
mod writer_thread;

// Lets this crate refer to itself as `wiber_storage`. The unit tests include the source file of the in-memory disk as a
// module, and that file imports from this name.
//
// A normal dependency on the in-memory disk would not work. It would implement the `Disk` trait of the regular build,
// which the compiler treats as different from the `Disk` trait of the test build.
#[cfg(test)]
extern crate self as wiber_storage;
#[cfg(test)]
#[allow(dead_code, unreachable_pub, reason = "the unit tests use only a part")]
#[path = "../../lab/disk/src/lib.rs"]
mod memory_disk;

pub use crate::{
    api::{Done, FileDamage, LogOptions, LogStats, MAX_VOTE_BYTES, NoObserver, Observer, Recovered},
    damage::read_closed,
    disk::{BLOCK_BYTES, Disk, DiskFile, DiskSize},
    entry::{MAX_ENTRY_BYTES, Mark, Stamp, StoredEntry},
    error::{Damage, OpenError},
    gap::{Gap, Patch},
    log::{FramePosition, Log, ReserveLoan, Reserved, ScrubProgress, is_damage},
    lost_tail::LostTail,
    shared::{Command, QUEUE_BYTES, QUEUE_COMMANDS, UNFLUSHED_BYTES},
    writer::Writer,
};
pub use crate::{free_descriptor::lacks_descriptors, real_disk::RealDisk};
#[cfg(unix)]
pub use format::NEWEST_VERSION;
