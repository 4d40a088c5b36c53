//! The *chat rows* of a locator, which find records by what they are. Ordinary messages have none.
//!
//! ```text
//! key = 0xff · topic key · group · offset: u64
//!
//! group                                the offset is of
//! q                                    the last of some consecutive quiet records and deleted messages
//! o · person                           the last of some consecutive messages that the person sent while behind
//! i · hash of an id: 8 bytes           a record that was sent while behind, or the notice of that id's deletion
//! a · target: u64                      an edit or a reaction
//! s · target: u64 · key · person       a reaction, or an edit if key and person are empty; the offset is inverted
//! ```
//!
//! A sender is *behind* if other records lie between their `seen` and their record. Numbers are big-endian, and a name
//! begins with its length. No topic's name begins with 0xff, so chat rows follow all others.
//!
//! A merge joins consecutive runs, and keeps only the newest reaction of each person and key.

mod cursor;
mod recent;
mod view;

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
};

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    chat::{
        message::{Event, EventKind, Reacted},
        op::{HEADER_QUIET, HEADER_SENDER, NOTICE_ID_PREFIX},
        update::ChatRole,
    },
    codec::{Compact, DecodeError, Reader},
    put,
    record::Record,
    wire,
};
use wiber_state::mutant::{self, Mutant};

pub(super) use self::cursor::Source;
pub(crate) use self::{
    cursor::Damaged,
    recent::RecentChatRows,
    view::{Amended, ChatView},
};
use super::{
    locator::{Coverage, Locator},
    row::{CHAT_KEY_BYTE, Row, TopicKey},
    sorted::SortedWriter,
};

const OFFSET_BYTES: usize = size_of::<u64>();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Value {
    /// The log entry with the row's newest record.
    pub entry: u64,
    detail: Detail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detail {
    None,
    /// The number of consecutive offsets.
    Run(u64),
    /// Whether the reaction is on.
    Reaction(bool),
}

wire! { Compact:
    struct Value { entry, detail }
    enum Detail { 0 => None, 1 => Run(count), 2 => Reaction(is_on) }
}

impl Value {
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        Reader::new(bytes.clone()).get("chat row")
    }

    /// Returns the offsets of the row with `key`, if it is a run.
    fn run(self, key: &[u8]) -> Option<Range<u64>> {
        let Detail::Run(count) = self.detail else {
            return None;
        };
        let end = split_offset(key).1 + 1;
        Some(end.saturating_sub(count)..end)
    }
}

/// The start of a key.
#[derive(Clone)]
struct Group(Vec<u8>);

impl Group {
    const QUIET: u8 = b'q';
    const OWN: u8 = b'o';
    const ID: u8 = b'i';
    const AMENDMENTS: u8 = b'a';
    const STATE: u8 = b's';

    fn new(topic: &TopicKey, kind: u8) -> Self {
        let mut bytes = Vec::with_capacity(topic.0.len() + 40);
        bytes.push(CHAT_KEY_BYTE);
        bytes.extend_from_slice(&topic.0);
        bytes.push(kind);
        Self(bytes)
    }

