//! Remembers the message ids of streams whose duplicate window is longer than the cluster's. These ids are stored
//! separately, so that the ids of other topics cannot evict them.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_option, put_varint},
    record::Record,
};

use super::window::{Key, dedup_key};
use crate::{
    Invariant,
    journal::{Changes, Journaled},
    mutant::{self, Mutant},
};

/// Maximum number of message ids that are kept for all streams with a long duplicate window together. Beyond this
/// limit, the oldest id is forgotten.
const MAX_IDS: usize = 2_000_000;

/// `(time when a message was stored, hash of its id)`. The time is on the replicated clock.
pub(crate) type LongId = (u64, Key);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LongIds {
    /// Maps `(time of storing, hash of the id)` to the message's offset, oldest first.
    pub by_age: Journaled<LongId, u64>,
    stored_ms: BTreeMap<Key, u64>,
}

impl LongIds {
    pub(crate) fn new(by_age: Journaled<LongId, u64>) -> Self {
        Self {
            stored_ms: by_age.keys().map(|&(ms, key)| (key, ms)).collect(),
            by_age,
        }
    }

    /// Looks for an earlier message with the same id as `record`, stored at `since_ms` or later. Returns its offset.
    pub(super) fn find(&self, record: &Record, scope: u64, since_ms: u64) -> Option<u64> {
        let key = (!self.by_age.is_empty()).then(|| dedup_key(record, scope))?;
        let stored_ms = self.stored_ms.get(&key).filter(|ms| **ms >= since_ms)?;
        self.by_age.get(&(*stored_ms, key)).copied()
    }

    pub(crate) fn remember(&mut self, record: &Record, scope: u64, offset: u64, clock_ms: u64) {
        let key = dedup_key(record, scope);
        if let Some(earlier_ms) = self.stored_ms.insert(key, clock_ms) {
            self.by_age.remove(&(earlier_ms, key));
        }
        self.by_age.insert((clock_ms, key), offset);
        self.forget(self.by_age.len().saturating_sub(MAX_IDS), u64::MAX);
    }

    /// Forgets up to `most` ids that were stored before `before_ms`.
    pub(super) fn forget(&mut self, most: usize, before_ms: u64) {
        let oldest = self
            .by_age
            .keys()
            .take(most)
            .take_while(|(ms, _)| *ms < before_ms);
        for id in oldest.copied().collect::<Vec<_>>() {
            self.by_age.remove(&id);
            if !mutant::is_invariant_broken(Invariant::LongIds) {
                self.stored_ms.remove(&id.1);
            }
        }
    }

    pub(crate) fn put_changes(out: &mut BytesMut, changes: &Changes<LongId, u64>) {
        put_varint(out, changes.len() as u64);
        for ((ms, [first, second]), offset) in changes {
            put_varint(out, *ms);
            out.put_u64_le(*first);
            out.put_u64_le(*second);
            put_option(
                out,
                offset.filter(|_| !mutant::is_broken(Mutant::LongIdsNotInCheckpoint)),
            );
        }
    }

    pub(crate) fn read_changes(reader: &mut Reader) -> Result<Changes<LongId, u64>, DecodeError> {
        reader.list("long ids", |reader| {
            let id = (
                reader.varint("id clock")?,
                [reader.u64("id key")?, reader.u64("id key")?],
            );
            Ok((id, reader.option("id offset")?))
        })
    }
}
