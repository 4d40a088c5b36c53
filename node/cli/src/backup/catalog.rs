//! The files of a continuous backup, and the moments that they can restore. The restorable moments can be derived from
//! the file names.
//!
//! ```text
//! head.json                                  the cluster, its writer, and the writer's progress
//! CLUSTER/base/LAST-TIME/000001 …            the parts of a base (a full backup)
//! CLUSTER/base/LAST-TIME/parts.json          written last: the checksums of the parts
//! CLUSTER/log/FIRST-LAST-TIME                a piece (a file of log entries)
//! ```
//! `FIRST` and `LAST` are log indexes. `TIME` is in microseconds since the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};
use wiber_protocol::ids::ClusterId;

use super::store::{PARTIAL_EXTENSION, Store};

pub(super) const HEAD: &str = "head.json";
const PARTS: &str = "parts.json";

/// A point that a backup can restore. At the time `time_us`, the cluster had committed the log up to `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub index: u64,
    pub time_us: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    pub cluster_id: ClusterId,
    /// The current writer. `None` after the writer has shut down cleanly.
    pub writer: Option<Writer>,
    /// A heartbeat counter, which rises as long as the writer runs.
    pub beat: u64,
    /// The backup's writer counts as stopped if its heartbeat counter `beat` does not change for this many seconds.
    /// Older writers do not set this field.
    pub silence_s: Option<u8>,
    #[serde(flatten)]
    pub extent: Extent,
}

/// The part of the log that the backup covers, according to its writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub newest: Option<Moment>,
    /// The backup keeps no files from before this log index. An older file exists only if its deletion failed.
    #[serde(default)]
    pub kept_from: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    pub host: String,
    pub pid: u32,
    /// The process namespace of the writer. `pid` identifies a process only within this namespace.
    pub namespace: String,
    pub token: u32,
}

/// The content of [`PARTS`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Parts {
    pub checksums: Vec<u32>,
    /// The total size of all parts. Older writers do not set this field.
    pub bytes: Option<u64>,
    /// The checksum of the last log entry.
    pub last_checksum: Option<u32>,
    /// True if the writer could not rule out a gap between the stored log files and this base backup. A gap arises, for
    /// example, if the cluster has already deleted those entries.
    pub follows_gap: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ListedPiece {
    pub first: u64,
    pub end: Moment,
    pub bytes: u64,
}

/// The moments from `first` to `last` can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub first: Moment,
    pub last: Moment,
}

#[derive(Clone, Debug)]
pub(super) struct Catalog {
    pub cluster_id: ClusterId,
    /// The complete base backups, with the key and the size of each of their files.
    pub bases: BTreeMap<Moment, BTreeMap<String, u64>>,
    pub pieces: BTreeSet<ListedPiece>,
    /// Unfinished files: those that were being written, and those of base backups that have no [`PARTS`] file.
    pub leftovers: Vec<String>,
    pub extent: Extent,
    /// While the backup's writer is running, the end time that it has recorded is at most this many seconds old.
    pub silence_s: Option<u8>,
}

impl Head {
    /// Reads the head file. Returns `None` if it is missing, and the inner error if it is damaged.
    pub(super) fn read(store: &Store) -> anyhow::Result<Option<serde_json::Result<Self>>> {
        Ok(store.get(HEAD)?.map(|bytes| serde_json::from_slice(&bytes)))
    }
}

fn parse_name_numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    let all: Option<Vec<_>> = name.split('-').map(|number| number.parse().ok()).collect();
    all?.try_into().ok()
}

fn moment(index: u64, time_us: u64) -> Moment {
    Moment {
        index,
        time_us: time_us.cast_signed(),
    }
}

