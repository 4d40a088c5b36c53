//! What a gateway or the Rust library asks of a node.

use std::sync::Arc;

use bytes::Bytes;

use super::{Allowance, Amendment, Caller, Listable, Report};
use crate::{
    chat::{
        conversation::{check_person, topic_of},
        import::{ImportLines, MAX_STEPS, Step, check_chat},
        labels::{Json, SettingsChange},
        list_lines::check_participant,
        people::NewsPosition,
        portable::check_keys,
        rooms::{GrantChange, Right, check_room},
    },
    line::{LineError, check_id, check_topic, words::ensure},
};

pub const DEFAULT_MESSAGES: u64 = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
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
    /// Adds a participant to a room, or changes the options that `change` has.
    Add {
        room: String,
        person: String,
        change: GrantChange,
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
    Delete(Deletion),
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
    /// Lists a person's rows and settings in the chats after the named one, from which a gateway derives their news.
    Rows {
        person: String,
        after: Option<String>,
    },
    /// Waits briefly for messages without a job in `queue`, and adds up to `limit` jobs. With 0, only gives the queue a position.
    Announce {
        queue: String,
        limit: u64,
    },
    Amend(Amendment),
    Messages(MessagesQuery),
    Unread(UnreadQuery),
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
    Report(Report),
    /// Answers a message, an edit or a reaction if it repeats a stored one, and denies it otherwise. Stores nothing.
    Recognise(Repeated),
    /// Like [`Self::Announce`], and turns on the jobs for all kinds of events.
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
}

/// A [`Request::Send`] or a [`Request::Amend`] that may have been stored before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repeated(pub Box<Request>);

/// An offset that a client has saved, with the text of its [epoch](super::Epoch). The text is empty if the client names none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub offset: u64,
    pub epoch: String,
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

/// Where a page of history starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Oldest,
    Newest,
    After(u64),
    Before(u64),
}

/// Changes the settings of `caller` for one conversation or room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub channel: String,
    pub caller: Caller,
    pub change: SettingsChange,
}

/// A message to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub topic: String,
    pub offset: u64,
    /// The epoch of `offset`. If it is empty, any history will do.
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

impl Request {
    /// Checks the names in the request.
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Send(message) => check_topic(&message.topic)
                .and(check_person(&message.person))
                .and(check_id(&message.id))
                .and_then(|()| check_keys(&message.body)),
            Self::Read { topic, person, .. } => check_participant(topic, person),
            Self::Open { topic, .. }
            | Self::History { topic, .. }
            | Self::Announce { queue: topic, .. }
            | Self::AnnounceEvents { queue: topic, .. } => check_topic(topic),
            Self::List { person, .. }
            | Self::Removal(person)
            | Self::Erase { person, .. }
            | Self::Blocks { person, .. }
            | Self::UnreadTotal(person)
            | Self::Rows { person, .. } => check_person(person),
            Self::Add { room, person, .. } | Self::Leave { room, person, .. } => {
                check_room(room).and(check_person(person))
            }
            Self::Block { blocker, blocked, .. } if blocker == blocked => {
                Err(LineError::Usage("a person cannot block themselves"))
            }
            Self::Block { blocker, blocked, .. } => topic_of(blocker, blocked).map(drop),
            Self::Participants { room, .. } | Self::RoomData(room) => check_room(room),
            Self::News { .. } | Self::Rooms { .. } => Ok(()),
            Self::Amend(amendment) => amendment.check(),
            Self::Messages(MessagesQuery {
                channel: topic,
                caller,
                ..
            })
            | Self::Delete(Deletion { topic, caller, .. }) => {
                check_topic(topic)?;
                caller.iter().try_for_each(|caller| check_person(&caller.person))
            }
            Self::Unread(query) => check_topic(&query.room),
            Self::Set(setting) => {
                check_topic(&setting.channel)?;
                check_person(&setting.caller.person)?;
                setting.change.check()
            }
            Self::SetRoomData { room, data } => {
                check_room(room)?;
                data.iter().try_for_each(Json::check_as_room_data)
            }
            Self::Report(report) => report.check(),
            Self::Recognise(Repeated(request)) => request.check(),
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
        }
    }

    /// Returns whether a late copy of the request could undo a later change.
    pub fn is_change(&self) -> bool {
        match self {
            Self::Send(_)
            | Self::Amend(_)
            | Self::Read { .. }
            | Self::Add { .. }
            | Self::Leave { .. }
            | Self::Block { .. }
            | Self::Delete(_)
            | Self::Erase { .. }
            | Self::Set(_)
            | Self::SetRoomData { .. }
            | Self::Report(_)
            | Self::Import(_) => true,
            Self::ImportLines(import) => !import.is_dry_run,
            Self::Open { .. }
            | Self::History { .. }
            | Self::List { .. }
            | Self::Removal(_)
            | Self::News { .. }
            | Self::Participants { .. }
            | Self::Rooms { .. }
            | Self::Messages(_)
            | Self::Unread(_)
            | Self::RoomData(_)
            | Self::Blocks { .. }
            | Self::UnreadTotal(_)
            | Self::Rows { .. }
            | Self::Row { .. }
            | Self::Recognise(_)
            | Self::Announce { .. }
            | Self::AnnounceEvents { .. }
            | Self::Export { .. } => false,
        }
    }

    /// Returns the id of the record that the request stores. Such a request is answered with [`super::Stored`].
    pub fn stored_id(&self) -> Option<&str> {
        match self {
            Self::Send(message) => Some(&message.id),
            Self::Amend(amendment) => Some(&amendment.id),
            _ => None,
        }
    }

    /// Returns what is allowed to the user of an application for whom the request stores a record.
    pub fn allowance(&self) -> Option<Allowance> {
        match self {
            Self::Send(message) => message.user,
            Self::Amend(amendment) => amendment.user,
            _ => None,
        }
    }
}
