//! The calls of people who talk, as they travel between a gateway or the Rust library and a node.
//!
//! After `CALLS`, a line connection carries frames in both directions. A node runs all calls at once, and answers each
//! when it is done, so that nobody waits for another person's call.
//!
//! ```text
//! request = length: u32 · number: varint · call
//! answer  = length: u32 · number: varint · leader · cost · reply
//! ```

mod declined;
mod epoch;
mod listable;

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

pub use self::{
    declined::Declined,
    epoch::{Absence, Deletions, Epoch, Origin},
    listable::{Listable, matches_wildcard},
};
use crate::{
    chat::{
        conversation::{Conversation, LastMessage, check_person, people_of, sorted_topic, topic_of},
        list_lines::check_participant,
        people::{News, NewsKind, NewsPosition, Removal},
        rooms::{
            Access, Erased, Grant, Participant, ParticipantPage, Participation, Right, RoomEvent, RoomPage,
            RoomSummary, check_room,
        },
    },
    codec::{Compact, DecodeError, Fixed, Reader, Wire},
    line::{LineError, check_id, check_topic},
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

/// The user of an application for whom a gateway calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub person: String,
    /// Whether the user's tokens grant the right that the call needs. That decides only outside rooms.
    pub is_granted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Send(NewMessage),
    /// Moves a person's read marker in their own conversation, or in a room.
    Read {
        topic: String,
        person: String,
        position: Position,
    },
    /// Checks that a user has a right, and asks where their subscription would begin.
    Open {
        topic: String,
        caller: Caller,
        right: Right,
        saved: Option<Position>,
    },
    History {
        topic: String,
        caller: Caller,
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
    /// Adds a participant to a room, or replaces their grant.
    Join {
        room: String,
        person: String,
        grant: Grant,
    },
    /// Removes a participant. `is_own` is set if a user asks for it, and not the backend.
    Leave {
        room: String,
        person: String,
        is_own: bool,
    },
    Block {
        blocker: String,
        blocked: String,
        holds: bool,
        is_own: bool,
    },
    /// Deletes a message. A user can delete only their own.
    Delete {
        topic: String,
        offset: u64,
        caller: Option<Caller>,
    },
    /// Does one step of erasing a person's rows, and with `messages` what they wrote in rooms.
    Erase {
        person: String,
        messages: bool,
    },
    /// Lists a room's participants, for the backend or for the participant `user`.
    Participants {
        room: String,
        after: Option<String>,
        limit: u64,
        user: Option<String>,
    },
    Rooms {
        after: Option<String>,
        limit: u64,
    },
    /// Lists a person's rows in the rooms after the named one, from which a gateway derives their news. Only a page of
    /// [`crate::chat::rooms::MAX_PAGE`] rows can have a successor.
    Participations {
        person: String,
        after: Option<String>,
    },
    /// Waits briefly for messages without a job in `queue`, and adds up to `limit` jobs. With 0, only gives the queue a position.
    Announce {
        queue: String,
        limit: u64,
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

/// What a user's tokens and limits allow at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// See [`Caller::is_granted`].
    pub is_granted: bool,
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
    /// The change is in effect. `false` if it already was, which an earlier attempt of the same call may have caused.
    Changed(bool),
    Joined(Participant),
    Erased(Erased),
    Participants(ParticipantPage),
    Rooms(RoomPage),
    Participations(Vec<(Arc<str>, Participation)>),
}

/// The offsets that a topic stores for a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    pub access: Access,
    /// The newest log entry that the answer takes into account.
    pub log_index: u64,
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
    pub rows: Vec<Conversation>,
    pub next_after: Option<String>,
    pub unread_total: u64,
}

/// A conversation as a list shows it. The arrays have an item for each [side](crate::chat::conversation::side_of).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub topic: Arc<str>,
    pub high_watermark: u64,
    pub read: [u64; 2],
    pub unread: [u64; 2],
    /// Whether the person blocks the other one.
    pub blocks: [bool; 2],
    pub last: Option<LastMessage>,
}

/// All that a gateway must tell its users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Each change of a conversation, and whether it is a quiet message. Those of the kind [`NewsKind::Changed`] can also
    /// be of a room.
    pub news: Vec<(News, bool)>,
    /// The conversations in `news` as they are now, sorted by topic. Deleted ones are missing.
    pub rows: Vec<Summary>,
    /// The changes of rooms and blocks, oldest first.
    pub events: Vec<RoomEvent>,
    /// The rooms in `events` as they were after their last event, sorted by topic. Deleted ones are missing.
    pub rooms: Vec<RoomSummary>,
    /// The topics that have become queues. With `lost`, and before log format 3, all queues.
    pub queues: Vec<Arc<str>>,
    /// Whether earlier news are missing. Removals are never lost.
    pub lost: bool,
    /// Whether the cluster has any room or block, so that lost news may have changed what a subscriber may do.
    pub has_rooms: bool,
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
            read_by_other: if self.blocks[other] { 0 } else { self.read[other] },
            blocked: self.blocks[own],
            unread: self.unread[own],
            last: self.last.clone(),
            ..Conversation::default()
        })
    }
}

