//! Deduplication: a message that is published again with the same id is stored only once.
//!
//! The dedup window remembers the newest million message ids for up to ten minutes. All nodes remember the same ids, so
//! a new leader detects retries too.
//!
//! Each id is stored as a 128-bit hash, so that nobody can make two ids collide on purpose. A hash of the message's
//! content shows whether a message with a known id is a retry or a different message.
//!
//! An id that ends with a sequence number is stored as a 64-bit hash and the number, because [`ForgottenIds`] needs the
//! number.

use std::{borrow::Cow, collections::VecDeque};

use bytes::{BufMut, BytesMut};
use hashbrown::HashTable;
use wiber_protocol::{
    codec::{DecodeError, Reader},
    job_op::{JobOp, Replaceable, Terms},
    record::{Extras, Record},
    rpc::PublishOutcome,
};

use super::forgotten::{ForgottenIds, split_numbered_id};
use crate::{Invariant, mutant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowLimits {
    /// Maximum number of ids. Beyond this limit, the oldest id is forgotten.
    pub ids: usize,
    /// How long an id is remembered, in milliseconds of the replicated clock.
    pub age_ms: u64,
}

impl WindowLimits {
    /// The limits that all nodes use.
    pub const DEFAULT: Self = Self {
        ids: 1_000_000,
        age_ms: 10 * 60 * 1000,
    };
}

impl Default for WindowLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

pub(crate) type Key = [u64; 2];
/// A `Key` consists of two 64-bit words. This bit is set in the second word if that word holds the id's sequence number
/// rather than more hash bits.
const NUMBERED_FLAG: u64 = 1 << 63;

/// A remembered message id, and the data that is needed to detect and answer a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedId {
    key: Key,
    content: u64,
    pub(crate) offset: u64,
    /// The time of the replicated clock when the record was stored, in milliseconds.
    clock_ms: u64,
}

impl RememberedId {
    /// The encoded size of a remembered id, in bytes.
    pub const BYTES: usize = 40;

    pub fn put(&self, out: &mut BytesMut) {
        for word in [self.key[0], self.key[1], self.content, self.offset, self.clock_ms] {
            out.put_u64_le(word);
        }
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            key: [reader.u64("id key")?, reader.u64("id key")?],
            content: reader.u64("id content")?,
            offset: reader.u64("id offset")?,
            clock_ms: reader.u64("id clock")?,
        })
    }

    /// Returns whether the id is older than `age_ms` at the time `clock_ms` of the replicated clock.
    pub fn is_expired(&self, age_ms: u64, clock_ms: u64) -> bool {
        self.clock_ms.saturating_add(age_ms) < clock_ms
    }
}

const TABLE_COUNT: usize = 32;

/// The dedup window: a queue of the remembered message ids, and a hash table that finds an id in the queue.
#[derive(Clone, Debug, Default)]
pub struct DedupWindow {
    limits: WindowLimits,
    /// The remembered ids, oldest first.
    queue: VecDeque<RememberedId>,
    /// How many ids have been removed from `queue` so far. Ids are numbered from 0 as they are added, so this is also
    /// the number of the oldest remaining id.
    forgotten: u64,
    /// Finds a remembered id in `queue`: maps the id's key to its number. The map is split into several tables, to keep
    /// each rehash short.
    numbers: Box<[HashTable<u64>; TABLE_COUNT]>,
    /// For each producer, the highest sequence number among the ids that the window has forgotten.
    pub producers: ForgottenIds,
}

