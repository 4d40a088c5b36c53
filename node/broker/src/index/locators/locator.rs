//! One locator: the sorted rows of a range of log entries, and the searches in them.

use std::{collections::BTreeMap, ops::Range, path::PathBuf, sync::Arc};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    ids::LogId,
    pattern::Pattern,
    put, wire,
};
use wiber_state::{LiveWeight, PlacedRecords};

use super::{
    row::{Key, MAX_ROW_OFFSETS, Row, TopicKey, is_chat_key},
    sorted::{Cursor, SortedFile, SortedWriter, Store},
    withdrawn::WithdrawnRuns,
};
use crate::index::Damage;

/// A locator of another version is rebuilt from the log.
const VERSION: u64 = 3;

/// Describes the log entries of a locator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    pub first_index: u64,
    pub last_index: u64,
    /// The position of the last entry in its file, and the hash of the log up to that entry. They tell a locator of
    /// this log from one of another.
    pub last_position: u64,
    pub log_hash: u64,
    /// The last applied entry when the rows were made. They lack the topics that were deleted for good by then.
    pub applied: LogId,
    /// The size of the entries.
    pub log_bytes: u64,
    /// Whether any of the entries is a chunk.
    pub has_copies: bool,
}

wire! { Compact:
    struct Coverage { first_index, last_index, last_position, log_hash, applied, log_bytes, has_copies }
}

impl Coverage {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put!(&mut out, VERSION, *self);
        out.freeze()
    }
}

/// What was live in a locator's entries at some time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Surveyed {
    /// The values of [`wiber_state::Topics::deleted_weight`] and [`wiber_state::UpkeepState::copied_bytes`] before the
    /// survey.
    pub deleted_weight: u64,
    pub copied_bytes: u64,
    /// By the first log index of the index segment.
    pub by_segment: BTreeMap<u64, LiveWeight>,
}

pub(crate) struct Locator {
    pub coverage: Coverage,
    /// `None` while the locator is only in memory.
    pub path: Option<PathBuf>,
    pub(super) file: Arc<SortedFile>,
    /// The result of the leader's last survey of this locator.
    pub surveyed: Mutex<Option<Surveyed>>,
    pub(super) withdrawn: WithdrawnRuns,
}

/// The rows of one topic within a step of [`AllRows`].
pub(crate) struct TopicRows {
    pub name: String,
    pub created_index: u64,
    pub placed: Vec<PlacedRecords>,
}

/// Reads all rows of a locator in steps, without the chat rows.
pub(crate) struct AllRows(Cursor);

fn row_at(cursor: &Cursor) -> Result<Row, DecodeError> {
    Row::decode(&Key::decode(cursor.key())?, cursor.value().clone())
}

/// Returns whether `key` sorts before the first row of `topic` that has at least this `address`.
fn is_before_address(key: &[u8], topic: &[u8], address: u64) -> bool {
    if key.starts_with(topic) {
        Key::decode(key).is_ok_and(|key| key.address < address)
    } else {
        key < topic
    }
}

impl Locator {
    #[cfg(test)]
    pub(crate) fn empty(coverage: &Coverage) -> Self {
        Self::in_memory(coverage, [], |_| {})
    }

    /// Builds a locator in memory. `topics` must be sorted, and so must each topic's rows.
    pub(super) fn in_memory(
        coverage: &Coverage,
        topics: impl IntoIterator<Item = (TopicKey, Vec<Row>)>,
        add_chat_rows: impl FnOnce(&mut SortedWriter),
    ) -> Self {
        let mut writer = SortedWriter::default();
        let mut key = Vec::new();
        let mut value = BytesMut::new();
        for (topic, rows) in topics {
            for row in rows {
                row.encode(&topic, &mut key, &mut value);
                writer.add(&key, &value);
            }
        }
        add_chat_rows(&mut writer);
        Self::open(Store::Memory(writer.finish(&coverage.encode())), None)
            .expect("the bytes were just encoded")
    }

    pub(super) fn open(store: Store, path: Option<PathBuf>) -> Result<Self, Damage> {
        let file = SortedFile::open(store)?;
        let mut label = Reader::new(file.label.clone());
        match label.varint("version")? {
            VERSION => Ok(Self {
                coverage: label.get("entries")?,
                path,
                file: file.into(),
                surveyed: Mutex::default(),
                withdrawn: WithdrawnRuns::default(),
            }),
            other => Err(DecodeError::unknown("version", other).into()),
        }
    }

