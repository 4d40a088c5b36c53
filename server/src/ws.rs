//! The WebSocket routes, which send frames to the browser. Some also receive messages.
//!
//! The gateway produces new frames only after it has written the earlier ones to the socket. So a slow browser does not
//! use up the gateway's memory ([`pump`]).

mod cluster;
mod conversations;
mod convo;
mod events;
mod frame;
mod heartbeat;
mod logs;
mod member;
mod page;
mod pump;
mod records;
mod resume;
mod socket;
mod topic;

use std::{sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::FromRequestParts,
    http::{HeaderValue, Request, StatusCode, header, request::Parts},
    response::Response,
};
use futures_util::{Stream, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use serde::Serialize;
use tokio::time::{Instant, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tungstenite::{Message, Utf8Bytes, handshake::server::create_response_with_body};
use wiber_api::{live::codec::PageFrame, view::LiveFrame};
use wiber_client::RecordDetails;
use wiber_feeds::{Encoding, Record};
pub(crate) use wiber_net::websocket::{Received, Violation};

use self::pump::Pump;
pub(crate) use self::{pump::round_deadline, socket::Socket};
use crate::{
    connections::{Connection, Waiting},
    openapi::{Describe, Operation, Routes, Section},
    reach::Grant,
    request::{ApiError, GatewayState},
};

pub(crate) use self::records::{check_keys, subscription};

pub(crate) const RECORDS_PATH: &str = "/live/records/{pattern}";
pub(crate) const EVENTS_PATH: &str = "/api/events/{pattern}";

/// Maximum size of a message from a browser. A larger message closes the connection.
const MAX_INCOMING_BYTES: usize = 16 << 10;
/// Maximum size of a message from a member of a group. It is larger, because an acknowledgement can carry results.
const MAX_MEMBER_BYTES: usize = 256 << 10;

/// How long a shutdown waits for the sockets.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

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
        .with_description_part(|operation| operation.add_answer("text/event-stream", &serde_json::json!({"type": "string"})))
        .function(None)
        .section(Section::Sockets)
        .for_publish(&format!("GET {RECORDS_PATH}"), records::open)
        .summary("follow_records", "Follow records")
        .details(
            "Delivers records as they are committed. A member of a group answers with \
             `{\"ack\":7}`, and likewise with `nack`, `extend` or `reject`. A receipt can stand for the offset. \
             `{\"drain\":true}` asks for no further records.",
        )
        .frames::<frame::Frame>()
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
        .for_look("GET /live/conversations", conversations::open)
        .summary("follow_conversations", "Follow a person's conversations")
        .frames::<conversations::Frame>()
        .section(Section::Simple)
        .for_publish("GET /ws/{convo}", convo::open)
        .summary("follow_lines", "Follow new lines")
        .frames::<convo::Frame>()
        .with_state(LiveState { gateway, sockets })
}

/// The open WebSockets of the gateway. Clones refer to the same sockets.
#[derive(Clone)]
pub(crate) struct Sockets {
    ping_interval: Duration,
    tasks: TaskTracker,
    closing: CancellationToken,
    /// See [`Self::with_heartbeat`].
    heartbeat: Option<Utf8Bytes>,
}

impl Sockets {
    /// Creates an empty set. When `closing` is cancelled, all WebSockets in the set are closed.
    pub(crate) fn new(ping_interval: Duration, closing: CancellationToken) -> Self {
        Self {
            ping_interval,
            tasks: TaskTracker::new(),
            closing,
            heartbeat: None,
        }
    }

    /// Returns a clone whose sockets send `text` with each ping, because a page's scripts cannot see WebSocket pings.
    fn with_heartbeat(&self, text: Utf8Bytes) -> Self {
        Self {
            heartbeat: Some(text),
            ..self.clone()
        }
    }

    /// Waits until every socket has sent its close frame, and every member has left its group.
    pub(crate) async fn wait(&self) {
        self.tasks.close();
        // A browser that never reads its close frame must not delay the shutdown.
        let _ = timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await;
    }

    /// Accepts a WebSocket upgrade and sends `frames` until they end. Messages from the browser are ignored.
    fn accept(
        &self,
        upgrade: Upgrade,
        kind: Waiting,
        frames: impl Stream<Item = Utf8Bytes> + Send + 'static,
    ) -> Result<Response, ApiError> {
        self.open(upgrade, kind, frames.map(Message::Text), None)
    }

    /// Accepts a WebSocket upgrade and sends `frames` until they end. Forwards the browser's messages to `input`. While
    /// the channel of `input` is full, the gateway stops reading from the browser.
    fn open(
        &self,
        upgrade: Upgrade,
        kind: Waiting,
        frames: impl Stream<Item = Message> + Send + 'static,
        input: Option<pump::Input>,
    ) -> Result<Response, ApiError> {
        let max_bytes = if input.is_some() {
            MAX_MEMBER_BYTES
        } else {
            MAX_INCOMING_BYTES
        };
        let (frames, closing, ping_interval) = (frames.boxed(), self.closing.clone(), self.ping_interval);
        let (heartbeat, revoked) = (self.heartbeat.clone(), upgrade.revoked.clone());
        self.run(upgrade, kind, max_bytes, move |socket| {
            let last_received = Instant::now();
            let mut pump = Pump {
                socket,
                input,
                ping_interval,
                heartbeat,
                last_received,
                closing,
                revoked,
            };
            async move { pump.run(frames).await }
        })
    }

    /// Accepts a WebSocket upgrade, and runs `serve` until it ends or the connection is closed.
    pub(crate) fn run<F: Future<Output = ()> + Send + 'static>(
        &self,
        upgrade: Upgrade,
        kind: Waiting,
        max_message_bytes: usize,
        serve: impl FnOnce(Socket) -> F + Send + 'static,
    ) -> Result<Response, ApiError> {
        let Upgrade {
            answer,
            upgraded,
            connection,
            ..
        } = upgrade;
        let place = connection.acquire_waiting_slot(kind)?;
        // Shutdown waits for this task, so that every socket can send its close frame.
        self.tasks.spawn(async move {
            // The upgrade fails if the connection is lost before the answer is sent.
            let Ok(stream) = upgraded.await else { return };
            tokio::select! {
                biased;
                () = serve(Socket::new(stream, connection.clone(), max_message_bytes)) => {}
                () = connection.closed() => {}
            }
            drop(place);
        });
        Ok(*answer)
    }
}

