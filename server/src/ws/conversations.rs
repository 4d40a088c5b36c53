//! The WebSocket `/live/conversations`: sends one page of a person's conversations, and again whenever it changes.

use async_stream::stream;
use axum::{Extension, extract::State, response::Response};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_client::{ConversationPage, ConversationQuery, ReadError, witness::NOT_CURRENT};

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
    /// No node answers, or the gateway cannot confirm that the page is current. It keeps trying.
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
    let (messages, query) = (gateway.messages.clone(), ConversationQuery::from(query));
    let mut watch = messages.watch_conversations(query.clone())?;
    let frames = stream! {
        let witness = &messages.feeds.witness;
        let mut is_told_stale = false;
        loop {
            let next = tokio::select! {
                biased;
                next = watch.next() => next,
                () = witness.await_stale(), if !is_told_stale => {
                    is_told_stale = true;
                    Err(ReadError::Unavailable(NOT_CURRENT.to_owned()))
                }
                // A new watch begins with the page, which tells the client that it is current again.
                () = witness.await_confirmed(), if is_told_stale => {
                    is_told_stale = false;
                    watch = messages.watch_conversations(query.clone()).expect("the query was checked");
                    continue;
                }
            };
            match next {
                Ok(page) => {
                    // A page from a node without a majority is followed by another notice.
                    is_told_stale = false;
                    yield json(&Frame::Page { payload: redact_for_role(role, page) });
                }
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
