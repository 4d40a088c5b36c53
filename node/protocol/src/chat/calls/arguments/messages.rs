//! The calls that write and read messages.

use serde::Deserialize;

use super::{Arguments, Asked, Draft, Typing, position};
use crate::chat::{
    calls::{
        Action, Amendment, Asker, Caller, DEFAULT_MESSAGES, Deletion, MessagesQuery, Report, Request, Start,
        Unfit, Window, asker::ONLY_BACKEND,
    },
    data::Data,
    labels::Json,
    message::Reacted,
    raw::RawJson,
    rooms::PERSONAL_PREFIX,
};

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Send {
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
pub(crate) struct Edit {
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
pub(crate) struct React {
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
pub(crate) struct Messages {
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
pub(crate) struct History {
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
pub(crate) struct Types {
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

/// Adds a job with all versions of the message to a queue.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct NewReport {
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
pub(crate) struct Delete {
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