impl DedupWindow {
    pub fn new(limits: WindowLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Checks whether `record` repeats an id. Returns `None` if the id is new, and otherwise the outcome to report to
    /// the publisher. An id so old that it could have been forgotten is reported as expired.
    ///
    /// `scope` separates the topic's ids from the ids of a deleted topic with the same name.
    ///
    /// # Panics
    /// In a build for tests, if the record is a message of a stream.
    pub fn known_outcome(&self, record: &Record, scope: u64) -> Option<PublishOutcome> {
        assert!(
            !crate::mutant::SELF_CHECKS_ENABLED || record.extras().stream_message.is_none(),
            "its content is not remembered"
        );
        let key = dedup_key(record, scope);
        let Some(seen) = self.number_of(key).map(|number| self.id_with_number(number)) else {
            let number = key[1] & !NUMBERED_FLAG;
            let is_forgotten = key[1] != number && self.producers.may_have_forgotten(key[0], number);
            return is_forgotten.then_some(PublishOutcome::Expired);
        };
        Some(if seen.content == content_hash(record) {
            PublishOutcome::Duplicate { offset: seen.offset }
        } else {
            PublishOutcome::Conflict
        })
    }

    /// Looks up the id of `record` in the window, without comparing the content.
    pub(crate) fn find(&self, record: &Record, scope: u64) -> Option<&RememberedId> {
        Some(self.id_with_number(self.number_of(dedup_key(record, scope))?))
    }

    fn number_of(&self, key: Key) -> Option<u64> {
        let table = &self.numbers[table_index(key)];
        table
            .find(hash_key(key), |number| self.id_with_number(*number).key == key)
            .copied()
    }

    /// Adds the id of a record that was stored at `offset`.
    pub fn remember(&mut self, record: &Record, scope: u64, offset: u64, clock_ms: u64) {
        self.put(RememberedId {
            key: dedup_key(record, scope),
            // NATS detects duplicates by id alone, so its messages need no content hash.
            content: if record.extras().stream_message.is_some() {
                0
            } else {
                content_hash(record)
            },
            offset,
            clock_ms,
        });
    }

    /// Makes room for `count` more ids at once, because growing in steps would copy the queue.
    pub(crate) fn reserve(&mut self, count: usize) {
        if count > 0 {
            self.queue
                .reserve_exact((self.queue.len() + count + 1).next_power_of_two() - self.queue.len());
        }
    }

    /// Adds an id at the end of the queue, as the newest one. Forgets the oldest id if the window is full.
    pub fn put(&mut self, id: RememberedId) {
        let number = self.forgotten + self.queue.len() as u64;
        self.queue.push_back(id);
        let (queue, forgotten) = (&self.queue, self.forgotten);
        let at = |number: &u64| &queue[queue_position(*number, forgotten)];
        // Overwrite any existing table entry for this id, so that a lookup finds the newest occurrence. The same id can
        // be added twice: a stream with a short duplicate window accepts it again while it is still remembered here.
        let is_same = |number: &u64| at(number).key == id.key;
        self.numbers[table_index(id.key)]
            .entry(hash_key(id.key), is_same, |number| hash_key(at(number).key))
            .insert(number - u64::from(mutant::is_invariant_broken(Invariant::Window) && number > forgotten));
        if self.queue.len() > self.limits.ids {
            self.forget_oldest();
        }
    }

    /// Forgets the ids that are too old at the time `clock_ms` of the replicated clock.
    pub fn expire(&mut self, clock_ms: u64) {
        while self
            .queue
            .front()
            .is_some_and(|id| id.is_expired(self.limits.age_ms, clock_ms))
        {
            self.forget_oldest();
        }
    }

    /// Returns when `expire` should run next, by the replicated clock: once more than `EXPIRY_BATCH_IDS` ids have
    /// expired. Removing many more ids in one call would cause a noticeable pause.
    pub fn due_ms(&self) -> Option<u64> {
        const EXPIRY_BATCH_IDS: usize = 32_768;
        let id = self.queue.get(EXPIRY_BATCH_IDS)?;
        Some(id.clock_ms.saturating_add(self.limits.age_ms).saturating_add(1))
    }

    /// Returns whether the window, at the time `clock_ms`, still has every id that was stored at `since_ms` or later.
    pub(crate) fn is_complete_since(&self, since_ms: u64, clock_ms: u64) -> bool {
        // A window that has overflowed since then is still full, because none of the later ids has expired.
        self.queue
            .front()
            .is_some_and(|oldest| oldest.clock_ms < since_ms)
            || self.len() < self.limits.ids && clock_ms <= since_ms.saturating_add(self.limits.age_ms)
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the newest `count` ids, oldest first, or all ids if there are fewer.
    pub fn newest(&self, count: usize) -> impl Iterator<Item = RememberedId> + '_ {
        let first = self.queue.len().saturating_sub(count);
        self.queue.range(first..).copied()
    }

    fn id_with_number(&self, number: u64) -> &RememberedId {
        &self.queue[queue_position(number, self.forgotten)]
    }

    fn forget_oldest(&mut self) {
        let Some(oldest) = self.queue.front() else { return };
        let number = self.forgotten;
        let key = oldest.key;
        if let Ok(place) = self.numbers[table_index(key)].find_entry(hash_key(key), |known| *known == number)
        {
            place.remove();
        }
        if key[1] & NUMBERED_FLAG != 0 {
            self.producers.record_forgotten(key[0], key[1] & !NUMBERED_FLAG);
        }
        self.queue.pop_front();
        self.forgotten += 1;
    }

    /// Checks that the hash tables agree with `queue`, the list of remembered ids. Every table entry must refer to an
    /// id in that list. Looking up any listed id must find its newest occurrence.
    pub(super) fn is_consistent(&self) -> bool {
        let numbers = self.forgotten..self.forgotten + self.queue.len() as u64;
        self.numbers
            .iter()
            .flatten()
            .all(|number| numbers.contains(number))
            && numbers
                .zip(&self.queue)
                .all(|(number, id)| self.number_of(id.key) >= Some(number))
    }
}

/// Returns the position in the queue of the id with this number.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the difference is a position in a queue in memory"
)]
fn queue_position(number: u64, forgotten: u64) -> usize {
    (number - forgotten) as usize
}

