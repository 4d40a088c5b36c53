//! What a client asks in a frame of [calls](super::calls), and what a node answers.
//!
//! The released enums [`Call`] and [`Reply`] cannot grow, so these types extend them. A peer of 0.5.0 ignores the bytes
//! after the form that it knows:
//!
//! ```text
//! request  = (call | a later request) · version: u8
//! response = reply · { data · edited, for each last message in it }* | a later response
//! ```

mod arguments;
mod failure;

use std::sync::Arc;

use bytes::BytesMut;
use serde::Serialize;

pub use self::arguments::parse_arguments;
pub use self::failure::{Cause, Failure};
use crate::{
    chat::{
        calls::{Allowance, Call, Caller, Declined, Reply},
        conversation::{LastMessage, check_person, people_of, side_of},
        data::Data,
        message::{MAX_KEY_BYTES, MessagePage, Reacted},
    },
    codec::{Compact, DecodeError, Reader, Wire},
    line::{self, LineError, check_id, check_topic, words::ensure},
    put, wire,
};

/// The version that follows each request. Clients of 0.5.0 send none.
const VERSION: u8 = 1;
/// The tags below this one belong to [`Call`] and [`Reply`].
const FIRST_LATER_TAG: u8 = 16;
/// Maximum length of the id of an edit or a reaction. The rest of a record's id is left for its prefix.
const MAX_ID_BYTES: usize = 240;
pub const DEFAULT_MESSAGES: u64 = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    Call(Call),
    Amend(Amendment),
    Messages(MessagesQuery),
    Unread(UnreadQuery),
    Delete(Deletion),
}

/// Like [`Call::Delete`], but meets nothing in another history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub topic: String,
    pub offset: u64,
    /// The epoch of `offset`.
    pub epoch: String,
    pub caller: Option<Caller>,
}

/// An edit of a message, or a reaction to it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Amendment {
    pub channel: String,
    /// The offset of the message.
    pub offset: u64,
    pub action: Action,
    /// Who acts. Without a person, the backend edits anybody's message.
    pub person: Option<String>,
    /// Recognises a repeat, as for a message.
    pub id: String,
    pub seen: Option<u64>,
    /// The epoch of `offset` and `seen`. If it is empty, any history will do.
    pub epoch: String,
    /// Set if the person is a user of an application.
    pub user: Option<Allowance>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Edit(Data),
    React(Reacted),
}

/// A request for a page of messages.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessagesQuery {
    pub channel: String,
    pub window: Window,
    /// A page has at most 300 messages, and about 256 KiB.
    pub limit: u64,
    /// The epoch of the offset in `window`. If it is empty, any history will do.
    pub epoch: String,
    /// The person whose rights and reactions apply. Without one, the page has all messages.
    pub caller: Option<Caller>,
}

/// Which messages a page has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Window {
    Newest,
    Before(u64),
    After(u64),
    /// The message at this offset, and about as many before it as after it.
    Around(u64),
}

/// Asks how many messages of a room up to the offset `end` are unread for each person with the given marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadQuery {
    pub room: Arc<str>,
    pub end: u64,
    pub markers: Vec<(Arc<str>, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    Reply(Reply),
    Failed(Failure),
    Stored(Stored),
    Messages(MessagePage),
    Unread(Vec<u64>),
}

/// The outcome of a message, an edit or a reaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Stored {
    /// The offset of the record. `null` if a reaction has changed nothing, so that nothing is stored.
    pub offset: Option<u64>,
    /// Whether an earlier attempt has stored the record.
    pub duplicate: bool,
    /// The record's Lamport time, unless it is a duplicate.
    #[serde(skip)]
    pub logical_time: Option<u64>,
}

impl Stored {
    pub fn new(offset: u64, logical_time: u64) -> Self {
        Self {
            offset: Some(offset),
            duplicate: false,
            logical_time: Some(logical_time),
        }
    }

