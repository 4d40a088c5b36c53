//! Defines a table row, and converts it to and from the integers that a page stores.

use std::sync::Arc;

use wiber_protocol::stream_op::Life;

use super::{
    DeliveryTerms,
    keys::{KeyId, Keys},
};

/// A tracked record: a stored record that has a key, a time to live or [`DeliveryTerms`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    pub offset: u64,
    /// The index of the log entry that originally contained the record.
    pub log_index: u64,
    /// When the record was stored, by its topic's clock.
    pub clock_ms: u64,
    /// The time to live, or 0 if the record has none.
    pub ttl_ms: u64,
    /// The record's size as it counts for the topic's `max_bytes`, see
    /// [`wiber_protocol::record::Record::stored_bytes`].
    pub bytes: u32,
    pub key: Option<&'a Arc<str>>,
    pub ends_key: bool,
    pub life: Life,
    /// Whether the row is *light*. All light rows with the same key count as one towards the limit on the number of
    /// rows.
    ///
    /// These records have light rows:
    ///
    /// - Job results in `results.<queue>`.
    /// - Records without a time to live in a topic with `retention: done`.
    /// - From log format 3 on, a stream's messages that have a subject and no time to live.
    pub is_light: bool,
    pub terms: DeliveryTerms,
}

/// A row packed into integers for storage: `[offset, log_index, clock_ms, ttl_ms, bytes, kind, key]`. `kind` is
/// [`Row::kind`]. `key` is the key's id plus 1, or 0 for no key.
pub(super) type PackedRow = [u64; 7];

impl<'a> Row<'a> {
    pub fn key(&self) -> Option<&'a str> {
        self.key.map(|key| &**key)
    }

    /// Returns whether the record is a job's result in `results.<queue>`. Only results have both `is_light` and a time
    /// to live. Each result counts as one ended job.
    pub(super) fn is_result(&self) -> bool {
        self.is_light && self.ttl_ms > 0
    }

    pub(super) fn expiry(&self) -> Option<(u64, u64)> {
        (self.ttl_ms > 0).then(|| (self.clock_ms.saturating_add(self.ttl_ms), self.offset))
    }

    pub(super) fn unshared_key_bytes(&self) -> u64 {
        self.key
            .filter(|_| !self.is_light)
            .map_or(0, |key| key.len() as u64)
    }

    /// Returns `name` as an `Arc`. Shares the allocation of the row's key if the two are equal.
    pub(super) fn shared_name(&self, name: &str) -> Arc<str> {
        self.key
            .filter(|key| ***key == *name)
            .map_or_else(|| name.into(), Arc::clone)
    }

    pub(super) fn kind(&self) -> u64 {
        let flags = u8::from(self.is_light) << 3 | (self.life as u8) << 1 | u8::from(self.ends_key);
        self.terms.to_number() << 8 | u64::from(flags)
    }

    pub(super) fn packed_numbers(&self, key: Option<KeyId>) -> PackedRow {
        [
            self.offset,
            self.log_index,
            self.clock_ms,
            self.ttl_ms,
            self.bytes.into(),
            self.kind(),
            key_number(key),
        ]
    }

    #[expect(clippy::cast_possible_truncation, reason = "the size came from a u32")]
    pub(super) fn from_packed(numbers: PackedRow, keys: &'a Keys) -> Self {
        let [offset, log_index, clock_ms, ttl_ms, bytes, kind, _] = numbers;
        Self {
            offset,
            log_index,
            clock_ms,
            ttl_ms,
            bytes: bytes as u32,
            key: key_id(numbers).map(|id| keys.name(id)),
            ends_key: kind & 1 == 1,
            life: Life::ALL[(kind >> 1 & 3) as usize],
            is_light: kind >> 3 & 1 == 1,
            terms: DeliveryTerms::from_number(kind >> 8).unwrap_or_default(),
        }
    }
}

pub(super) fn key_number(key: Option<KeyId>) -> u64 {
    key.map_or(0, |id| u64::from(id) + 1)
}

pub(super) fn key_id([.., key]: PackedRow) -> Option<KeyId> {
    key.checked_sub(1)?.try_into().ok()
}