impl Catalog {
    /// Reads the catalog. Returns `None` if the store has no backup.
    pub(super) fn read(store: &Store) -> anyhow::Result<Option<Self>> {
        // Read `head.json`, which says how far the backup reaches, before listing the files. The listing then includes
        // every file up to that point.
        let head = Head::read(store)?.and_then(Result::ok);
        let files = store.list()?;
        let cluster_of = |key: &str| key.split_once('/')?.0.parse::<ClusterId>().ok();
        let clusters: BTreeSet<_> = files
            .iter()
            .filter_map(|(key, _)| Some(cluster_of(key)?.0))
            .collect();
        let cluster_id = match (&head, clusters.first()) {
            (Some(head), _) => head.cluster_id,
            (None, None) => return Ok(None),
            (None, Some(id)) if clusters.len() == 1 => ClusterId(*id),
            (None, _) => {
                bail!("{store} has files of several clusters, and no {HEAD} says whose backup it is")
            }
        };
        let mut catalog = Self::from_files(cluster_id, &files);
        if let Some(head) = head {
            (catalog.extent, catalog.silence_s) = (head.extent, head.writer.and(head.silence_s));
        }
        Ok(Some(catalog))
    }

    /// Like [`Self::read`], but fails if the store has no backup.
    pub(super) fn read_existing(store: &Store) -> anyhow::Result<Self> {
        Self::read(store)?.with_context(|| format!("{store} has no backup of `wiber backup --follow`"))
    }

    pub(super) fn from_files(cluster_id: ClusterId, files: &[(String, u64)]) -> Self {
        let mut catalog = Self {
            cluster_id,
            bases: BTreeMap::new(),
            pieces: BTreeSet::new(),
            leftovers: Vec::new(),
            extent: Extent::default(),
            silence_s: None,
        };
        let (own, mut parts) = (cluster_id.to_string(), Vec::new());
        for (key, bytes) in files {
            match key.split('/').collect::<Vec<_>>()[..] {
                [first, ..]
                    if (first == own || first.starts_with(HEAD)) && key.ends_with(PARTIAL_EXTENSION) =>
                {
                    catalog.leftovers.push(key.clone());
                }
                [cluster, "log", name]
                    if cluster == own
                        && let Some([first, last, time_us]) = parse_name_numbers(name) =>
                {
                    let (end, bytes) = (moment(last, time_us), *bytes);
                    catalog.pieces.insert(ListedPiece { first, end, bytes });
                }
                [cluster, "base", name, file]
                    if cluster == own
                        && let Some([last, time_us]) = parse_name_numbers(name) =>
                {
                    parts.push((moment(last, time_us), key, *bytes));
                    catalog
                        .bases
                        .extend((file == PARTS).then_some((moment(last, time_us), BTreeMap::new())));
                }
                _ => {}
            }
        }
        for (base, key, bytes) in parts {
            match catalog.bases.get_mut(&base) {
                Some(files) => _ = files.insert(key.clone(), bytes),
                None => catalog.leftovers.push(key.clone()),
            }
        }
        catalog
    }

    /// Returns the key of one file of a base backup. `part` is the file's number, from 1. `None` stands for [`PARTS`],
    /// the list of these files.
    pub(super) fn base_key(cluster_id: ClusterId, base: Moment, part: Option<usize>) -> String {
        let file = part.map_or_else(|| PARTS.to_owned(), |number| format!("{number:06}"));
        format!("{cluster_id}/base/{:020}-{}/{file}", base.index, base.time_us)
    }

    pub(super) fn piece_key(cluster_id: ClusterId, ListedPiece { first, end, .. }: ListedPiece) -> String {
        format!("{cluster_id}/log/{first:020}-{:020}-{}", end.index, end.time_us)
    }

    pub(super) fn newest_base(&self) -> Option<Moment> {
        self.bases.keys().next_back().copied()
    }

    /// Removes a base backup from the catalog, and returns the keys of its files. The file [`PARTS`], which lists the
    /// others, comes first so that it is deleted first.
    pub(super) fn remove_base(&mut self, base: Moment) -> Vec<String> {
        self.bases
            .remove(&base)
            .unwrap_or_default()
            .into_keys()
            .rev()
            .collect()
    }