    pub fn duplicate(offset: Option<u64>) -> Self {
        Self {
            offset,
            duplicate: true,
            logical_time: None,
        }
    }

    /// Returns the line with which `SEND` answers for the message `id`, without its end.
    pub fn line(self, id: &str) -> String {
        let Self {
            offset, logical_time, ..
        } = self;
        let mut text = Vec::new();
        match offset {
            None => line::Reply::Delayed { id },
            Some(_) if self.duplicate => line::Reply::Duplicate { id, offset },
            Some(_) => line::Reply::Published {
                id,
                offset,
                logical_time,
            },
        }
        .write(&mut text);
        String::from_utf8_lossy(text.trim_ascii_end()).into_owned()
    }
}

impl Amendment {
    /// Replaces the data of the message at `offset`, whoever has sent it.
    pub fn edit(channel: &str, offset: u64, data: impl Into<Data>) -> Self {
        Self::new(channel, offset, Action::Edit(data.into()))
    }

    /// Adds a person's reaction to the message at `offset`, or takes it back.
    pub fn react(channel: &str, offset: u64, person: &str, key: &str, on: bool) -> Self {
        Self {
            person: Some(person.to_owned()),
            ..Self::new(
                channel,
                offset,
                Action::React(Reacted {
                    key: key.to_owned(),
                    on,
                }),
            )
        }
    }

    fn new(channel: &str, offset: u64, action: Action) -> Self {
        Self {
            channel: channel.to_owned(),
            offset,
            action,
            person: None,
            id: String::new(),
            seen: None,
            epoch: String::new(),
            user: None,
        }
    }

    fn check(&self) -> Result<(), LineError> {
        check_topic(&self.channel)?;
        self.person.as_deref().map_or(Ok(()), check_person)?;
        ensure(
            self.id.len() <= MAX_ID_BYTES && check_id(&self.id).is_ok(),
            LineError::Usage("`id` has 1 to 240 bytes and no white space"),
        )?;
        let Action::React(reacted) = &self.action else {
            return Ok(());
        };
        ensure(
            self.person.is_some(),
            LineError::Usage("a reaction needs the `user` who reacts"),
        )?;
        ensure(
            (1..=MAX_KEY_BYTES).contains(&reacted.key.len()),
            LineError::Usage("a reaction's `key` has 1 to 64 bytes"),
        )
    }
}

impl MessagesQuery {
    /// Requests the newest 50 messages.
    pub fn new(channel: &str) -> Self {
        Self {
            channel: channel.to_owned(),
            window: Window::Newest,
            limit: DEFAULT_MESSAGES,
            epoch: String::new(),
            caller: None,
        }
    }

    /// Shows the messages as `person` sees them.
    #[must_use]
    pub fn seen_by(mut self, person: &str) -> Self {
        self.caller = Some(Caller {
            person: person.to_owned(),
            is_granted: people_of(&self.channel).is_none() || side_of(&self.channel, person).is_some(),
        });
        self
    }
}

impl Window {
    /// Takes the keys `before`, `after` and `around` of a request.
    pub fn from_keys(
        before: Option<u64>,
        after: Option<u64>,
        around: Option<u64>,
    ) -> Result<Self, LineError> {
        match (before, after, around) {
            (None, None, None) => Ok(Self::Newest),
            (Some(offset), None, None) => Ok(Self::Before(offset)),
            (None, Some(offset), None) => Ok(Self::After(offset)),
            (None, None, Some(offset)) => Ok(Self::Around(offset)),
            _ => Err(LineError::Usage(
                "give at most one of `before`, `after` and `around`",
            )),
        }
    }
}

impl From<Call> for Request {
    fn from(call: Call) -> Self {
        Self::Call(call)
    }
}

