//! The calls for a user's own list of chats, and for their blocks.

use serde::{Deserialize, Deserializer};

use super::{Arguments, Asked, position};
use crate::chat::{
    calls::{Asker, Listable, Request, Setting, Unfit},
    conversation::{DEFAULT_CONVERSATIONS, side_of, sorted_topic},
    labels::{Json, SettingsChange},
    list_lines::ConversationQuery,
    rooms::{DEFAULT_PAGE, check_room},
};

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Read {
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
pub(crate) struct Conversations {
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
pub(crate) struct Conversation {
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

/// A missing key keeps its value.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Set {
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
pub(crate) struct Block<const HOLDS: bool> {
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
pub(crate) struct Blocks {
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

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Total {
    user: String,
}

impl Arguments for Total {
    fn ask(self, _: Asker<'_>) -> Result<Asked, Unfit> {
        Ok(Asked::Request(Request::UnreadTotal(self.user)))
    }
}