    pub(crate) fn entries(&self) -> Range<u64> {
        self.coverage.first_index..self.coverage.last_index + 1
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.file.size_bytes
    }

    /// Returns the number of parts in which the scrubber checks the file.
    pub(crate) fn part_count(&self) -> usize {
        self.file.section_count() + 1
    }

    pub(super) fn cursor(&self) -> Cursor {
        Cursor::new(self.file.clone())
    }

    pub(crate) fn all_rows(&self) -> AllRows {
        AllRows(self.cursor())
    }

    /// Returns the first rows of `topic` that overlap `offsets`. There are about `limit` at most.
    pub(super) fn rows(
        &self,
        topic: &TopicKey,
        offsets: &Range<u64>,
        limit: usize,
    ) -> Result<Vec<Row>, Damage> {
        let first_key = topic.at_offset(offsets.start);
        let mut cursor = self.cursor();
        let mut has_row = cursor.seek(|key| *key < *first_key)?;
        let mut rows = Vec::new();
        // A record's original and its copies are in rows that overlap, and need not be neighbours.
        let overlap = if self.coverage.has_copies {
            MAX_ROW_OFFSETS
        } else {
            0
        };
        while has_row && cursor.key().starts_with(&topic.0) {
            let row = row_at(&cursor)?;
            let last_offset = row.placed.offsets.end - 1;
            let wanted_end = if rows.len() < limit {
                offsets.end
            } else {
                offsets.start + 1
            };
            if row.placed.offsets.start < wanted_end {
                rows.push(row);
            }
            if last_offset + 1 >= wanted_end.saturating_add(overlap) {
                break;
            }
            has_row = cursor.advance()?;
        }
        Ok(rows)
    }

    /// Returns the first row of `topic` whose last record was first written at or after the entry `address`.
    pub(super) fn row_since(&self, topic: &TopicKey, address: u64) -> Result<Option<Row>, Damage> {
        let mut cursor = self.cursor();
        let is_found = cursor.seek(|key| is_before_address(key, &topic.0, address))?
            && cursor.key().starts_with(&topic.0);
        Ok(is_found.then(|| row_at(&cursor)).transpose()?)
    }

    /// Returns an address from `from` on before which no topic that matches `pattern` has a row, or `u64::MAX`. Each
    /// visited topic takes one from `budget`. When that is used up, the result is `from`.
    pub(super) fn next_address(
        &self,
        pattern: &Pattern,
        from: u64,
        budget: &mut usize,
    ) -> Result<u64, Damage> {
        let prefix = pattern.prefix().as_bytes();
        let mut cursor = self.cursor();
        let mut has_row = cursor.seek(|key| key < prefix)?;
        let mut next = u64::MAX;
        while has_row && cursor.key().starts_with(prefix) && !is_chat_key(cursor.key()) {
            let Some(left) = budget.checked_sub(1) else {
                return Ok(from);
            };
            *budget = left;
            let key = Key::decode(cursor.key())?;
            let topic = key.topic.to_vec();
            if pattern.includes(&String::from_utf8_lossy(key.name))
                && cursor.seek(|key| is_before_address(key, &topic, from))?
                && cursor.key().starts_with(&topic)
            {
                next = next.min(Key::decode(cursor.key())?.address);
            }
            has_row = cursor.seek(|key| *key < *topic || key.starts_with(&topic))?;
        }
        Ok(next)
    }
}

impl AllRows {
    /// Reads up to `count` rows. Returns none at the end.
    pub(crate) fn next(&mut self, count: usize) -> Result<Vec<TopicRows>, Damage> {
        let mut topics: Vec<TopicRows> = Vec::new();
        for _ in 0..count {
            if !self.0.advance()? || is_chat_key(self.0.key()) {
                break;
            }
            let key = Key::decode(self.0.key())?;
            let placed = Row::decode(&key, self.0.value().clone())?.placed;
            match topics.last_mut() {
                Some(last) if (last.name.as_bytes(), last.created_index) == (key.name, key.created_index) => {
                    last.placed.push(placed);
                }
                _ => topics.push(TopicRows {
                    name: String::from_utf8_lossy(key.name).into_owned(),
                    created_index: key.created_index,
                    placed: vec![placed],
                }),
            }
        }
        Ok(topics)
    }
}
