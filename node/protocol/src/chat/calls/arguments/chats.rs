//! The calls for a chat as a whole: its participants, its data, and its export and import.

use serde::Deserialize;

use super::{Arguments, Asked};
use crate::chat::{
    calls::{Asker, Request, Unfit},
    import::ImportLines,
    labels::Json,
    raw::RawJson,
    rooms::DEFAULT_PAGE,
};

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Participants {
    channel: String,
    after: Option<String>,
    limit: Option<u64>,
}

impl Arguments for Participants {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Participants {
            user: Some(asker.caller(None, &self.channel)?.person),
            room: self.channel,
            after: self.after,
            limit: self.limit.unwrap_or(DEFAULT_PAGE),
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Leave {
    channel: String,
}

impl Arguments for Leave {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Leave {
            person: asker.caller(None, &self.channel)?.person,
            room: self.channel,
            is_own: true,
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Room {
    room: String,
}

impl Arguments for Room {
    fn ask(self, _: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::RoomData(self.room)))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct SetRoom {
    room: String,
    /// Up to 1 KiB. `null` for none.
    #[serde(deserialize_with = "Option::deserialize")]
    #[cfg_attr(feature = "schema", schemars(with = "Json"))]
    data: Option<Json>,
}

impl Arguments for SetRoom {
    fn ask(self, _: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::SetRoomData {
            room: self.room,
            data: self.data,
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Export {
    /// Exports only what this person can see.
    user: Option<String>,
    /// The `next_after` of the previous page.
    after: Option<String>,
}

impl Arguments for Export {
    fn ask(self, _: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Export {
            person: self.user,
            after: self.after,
        }))
    }
}

/// Takes whole chats in the form of an export. Stores nothing if a line has a mistake.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Import {
    /// Each is a JSON object, or its text. At most 1 MB, 10,000 lines and about 30 chats.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<Json>"))]
    lines: RawJson,
    /// Returns all mistakes, and stores nothing.
    dry_run: Option<bool>,
}

impl Arguments for Import {
    fn ask(self, _: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::ImportLines(ImportLines {
            lines: ImportLines::lines_from_json(self.lines.get()).ok_or("`lines` must be an array")?,
            is_dry_run: self.dry_run == Some(true),
        })))
    }
}