pub(crate) fn dedup_key(record: &Record, scope: u64) -> Key {
    let numbered = split_numbered_id(&record.id);
    let named = numbered.map_or(record.id.as_str(), |(producer, _)| producer);
    let scope_bytes = scope.to_le_bytes();
    let parts = [
        record.topic.as_bytes(),
        &[0],
        named.as_bytes(),
        &[0],
        &scope_bytes,
    ];
    let hash = hash_parts(&parts[..if scope > 0 { 5 } else { 3 }]);
    let mut words = hash
        .as_bytes()
        .as_chunks::<8>()
        .0
        .iter()
        .map(|word| u64::from_le_bytes(*word));
    let (first, second) = (words.next().unwrap_or(0), words.next().unwrap_or(0));
    match numbered {
        Some((_, number)) => [first, number | NUMBERED_FLAG],
        None => [first, second & !NUMBERED_FLAG],
    }
}

/// Hashes the concatenation of `parts`. Joins them in a buffer, because creating a [`blake3::Hasher`] takes longer than
/// hashing a short input.
fn hash_parts(parts: &[&[u8]]) -> blake3::Hash {
    let (mut joined, mut len) = ([0; 128], 0);
    for part in parts {
        let Some(place) = joined.get_mut(len..len + part.len()) else {
            return blake3::hash(&parts.concat());
        };
        place.copy_from_slice(part);
        len += part.len();
    }
    blake3::hash(&joined[..len])
}

/// Returns the index of the hash table that stores `key`. The choice uses hash bits that the tables themselves ignore.
/// The distribution is deliberately uneven, so that the tables do not all grow at the same moment: the first table gets
/// half as many keys as the last.
fn table_index(key: Key) -> usize {
    const FIXED_POINT_ONE: u64 = 1 << 16;
    let x = (hash_key(key) >> 32) % FIXED_POINT_ONE;
    let table = x * (4 * FIXED_POINT_ONE - x) * TABLE_COUNT as u64 / (3 * FIXED_POINT_ONE * FIXED_POINT_ONE);
    usize::try_from(table).unwrap_or_default()
}

/// Combines both 64-bit words of `key` into one hash. The first word alone is not enough: ids in a topic that differ
/// only in their sequence number share that word.
fn hash_key(key: Key) -> u64 {
    key[0] ^ key[1].wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Hashes the parts of a record that must be identical in a retry. Leaves out the parts that a retry is allowed to
/// change: conditions such as `expect_key`, and the other records of an atomic batch.
pub(crate) fn content_hash(record: &Record) -> u64 {
    let mut hasher = blake3::Hasher::new();
    if let Some(extras) = &record.extras {
        // Ignore the fields that depend on the user or on the protocol command, so that a job without options hashes
        // like a plain message.
        let terms = extras.terms().map(|terms| Terms {
            user: None,
            may_replace: Replaceable::None,
            is_sole: false,
            ..terms.clone()
        });
        let terms = terms.filter(|terms| *terms != Terms::default());
        let repeated = Extras {
            expect_key: None,
            with_next: false,
            chat_op: None,
            job_op: terms.map(|terms| JobOp::Enqueue(terms).into()),
            ..Extras::clone(extras)
        };
        if repeated != Extras::default() {
            hasher.update(&repeated.encode());
        }
    }
    for (name, value) in &record.headers {
        for segment in [name, value] {
            hasher.update(&(segment.len() as u64).to_le_bytes());
            hasher.update(segment.as_bytes());
        }
    }
    hasher.update(&record.body);
    le_bytes_to_u64(&hasher.finalize().as_bytes()[..8])
}

/// Returns `record` without its W3C Trace Context headers. A retry is sent from another tracing span, so these headers
/// would make it look like a different message.
pub(crate) fn without_trace(record: &Record) -> Cow<'_, Record> {
    let is_of_trace = |(name, _): &(String, String)| name == "traceparent" || name == "tracestate";
    let mut record = Cow::Borrowed(record);
    if record.headers.iter().any(is_of_trace) {
        record.to_mut().headers.retain(|header| !is_of_trace(header));
    }
    record
}

