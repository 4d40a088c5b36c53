//! The files of a continuous backup, and the moments that they can restore. The restorable moments can be derived from
//! the file names.
//!
//! ```text
//! head.json                                  the cluster, its writer, and the writer's progress
//! CLUSTER/base/LAST-TIME/000001 …            the parts of a full base
//! CLUSTER/base/LAST-TIME/parts.json          written last: the checksums of the parts
//! CLUSTER/base/LAST-TIME-FIRST/…             the same for a thin base
//! CLUSTER/log/FIRST-LAST-TIME                a piece (a file of log entries)
//! ```
//! `FIRST` and `LAST` are log indexes. `TIME` is in microseconds since the Unix epoch.
//!
//! The parts of a *full* base add up to a backup file: the snapshot at the cluster's last cut, and all later entries.
//! The parts of a *thin* base end after the snapshot, and its entries are in pieces. So bases share the log.

#[cfg(test)]
pub(super) mod samples;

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

/// The name of a base. A base restores the moment at which it was taken, and pieces continue it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Base {
    pub index: u64,
    pub time_us: i64,
    /// For a thin base, the first entry after its snapshot. `None` for a full base.
    pub pieces_from: Option<u64>,
}

impl Base {
    pub(super) fn moment(self) -> Moment {
        Moment {
            index: self.index,
            time_us: self.time_us,
        }
    }

    /// Returns the first entry that a restore takes from a piece.
    pub(super) fn first_needed(self) -> u64 {
        self.pieces_from.unwrap_or(self.index + 1)
    }

    /// Returns whether `piece` can be in the chain of this base. A thin base uses no piece that begins before its cut,
    /// because such a piece can hold erased records and must expire.
    pub(super) fn may_use(self, piece: ListedPiece) -> bool {
        match self.pieces_from {
            Some(first) => piece.first >= first,
            None => piece.end.index > self.index,
        }
    }

    fn parse(name: &str) -> Option<Self> {
        let (index, time_us, pieces_from) = match parse_name_numbers(name)?[..] {
            [index, time_us] => (index, time_us, None),
            [index, time_us, first] => (index, time_us, Some(first)),
            _ => return None,
        };
        Some(Self {
            index,
            time_us: time_us.cast_signed(),
            pieces_from,
        })
    }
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
    /// The backup keeps no base from before this log index. An older base exists only if its deletion failed.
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
    /// The checksum of the last log entry. A thin base has none.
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

impl ListedPiece {
    /// Returns a value that sorts before all pieces that begin with the entry `first`.
    pub(super) fn lowest(first: u64) -> Self {
        Self {
            first,
            end: Moment::default(),
            bytes: 0,
        }
    }

