//! The errors of opening a log.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    entry::Stamp,
    failure::Failure,
    format::{HeaderError, Mismatch, NEWEST_VERSION},
    gap::Gap,
    lost_tail::LostTail,
};

/// The reason why a log could not be opened. After [`Self::Io`], some files might have been changed. After any other
/// error, the files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file is damaged, and acknowledged entries or a vote may be lost.
    #[error("{} is damaged at byte {position}: expected {expected}, found {found}", file.display())]
    Damaged {
        file: PathBuf,
        position: u64,
        expected: String,
        found: String,
        /// The details needed to repair the damage from another copy of the log. `None` if the vote or the log's start is
        /// lost.
        damage: Option<Box<Damage>>,
    },
    /// The folder contained a log before, and the log is gone. Entries and votes that were acknowledged are lost.
    #[error("the log in {} is missing, but this node has stored one there before", dir.display())]
    Missing { dir: PathBuf },
    /// The files belong to another cluster or group.
    #[error("{} belongs to {found}, not to {expected}", file.display())]
    WrongStamp {
        file: PathBuf,
        expected: String,
        found: String,
    },
    /// A newer version of this program wrote the file.
    #[error("{} has format version {found}, but this program reads version {expected}; start the version that wrote it", file.display())]
    UnknownVersion {
        file: PathBuf,
        expected: u32,
        found: u32,
    },
    #[error("invalid log options: {what}")]
    Options { what: String },
    #[error("{op} {}: {source}", file.display())]
    Io {
        op: &'static str,
        file: PathBuf,
        source: io::Error,
    },
}

/// Describes the first damage that was found in the segment files of a closed log.
#[derive(Clone, Debug)]
pub struct Damage {
    /// The missing entries, to be filled in from another copy of the log. `None` if the files do not show which entries
    /// are missing.
    pub gap: Option<Gap>,
    /// `(term, index)` of an entry that is known to be committed.
    pub committed: Option<(u64, u64)>,
    /// The entries that [`Damage::cut`] deletes.
    pub lost: LostTail,
    /// Where the log would end after [`Damage::cut`], as `(base index, valid length)` of the last segment. `None` if no
    /// entry would remain.
    pub(crate) kept: Option<(u64, u64)>,
}

impl From<Failure> for OpenError {
    fn from(failure: Failure) -> Self {
        Self::Io {
            op: failure.op,
            file: failure.file,
            source: failure.source,
        }
    }
}

pub(crate) fn damaged(file: &Path, position: u64, mismatch: Mismatch) -> OpenError {
    OpenError::Damaged {
        file: file.to_owned(),
        position,
        expected: mismatch.expected,
        found: mismatch.found,
        damage: None,
    }
}

impl HeaderError {
    /// Returns `Ok` if the header is only damaged or incomplete, which is recoverable. Returns `Err` if it is intact,
    /// but has another version or belongs to another cluster or group.
    pub(crate) fn into_torn(self, file: &Path, expected: Stamp) -> Result<Mismatch, OpenError> {
        match self {
            Self::Torn(mismatch) => Ok(mismatch),
            Self::Version(found) => Err(OpenError::UnknownVersion {
                file: file.to_owned(),
                expected: NEWEST_VERSION,
                found,
            }),
            Self::Stamp(found) => Err(OpenError::WrongStamp {
                file: file.to_owned(),
                expected: expected.to_string(),
                found: found.to_string(),
            }),
        }
    }
}
