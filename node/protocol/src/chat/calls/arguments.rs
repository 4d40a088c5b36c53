//! The JSON arguments of each call, and the request that they ask for.
//!
//! The comments on the backend's arguments are the texts of the HTTP API's description.

mod chats;
mod messages;
mod rows;

use serde::de::DeserializeOwned;

pub(super) use self::{chats::*, messages::*, rows::*};
use super::{Asker, Caller, Position, Request, Unfit};
use crate::chat::{data::Data, labels::Json};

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
