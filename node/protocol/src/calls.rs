//! The calls of people who talk, as they travel between a gateway or the Rust library and a node.
//!
//! After `CALLS`, a line connection carries frames in both directions. A node runs all calls at once, and answers each
//! when it is done, so that nobody waits for another person's call.
//!
//! ```text
//! request = length: u32 · number: varint · call
//! answer  = length: u32 · number: varint · leader · cost · reply
//! ```

mod epoch;
mod listable;

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

pub use self::{
    epoch::{Absence, Deletions, Epoch, Origin},
    listable::{Listable, matches_wildcard},
};
use crate::{
    codec::{Compact, DecodeError, Fixed, Reader, Wire},
    conversation::{Conversation, LastMessage, check_person, people_of, side_of, sorted_topic},
    line::{LineError, check_id, check_topic},
    people::{News, NewsKind, NewsPosition, Removal},
    wire,
};

pub const REQUEST: &[u8] = b"CALLS\n";
pub const ACCEPTED: &[u8] = b"OK calls\n";
/// A page of history has at most this many messages, and about [`PAGE_BYTES`]. Python's SDK accepts no frame above 1 MiB.
pub const PAGE_MESSAGES: u64 = 300;
pub const PAGE_BYTES: usize = 256 << 10;
/// The sum of a person's unread messages stops at this number.
pub const MAX_UNREAD_TOTAL: u64 = 1_000;
const LENGTH_BYTES: usize = size_of::<u32>();

/// An offset that a client has saved, with the text of its [`Epoch`]. The text is empty if the client names none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub offset: u64,
    pub epoch: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Send(NewMessage),
    /// Moves a user's read marker.
    Read {
        topic: String,
        person: String,
        position: Position,
    },
    /// Asks where a user's subscription begins.
    Open {
        topic: String,
        saved: Option<Position>,
    },
    History {
        topic: String,
        start: Start,
        epoch: String,
        limit: u64,
    },
    List {
        person: String,
        /// The `next_after` of the previous page.
        after: Option<String>,
        limit: u64,
        listable: Listable,
    },
    /// Asks when a user was last removed.
    Removal(String),
    /// Waits briefly for the changes after a position. Without a position, asks for the current one.
    News {
        after: Option<NewsPosition>,
        with_rows: bool,
    },
}

/// A person's message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewMessage {
    pub topic: String,
    pub person: String,
    pub id: String,
    pub body: Bytes,
    pub seen: Option<Position>,
    pub is_quiet: bool,
    /// Set if the person is a user of an application.
    pub user: Option<Allowance>,
}

/// The work that a user's limits allow at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    pub may_create: bool,
    /// Whether the node may read the log to find an earlier copy of the message.
    pub may_search: bool,
}

/// Where a page of history starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Oldest,
    Newest,
    After(u64),
    Before(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The host and client port of the leader, if that is another node. Calls are quickest there.
    pub leader: Option<(String, u32)>,
    /// What the node has read for the call: one for each record, and one more for each full KiB in it.
    pub cost: u64,
    pub reply: Reply,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A line of the line protocol: any error that other commands get too, or the answer to a stored message.
    Line(String),
    Declined(Declined),
    Read(u64),
    Opened(Opened),
    History(HistoryPage),
    List(ListPage),
    Removal(Removal),
    News(Changes),
}

/// Why a node has declined a call. The call has changed nothing, and another node would not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Declined {
    #[error("users have no access to this topic")]
    Denied,
    #[error("the offset is not of this history")]
    LostPosition,
    #[error("the messages after `seen` are deleted or too many to search")]
    CannotTell,
    #[error("the message would create a topic")]
    NeedsTopic,
    #[error("the message needs a search of the log")]
    NeedsSearch,
    #[error("quiet messages need log format 7: run `wiber switch-format`")]
    NeedsFormat,
    #[error("the node is overloaded: try again later")]
    Overloaded,
}

/// The offsets that a topic stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    pub epoch: Epoch,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The offset of the newest record that still exists, or 0.
    pub newest: u64,
    /// Whether a client can go on from its saved position without missing a record.
    pub can_resume: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPage {
    /// Oldest first.
    pub messages: Vec<StoredMessage>,
    pub epoch: Epoch,
    pub high_watermark: u64,
    /// `false` if the next page in the same direction would be empty.
    pub may_have_more: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    pub offset: u64,
    pub id: String,
    /// The cluster time, in microseconds since the Unix epoch.
    pub corrected_us: i64,
    pub logical_time: u64,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListPage {
    pub rows: Vec<Summary>,
    pub next_after: Option<String>,
    pub unread_total: u64,
}

/// A conversation as a list shows it. The arrays have an item for each [side](side_of).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub topic: Arc<str>,
    pub high_watermark: u64,
    pub read: [u64; 2],
    pub unread: [u64; 2],
    pub last: Option<LastMessage>,
}

/// All that a gateway must tell its users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Each change, and whether it is a quiet message.
    pub news: Vec<(News, bool)>,
    /// The conversations in `news` as they are now, sorted by topic. Deleted ones are missing.
    pub rows: Vec<Summary>,
    /// The topics that have become queues. With `lost`, and before log format 3, all queues.
    pub queues: Vec<Arc<str>>,
    /// Whether earlier news are missing. Removals are never lost.
    pub lost: bool,
    pub removals: Vec<Removal>,
    pub next: NewsPosition,
}

