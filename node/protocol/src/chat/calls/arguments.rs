//! The JSON arguments of each call, and the request that they ask for.
//!
//! The comments on the backend's arguments are the texts of the HTTP API's description.

use serde::{Deserialize, Deserializer, de::DeserializeOwned};

use super::{
    Action, Amendment, Asker, Caller, DEFAULT_MESSAGES, Deletion, Listable, MessagesQuery, Position, Report,
    Request, Setting, Start, Unfit, Window, asker::ONLY_BACKEND,
};
use crate::chat::{
    conversation::{DEFAULT_CONVERSATIONS, side_of, sorted_topic},
    data::Data,
    import::ImportLines,
    labels::{Json, SettingsChange},
    list_lines::ConversationQuery,
    message::Reacted,
    raw::RawJson,
    rooms::{DEFAULT_PAGE, PERSONAL_PREFIX, check_room},
};

pub(super) trait Arguments: DeserializeOwned {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit>;
}

/// What a call asks for.
pub enum Asked {
    Request(Request),
    Message(Draft),
    /// No node learns of this.
    Typing(Typing),
}

/// A user's message, before the gateway has checked its limits.
pub struct Draft {
    pub channel: String,
    pub caller: Caller,
    pub id: Option<String>,
    pub data: Data,
    pub seen: Option<Position>,
    pub is_quiet: bool,
}

pub struct Typing {
    pub channel: String,
    pub caller: Caller,
    pub data: Option<Json>,
}

fn position(offset: u64, epoch: Option<String>) -> Position {
    Position {
        offset,
        epoch: epoch.unwrap_or_default(),
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Send {
    channel: String,
    id: String,
    #[cfg_attr(feature = "schema", schemars(with = "Data"))]
    data: RawJson,
    encoding: Option<String>,
    seen: Option<u64>,
    epoch: Option<String>,
    quiet: Option<bool>,
}

impl Arguments for Send {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        if self.seen.is_none() && self.epoch.is_some() {
            return Err("`epoch` goes with `seen`".into());
        }
        Ok(Asked::Message(Draft {
            data: Data::from_json(self.data.get(), self.encoding.as_deref())?,
            caller: asker.caller(None, &self.channel)?,
            channel: self.channel,
            id: Some(self.id),
            seen: self.seen.map(|offset| position(offset, self.epoch)),
            is_quiet: self.quiet == Some(true),
        }))
    }
}

/// Without `user`, this edits anybody's message, and needs the role `operate`.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    /// A room, or the topic of a conversation.
    channel: String,
    /// The offset of the message.
    offset: u64,
    /// A change is stored once per id.
    id: Option<String>,
    /// The newest offset that was known when the change was made. A repeat with the same `id` and `seen` is recognised
    /// however late it comes.
    seen: Option<u64>,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
    /// The sender of the message.
    user: Option<String>,
    #[cfg_attr(feature = "schema", schemars(with = "Data"))]
    data: RawJson,
    /// `base64` if `data` stands for bytes.
    encoding: Option<String>,
}