fn le_bytes_to_u64(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |word, byte| word << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: &str) -> Record {
        Record {
            topic: "t".into(),
            id: id.into(),
            client_id: true,
            node: "n1".into(),
            ts_us: 0,
            corrected_us: 0,
            error_bound_us: 0,
            synchronised: false,
            lamport: 0,
            headers: Vec::new(),
            body: "x".into(),
            ..Record::default()
        }
    }

    #[test]
    fn an_id_is_forgotten_when_it_is_older_than_the_window() {
        let mut window = DedupWindow::default();
        window.remember(&record("a"), 0, 1, 1_000);
        window.expire(1_000 + WindowLimits::DEFAULT.age_ms);
        assert_eq!(
            window.known_outcome(&record("a"), 0),
            Some(PublishOutcome::Duplicate { offset: 1 })
        );
        window.expire(1_001 + WindowLimits::DEFAULT.age_ms);
        assert_eq!(window.known_outcome(&record("a"), 0), None);
        assert!(window.is_empty());
    }

    #[test]
    fn a_forgotten_sequence_number_is_refused_as_expired() {
        let id = |number: u64| record(&format!("e4db4a4bdd913d3d-{number}"));
        let mut window = DedupWindow::default();
        window.remember(&id(1), 0, 1, 1_000);
        window.remember(&id(2), 0, 2, 1_000);
        window.remember(&id(4), 0, 3, 500_000);
        assert_eq!(
            window.known_outcome(&id(2), 0),
            Some(PublishOutcome::Duplicate { offset: 2 })
        );
        window.expire(1_001 + WindowLimits::DEFAULT.age_ms);
        assert_eq!(window.len(), 1);
        for forgotten in [1, 2] {
            assert_eq!(
                window.known_outcome(&id(forgotten), 0),
                Some(PublishOutcome::Expired)
            );
        }
        assert_eq!(
            window.known_outcome(&id(3), 0),
            None,
            "it is above the highest forgotten number"
        );
        assert_eq!(
            window.known_outcome(&id(4), 0),
            Some(PublishOutcome::Duplicate { offset: 3 })
        );
        let elsewhere = Record {
            topic: "u".into(),
            ..id(1)
        };
        assert_eq!(
            window.known_outcome(&elsewhere, 0),
            None,
            "sequence numbers are separate for each topic"
        );
    }

    #[test]
    fn a_full_window_forgets_the_oldest_id() {
        let mut window = DedupWindow::default();
        for n in 0..WindowLimits::DEFAULT.ids as u64 {
            window.remember(&record(&n.to_string()), 0, n, 0);
        }
        window.remember(&record("a"), 0, 7, 0);
        assert_eq!(window.len(), WindowLimits::DEFAULT.ids);
        assert_eq!(window.known_outcome(&record("0"), 0), None);
        let known = |offset| Some(PublishOutcome::Duplicate { offset });
        assert_eq!(window.known_outcome(&record("1"), 0), known(1));
        assert_eq!(window.known_outcome(&record("a"), 0), known(7));
    }

    #[test]
    fn the_tables_do_not_grow_at_the_same_moment() {
        let mut window = DedupWindow::default();
        let capacities = |window: &DedupWindow| window.numbers.each_ref().map(HashTable::capacity);
        for thousand in 0..200_u64 {
            let before = capacities(&window);
            for number in thousand * 1_000..(thousand + 1) * 1_000 {
                window.put(RememberedId {
                    key: [
                        le_bytes_to_u64(&blake3::hash(&number.to_le_bytes()).as_bytes()[..8]),
                        0,
                    ],
                    content: 0,
                    offset: number,
                    clock_ms: 0,
                });
            }
            let grown = before
                .iter()
                .zip(capacities(&window))
                .filter(|(old, new)| *old != new);
            assert!(thousand < 100 || grown.count() <= 4, "after {thousand},000 ids");
        }
    }
}
