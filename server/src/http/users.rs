//! The routes that remove a user of an application, and erase that user's conversations.
//!
//! The name is passed as a parameter rather than in the path, because a name can be `..`.

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::UserError;
use wiber_protocol::chat::conversation::check_person;

use super::body::JsonBody;
use crate::{
    node_login::access_denied_error,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_operate("POST /api/users/remove", remove)
        .summary("remove_user", "Remove a user of an application")
        .details("All gateways close the user's sockets, and refuse the tokens that were signed until now.")
        .errors(&[409])
        .for_operate("POST /api/users/erase", erase)
        .summary("erase_conversations", "Delete all conversations of a user")
        .details("This deletes the messages and read markers of both sides. It also takes the user out of all rooms, and drops \
             the blocks by and against the user.")
        .errors(&[409])
}

#[derive(JsonSchema)]
struct NamedUser {
    /// The claim `sub` of the user's tokens.
    user: String,
}

from_params!(NamedUser {
    user: checked(check_person) => given,
});

#[derive(JsonSchema)]
struct UserToErase {
    /// The claim `sub` of the user's tokens.
    user: String,
    /// Whether to delete what the user wrote in rooms, too.
    #[schemars(default)]
    rooms: bool,
}

from_params!(UserToErase {
    user: checked(check_person) => given,
    rooms: flag(),
});

#[derive(Serialize, JsonSchema)]
struct RemovedUser {
    /// The cluster time of the removal, in Unix milliseconds.
    removed_at_ms: i64,
}

#[derive(Serialize, JsonSchema)]
struct ErasedConversations {
    /// The number of deleted conversations.
    erased: u64,
    /// The number of rooms that the user has left.
    rooms: u64,
    /// The number of dropped blocks by and against the user.
    blocks: u64,
    /// The number of deleted messages in rooms.
    messages: u64,
}

impl From<UserError> for ApiError {
    fn from(error: UserError) -> Self {
        let detail = format!("Not done: {error}.");
        match error {
            UserError::Rejected(line) => {
                access_denied_error(&line).map_or_else(|| Self::new(StatusCode::CONFLICT, detail), Self::from)
            }
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        }
    }
}

async fn remove(
    State(gateway): State<GatewayState>,
    JsonBody(named): JsonBody<NamedUser>,
) -> Result<Json<RemovedUser>, ApiError> {
    let removed_at_ms = gateway
        .messages
        .running_client()?
        .remove_user(&named.user)
        .await?;
    Ok(Json(RemovedUser { removed_at_ms }))
}

async fn erase(
    State(gateway): State<GatewayState>,
    JsonBody(named): JsonBody<UserToErase>,
) -> Result<Json<ErasedConversations>, ApiError> {
    let erased = gateway
        .messages
        .running_client()?
        .erase_user(&named.user, named.rooms)
        .await?;
    Ok(Json(ErasedConversations {
        erased: erased.conversations,
        rooms: erased.rooms,
        blocks: erased.blocks,
        messages: erased.messages,
    }))
}