    fn number(mut self, number: u64) -> Self {
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    /// A valid key or person has fewer than 255 bytes.
    fn name(mut self, name: &[u8]) -> Self {
        let len = u8::try_from(name.len()).unwrap_or(u8::MAX);
        self.0.push(len);
        self.0.extend_from_slice(&name[..len.into()]);
        self
    }

    /// Returns a key that follows all keys of the group, and precedes those of the next one.
    fn end(mut self) -> Vec<u8> {
        while self.0.pop_if(|byte| *byte == u8::MAX).is_some() {}
        if let Some(last) = self.0.last_mut() {
            *last += 1;
        }
        self.0
    }
}

/// Splits a key into its group and its last number.
fn split_offset(key: &[u8]) -> (&[u8], u64) {
    key.split_last_chunk::<OFFSET_BYTES>()
        .map_or((key, 0), |(group, number)| (group, u64::from_be_bytes(*number)))
}

/// Returns the first digits of the hash in the id of a notice.
fn hash_of_id(id: &str) -> u64 {
    let hash = blake3::hash(id.as_bytes());
    u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// Chat rows in memory.
#[derive(Default)]
pub(crate) struct ChatRows(BTreeMap<Vec<u8>, Value>);

impl ChatRows {
    /// Returns whether the record at `offset` has any row.
    fn are_needed_for(record: &Record, offset: u64) -> bool {
        record.header(HEADER_QUIET).is_some() || is_behind(record, offset)
    }

    /// Adds the rows of the record at `offset`, which lies in the log entry `entry`.
    pub(crate) fn add(&mut self, topic: &TopicKey, record: &Record, offset: u64, entry: u64) {
        if !Self::are_needed_for(record, offset) {
            return;
        }
        let group = |kind| Group::new(topic, kind);
        let sender = record.header(HEADER_SENDER).unwrap_or_default().as_bytes();
        let plain = Value {
            entry,
            detail: Detail::None,
        };
        // A quiet target has its run already. Runs must not lie within each other, because a search ends at the first
        // run that begins too late.
        if record.extras().chat_role.as_deref() == Some(&ChatRole::DeletesLine)
            && let Some(event) = Event::of(record)
        {
            self.add_to_run(group(Group::QUIET), event.target, entry);
        }
        if record.header(HEADER_QUIET).is_some() {
            self.add_to_run(group(Group::QUIET), offset, entry);
        } else {
            self.add_to_run(group(Group::OWN).name(sender), offset, entry);
        }
        if is_behind(record, offset) {
            self.0.insert(
                group(Group::ID).number(hash_of_id(&record.id)).number(offset).0,
                plain,
            );
        }
        let Some(Event { kind, target }) = Event::of(record) else {
            return;
        };
        if kind == EventKind::Deleted {
            let digits = &record.id[NOTICE_ID_PREFIX.len()..][..2 * OFFSET_BYTES];
            let hash = u64::from_str_radix(digits, 16).expect("the id of a notice has hexadecimal digits");
            self.0
                .insert(group(Group::ID).number(hash).number(offset).0, plain);
            return;
        }
        self.0
            .insert(group(Group::AMENDMENTS).number(target).number(offset).0, plain);
        let state = group(Group::STATE).number(target);
        if kind == EventKind::Edited {
            self.0.insert(state.name(&[]).name(&[]).number(!offset).0, plain);
        } else if let Some(Reacted { key, on }) =
            Reacted::from_body(&record.body).filter(|_| !sender.is_empty())
        {
            let value = Value {
                entry,
                detail: Detail::Reaction(on),
            };
            self.0
                .insert(state.name(key.as_bytes()).name(sender).number(!offset).0, value);
        }
    }

    /// Returns the first row from `start` on that has `prefix`, and is no reaction that was taken back up to the offset
    /// `last`. Rows in memory are few, but also have each person's older reactions.
    fn first_not_withdrawn(
        &self,
        start: Bound<&[u8]>,
        prefix: &[u8],
        last: u64,
    ) -> Option<(&Vec<u8>, &Value)> {
        let mut withdrawn: &[u8] = &[];
        let rows = self.0.range::<[u8], _>((start, Bound::Unbounded));
        rows.take_while(|(key, _)| key.starts_with(prefix))
            .find(|(key, value)| {
                let (names, inverted) = split_offset(key);
                if value.detail == Detail::Reaction(false) && !inverted <= last {
                    withdrawn = names;
                }
                names != withdrawn
            })
    }

    fn add_to_run(&mut self, group: Group, offset: u64, entry: u64) {
        let earlier = match self.0.remove(&group.clone().number(offset - 1).0) {
            Some(Value {
                detail: Detail::Run(count),
                ..
            }) => count,
            _ => 0,
        };
        self.0.insert(
            group.number(offset).0,
            Value {
                entry,
                detail: Detail::Run(earlier + 1),
            },
        );
    }

    /// Builds a locator in memory with these rows. `topics` must be sorted, and so must each topic's rows.
    pub(crate) fn into_locator(
        self,
        coverage: &Coverage,
        topics: impl IntoIterator<Item = (TopicKey, Vec<Row>)>,
    ) -> Locator {
        Locator::in_memory(coverage, topics, |writer| {
            let mut compactor = Compactor::default();
            for (key, value) in self.0 {
                compactor.add(&key, value, writer);
            }
            compactor.flush(writer);
        })
    }
}

fn is_behind(record: &Record, offset: u64) -> bool {
    let extras = record.extras();
    extras
        .seen()
        .is_some_and(|seen| seen.offset.saturating_add(1) < offset)
        || matches!(
            extras.chat_role.as_deref(),
            Some(ChatRole::Imported { is_behind: true, .. })
        )
}

/// Writes sorted chat rows, without those that others make needless.
#[derive(Default)]
pub(super) struct Compactor {
    /// The last row, which the next one may still change.
    key: Vec<u8>,
    value: Option<Value>,
    encoded: BytesMut,
}

impl Compactor {
    pub(super) fn add(&mut self, key: &[u8], mut value: Value, writer: &mut SortedWriter) {
        if let Some(last) = self
            .value
            .as_mut()
            .filter(|_| split_offset(&self.key).0 == split_offset(key).0)
        {
            match (last.run(&self.key), value.run(key)) {
                (Some(earlier), Some(later)) if later.start <= earlier.end => {
                    value.detail = Detail::Run(later.end - later.start.min(earlier.start));
                    value.entry = value.entry.max(last.entry);
                    self.value = None;
                }
                // A record and its copy.
                _ if self.key == key => return last.entry = last.entry.max(value.entry),
                _ if !matches!(value.detail, Detail::Reaction(_)) => {}
                _ if mutant::is_broken(Mutant::MergeKeepsOldReaction) => self.value = None,
                _ => return,
            }
        }
        self.flush(writer);
        key.clone_into(&mut self.key);
        self.value = Some(value);
    }

    pub(super) fn flush(&mut self, writer: &mut SortedWriter) {
        if let Some(value) = self.value.take() {
            self.encoded.clear();
            put!(&mut self.encoded, value);
            writer.add(&self.key, &self.encoded);
        }
    }
}