impl Arguments for Edit {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        let action = Action::Edit(Data::from_json(self.data.get(), self.encoding.as_deref())?);
        let caller = asker.any_caller(self.user, &self.channel)?;
        Ok(Asked::Request(Request::Amend(Amendment {
            user: caller.as_ref().filter(|_| asker.is_user()).map(Caller::allowance),
            person: caller.map(|caller| caller.person),
            channel: self.channel,
            offset: self.offset,
            action,
            id: self.id.unwrap_or_default(),
            seen: self.seen,
            epoch: self.epoch.unwrap_or_default(),
        })))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct React {
    /// A room, or the topic of a conversation.
    channel: String,
    /// The offset of the message.
    offset: u64,
    /// A change is stored once per id.
    id: Option<String>,
    /// The newest offset that was known when the change was made. A repeat with the same `id` and `seen` is recognised
    /// however late it comes.
    seen: Option<u64>,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
    /// The person who reacts.
    #[cfg_attr(feature = "schema", schemars(required))]
    user: Option<String>,
    /// Such as an emoji. It has at most 64 bytes.
    key: String,
    /// `false` takes the reaction back. The default is `true`.
    on: Option<bool>,
}

impl Arguments for React {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        let action = Action::React(Reacted {
            key: self.key,
            on: self.on.unwrap_or(true),
        });
        let caller = asker.any_caller(self.user, &self.channel)?;
        Ok(Asked::Request(Request::Amend(Amendment {
            user: caller.as_ref().filter(|_| asker.is_user()).map(Caller::allowance),
            person: caller.map(|caller| caller.person),
            channel: self.channel,
            offset: self.offset,
            action,
            id: self.id.unwrap_or_default(),
            seen: self.seen,
            epoch: self.epoch.unwrap_or_default(),
        })))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Read {
    channel: String,
    offset: u64,
    epoch: Option<String>,
}

impl Arguments for Read {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        let user = asker.caller(None, &self.channel)?.person;
        let is_own = side_of(&self.channel, &user).is_some() && sorted_topic(&self.channel).is_none();
        if !is_own && check_room(&self.channel).is_err() {
            return Err(Unfit::Denied);
        }
        Ok(Asked::Request(Request::Read {
            topic: self.channel,
            person: user,
            position: position(self.offset, self.epoch),
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Conversations {
    after: Option<String>,
    limit: Option<u64>,
}

impl Arguments for Conversations {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        let mut query = ConversationQuery::new(&asker.user(None)?);
        query.after = self.after;
        if query.after.is_some() && query.place().is_none() {
            return Err("`after` is the `next_after` of the previous page".into());
        }
        Ok(Asked::Request(Request::List {
            person: query.person,
            after: query.after,
            limit: self.limit.unwrap_or(DEFAULT_CONVERSATIONS),
            // Nothing is listable until the gateway has put in the user's rights.
            listable: Listable::default(),
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Conversation {
    channel: String,
}

impl Arguments for Conversation {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Row {
            person: asker.caller(None, &self.channel)?.person,
            channel: self.channel,
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Messages {
    /// A room, or the topic of a conversation.
    channel: String,
    /// Shows what this person may see, and marks their reactions as `mine`.
    user: Option<String>,
    /// Maximum number of messages. The default is 50, and a page has at most 300.
    limit: Option<u64>,
    /// Returns the messages below this offset.
    before: Option<u64>,
    /// Returns the messages above this offset.
    after: Option<u64>,
    /// Returns the message at this offset, in the middle of its neighbours.
    around: Option<u64>,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
}

impl Arguments for Messages {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        let window = Window::from_keys(self.before, self.after, self.around);
        Ok(Asked::Request(Request::Messages(MessagesQuery {
            window: window.map_err(|error| Unfit::Arguments(error.reason()))?,
            caller: asker.any_caller(self.user, &self.channel)?,
            channel: self.channel,
            limit: self.limit.unwrap_or(DEFAULT_MESSAGES),
            epoch: self.epoch.unwrap_or_default(),
        })))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct History {
    channel: String,
    before: Option<u64>,
    after: Option<u64>,
    epoch: Option<String>,
    limit: Option<u64>,
}

impl Arguments for History {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        let start = match (self.before, self.after) {
            (None, None) => Start::Newest,
            (Some(offset), None) => Start::Before(offset),
            (None, Some(offset)) => Start::After(offset),
            (Some(_), Some(_)) => return Err("give either `before` or `after`".into()),
        };
        Ok(Asked::Request(Request::History {
            caller: asker.caller(None, &self.channel)?,
            topic: self.channel,
            start,
            epoch: self.epoch.unwrap_or_default(),
            limit: self.limit.unwrap_or(DEFAULT_MESSAGES),
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Types {
    channel: String,
    data: Option<Json>,
}

impl Arguments for Types {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Typing(Typing {
            caller: asker.caller(None, &self.channel)?,
            channel: self.channel,
            data: self.data,
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Participants {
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

/// A missing key keeps its value.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Set {
    /// A room, or the topic of a conversation.
    channel: String,
    #[cfg_attr(feature = "schema", schemars(required))]
    user: Option<String>,
    /// A muted row keeps its `unread`, but does not add to `unread_total`.
    muted: Option<bool>,
    /// A hidden row leaves the user's list and `unread_total` until the next message.
    hidden: Option<bool>,
    /// Up to 256 bytes for the application. `null` removes them.
    #[serde(default, deserialize_with = "given")]
    #[expect(clippy::option_option, reason = "`null` removes the value")]
    own: Option<Option<Json>>,
}

impl Arguments for Set {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Set(Setting {
            caller: asker.caller(self.user, &self.channel)?,
            channel: self.channel,
            change: SettingsChange {
                muted: self.muted,
                hidden: self.hidden,
                own: self.own,
            },
        })))
    }
}

#[expect(clippy::option_option, reason = "`null` removes the value")]
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<Json>>, D::Error> {
    Option::deserialize(from).map(Some)
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Leave {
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
pub(super) struct Block<const HOLDS: bool> {
    user: String,
}

impl<const HOLDS: bool> Arguments for Block<HOLDS> {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Block {
            blocker: asker.user(None)?,
            blocked: self.user,
            holds: HOLDS,
            is_own: true,
        }))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Blocks {
    #[cfg_attr(feature = "schema", schemars(required))]
    user: Option<String>,
    /// The `next_after` of the previous page.
    after: Option<String>,
    /// Maximum number of names. The default is 100, and a page has at most 1,000.
    limit: Option<u64>,
}

impl Arguments for Blocks {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::Blocks {
            person: asker.user(self.user)?,
            after: self.after,
            limit: self.limit.unwrap_or(DEFAULT_PAGE),
        }))
    }
}

/// Adds a job with all versions of the message to a queue.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct NewReport {
    /// The queue that gets the job. It is declared if it is missing.
    #[cfg_attr(feature = "schema", schemars(required))]
    queue: Option<String>,
    /// A room, or the topic of a conversation.
    channel: String,
    /// The offset of the message.
    offset: u64,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
    /// Who reports. They must be able to see the message.
    #[cfg_attr(feature = "schema", schemars(required))]
    user: Option<String>,
    /// At most 1 KiB.
    reason: String,
}

impl Arguments for NewReport {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        if asker.is_user() && self.queue.is_some() {
            return Err(ONLY_BACKEND.into());
        }
        Ok(Asked::Request(Request::Report(Report {
            caller: asker.caller(self.user, &self.channel)?,
            queue: self.queue.unwrap_or_default(),
            channel: self.channel,
            offset: self.offset,
            epoch: self.epoch.unwrap_or_default(),
            reason: self.reason,
        })))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Delete {
    channel: String,
    offset: u64,
    epoch: Option<String>,
}

impl Arguments for Delete {
    fn ask(self, asker: Asker<'_>) -> Result<Asked, Unfit> {
        if self.channel.starts_with(PERSONAL_PREFIX) {
            return Err(Unfit::Denied);
        }
        Ok(Asked::Request(Request::Delete(Deletion {
            caller: Some(asker.caller(None, &self.channel)?),
            topic: self.channel,
            offset: self.offset,
            epoch: self.epoch.unwrap_or_default(),
        })))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Room {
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
pub(super) struct SetRoom {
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
pub(super) struct Total {
    user: String,
}

impl Arguments for Total {
    fn ask(self, _: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::UnreadTotal(self.user)))
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Export {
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
pub(super) struct Import {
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
