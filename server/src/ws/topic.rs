//! The WebSocket `/live/topic/{convo}?from=<offset>`: sends the messages of a conversation from an offset on. If the
//! connection is lost, the page opens a new socket at the next offset, so no message is missing or repeated.

use axum::{extract::State, response::Response};
use futures_util::StreamExt as _;
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::service::MessageView;

use super::{LiveState, Upgrade, json};
use crate::{
    connections::Waiting,
    messages::FollowEvent,
    request::{ApiError, PathOf, QueryOf, from_params},
};

#[derive(JsonSchema)]
pub(super) struct TopicQuery {
    /// The offset of the first message to send. If it is missing, the socket sends the last fifty existing messages and
    /// then the new ones.
    from: Option<u64>,
}

from_params!(TopicQuery { from: number() });

#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
#[schemars(rename = "TopicFrame")]
pub(super) enum Frame {
    Connected { next_offset: u64 },
    Message { payload: Box<MessageView> },
    Disconnected { detail: String },
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(convo): PathOf<String>,
    QueryOf(TopicQuery { from }): QueryOf<TopicQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let messages = gateway.messages.metered(upgrade.connection.clone());
    let frames = messages.follow(convo, from)?.map(|event| {
        json(&match event {
            FollowEvent::Connected { next_offset } => Frame::Connected { next_offset },
            FollowEvent::Message(payload) => Frame::Message { payload },
            FollowEvent::Disconnected { detail } => Frame::Disconnected { detail },
        })
    });
    sockets.accept(upgrade, Waiting::Socket, frames)
}