    pub(super) fn remove_piece(&mut self, key: &str) -> Option<ListedPiece> {
        let has_key = |piece: &ListedPiece| Self::piece_key(self.cluster_id, *piece) == key;
        self.pieces.extract_if(.., has_key).next()
    }

    /// Checks that all files of a base backup exist and are large enough, by comparing them with its [`PARTS`] file.
    /// Returns a description of the first problem.
    pub(super) fn find_base_fault(&self, store: &Store, base: Moment) -> anyhow::Result<Option<String>> {
        let (key, files) = (
            |part| Self::base_key(self.cluster_id, base, part),
            &self.bases[&base],
        );
        let list = store.get(&key(None))?.unwrap_or_default();
        let Ok(parts) = serde_json::from_slice::<Parts>(&list) else {
            return Ok(Some(format!("{store}/{} is missing or damaged", key(None))));
        };
        let mut bytes = 0;
        for key in (1..=parts.checksums.len()).map(Some).map(key) {
            let Some(size) = files.get(&key) else {
                return Ok(Some(format!("{store}/{key} is missing")));
            };
            bytes += size;
        }
        let expected = parts.bytes.filter(|expected| *expected > bytes);
        Ok(expected.map(|expected| {
            format!(
                "the parts of {store}/{} have {bytes} bytes instead of {expected}",
                key(None)
            )
        }))
    }

    /// Returns `(key, size)` for the files of the base backup `base` and the log files after it, sorted by key. Skips
    /// the first `skipped` files, and returns at most `count`.
    pub(super) fn needed_files(&self, base: Moment, skipped: usize, count: usize) -> Vec<(String, u64)> {
        let files = self.bases.get(&base).cloned().unwrap_or_default();
        let pieces = self
            .contiguous_pieces(base.index)
            .skip(skipped.saturating_sub(files.len()));
        let pieces = pieces.map(|piece| (Self::piece_key(self.cluster_id, piece), piece.bytes));
        files
            .into_iter()
            .skip(skipped)
            .chain(pieces)
            .take(count)
            .collect()
    }

    /// Returns the backup's end time if the time `us` is just after it, by at most `silence_s` seconds. Such a backup
    /// may still hold everything up to `us`, because an idle cluster's backup updates its end time only now and then.
    pub(super) fn idle_since(&self, us: i64) -> Option<i64> {
        let (end_us, silence_s) = (self.end()?.time_us, self.silence_s?);
        (1..=i64::from(silence_s) * 1_000_000)
            .contains(&us.saturating_sub(end_us))
            .then_some(end_us)
    }

    /// Returns the backup's log files that continue the log after `index`, up to the first gap.
    pub(super) fn contiguous_pieces(&self, mut index: u64) -> impl Iterator<Item = ListedPiece> {
        let pieces = self.pieces.iter().copied();
        let steps = pieces.map_while(move |piece| {
            let (is_reached, is_new) = (piece.first <= index + 1, piece.end.index > index);
            index = index.max(piece.end.index);
            is_reached.then_some(is_new.then_some(piece))
        });
        steps.flatten()
    }

    /// Returns the latest point in time that can be restored from the base backup `base` and the log files after it.
    pub(super) fn last_restorable_moment(&self, base: Moment) -> Moment {
        let last = self
            .contiguous_pieces(base.index)
            .last()
            .map_or(base, |piece| piece.end);
        // If `head.json` gives a later time for the same entry, the cluster was idle until then. The backup is valid up
        // to that later time.
        let newest = self.extent.newest.filter(|newest| newest.index == last.index);
        Moment {
            time_us: last
                .time_us
                .max(base.time_us)
                .max(newest.map_or(0, |newest| newest.time_us)),
            ..last
        }
    }

