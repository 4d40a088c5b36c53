//! The WebSocket `/live/conversations`: sends one page of a person's conversations, and again whenever it changes.

use async_stream::stream;
use axum::{Extension, extract::State, response::Response};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_client::{ConversationPage, ReadError};

use super::{LiveState, Upgrade, heartbeat::Heartbeat, json};
use crate::{
    connections::Waiting,
    request::{
        ApiError, QueryOf,
        conversations::{ConversationsQuery, redact_for_role},
    },
};

#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
#[schemars(rename = "ConversationsFrame")]
pub(super) enum Frame {
    Page {
        payload: ConversationPage,
    },
    /// No node answers. The gateway keeps trying.
    Disconnected {
        detail: String,
    },
    /// The nodes refuse the request. The socket closes.
    Error {
        detail: String,
    },
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    Extension(role): Extension<UserRole>,
    heartbeat: Heartbeat,
    QueryOf(query): QueryOf<ConversationsQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let mut watch = gateway.messages.watch_conversations(query.into())?;
    let frames = stream! {
        loop {
            match watch.next().await {
                Ok(page) => yield json(&Frame::Page { payload: redact_for_role(role, page) }),
                Err(ReadError::Unavailable(detail)) => yield json(&Frame::Disconnected { detail }),
                Err(error) => {
                    yield json(&Frame::Error { detail: error.to_string() });
                    return;
                }
            }
        }
    };
    heartbeat
        .apply_to(sockets)
        .accept(upgrade, Waiting::Socket, frames)
}
