//! Keeps older programs from opening a log that has entries of a newer format.

use wiber_protocol::{
    entry::{Entry, EntryKind},
    upkeep::{NEWEST_LOG_FORMAT, Upkeep},
};
use wiber_storage::{Log, NEWEST_VERSION};

const _: () = assert!(
    NEWEST_VERSION == NEWEST_LOG_FORMAT,
    "set `NEWEST_VERSION` in node/storage/src/format.rs to the newest log format"
);

/// Raises the version of the log's files if `entry` needs a newer format. If that fails, the append of the entry fails with
/// the same error.
pub fn raise_version_for(log: &Log, entry: &Entry) {
    if entry.kind == EntryKind::Upkeep {
        let format = Upkeep::log_format(&entry.payload());
        if format > log.version() {
            log.raise_version(format, Box::new(drop));
        }
    }
}
