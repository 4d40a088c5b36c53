//! Detects corruption in the backup files that are needed to restore the latest state.
//!
//! A busy cluster writes files faster than `scrubber.rs` can check them, so the most suspicious file is checked next. A
//! file is suspicious if it seems to have been overwritten: its modification time has changed, or is unusually long
//! after the time in the file's name. Every second check takes a file at random instead, because a file can be needed
//! for years, and new files would otherwise always come first.
//!
//! While a file cannot be read, the reported age of the backup rises, until a new base backup makes the file
//! unnecessary. The file is not deleted, because it could still be intact.

use std::{cmp::Reverse, collections::BTreeMap, time::Instant};

use bytes::Bytes;
use wiber_protocol::ids::ClusterId;

use super::{
    catalog::{Base, Catalog, ListedPiece},
    claim::Changed,
    store::Store,
};

/// How urgently a file must be checked. The file with the highest urgency is read next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Read(Reverse<Instant>),
    /// The file has not been checked yet. `late_us` is its modification time minus the time in its name.
    Unread {
        late_us: i64,
    },
    /// The file's modification time in the listing has changed.
    Rewritten,
}

/// The backup files to check: one base backup, and the pieces of the log that follow it.
#[derive(Default)]
pub(super) struct Scrub {
    pub base: Base,
    /// `(modification time, urgency of a check)` for each backup file, by its key in the store. Each new base clears
    /// this map, and a piece leaves it when it is merged or expires.
    files: BTreeMap<String, (i64, Urgency)>,
    is_random_turn: bool,
    pub found: Option<Changed>,
}

impl Scrub {
    pub(super) fn record_listed_file(&mut self, base: Base, key: &str, written_us: i64) {
        if std::mem::replace(&mut self.base, base) != base {
            self.files.clear();
        }
        let urgency = match self.files.get(key) {
            Some((known_us, _)) if *known_us == written_us => return,
            Some(_) => Urgency::Rewritten,
            None => {
                let piece_us = key.rsplit('-').next().and_then(|time| time.parse().ok());
                let late_us = written_us.saturating_sub(piece_us.unwrap_or(base.time_us));
                Urgency::Unread { late_us }
            }
        };
        self.files.insert(key.to_owned(), (written_us, urgency));
    }

    pub(super) fn forget(&mut self, key: &str) {
        self.files.remove(key);
    }

    pub(super) fn take_next(&mut self, only_rewritten: bool) -> Option<String> {
        let (suspicious, (_, urgency)) = self.files.iter().max_by_key(|(_, (_, urgency))| *urgency)?;
        let key = match urgency {
            Urgency::Rewritten => suspicious,
            _ if only_rewritten => return None,
            _ if self.is_random_turn => self.files.keys().nth(rand::random_range(0..self.files.len()))?,
            _ => suspicious,
        };
        let key = key.clone();
        self.is_random_turn = !self.is_random_turn;
        let (_, urgency) = self.files.get_mut(&key)?;
        *urgency = Urgency::Read(Reverse(Instant::now()));
        Some(key)
    }
}

/// Checks only the checksum, because a piece may be intact even if this version cannot decode it.
pub(super) fn is_whole_piece(file: &[u8]) -> bool {
    file.split_last_chunk()
        .is_some_and(|(content, checksum)| crc32c::crc32c(content) == u32::from_le_bytes(*checksum))
}

/// Returns whether a file is damaged, which means that two downloads in a row fail `is_whole`. One bad download is not
/// enough proof, because the caller deletes a damaged file. A missing file does not count as damaged.
pub(super) fn is_damaged(
    store: &Store,
    key: &str,
    mut is_whole: impl FnMut(Bytes) -> bool,
) -> anyhow::Result<bool> {
    for _ in 0..2 {
        if store.get(key)?.is_none_or(&mut is_whole) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Checks a piece. Returns its key in the store if it is damaged.
pub(super) fn damaged_piece(
    store: &Store,
    cluster_id: ClusterId,
    piece: ListedPiece,
) -> anyhow::Result<Option<String>> {
    let key = Catalog::piece_key(cluster_id, piece);
    Ok(is_damaged(store, &key, |file| is_whole_piece(&file))?.then_some(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_file_is_read_again_while_new_files_keep_coming() {
        let mut scrub = Scrub::default();
        scrub.record_listed_file(Base::default(), "old", 0);
        assert_eq!(scrub.take_next(false).as_deref(), Some("old"));
        let is_read_again = (0..1_000).any(|number| {
            let new = format!("new {number}");
            scrub.record_listed_file(Base::default(), &new, 0);
            let read = scrub.take_next(false);
            scrub.forget(&new);
            read.as_deref() == Some("old")
        });
        assert!(is_read_again);
    }
}