    pub(super) fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for &first in self.bases.keys() {
            let last = self.last_restorable_moment(first);
            match ranges.last_mut().filter(|range| range.last.index >= first.index) {
                Some(range) => range.last = range.last.max(last),
                None => ranges.push(Range { first, last }),
            }
        }
        ranges
    }

    /// Returns the newest point in time that the backup has ever reached.
    pub(super) fn end(&self) -> Option<Moment> {
        let pieces = self.pieces.iter().map(|piece| piece.end);
        pieces
            .chain(self.bases.keys().copied())
            .chain(self.extent.newest)
            .max()
    }

    /// Returns the base backups and the log files that are not needed to restore to any time from `since_us` on.
    pub(super) fn outdated_files(&self, since_us: i64) -> (Vec<Moment>, Vec<ListedPiece>) {
        let bases = || self.bases.keys().copied();
        let mut kept = bases().rfind(|base| base.time_us <= since_us).or(bases().next());
        // A base backup cannot restore to `since_us` if a log file between the two is missing. Then keep the first base
        // backup after the gap instead, if there is one.
        if let Some(end) = kept
            .map(|base| self.last_restorable_moment(base))
            .filter(|end| end.time_us < since_us)
        {
            kept = bases().find(|base| base.index > end.index).or(kept);
        }
        let Some(kept) = kept else {
            return Default::default();
        };
        let pieces = self
            .pieces
            .iter()
            .take_while(|piece| piece.end.index <= kept.index && piece.end.time_us <= since_us);
        (
            bases().take_while(|base| *base < kept).collect(),
            pieces.copied().collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a test catalog in which the time of each entry equals its index.
    fn catalog(bases: &[u64], pieces: &[(u64, u64)]) -> Catalog {
        let id = ClusterId(7);
        let bases = bases
            .iter()
            .map(|last| Catalog::base_key(id, moment(*last, *last), None));
        let pieces = pieces.iter().map(|&(first, last)| {
            let end = moment(last, last);
            Catalog::piece_key(id, ListedPiece { first, end, bytes: 1 })
        });
        let others = [
            Catalog::base_key(id, moment(99, 99), Some(1)),
            "notes/todo.txt".to_owned(),
        ];
        let files: Vec<_> = bases.chain(pieces).chain(others).map(|key| (key, 1)).collect();
        Catalog::from_files(id, &files)
    }

    #[test]
    fn the_files_of_older_writers_are_read_and_their_keys_stay() {
        let newest = serde_json::json!({"index": 4, "time_us": 5});
        let old =
            serde_json::json!({"cluster_id": ClusterId(7), "writer": null, "beat": 3, "newest": newest});
        let head: Head = serde_json::from_str(&old.to_string()).unwrap();
        assert_eq!((head.extent.newest, head.silence_s), (Some(moment(4, 5)), None));
        assert_eq!(serde_json::json!(head)["newest"], newest);
        let parts = r#"{"checksums":[1],"last_checksum":2,"follows_gap":false}"#;
        assert_eq!(serde_json::from_str::<Parts>(parts).unwrap().bytes, None);
    }

    #[test]
    fn a_range_goes_from_a_base_to_the_first_gap() {
        let catalog = catalog(&[10, 17, 40], &[(11, 15), (11, 16), (17, 20), (25, 30), (38, 45)]);
        let ranges: Vec<_> = catalog
            .ranges()
            .iter()
            .map(|of| (of.first.index, of.last.index))
            .collect();
        assert_eq!(ranges, [(10, 20), (40, 45)]);
        assert_eq!(
            catalog.leftovers,
            [Catalog::base_key(ClusterId(7), moment(99, 99), Some(1))]
        );
    }

    #[test]
    fn nothing_is_outdated_that_a_kept_moment_needs() {
        let catalog = catalog(&[10, 17, 40], &[(11, 15), (16, 20), (41, 45)]);
        let outdated = |since_us| {
            let (bases, pieces) = catalog.outdated_files(since_us);
            (bases.len(), pieces.len())
        };
        assert_eq!(
            [5, 16, 17, 20, 21, 1_000].map(outdated),
            [(0, 0), (0, 0), (1, 1), (1, 1), (2, 2), (2, 2)]
        );
    }
}
