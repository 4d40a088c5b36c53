//! What a client asks in a frame of [calls](super::calls), and what a node answers.

mod amendment;
mod arguments;
mod backend_arguments;
mod failure;
mod form;
mod json;
mod labelled;
mod report;

use std::sync::Arc;

use bytes::BytesMut;
use serde::Serialize;

pub use self::{
    amendment::{Action, Amendment},
    failure::{Cause, Failure},
    json::parse_arguments,
    labelled::LabelledChanges,
    report::{Report, Reported},
};
use crate::{
    chat::{
        calls::{Allowance, Call, Caller, Declined, Reply, pickers},
        conversation::{check_person, people_of, side_of},
        export::ExportPage,
        import::{ImportLines, ImportSummary, Imported, MAX_STEPS, Step, check_chat},
        labels::{Json, Labels, PersonalRows, SettingsChange},
        message::MessagePage,
        rooms::{BlockPage, GrantChange, check_room},
    },
    codec::Reader,
    line::{self, LineError, check_topic, words::ensure},
    put,
};

/// The version that follows each request. Clients of 0.5.0 send none.
const VERSION: u8 = 1;
pub const DEFAULT_MESSAGES: u64 = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    Call(Call),
    Amend(Amendment),
    Messages(MessagesQuery),
    Unread(UnreadQuery),
    Delete(Deletion),
    Set(Setting),
    RoomData(String),
    /// Replaces or removes a room's data, and makes the topic a room.
    SetRoomData {
        room: String,
        data: Option<Json>,
    },
    /// Lists whom `person` blocks.
    Blocks {
        person: String,
        after: Option<String>,
        limit: u64,
    },
    UnreadTotal(String),
    /// Like [`Call::Participations`], with the person's settings.
    Rows {
        person: String,
        after: Option<String>,
    },
    Report(Report),
    /// Answers a message, an edit or a reaction if it repeats a stored one, and denies it otherwise. Stores nothing.
    Recognise(Box<Request>),
    /// Like [`Call::Announce`], and turns on the jobs for all kinds of events, if the log format has them.
    AnnounceEvents {
        queue: String,
        limit: u64,
    },
    /// Exports all chats, or what `person` can see.
    Export {
        person: Option<String>,
        after: Option<String>,
    },
    Import(Vec<Step>),
    ImportLines(ImportLines),
    /// Returns a list with only the person's row for `channel`, also if it is hidden.
    Row {
        person: String,
        channel: String,
    },
    /// Like [`Call::Join`], but keeps the options that `change` leaves out.
    Add {
        room: String,
        person: String,
        change: GrantChange,
    },
}

/// Changes the settings of `caller` for one conversation or room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub channel: String,
    pub caller: Caller,
    pub change: SettingsChange,
}

impl Caller {
    /// Returns the person for whom the backend acts in `channel`.
    pub fn for_backend(person: &str, channel: &str) -> Self {
        Self {
            person: person.to_owned(),
            is_granted: people_of(channel).is_none() || side_of(channel, person).is_some(),
        }
    }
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
    RoomData(Option<Json>),
    Blocks(BlockPage),
    UnreadTotal(u64),
    Rows(PersonalRows),
    Reported(Reported),
    Exported(ExportPage),
    Imported(Imported),
    ImportedLines(ImportSummary),
    /// News that have labels. See [`LabelledChanges`].
    Labelled(Labels, Reply),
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
        self.caller = Some(Caller::for_backend(person, &self.channel));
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
    /// Returns the request that adds a participant, or changes the options that are given.
    pub fn add_participant(room: String, person: String, change: GrantChange) -> Self {
        match change.whole() {
            Some(grant) => Call::Join { room, person, grant }.into(),
            None => Self::Add { room, person, change },
        }
    }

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
            Self::Set(setting) => {
                check_topic(&setting.channel)?;
                check_person(&setting.caller.person)?;
                setting.change.check()
            }
            Self::RoomData(room) => check_room(room),
            Self::SetRoomData { room, data } => {
                check_room(room)?;
                data.iter().try_for_each(Json::check_as_room_data)
            }
            Self::Blocks { person, .. } | Self::UnreadTotal(person) | Self::Rows { person, .. } => {
                check_person(person)
            }
            Self::Report(report) => report.check(),
            Self::Recognise(request) => request.check(),
            Self::AnnounceEvents { queue, .. } => check_topic(queue),
            Self::Export { person, .. } => person.as_deref().map_or(Ok(()), check_person),
            Self::Import(steps) => {
                ensure(
                    steps.len() <= MAX_STEPS,
                    LineError::Usage("a request has at most 1000 steps"),
                )?;
                let mut chats = steps.chunk_by(|one, next| one.channel == next.channel);
                chats.try_for_each(|chat| check_chat(&chat[0].channel))?;
                steps.iter().try_for_each(|step| step.kind.check())
            }
            Self::ImportLines(import) => import.check(),
            Self::Row { person, channel } => check_person(person).and(check_topic(channel)),
            Self::Add { room, person, .. } => check_room(room).and(check_person(person)),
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
            Self::Amend(_)
            | Self::Add { .. }
            | Self::Delete(_)
            | Self::Set(_)
            | Self::SetRoomData { .. }
            | Self::Report(_)
            | Self::Import(_) => true,
            Self::ImportLines(import) => !import.is_dry_run,
            Self::Messages(_)
            | Self::Unread(_)
            | Self::RoomData(_)
            | Self::Blocks { .. }
            | Self::UnreadTotal(_)
            | Self::Rows { .. }
            | Self::Row { .. }
            | Self::Recognise(_)
            | Self::AnnounceEvents { .. }
            | Self::Export { .. } => false,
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

pickers! { Response:
    reply: Reply(Reply),
    stored: Stored(Stored),
    messages: Messages(MessagePage),
    unread: Unread(Vec<u64>),
    room_data: RoomData(Option<Json>),
    blocks: Blocks(BlockPage),
    unread_total: UnreadTotal(u64),
    rows: Rows(PersonalRows),
    reported: Reported(Reported),
    exported: Exported(ExportPage),
    imported: Imported(Imported),
    imported_lines: ImportedLines(ImportSummary),
}

impl Response {
    pub fn changed(self) -> Option<bool> {
        self.reply()?.changed()
    }
}

/// The content of an answer's frame. It begins like [`super::calls::Answer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered {
    pub leader: Option<(String, u32)>,
    pub cost: u64,
    pub response: Response,
}