impl Request {
    /// Checks the names in the request.
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Call(call) => call.check(),
            Self::Amend(amendment) => amendment.check(),
            Self::Messages(query) => {
                check_topic(&query.channel)?;
                (query.caller.as_ref()).map_or(Ok(()), |caller| check_person(&caller.person))
            }
            Self::Unread(query) => check_topic(&query.room),
            Self::Delete(deletion) => {
                check_topic(&deletion.topic)?;
                (deletion.caller.as_ref()).map_or(Ok(()), |caller| check_person(&caller.person))
            }
        }
    }

    /// Returns whether a late copy of the request could undo a later change.
    pub fn is_change(&self) -> bool {
        match self {
            Self::Call(call) => call.is_change() || self.stored_id().is_some(),
            Self::Amend(_) | Self::Delete(_) => true,
            Self::Messages(_) | Self::Unread(_) => false,
        }
    }

    /// Returns the id of the record that the request stores. Such a request is answered with [`Stored`].
    pub fn stored_id(&self) -> Option<&str> {
        match self {
            Self::Call(Call::Send(message)) => Some(&message.id),
            Self::Amend(amendment) => Some(&amendment.id),
            _ => None,
        }
    }

    /// Returns what is allowed to the user of an application for whom the request stores a record.
    pub fn allowance(&self) -> Option<Allowance> {
        match self {
            Self::Call(Call::Send(message)) => message.user,
            Self::Amend(amendment) => amendment.user,
            _ => None,
        }
    }

    /// Returns whether a client of 0.5.0 has sent the request that was just read from `frame`.
    pub fn is_from_older_client(frame: &Reader) -> bool {
        frame.remaining() == 0
    }

    /// Appends a frame with the request.
    pub fn put_frame(&self, out: &mut BytesMut, number: u64) {
        crate::chat::calls::put_frame_with(out, number, |out| put!(out, *self, VERSION));
    }
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Declined(cause) => cause.into(),
            reply => Self::Reply(reply),
        }
    }
}

impl From<Declined> for Response {
    fn from(cause: Declined) -> Self {
        Self::Failed(cause.into())
    }
}

impl Response {
    pub fn reply(self) -> Option<Reply> {
        let Self::Reply(reply) = self else { return None };
        Some(reply)
    }

    pub fn stored(self) -> Option<Stored> {
        let Self::Stored(stored) = self else { return None };
        Some(stored)
    }

    pub fn messages(self) -> Option<MessagePage> {
        let Self::Messages(page) = self else { return None };
        Some(page)
    }

    pub fn unread(self) -> Option<Vec<u64>> {
        let Self::Unread(counts) = self else { return None };
        Some(counts)
    }
}

/// Returns the last messages in a reply, as `$iter` and `$as_ref` give them.
macro_rules! last_messages {
    ($reply:expr, $iter:ident, $as_ref:ident) => {
        match $reply {
            Reply::List(page) => page.rows.$iter().filter_map(|row| row.last.$as_ref()).collect(),
            Reply::News(changes) => (changes.rows.$iter().filter_map(|row| row.last.$as_ref()))
                .chain(changes.rooms.$iter().filter_map(|room| room.last.$as_ref()))
                .collect(),
            _ => Vec::new(),
        }
    };
}

impl Wire for Request {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Call(call) => put!(out, *call),
            Self::Amend(amendment) => put!(out, 16_u8, *amendment),
            Self::Messages(query) => put!(out, 17_u8, *query),
            Self::Unread(query) => put!(out, 18_u8, *query),
            Self::Delete(deletion) => put!(out, 19_u8, *deletion),
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        if reader.clone().u8(what)? < FIRST_LATER_TAG {
            return reader.get(what).map(Self::Call);
        }
        match reader.u8(what)? {
            16 => reader.get(what).map(Self::Amend),
            17 => reader.get(what).map(Self::Messages),
            18 => reader.get(what).map(Self::Unread),
            19 => reader.get(what).map(Self::Delete),
            other => Err(DecodeError::unknown(what, other)),
        }
    }
}

