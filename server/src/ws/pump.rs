//! Runs one WebSocket: sends frames and pings, and receives the browser's messages.
//!
//! Memory use is limited. While the browser does not read, no new frames are produced. While earlier messages of the
//! browser wait to be handled, no new ones are read.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::extract::ws::Message;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{BoxStream, Fuse},
};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval_at, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use super::framing::{self, Decoder, Received, Violation};
use crate::{connections::Connection, messages::CHANGE_TIMEOUT};

/// If the browser gives no sign of life for this many intervals between pings (45 s), the connection is closed.
const IDLE_PINGS: u32 = 3;
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// At a shutdown, the commands that a worker has sent get this long.
const LAST_COMMANDS_TIMEOUT: Duration = Duration::from_secs(1);
/// Frames that are ready are written to the socket together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

/// The side of a socket that takes the client's messages.
pub(super) struct Input {
    pub commands: mpsc::Sender<Vec<u8>>,
    /// Returns whether the client may still work on a record that it got up to this time. A busy worker does not read,
    /// so no timeout applies to it.
    pub is_busy: Box<dyn Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync>,
}

pub(super) struct Pump {
    pub socket: TokioIo<Upgraded>,
    pub connection: Arc<Connection>,
    pub decoder: Decoder,
    /// If `None`, the browser's messages are ignored.
    pub input: Option<Input>,
    pub ping_interval: Duration,
    pub last_received: Instant,
    pub closing: CancellationToken,
    /// Cancelled when the user's token is no longer valid.
    pub revoked: CancellationToken,
}

impl Pump {
    /// Sends `frames` until they end, the connection is lost, the gateway shuts down or the token is revoked.
    pub(super) async fn run(&mut self, frames: BoxStream<'static, Message>) {
        let mut frames = frames.fuse();
        let closed = self.exchange(&mut frames).await;
        // A worker may close its socket right after its last commands. The frames end when those are done.
        let mut out = Vec::new();
        if self.input.take().is_some() && !self.revoked.is_cancelled() {
            if self.closing.is_cancelled() {
                let confirmed = frames.by_ref().map(|frame| write(frame, &mut out));
                let _ = timeout(LAST_COMMANDS_TIMEOUT, confirmed.count()).await;
            } else {
                let _ = timeout(CHANGE_TIMEOUT, frames.by_ref().count()).await;
            }
        }
        drop(frames);
        let Some((code, reason)) = closed else {
            return;
        };
        if code == CloseCode::Size {
            let max_bytes = self.decoder.max_bytes;
            let detail = format!(
                "A message to this socket has at most {max_bytes} bytes. Send larger ones over HTTP."
            );
            let refusal = serde_json::json!({"event": "error", "detail": detail, "code": "too_large"});
            write(Message::Text(super::json(&refusal)), &mut out);
        }
        let payload = [&u16::from(code).to_be_bytes(), reason.as_bytes()].concat();
        framing::write(OpCode::Control(Control::Close), &payload, &mut out);
        // An error is ignored, because the connection is closed next.
        let _ = timeout(CLOSE_TIMEOUT, send(&mut self.socket, &out)).await;
        if code == CloseCode::Size {
            // The rest of the message is unread, so closing resets the connection. The client needs a moment to read before that.
            sleep(CLOSE_TIMEOUT).await;
        }
    }