/// The extractor for a WebSocket upgrade.
pub(crate) struct Upgrade {
    /// The answer that accepts the upgrade (RFC 6455, section 4.2.2).
    answer: Box<Response>,
    upgraded: OnUpgrade,
    pub(crate) connection: Arc<Connection>,
    /// The subprotocols that the client offers. Each header value is a comma-separated list.
    offered: Vec<HeaderValue>,
    /// Cancelled when the request's token is no longer valid.
    revoked: CancellationToken,
}

impl Upgrade {
    /// Selects the subprotocol `name` in the upgrade answer, if the client offers it. Returns whether the client
    /// offered it.
    pub(crate) fn select_protocol(&mut self, name: &'static str) -> bool {
        let lists = self.offered.iter().filter_map(|list| list.to_str().ok());
        let is_offered = lists
            .flat_map(|list| list.split(','))
            .any(|offered| offered.trim() == name);
        if is_offered {
            self.answer
                .headers_mut()
                .insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
        }
        is_offered
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Upgrade {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let refusal = |reason: &str| {
            ApiError::new(
                StatusCode::BAD_REQUEST,
                format!("This path is for WebSockets only: {reason}."),
            )
        };
        let answer = create_response_with_body(&Request::from_parts(parts.clone(), ()), Body::empty)
            .map_err(|error| refusal(&error.to_string()))?;
        let (Some(upgraded), Some(connection)) = (
            parts.extensions.remove::<OnUpgrade>(),
            parts.extensions.get::<Arc<Connection>>().cloned(),
        ) else {
            return Err(refusal("the connection cannot be upgraded"));
        };
        let grant = parts.extensions.get::<Grant>();
        let offered = parts.headers.get_all(header::SEC_WEBSOCKET_PROTOCOL);
        let mut upgrade = Self {
            offered: offered.iter().cloned().collect(),
            answer: answer.into(),
            upgraded,
            connection,
            revoked: grant.map_or_default(|grant| grant.revoked.clone()),
        };
        upgrade.select_protocol("wiber");
        Ok(upgrade)
    }
}

impl Describe for Upgrade {
    fn describe(operation: &mut Operation<'_>) {
        operation.add_errors(&[400]);
    }
}

/// Serializes a record's frame once for all sockets.
fn shared_json<F: Serialize>(
    record: &Record,
    encoding: Encoding,
    frame: impl FnOnce(&RecordDetails) -> F,
) -> Utf8Bytes {
    let bytes = record.encoded(encoding, |record| json(&frame(record)).into());
    bytes.try_into().expect("JSON is UTF-8")
}

/// Serializes a frame as JSON.
fn json(frame: &impl Serialize) -> Utf8Bytes {
    serde_json::to_string(frame)
        .expect("a frame has string keys only and no failing serializer")
        .into()
}
