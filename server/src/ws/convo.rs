//! The WebSocket `/ws/{convo}`: sends each new message of a conversation. Existing pages use this simple route, so the
//! format of its frames must not change.
//!
//! If a node fails, the gateway continues at another node, and the browser notices nothing. If no node answers for
//! [`RECONNECT_TIMEOUT`], or the messages are stale or rewound, the gateway sends `broker_closed` and closes the socket.

use std::time::Duration;

use async_stream::stream;
use axum::{extract::State, response::Response};
use futures_util::StreamExt as _;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};
use wiber_api::service::MessageView;
use wiber_client::SubscribeStart;
use wiber_feeds::{Encoding, REWOUND};

use super::{
    LiveState, Upgrade,
    frame::{self, Gap},
    heartbeat::Heartbeat,
    json,
    resume::{Item, Origin, Resumption},
    shared_json,
};
use crate::{
    connections::Waiting,
    messages::message_view,
    request::{ApiError, PathOf},
};

/// Timeout for the first connection to a node. After the timeout, the browser gets an error and the socket is closed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for reconnecting to a node after the connection was lost.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
#[schemars(rename = "ConversationFrame")]
pub(super) enum Frame {
    Connected,
    Message { payload: Box<MessageView> },
    Error { detail: String },
    BrokerClosed,
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(convo): PathOf<String>,
    heartbeat: Heartbeat,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let messages = gateway.messages.metered(upgrade.connection.clone());
    let resumption = Resumption::unfiltered(messages, convo, SubscribeStart::New, Origin::default());
    let mut events = resumption.follow()?.boxed();
    let frames = stream! {
        let mut is_new = true;
        let mut deadline = Some(Instant::now() + CONNECT_TIMEOUT);
        let mut reason = "no node answers".to_owned();
        loop {
            let next = match deadline {
                None => events.next().await,
                Some(at) => match timeout_at(at, events.next()).await {
                    Ok(next) => next,
                    Err(_) if is_new => {
                        yield json(&Frame::Error { detail: format!("Cannot follow the conversation: {reason}.") });
                        return;
                    }
                    Err(_) => break,
                },
            };
            let text = match next {
                Some(Item::Record(record)) => shared_json(&record, Encoding::Line, |record| {
                    Frame::Message { payload: message_view("MSG", record.clone()).into() }
                }),
                Some(Item::Other(other)) => match *other {
                    frame::Frame::Connected { next_offset: Some(_), .. } => {
                        deadline = None;
                        if !std::mem::take(&mut is_new) {
                            continue;
                        }
                        json(&Frame::Connected)
                    }
                    frame::Frame::Skipped(Gap { from: Some(from), to, .. }) => {
                        let detail = format!("The messages {from} to {} were deleted before this socket got them.", to - 1);
                        json(&Frame::Error { detail })
                    }
                    frame::Frame::Skipped(Gap { detail: Some(detail), .. }) if detail == REWOUND => break,
                    frame::Frame::Disconnected { is_stale: true, .. } if !is_new => break,
                    frame::Frame::Disconnected { detail, .. } => {
                        reason = detail;
                        deadline = deadline.or_else(|| Some(Instant::now() + RECONNECT_TIMEOUT));
                        continue;
                    }
                    _ => continue,
                },
                // The cluster was recreated, so the conversation is gone.
                None => break,
            };
            yield text;
        }
        yield json(&Frame::BrokerClosed);
    };
    heartbeat
        .apply_to(sockets)
        .accept(upgrade, Waiting::Socket, frames)
}
