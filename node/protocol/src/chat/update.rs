//! Changes of a chat's data and settings, the steps of an import, and the roles of records.

use std::sync::Arc;

use crate::{
    chat::{grant::Grant, json::Json},
    codec::Compact,
    wire,
};

/// A change that gets no offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChatUpdate {
    /// Replaces a room's data, and makes the topic a room.
    RoomData(Option<Json>),
    Set {
        person: Arc<str>,
        change: SettingsChange,
    },
    /// From now on, the queue that is the record's topic gets a job for each kind of event.
    AnnounceEvents,
    /// Names the senders of a room's messages from the offset `first` up to `last`, which the state did not know.
    Senders {
        created: u64,
        first: u64,
        last: u64,
        people: Vec<Arc<str>>,
    },
    Import(ImportOp),
}

/// A change of a person's settings for one chat. `None` keeps a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettingsChange {
    /// A muted row keeps its count, but does not add to the person's `unread_total`.
    pub muted: Option<bool>,
    /// A hidden row leaves the user's list and the total until the next message.
    pub hidden: Option<bool>,
    /// Up to 256 bytes for the application. `Some(None)` removes them.
    pub own: Option<Option<Json>>,
}

/// A step of an import, other than a record with an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportOp {
    /// Creates the chat, unless it has ever had a message. It then takes only imported records until [`Self::End`].
    Begin {
        data: Option<Json>,
    },
    /// Moves the newest offset from `after` to `last`.
    Skip {
        after: u64,
        last: u64,
    },
    Participant(ImportedParticipant),
    End,
    Place(Place),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedParticipant {
    pub person: Arc<str>,
    /// A conversation ignores this field and the next.
    pub grant: Grant,
    pub joined_after: u64,
    pub read: u64,
    /// The person's newest messages after `read`, as runs from a first offset to the one after the last.
    pub own: Vec<(u64, u64)>,
    pub settings: SettingsChange,
}

/// Moves a chat to the top of the lists. Lists are sorted by log entries, so one entry may move only one of a person's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Moves only this person's row of a room.
    pub person: Option<Arc<str>>,
    /// Whether this ends the import of the chat.
    pub is_last: bool,
}

/// What a record with an offset is, beyond what its headers say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChatRole {
    /// The notice for one message that was not quiet.
    DeletesLine,
    /// A record of an import, which keeps its original time. It follows the offset in its `expect`.
    Imported {
        arrived_us: i64,
        /// Whether it lies after its sender's marker.
        is_behind: bool,
    },
    /// Uses up one offset of an import, and stores nothing.
    Filler,
    /// The job for the message at `offset`, which an erasure's notice has deleted. Its messages up to `after` have jobs.
    /// `offset` is 0 for the last one.
    ErasureJob { after: u64, offset: u64 },
    /// The job that says that `channel` has lost its records below the offset `before`.
    EmptiedJob { channel: Arc<str>, before: u64 },
}

impl ChatRole {
    pub fn is_of_import(&self) -> bool {
        matches!(self, Self::Imported { .. } | Self::Filler)
    }
}

wire! { Compact:
    enum ChatUpdate {
        0 => RoomData(data),
        1 => Set { person, change },
        2 => AnnounceEvents,
        3 => Senders { created, first, last, people },
        4 => Import(op),
    }
    enum ImportOp { 0 => Begin { data }, 1 => Skip { after, last }, 2 => Participant(row), 3 => End, 4 => Place(place) }
    struct SettingsChange { muted, hidden, own }
    struct ImportedParticipant { person, grant, joined_after, read, own, settings }
    struct Place { person, is_last }
    enum ChatRole {
        0 => DeletesLine,
        1 => Imported { arrived_us, is_behind },
        2 => Filler,
        3 => ErasureJob { after, offset },
        4 => EmptiedJob { channel, before },
    }
}
