//! Runs one WebSocket: sends frames and pings, and receives the browser's messages.
//!
//! Memory use is limited. While the browser does not read, no new frames are produced. While earlier messages of the
//! browser wait to be handled, no new ones are read.

use std::{error::Error as _, time::Duration};

use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, close_code};
use futures_util::{SinkExt as _, Stream, StreamExt as _, future::BoxFuture};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval_at, timeout},
};
use tokio_util::sync::CancellationToken;
use tungstenite::error::CapacityError;

/// If the browser sends nothing for this many intervals between pings (45 s), not even an answer to one, the connection is
/// closed. That must be longer than [`SEND_TIMEOUT`], because the gateway reads nothing while it sends.
const IDLE_PINGS: u32 = 3;
/// Timeout for sending frames. After it, the connection to the browser is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of frames that are written to the socket together.
const MAX_BATCH: usize = 64;

/// The side of a socket that takes the client's text messages.
pub(super) struct Input {
    pub commands: mpsc::Sender<Utf8Bytes>,
    /// Returns whether the client may still work on a record that it got up to this time. A busy worker does not read,
    /// so neither timeout applies to it.
    pub is_busy: Box<dyn Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync>,
}

/// Sends `frames` until they end, the connection is lost, or `closing` is cancelled. Text messages from the browser go
/// to the channel `input`. If `input` is `None`, they are ignored. Also ends when the user's token is `revoked`.
pub(super) async fn pump(
    socket: WebSocket,
    frames: impl Stream<Item = Message>,
    input: Option<Input>,
    ping_interval: Duration,
    closing: CancellationToken,
    revoked: CancellationToken,
) {
    let (mut sink, mut incoming) = socket.split();
    let frames = frames.ready_chunks(MAX_BATCH);
    tokio::pin!(frames);
    let mut pings = interval_at(Instant::now() + ping_interval, ping_interval);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (idle_timeout, mut last_received) = (ping_interval * IDLE_PINGS, Instant::now());
    // A message from the browser that waits for free space in `input`.
    let mut pending = None;
    let (code, reason) = loop {
        let batch = tokio::select! {
            () = closing.cancelled() => break (close_code::AWAY, "the gateway is shutting down"),
            () = revoked.cancelled() => break (close_code::POLICY, "the token is no longer valid"),
            permit = reserve(input.as_ref().map(|input| &input.commands)), if pending.is_some() => {
                if let (Some(permit), Some(text)) = (permit, pending.take()) {
                    permit.send(text);
                }
                continue;
            }
            message = incoming.next(), if pending.is_none() => match message {
                Some(Ok(Message::Close(_))) => break (close_code::NORMAL, ""),
                Some(Ok(message)) => {
                    last_received = Instant::now();
                    if let (Message::Text(text), Some(_)) = (message, &input) {
                        pending = Some(text);
                    }
                    continue;
                }
                Some(Err(error)) if let Some(refusal) = too_large(&error) => {
                    // An error is ignored, because the connection is closed next.
                    let _ = timeout(CLOSE_TIMEOUT, sink.feed(refusal)).await;
                    break (close_code::SIZE, "the message is too large");
                }
                // The connection was lost, or the browser violated the protocol.
                Some(Err(_)) | None => return,
            },
            batch = frames.next() => match batch {
                Some(batch) => batch,
                None => break (close_code::NORMAL, ""),
            },
            _ = pings.tick() => {
                if last_received.elapsed() > idle_timeout && !is_busy(input.as_ref(), last_received + idle_timeout).await {
                    return;
                }
                vec![Message::Ping(bytes::Bytes::new())]
            }
        };
        let sending = async {
            for message in batch {
                sink.feed(message).await?;
            }
            sink.flush().await
        };
        let began = Instant::now();
        tokio::pin!(sending);
        loop {
            match timeout(SEND_TIMEOUT, &mut sending).await {
                Ok(Ok(())) => break,
                Err(_)
                    if !closing.is_cancelled()
                        && !revoked.is_cancelled()
                        && is_busy(input.as_ref(), last_received + idle_timeout).await => {}
                _ => return,
            }
        }
        if began.elapsed() > SEND_TIMEOUT {
            // The client reads again, and nothing was read from it meanwhile.
            last_received = Instant::now();
        }
    };
    let close = Message::Close(Some(CloseFrame {
        code,
        reason: reason.into(),
    }));
    // An error is ignored, because the connection is closed next.
    let _ = timeout(CLOSE_TIMEOUT, sink.send(close)).await;
    if code == close_code::SIZE {
        // The rest of the message is unread, so closing resets the connection. The client needs a moment to read before that.
        tokio::time::sleep(CLOSE_TIMEOUT).await;
    }
}

/// Returns the refusal if `error` is about the size of a message.
fn too_large(error: &axum::Error) -> Option<Message> {
    let tungstenite::Error::Capacity(CapacityError::MessageTooLong { max_size, .. }) =
        error.source()?.downcast_ref()?
    else {
        return None;
    };
    let detail =
        format!("A message to this socket has at most {max_size} bytes. Send larger ones over HTTP.");
    Some(Message::Text(super::json(
        &serde_json::json!({"event": "error", "detail": detail, "code": "too_large"}),
    )))
}

async fn is_busy(input: Option<&Input>, until: Instant) -> bool {
    match input {
        Some(input) => (input.is_busy)(until).await,
        None => false,
    }
}

/// Waits for free space in the channel `input`. Returns `None` if the channel's receiver was dropped.
async fn reserve(input: Option<&mpsc::Sender<Utf8Bytes>>) -> Option<mpsc::Permit<'_, Utf8Bytes>> {
    input?.reserve().await.ok()
}
