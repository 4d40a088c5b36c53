//! Says for whom a call acts.

use crate::chat::{
    conversation::{people_of, side_of, sorted_topic},
    data::InvalidData,
    rooms::check_room,
};

/// The user of an application for whom a gateway calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub person: String,
    /// Whether the user's tokens grant the right that the call needs. That decides only outside rooms.
    pub is_granted: bool,
}

/// What a user's tokens and limits allow at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// See [`Caller::is_granted`].
    pub is_granted: bool,
    pub may_create: bool,
    /// Whether the node may read the log to find an earlier copy of the message.
    pub may_search: bool,
}

/// Who makes a call.
#[derive(Clone, Copy)]
pub enum Asker<'a> {
    /// The backend names the user for whom it acts in the key `user`.
    Backend,
    User {
        name: &'a str,
        /// Returns whether the user's tokens grant the call's right in a channel.
        is_granted: &'a dyn Fn(&str) -> bool,
    },
}

/// Why a call is refused before any node is asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error("{0}")]
    Arguments(String),
    #[error("the user's tokens do not grant this")]
    Denied,
    #[error("the names in a conversation's topic must be sorted")]
    Unsorted,
}

impl From<&str> for Unfit {
    fn from(reason: &str) -> Self {
        Self::Arguments(reason.to_owned())
    }
}

impl From<InvalidData> for Unfit {
    fn from(error: InvalidData) -> Self {
        Self::Arguments(error.to_string())
    }
}

impl Caller {
    /// Returns the person for whom the backend acts in `channel`.
    pub fn for_backend(person: &str, channel: &str) -> Self {
        Self {
            person: person.to_owned(),
            is_granted: people_of(channel).is_none() || side_of(channel, person).is_some(),
        }
    }

    /// Refuses a user without a grant if no room can have the channel's name. Only the nodes know whether it is a room.
    pub fn for_user(user: &str, channel: &str, is_granted: bool) -> Result<Self, Unfit> {
        if is_granted || check_room(channel).is_ok() {
            return Ok(Self {
                person: user.to_owned(),
                is_granted,
            });
        }
        Err(sorted_topic(channel).map_or(Unfit::Denied, |_| Unfit::Unsorted))
    }

    /// Returns an allowance that only has the grant.
    pub fn allowance(&self) -> Allowance {
        Allowance {
            is_granted: self.is_granted,
            may_create: false,
            may_search: false,
        }
    }
}

pub(super) const ONLY_BACKEND: &str = "only the backend can name a `user` or a `queue`";

impl Asker<'_> {
    pub(super) fn is_user(self) -> bool {
        matches!(self, Self::User { .. })
    }

    /// Returns the user for whom the call acts. `named` is its key `user`.
    pub(super) fn user(self, named: Option<String>) -> Result<String, Unfit> {
        match (self, named) {
            (Self::Backend, Some(name)) => Ok(name),
            (Self::Backend, None) => Err("missing field `user`".into()),
            (Self::User { .. }, Some(_)) => Err(ONLY_BACKEND.into()),
            (Self::User { name, .. }, None) => Ok(name.to_owned()),
        }
    }

    pub(super) fn caller(self, named: Option<String>, channel: &str) -> Result<Caller, Unfit> {
        let user = self.user(named)?;
        match self {
            Self::Backend => Ok(Caller::for_backend(&user, channel)),
            Self::User { is_granted, .. } => Caller::for_user(&user, channel, is_granted(channel)),
        }
    }

    /// Like [`Self::caller`], for a call that the backend can also make in nobody's name.
    pub(super) fn any_caller(self, named: Option<String>, channel: &str) -> Result<Option<Caller>, Unfit> {
        let has_user = self.is_user() || named.is_some();
        has_user.then(|| self.caller(named, channel)).transpose()
    }
}