/// Defines methods that return the value of one variant, and `None` for any other kind.
macro_rules! pickers {
    ($type:ident: $($name:ident: $kind:ident($value:ty),)+) => {
        impl $type {
            $(pub fn $name(self) -> Option<$value> {
                let Self::$kind(value) = self else { return None };
                Some(value)
            })+
        }
    };
}

pub(super) use pickers;

pickers! { Reply:
    read: Read(u64),
    opened: Opened(Opened),
    history: History(HistoryPage),
    list: List(ListPage),
    removal: Removal(Removal),
    changed: Changed(bool),
    joined: Joined(Participant),
    erased: Erased(Erased),
    participants: Participants(ParticipantPage),
    rooms: Rooms(RoomPage),
    participations: Participations(Vec<(Arc<str>, Participation)>),
}

impl Call {
    /// Checks the names in the call.
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Send(message) => check_topic(&message.topic)
                .and(check_person(&message.person))
                .and(check_id(&message.id))
                .and_then(|()| super::portable::check_keys(&message.body)),
            Self::Read { topic, person, .. } => check_participant(topic, person),
            Self::Open { topic, .. } | Self::History { topic, .. } | Self::Delete { topic, .. } => {
                check_topic(topic)
            }
            Self::List { person, .. }
            | Self::Removal(person)
            | Self::Erase { person, .. }
            | Self::Participations { person, .. } => check_person(person),
            Self::Join { room, person, .. } | Self::Leave { room, person, .. } => {
                check_room(room).and(check_person(person))
            }
            Self::Block { blocker, blocked, .. } if blocker == blocked => {
                Err(LineError::Usage("a person cannot block themselves"))
            }
            Self::Block { blocker, blocked, .. } => topic_of(blocker, blocked).map(drop),
            Self::Participants { room, .. } => check_room(room),
            Self::Announce { queue, .. } => check_topic(queue),
            Self::News { .. } | Self::Rooms { .. } => Ok(()),
        }
    }

    /// Returns whether a late copy of the call could undo a later change.
    pub fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Send(_)
                | Self::Read { .. }
                | Self::Join { .. }
                | Self::Leave { .. }
                | Self::Block { .. }
                | Self::Delete { .. }
                | Self::Erase { .. }
        )
    }
}

/// Appends a frame.
///
/// # Panics
/// If the frame has 4 GiB.
pub fn put_frame(out: &mut BytesMut, number: u64, content: &impl Wire) {
    put_frame_with(out, number, |out| content.put(out));
}

pub(super) fn put_frame_with(out: &mut BytesMut, number: u64, put_content: impl FnOnce(&mut BytesMut)) {
    let start = out.len() + LENGTH_BYTES;
    out.put_u32_le(0);
    crate::put!(out, number);
    put_content(out);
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
        2 => Open { topic, caller, right, saved },
        3 => History { topic, caller, start, epoch, limit },
        4 => List { person, after, limit, listable },
        5 => Removal(person),
        6 => News { after, with_rows },
        7 => Join { room, person, grant },
        8 => Leave { room, person, is_own },
        9 => Block { blocker, blocked, holds, is_own },
        10 => Delete { topic, offset, caller },
        11 => Erase { person, messages },
        12 => Participants { room, after, limit, user },
        13 => Rooms { after, limit },
        14 => Participations { person, after },
        15 => Announce { queue, limit },
    }
    struct Caller { person, is_granted }
    struct NewMessage { topic, person, id, body as Fixed, seen, is_quiet, user }
    struct Allowance { is_granted, may_create, may_search }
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
        8 => Changed(has_changed),
        9 => Joined(participant),
        10 => Erased(erased),
        11 => Participants(page),
        12 => Rooms(page),
        13 => Participations(rows),
    }
    struct Opened { access, log_index, epoch, log_start_offset, high_watermark, newest, can_resume }
    struct HistoryPage { messages, epoch, high_watermark, may_have_more }
    struct StoredMessage { offset, id, corrected_us, logical_time, headers, body as Fixed }
    struct ListPage { rows, next_after, unread_total }
    struct Summary { topic, high_watermark, read, unread, blocks, last }
    struct Conversation {
        topic, with, sorted_topic, high_watermark, read, read_by_other, unread, last, room, participants, allow, blocked;
        data, muted, hidden, own
    }
    struct LastMessage { offset, sender, text, at_ms, logical_time; data, encoding, edited }
    struct Changes { news, rows, events, rooms, queues, lost, has_rooms, removals, next }
    struct News { kind, channel, offset, user }
    enum NewsKind [Message, Read, Deleted, Joined, Left, Blocked, Unblocked, Changed]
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
