//! The WebSocket routes, which send frames to the browser. Some also receive messages.
//!
//! The gateway produces new frames only after it has written the earlier ones to the socket. So a slow browser does not
//! use up the gateway's memory ([`pump`]).

mod cluster;
mod convo;
mod events;
mod logs;
mod member;
mod page;
mod pump;
mod records;
mod topic;

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{
        FromRequestParts, WebSocketUpgrade,
        ws::{Message, Utf8Bytes},
    },
    http::{StatusCode, request::Parts},
    response::Response,
};
use futures_util::{Stream, StreamExt as _};
use serde::Serialize;
use tokio::{sync::Semaphore, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use wiber_api::{live::codec::PageFrame, view::LiveFrame};

use crate::{
    openapi::{Describe, Operation, Routes, Section},
    reach::Grant,
    request::{ApiError, GatewayState},
};

pub(crate) const EVENTS_PATH: &str = "/api/events/{pattern}";

/// Maximum size of a message from a browser. A larger message closes the connection.
const MAX_INCOMING_BYTES: usize = 16 << 10;
/// The same for a member of a group, whose acknowledgement can carry results.
const MAX_MEMBER_BYTES: usize = 256 << 10;

/// The state that the WebSocket routes share.
#[derive(Clone)]
struct LiveState {
    gateway: GatewayState,
    sockets: Sockets,
}

/// Returns the WebSocket routes, which already contain their state.
pub(crate) fn routes<S>(gateway: GatewayState, sockets: Sockets) -> Routes<S> {
    Routes::new(Section::Messages)
        .for_publish(&format!("GET {EVENTS_PATH}"), events::open)
        .summary("follow_events", "Follow records as server-sent events")
        .details("Each record is a message. The header `Last-Event-ID` resumes the stream.")
        .errors(&[410])
        .with(|operation| operation.answer("text/event-stream", &serde_json::json!({"type": "string"})))
        .function(None)
        .section(Section::Sockets)
        .for_publish("GET /live/records/{pattern}", records::open)
        .summary("follow_records", "Follow records")
        .details(
            "Delivers records as they are committed. A member of a group answers with \
             `{\"ack\":7}`, and likewise with `nack`, `extend` or `reject`. A receipt can stand for the offset.",
        )
        .frames::<records::Frame>()
        .for_look("GET /live/cluster", cluster::open)
        .summary("follow_cluster", "Follow the cluster")
        .frames::<LiveFrame>()
        .for_look("GET /live/page", page::open)
        .summary("follow_page", "Follow the cluster, compressed")
        .details("For the dashboard of the same version. The binary messages are parts of one deflate stream.")
        .frames::<PageFrame>()
        .for_look("GET /ws/node/{id}/logs", logs::open)
        .summary("follow_log", "Follow a node's log")
        .frames::<logs::Frame>()
        .for_publish("GET /live/topic/{convo}", topic::open)
        .summary("follow_conversation", "Follow a conversation")
        .frames::<topic::Frame>()
        .section(Section::Older)
        .for_publish("GET /ws/{convo}", convo::open)
        .summary("follow_lines", "Follow new lines")
        .frames::<convo::Frame>()
        .with_state(LiveState { gateway, sockets })
}

/// The open WebSockets of the gateway. Clones refer to the same sockets.
#[derive(Clone)]
pub(crate) struct Sockets {
    /// Maximum number of open WebSockets. Further upgrades are answered with 503.
    limit: usize,
    ping_interval: Duration,
    slots: Arc<Semaphore>,
    tasks: TaskTracker,
    closing: CancellationToken,
}

impl Sockets {
    /// Creates an empty set of at most `limit` WebSockets. When `closing` is cancelled, all WebSockets in the set are
    /// closed.
    pub(crate) fn new(limit: usize, ping_interval: Duration, closing: CancellationToken) -> Self {
        Self {
            limit,
            ping_interval,
            slots: Arc::new(Semaphore::new(limit)),
            tasks: TaskTracker::new(),
            closing,
        }
    }

    /// Returns the number of open WebSockets and its limit.
    pub(crate) fn open_and_limit(&self) -> (usize, usize) {
        (self.limit - self.slots.available_permits(), self.limit)
    }

    /// Waits up to one second until every socket has sent its close frame.
    pub(crate) async fn wait(&self) {
        self.tasks.close();
        // A browser that never reads its close frame must not delay the shutdown.
        let _ = timeout(Duration::from_secs(1), self.tasks.wait()).await;
    }

    /// Accepts a WebSocket upgrade and sends `frames` until they end. Messages from the browser are ignored.
    fn accept(
        &self,
        upgrade: Upgrade,
        frames: impl Stream<Item = Utf8Bytes> + Send + 'static,
    ) -> Result<Response, ApiError> {
        self.open(upgrade, frames.map(Message::Text), None)
    }

    /// Accepts a WebSocket upgrade and sends `frames` until they end. Text messages from the browser go to `input`. While
    /// its channel is full, the gateway reads nothing from the browser.
    fn open(
        &self,
        upgrade: Upgrade,
        frames: impl Stream<Item = Message> + Send + 'static,
        input: Option<pump::Input>,
    ) -> Result<Response, ApiError> {
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("Too many WebSockets: {} are open. Try again later.", self.limit),
            )
        })?;
        // Shutdown waits for this token, so that every socket can send its close frame. The token must exist before the
        // browser gets the answer to its upgrade.
        let (tracked, closing, ping_interval) =
            (self.tasks.token(), self.closing.clone(), self.ping_interval);
        let Upgrade { upgrade, revoked } = upgrade;
        let max_bytes = if input.is_some() {
            MAX_MEMBER_BYTES
        } else {
            MAX_INCOMING_BYTES
        };
        let upgrade = upgrade
            .protocols(["wiber"])
            .max_message_size(max_bytes)
            .max_frame_size(max_bytes);
        Ok(upgrade.on_upgrade(async move |socket| {
            pump::pump(socket, frames, input, ping_interval, closing, revoked).await;
            drop((slot, tracked));
        }))
    }
}

/// The extractor for a WebSocket upgrade.
pub(crate) struct Upgrade {
    upgrade: WebSocketUpgrade,
    /// Cancelled when the request's token is no longer valid.
    revoked: CancellationToken,
}

impl<S: Send + Sync> FromRequestParts<S> for Upgrade {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let upgrade = WebSocketUpgrade::from_request_parts(parts, state).await;
        let grant = parts.extensions.get::<Grant>();
        let revoked = grant.map(|grant| grant.revoked.clone()).unwrap_or_default();
        upgrade
            .map(|upgrade| Self { upgrade, revoked })
            .map_err(|rejection| {
                ApiError::new(
                    rejection.status(),
                    format!("This path is for WebSockets only: {}.", rejection.body_text()),
                )
            })
    }
}

impl Describe for Upgrade {
    fn describe(operation: &mut Operation<'_>) {
        operation.errors(&[400]);
    }
}

/// Serializes a frame as JSON.
fn json(frame: &impl Serialize) -> Utf8Bytes {
    serde_json::to_string(frame)
        .expect("a frame has string keys only and no failing serializer")
        .into()
}
