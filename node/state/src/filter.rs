//! What a read asks of one topic, and what it finds there.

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
    /// Of each key, the newest record below the end of the query.
    Table {
        tombstones: bool,
    },
}

/// Stored records with consecutive offsets.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub offsets: Range<u64>,
    /// The address of a tracked record. The topic forgets it when the record is replaced.
    pub address: Option<u64>,
}

impl From<Row<'_>> for Stored {
    fn from(row: Row<'_>) -> Self {
        Self {
            offsets: row.offset..row.offset + 1,
            address: Some(row.log_index),
        }
    }
}
