//! The types for reading one topic: a filter that selects records, and the ranges of offsets that were found.

use std::ops::Range;

use crate::Row;

/// Which stored records a read returns.
#[derive(Clone, Copy, Debug)]
pub enum Filter<'a> {
    All,
    /// The records with these offsets, which are sorted.
    Offsets(&'a [u64]),
    /// All records of a key.
    Key(&'a str),
    /// The newest record of a key, unless that is a tombstone.
    Value(&'a str),
    /// The newest record of each key, among the offsets below the query's `end`.
    Table {
        tombstones: bool,
    },
}

/// Stored records with consecutive offsets.
#[derive(Clone, Debug)]
pub(super) struct StoredRange {
    pub offsets: Range<u64>,
    /// The index of the log entry that first stored the record. `None` if the topic does not track the record
    /// individually, in a row of its table.
    ///
    /// This is a copy, because a newer record can replace the row before the read happens.
    pub address: Option<u64>,
}

impl From<Row<'_>> for StoredRange {
    fn from(row: Row<'_>) -> Self {
        Self {
            offsets: row.offset..row.offset + 1,
            address: Some(row.log_index),
        }
    }
}
