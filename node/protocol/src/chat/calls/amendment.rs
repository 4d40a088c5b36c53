//! The request for an edit or a reaction.

use super::Allowance;
pub use crate::chat::message::Action;
use crate::{
    chat::{
        conversation::check_person,
        data::Data,
        message::{MAX_KEY_BYTES, Reacted},
        portable::check_keys,
    },
    line::{LineError, check_id, check_topic, words::ensure},
};

/// Maximum length of the id of an edit or a reaction. The rest of a record's id is left for its prefix.
const MAX_ID_BYTES: usize = 240;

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

    pub(super) fn check(&self) -> Result<(), LineError> {
        check_topic(&self.channel)?;
        self.person.as_deref().map_or(Ok(()), check_person)?;
        ensure(
            self.id.len() <= MAX_ID_BYTES && check_id(&self.id).is_ok(),
            LineError::Usage("`id` has 1 to 240 bytes and no white space"),
        )?;
        let reacted = match &self.action {
            Action::Edit(Data::Json(json)) => return check_keys(json.as_bytes()),
            Action::Edit(_) => return Ok(()),
            Action::React(reacted) => reacted,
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