    fn parse(name: &str, bytes: u64) -> Option<Self> {
        let [first, index, time_us] = parse_name_numbers(name)?[..] else {
            return None;
        };
        let time_us = time_us.cast_signed();
        let end = Moment { index, time_us };
        Some(Self { first, end, bytes })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Catalog {
    pub cluster_id: ClusterId,
    /// The complete base backups, with the key and the size of each of their files.
    pub bases: BTreeMap<Base, BTreeMap<String, u64>>,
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

fn parse_name_numbers(name: &str) -> Option<Vec<u64>> {
    name.split('-').map(|number| number.parse().ok()).collect()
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
                [cluster, "log", name] if cluster == own => {
                    catalog.pieces.extend(ListedPiece::parse(name, *bytes));
                }
                [cluster, "base", name, file]
                    if cluster == own
                        && let Some(base) = Base::parse(name) =>
                {
                    parts.push((base, key, *bytes));
                    catalog
                        .bases
                        .extend((file == PARTS).then_some((base, BTreeMap::new())));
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
    pub(super) fn base_key(cluster_id: ClusterId, base: Base, part: Option<usize>) -> String {
        let file = part.map_or_else(|| PARTS.to_owned(), |number| format!("{number:06}"));
        let first = base.pieces_from.map_or_default(|first| format!("-{first}"));
        format!(
            "{cluster_id}/base/{:020}-{}{first}/{file}",
            base.index, base.time_us
        )
    }

    pub(super) fn piece_key(cluster_id: ClusterId, ListedPiece { first, end, .. }: ListedPiece) -> String {
        format!("{cluster_id}/log/{first:020}-{:020}-{}", end.index, end.time_us)
    }

    pub(super) fn newest_base(&self) -> Option<Base> {
        self.bases.keys().next_back().copied()
    }

    /// Removes a base backup from the catalog, and returns the keys of its files. The file [`PARTS`], which lists the
    /// others, comes first so that it is deleted first.
    pub(super) fn remove_base(&mut self, base: Base) -> Vec<String> {
        self.bases
            .remove(&base)
            .unwrap_or_default()
            .into_keys()
            .rev()
            .collect()
    }

    /// Returns the piece that ends with the highest index.
    pub(super) fn newest_piece(&self) -> Option<ListedPiece> {
        self.pieces.iter().copied().max_by_key(|piece| piece.end)
    }

    /// Returns the time of a piece that ends with the entry `index`.
    pub(super) fn time_of(&self, index: u64) -> Option<i64> {
        let piece = self.pieces.iter().rfind(|piece| piece.end.index == index)?;
        Some(piece.end.time_us)
    }

    pub(super) fn find_piece(&self, key: &str) -> Option<ListedPiece> {
        let (_, name) = key.split_once("/log/")?;
        let named = ListedPiece::parse(name, 0)?;
        let found = *self.pieces.range(named..).next()?;
        (found.first == named.first && found.end == named.end).then_some(found)
    }

    pub(super) fn has_piece(&self, key: &str) -> bool {
        self.find_piece(key).is_some()
    }

    pub(super) fn remove_piece(&mut self, key: &str) -> Option<ListedPiece> {
        self.pieces.take(&self.find_piece(key)?)
    }

    /// Checks that all files of a base backup exist and are large enough, by comparing them with its [`PARTS`] file.
    /// Returns a description of the first problem.
    pub(super) fn find_base_fault(&self, store: &Store, base: Base) -> anyhow::Result<Option<String>> {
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

    /// Returns the backup's end time if the time `us` is just after it, by at most `silence_s` seconds. Such a backup
    /// may still hold everything up to `us`, because an idle cluster's backup updates its end time only now and then.
    pub(super) fn idle_since(&self, us: i64) -> Option<i64> {
        let (end_us, silence_s) = (self.end()?.time_us, self.silence_s?);
        (1..=i64::from(silence_s) * 1_000_000)
            .contains(&us.saturating_sub(end_us))
            .then_some(end_us)
    }

    /// Returns the newest point in time that the backup has ever reached.
    pub(super) fn end(&self) -> Option<Moment> {
        let pieces = self.pieces.iter().map(|piece| piece.end);
        pieces
            .chain(self.bases.keys().map(|base| base.moment()))
            .chain(self.extent.newest)
            .max()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        samples::{full, moment},
        *,
    };

    #[test]
    fn the_files_of_older_writers_are_read_and_their_keys_stay() {
        let newest = serde_json::json!({"index": 4, "time_us": 4});
        let old =
            serde_json::json!({"cluster_id": ClusterId(7), "writer": null, "beat": 3, "newest": newest});
        let head: Head = serde_json::from_str(&old.to_string()).unwrap();
        assert_eq!((head.extent.newest, head.silence_s), (Some(moment(4)), None));
        assert_eq!(serde_json::json!(head)["newest"], newest);
        let parts = r#"{"checksums":[1],"last_checksum":2,"follows_gap":false}"#;
        assert_eq!(serde_json::from_str::<Parts>(parts).unwrap().bytes, None);
    }

    #[test]
    fn a_base_without_its_list_is_a_leftover_and_foreign_files_are_ignored() {
        let part = Catalog::base_key(ClusterId(7), full(99), Some(1));
        let files = [(part.clone(), 1), ("notes/todo.txt".to_owned(), 1)];
        let catalog = Catalog::from_files(ClusterId(7), &files);
        assert!(catalog.bases.is_empty());
        assert_eq!(catalog.leftovers, [part]);
    }
}