impl Summary {
    /// Returns the conversation as `person` sees it.
    pub fn for_person(&self, person: &str) -> Option<Conversation> {
        let people = people_of(&self.topic)?;
        let (own, other) = (usize::from(people[0] != person), usize::from(people[1] != person));
        Some(Conversation {
            topic: self.topic.to_string(),
            with: people[other].to_string(),
            sorted_topic: sorted_topic(&self.topic),
            high_watermark: self.high_watermark,
            read: self.read[own],
            read_by_other: self.read[other],
            unread: self.unread[own],
            last: self.last.clone(),
        })
    }
}

/// Each method returns `None` for a reply of another kind.
impl Reply {
    pub fn read(self) -> Option<u64> {
        let Self::Read(value) = self else { return None };
        Some(value)
    }

    pub fn opened(self) -> Option<Opened> {
        let Self::Opened(value) = self else { return None };
        Some(value)
    }

    pub fn history(self) -> Option<HistoryPage> {
        let Self::History(value) = self else { return None };
        Some(value)
    }

    pub fn list(self) -> Option<ListPage> {
        let Self::List(value) = self else { return None };
        Some(value)
    }

    pub fn removal(self) -> Option<Removal> {
        let Self::Removal(value) = self else { return None };
        Some(value)
    }
}

impl Call {
    /// Checks the names in the call.
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Send(message) => check_topic(&message.topic)
                .and(check_person(&message.person))
                .and(check_id(&message.id)),
            Self::Read { topic, person, .. } if side_of(topic, person).is_none() => {
                Err(LineError::NOT_A_PARTICIPANT)
            }
            Self::Read { topic, .. } | Self::Open { topic, .. } | Self::History { topic, .. } => {
                check_topic(topic)
            }
            Self::List { person, .. } | Self::Removal(person) => check_person(person),
            Self::News { .. } => Ok(()),
        }
    }

    pub fn is_change(&self) -> bool {
        matches!(self, Self::Send(_) | Self::Read { .. })
    }
}

/// Appends a frame.
///
/// # Panics
/// If the frame has 4 GiB.
pub fn put_frame(out: &mut BytesMut, number: u64, content: &impl Wire) {
    let start = out.len() + LENGTH_BYTES;
    out.put_u32_le(0);
    crate::put!(out, number, *content);
    let length = u32::try_from(out.len() - start).expect("a message has a few MiB at most");
    out[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
}

/// Takes the next frame from `input`, if all of it has arrived. Returns its number and its content.
pub fn take_frame(input: &mut BytesMut, max_bytes: usize) -> Result<Option<(u64, Reader)>, DecodeError> {
    let Some(length) = input.first_chunk().map(|bytes| u32::from_le_bytes(*bytes)) else {
        return Ok(None);
    };
    if length as usize > max_bytes {
        return Err(DecodeError::unknown("length of a frame", length));
    }
    let end = LENGTH_BYTES + length as usize;
    // Copy the frame, because a slice would keep the whole buffer in memory.
    let Some(frame) = input.get(LENGTH_BYTES..end).map(Bytes::copy_from_slice) else {
        return Ok(None);
    };
    input.advance(end);
    let mut reader = Reader::new(frame);
    Ok(Some((reader.varint("number of a call")?, reader)))
}

wire! { Compact:
    struct Position { offset, epoch }
    enum Call {
        0 => Send(message),
        1 => Read { topic, person, position },
        2 => Open { topic, saved },
        3 => History { topic, start, epoch, limit },
        4 => List { person, after, limit, listable },
        5 => Removal(person),
        6 => News { after, with_rows },
    }
    struct NewMessage { topic, person, id, body as Fixed, seen, is_quiet, user }
    struct Allowance { may_create, may_search }
    enum Start { 0 => Oldest, 1 => Newest, 2 => After(offset), 3 => Before(offset) }
    struct Answer { leader, cost, reply }
    enum Reply {
        0 => Line(line),
        1 => Declined(cause),
        2 => Read(offset),
        3 => Opened(opened),
        4 => History(page),
        5 => List(page),
        6 => Removal(removal),
        7 => News(changes),
    }
    enum Declined [Denied, LostPosition, CannotTell, NeedsTopic, NeedsSearch, NeedsFormat, Overloaded]
    struct Opened { epoch, log_start_offset, high_watermark, newest, can_resume }
    struct HistoryPage { messages, epoch, high_watermark, may_have_more }
    struct StoredMessage { offset, id, corrected_us, logical_time, headers, body as Fixed }
    struct ListPage { rows, next_after, unread_total }
    struct Summary { topic, high_watermark, read, unread, last }
    struct LastMessage { offset, sender, text, at_ms, logical_time }
    struct Changes { news, rows, queues, lost, removals, next }
    struct News { kind, channel, offset, user }
    enum NewsKind [Message, Read, Deleted]
    struct Removal { key, at_ms }
    struct NewsPosition { log_index, removals }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_taken_only_when_whole_and_within_the_limit() {
        let (call, mut whole) = (Call::Removal("ada".to_owned()), BytesMut::new());
        put_frame(&mut whole, 300, &call);
        for cut in 0..whole.len() {
            assert!(take_frame(&mut whole[..cut].into(), 99).unwrap().is_none());
        }
        assert!(take_frame(&mut whole[..LENGTH_BYTES].into(), 3).is_err());
        let (number, mut content) = take_frame(&mut whole, 99).unwrap().unwrap();
        assert_eq!(
            (number, content.get("call").unwrap(), whole.len()),
            (300, call, 0)
        );
    }
}
