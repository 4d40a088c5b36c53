//! What a node answers to a request.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer, ser::Error as _};

use super::{Changes, Declined, Failure, HistoryPage, ListPage, Opened, Reported};
use crate::{
    chat::{
        export::ExportPage,
        import::{ImportSummary, Imported},
        labels::{Json, PersonalRows},
        message::MessagePage,
        people::Removal,
        rooms::{BlockPage, Erased, Participant, ParticipantPage, RoomPage},
    },
    codec::Compact,
    line, wire,
};

/// Defines [`Response`] and its form on the wire, and for each variant a method that returns its value.
macro_rules! responses {
    ($($(#[$doc:meta])* $tag:literal => $kind:ident($value:ty) as $name:ident,)+) => {
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Response {
            $($(#[$doc])* $kind($value),)+
        }

        wire! { Compact: enum Response { $($tag => $kind($name)),+ } }

        impl Response {
            $(pub fn $name(self) -> Option<$value> {
                let Self::$kind(value) = self else { return None };
                Some(value)
            })+
        }
    };
}

// The tag 27 stands before news that have labels.
responses! {
    /// The error line for a client that is too old to read any other answer.
    0 => Outdated(String) as outdated,
    2 => Read(u64) as marker,
    3 => Opened(Opened) as opened,
    4 => History(HistoryPage) as history,
    5 => List(ListPage) as list,
    6 => Removal(Removal) as removal,
    7 => News(Changes) as news,
    /// The change is in effect. `false` if it already was, which an earlier attempt of the same call may have caused.
    8 => Changed(bool) as changed,
    9 => Joined(Participant) as joined,
    10 => Erased(Erased) as erased,
    11 => Participants(ParticipantPage) as participants,
    12 => Rooms(RoomPage) as rooms,
    16 => Failed(Failure) as failed,
    17 => Stored(Stored) as stored,
    18 => Messages(MessagePage) as messages,
    19 => Unread(Vec<u64>) as unread,
    20 => RoomData(Option<Json>) as room_data,
    21 => Blocks(BlockPage) as blocks,
    22 => UnreadTotal(u64) as unread_total,
    23 => Rows(PersonalRows) as rows,
    24 => Reported(Reported) as reported,
    25 => Exported(ExportPage) as exported,
    26 => Imported(Imported) as imported,
    28 => ImportedLines(ImportSummary) as imported_lines,
}

impl From<Declined> for Response {
    fn from(cause: Declined) -> Self {
        Self::Failed(cause.into())
    }
}

/// The JSON that every port gives as the answer to a call.
impl Serialize for Response {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Read(offset) => BTreeMap::from([("read", offset)]).serialize(to),
            &Self::Changed(changed) => ChatChanged { changed }.serialize(to),
            Self::Participants(page) => page.serialize(to),
            Self::Stored(stored) => stored.serialize(to),
            Self::Messages(page) => page.serialize(to),
            Self::RoomData(data) => RoomData { data: data.clone() }.serialize(to),
            Self::Blocks(page) => page.serialize(to),
            &Self::UnreadTotal(unread_total) => UnreadTotal { unread_total }.serialize(to),
            Self::Reported(reported) => reported.serialize(to),
            Self::Exported(page) => page.serialize(to),
            Self::ImportedLines(summary) => summary.serialize(to),
            _ => Err(S::Error::custom("this response has no form in JSON")),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChatChanged {
    /// False if there was nothing to do, as after an earlier attempt.
    pub changed: bool,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RoomData {
    /// Up to 1 KiB. `null` for none.
    pub data: Option<Json>,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UnreadTotal {
    pub unread_total: u64,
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