    /// Returns the code and the reason of the close frame, or `None` if none can be sent.
    async fn exchange(
        &mut self,
        frames: &mut Fuse<BoxStream<'static, Message>>,
    ) -> Option<(CloseCode, &'static str)> {
        let mut pings = interval_at(Instant::now() + self.ping_interval, self.ping_interval);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A message from the browser that waits for free space in `input`.
        let mut pending = None;
        loop {
            let mut out = Vec::new();
            tokio::select! {
                () = self.closing.cancelled() => return Some((CloseCode::Away, "the gateway is shutting down")),
                () = self.revoked.cancelled() => return Some((CloseCode::Policy, "the token is no longer valid")),
                () = pass_on(self.input.as_ref(), &mut pending), if pending.is_some() => continue,
                received = receive(&mut self.socket, &mut self.decoder), if pending.is_none() => {
                    self.last_received = Instant::now();
                    match received? {
                        Ok(Received::Text(text)) => pending = Some(text.into()),
                        Ok(Received::Binary(bytes)) => pending = Some(bytes),
                        Ok(Received::Ping(data)) => framing::write(OpCode::Control(Control::Pong), &data, &mut out),
                        Ok(Received::Close(code)) => return Some((code, "")),
                        Ok(Received::Other) => {}
                        Err(Violation::TooLarge) => return Some((CloseCode::Size, "the message is too large")),
                        Err(Violation::NotUtf8) => return Some((CloseCode::Invalid, "a text message must be UTF-8")),
                        Err(Violation::Malformed) => return None,
                    }
                }
                frame = frames.next() => match frame {
                    Some(frame) => {
                        write(frame, &mut out);
                        while out.len() < BATCH_BYTES && let Some(Some(frame)) = frames.next().now_or_never() {
                            write(frame, &mut out);
                        }
                    }
                    None => return Some((CloseCode::Normal, "")),
                },
                _ = pings.tick() => {
                    let idle_at = self.idle_at();
                    if Instant::now() > idle_at && !is_busy(self.input.as_ref(), idle_at).await {
                        return None;
                    }
                    framing::write(OpCode::Control(Control::Ping), &[], &mut out);
                }
            }
            if !out.is_empty() {
                self.send(&out).await?;
            }
        }
    }

    /// Returns when the browser counts as gone. A slow reader gets its pings late, so reading is a sign of life, too.
    fn idle_at(&self) -> Instant {
        let resumed_at = self.connection.resumed_at().unwrap_or(self.last_received);
        self.last_received.max(resumed_at) + self.ping_interval * IDLE_PINGS
    }

    /// Sends frames. The connection's timeout ends a wait for the browser, unless a worker is busy.
    async fn send(&mut self, out: &[u8]) -> Option<()> {
        let (_charge, idle_at) = (self.connection.charge(out.len()), self.idle_at());
        // A worker counts as busy until the cluster has said otherwise.
        self.connection.set_excused(self.input.is_some());
        let mut sending = pin!(send(&mut self.socket, out));
        loop {
            tokio::select! {
                biased;
                sent = &mut sending => return sent,
                () = self.closing.cancelled() => return None,
                () = sleep(self.connection.all.send_timeout / 2) => {}
            }
            if self.revoked.is_cancelled() {
                return None;
            }
            self.connection
                .set_excused(is_busy(self.input.as_ref(), idle_at).await);
        }
    }
}

fn write(message: Message, out: &mut Vec<u8>) {
    let kind = if matches!(message, Message::Text(_)) {
        Data::Text
    } else {
        Data::Binary
    };
    framing::write(OpCode::Data(kind), &message.into_data(), out);
}

async fn send(socket: &mut TokioIo<Upgraded>, out: &[u8]) -> Option<()> {
    socket.write_all(out).await.ok()?;
    socket.flush().await.ok()
}

/// Waits for the next frame. Returns `None` if the connection is lost. Cancel safe.
async fn receive(
    socket: &mut TokioIo<Upgraded>,
    decoder: &mut Decoder,
) -> Option<Result<Received, Violation>> {
    loop {
        if let Some(received) = decoder.take().transpose() {
            return Some(received);
        }
        socket
            .read_buf(decoder.buffer())
            .await
            .ok()
            .filter(|bytes| *bytes > 0)?;
    }
}

async fn is_busy(input: Option<&Input>, until: Instant) -> bool {
    match input {
        Some(input) => (input.is_busy)(until).await,
        None => false,
    }
}

/// Waits for free space in `input`, and moves the `pending` message there. Drops it if nothing takes messages.
async fn pass_on(input: Option<&Input>, pending: &mut Option<Vec<u8>>) {
    let permit = match input {
        Some(input) => input.commands.reserve().await.ok(),
        None => None,
    };
    if let (Some(text), Some(permit)) = (pending.take(), permit) {
        permit.send(text);
    }
}
