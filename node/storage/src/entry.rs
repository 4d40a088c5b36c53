//! Defines a log entry, and the types that identify and compare logs: `Stamp` and `Mark`.

use bytes::Bytes;

/// The maximum size of an entry, in bytes.
pub const MAX_ENTRY_BYTES: usize = 32 << 20;

/// A log entry: opaque bytes at an index, with a term. Clones share `bytes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEntry {
    pub index: u64,
    pub term: u64,
    /// The data, at most [`MAX_ENTRY_BYTES`].
    pub bytes: Bytes,
}

/// Identifies the log's cluster and Raft group. The stamp is stored when the log is created, and opening the log with a
/// different stamp fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub cluster: u128,
    pub group: u32,
}

impl std::fmt::Display for Stamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "cluster {:032x} group {}", self.cluster, self.group)
    }
}

/// A position in a log, with a hash over the entries up to it.
///
/// If two logs have the same `from` and the same `hash` at an index, they have the same entries from `from` up to this
/// index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub index: u64,
    pub term: u64,
    /// The index of the first entry that `hash` covers. It is 0 unless the log was emptied, for example to install a
    /// snapshot.
    pub from: u64,
    pub hash: u64,
    /// The checksum of the entry at `index`. `None` if that entry has been purged from the log.
    pub entry_crc: Option<u32>,
}