/// A response must be the end of its frame.
impl Wire for Response {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Reply(reply) => {
                put!(out, *reply);
                let lines: Vec<&LastMessage> = last_messages!(reply, iter, as_ref);
                for last in lines {
                    put!(out, last.data, last.edited);
                }
            }
            Self::Failed(failure) => put!(out, 16_u8, *failure),
            Self::Stored(stored) => put!(out, 17_u8, *stored),
            Self::Messages(page) => put!(out, 18_u8, *page),
            Self::Unread(counts) => put!(out, 19_u8, *counts),
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        if reader.clone().u8(what)? < FIRST_LATER_TAG {
            let mut reply: Reply = reader.get(what)?;
            if reader.remaining() > 0 {
                let lines: Vec<&mut LastMessage> = last_messages!(&mut reply, iter_mut, as_mut);
                for last in lines {
                    last.set_data(reader.get(what)?);
                    last.edited = reader.get(what)?;
                }
            }
            return Ok(reply.into());
        }
        match reader.u8(what)? {
            16 => reader.get(what).map(Self::Failed),
            17 => reader.get(what).map(Self::Stored),
            18 => reader.get(what).map(Self::Messages),
            19 => reader.get(what).map(Self::Unread),
            other => Err(DecodeError::unknown(what, other)),
        }
    }
}

/// The content of an answer's frame. It begins like [`super::calls::Answer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered {
    pub leader: Option<(String, u32)>,
    pub cost: u64,
    pub response: Response,
}

wire! { Compact:
    struct Amendment { channel, offset, action, person, id, seen, epoch, user }
    enum Action { 0 => Edit(data), 1 => React(reacted) }
    struct MessagesQuery { channel, window, limit, epoch, caller }
    enum Window { 0 => Newest, 1 => Before(offset), 2 => After(offset), 3 => Around(offset) }
    struct Deletion { topic, offset, epoch, caller }
    struct UnreadQuery { room, end, markers }
    struct Stored { offset, duplicate, logical_time }
    struct Answered { leader, cost, response }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::{
        calls::{Answer, ListPage, take_frame},
        conversation::Conversation,
    };

    fn encoded(value: &impl Wire) -> Reader {
        let mut out = BytesMut::new();
        value.put(&mut out);
        Reader::new(out.freeze())
    }

    fn list(data: Option<Data>) -> Reply {
        let mut last = LastMessage::default();
        last.set_data(data);
        let rows = vec![
            Conversation::default(),
            Conversation {
                last: Some(last),
                ..Conversation::default()
            },
        ];
        Reply::List(ListPage {
            rows,
            next_after: None,
            unread_total: 1,
        })
    }

    #[test]
    fn peers_of_0_5_0_and_of_today_read_each_others_frames() {
        let call = Call::Removal("ada".to_owned());
        let mut out = BytesMut::new();
        Request::Call(call.clone()).put_frame(&mut out, 1);
        let (_, mut frame) = take_frame(&mut out, 99).unwrap().unwrap();
        assert_eq!(frame.get::<Call>("call").unwrap(), call);
        assert!(!Request::is_from_older_client(&frame));
        let mut frame = encoded(&call);
        assert_eq!(frame.get::<Request>("request").unwrap(), call.into());
        assert!(Request::is_from_older_client(&frame));

        let answered = |reply: Reply| Answered {
            leader: None,
            cost: 3,
            response: reply.into(),
        };
        let new = answered(list(Some(Data::Bytes(vec![255].into()))));
        let old = Answer {
            leader: None,
            cost: 3,
            reply: list(None),
        };
        assert_eq!(encoded(&new).get::<Answered>("answer").unwrap(), new);
        assert_eq!(encoded(&new).get::<Answer>("answer").unwrap(), old);
        assert_eq!(
            encoded(&old).get::<Answered>("answer").unwrap(),
            answered(list(None))
        );
    }
}
