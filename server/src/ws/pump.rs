//! Runs one WebSocket: sends frames and pings, and receives the browser's messages.
//!
//! Memory use is limited. While the browser does not read, no new frames are produced. While earlier messages of the
//! browser wait to be handled, no new ones are read.

use std::{
    future::poll_fn,
    pin::pin,
    sync::LazyLock,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    poll,
    stream::{BoxStream, Fuse},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use tungstenite::protocol::frame::coding::CloseCode;
use tungstenite::{Message, Utf8Bytes};
use wiber_net::websocket::{Received, Violation};

use super::socket::Socket;
use crate::messages::CHANGE_TIMEOUT;

/// The connection is closed if the browser shows no sign of life for this many ping intervals (45 s).
const MAX_IDLE_PINGS: u32 = 3;
const DEADLINE_ROUNDING_MS: u64 = 250;
/// At a shutdown, the commands that a worker has already sent get this long to finish.
const LAST_COMMANDS_TIMEOUT: Duration = Duration::from_secs(1);
/// Frames that are ready are written to the socket together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

/// The receiver of a client's messages on a socket.
pub(super) struct Input {
    pub commands: mpsc::Sender<Vec<u8>>,
    /// Returns whether the client could still be working on a record that it received at or before the given time. A
    /// busy worker might not read its socket, so it must not be timed out.
    pub is_busy: Box<dyn Fn(Instant) -> BoxFuture<'static, bool> + Send + Sync>,
}

pub(super) struct Pump {
    pub socket: Socket,
    /// If `None`, the browser's messages are ignored.
    pub input: Option<Input>,
    pub ping_interval: Duration,
    /// A text that goes with each ping.
    pub heartbeat: Option<Utf8Bytes>,
    pub last_received: Instant,
    pub closing: CancellationToken,
    /// Cancelled when the user's token is no longer valid.
    pub revoked: CancellationToken,
}

impl Pump {
    /// Sends `frames` until they end, the connection is lost, the gateway shuts down or the token is revoked.
    pub(super) async fn run(&mut self, frames: BoxStream<'static, Message>) {
        let mut frames = frames.fuse();
        let closed = self.run_until_closed(&mut frames).await;
        // A worker may close its socket right after sending its last commands, and these must still finish. So drop the
        // input, and wait for `frames` to end, which happens when the commands are done.
        if self.input.take().is_some() && !self.revoked.is_cancelled() {
            if self.closing.is_cancelled() {
                let confirmed = frames.by_ref().map(|frame| queue(frame, &mut self.socket));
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
            let max_bytes = self.socket.max_message_bytes();
            let detail = format!(
                "A message to this socket has at most {max_bytes} bytes. Send larger ones over HTTP."
            );
            let refusal = serde_json::json!({"event": "error", "detail": detail, "code": "too_large"});
            self.socket.queue_text(super::json(&refusal).as_bytes());
        }
        self.socket.close(code.into(), reason).await;
    }

    /// Runs the socket until it must close. Returns the code and the reason for the close frame, or `None` if no close
    /// frame can be sent.
    async fn run_until_closed(
        &mut self,
        frames: &mut Fuse<BoxStream<'static, Message>>,
    ) -> Option<(CloseCode, &'static str)> {
        let (closing, revoked) = (self.closing.clone(), self.revoked.clone());
        let (mut closing, mut revoked) = (pin!(closing.cancelled()), pin!(revoked.cancelled()));
        let mut ping = pin!(sleep_until(self.next_ping()));
        // A message from the browser that waits for free space in `input`.
        let mut pending = None;
        loop {
            let listens = pending.is_none();
            tokio::select! {
                () = &mut closing => return Some((CloseCode::Away, "the gateway is shutting down")),
                () = &mut revoked => return Some((CloseCode::Policy, "the token is no longer valid")),
                () = forward_pending_message(self.input.as_ref(), &mut pending), if pending.is_some() => continue,
                traffic = poll_fn(|context| poll_traffic(&mut self.socket, frames, listens, context)) => if let Some(received) = traffic {
                    self.last_received = Instant::now();
                    match received? {
                        Ok(Received::Text(text)) => pending = Some(text.into()),
                        Ok(Received::Binary(bytes)) => pending = Some(bytes),
                        Ok(Received::Ping(data)) => self.socket.queue_pong(&data),
                        Ok(Received::Close(code)) => return Some((code, "")),
                        Ok(Received::Other) => {}
                        Ok(Received::Part(_)) => unreachable!("this socket asks for whole messages"),
                        Err(Violation::TooLarge) => return Some((CloseCode::Size, "the message is too large")),
                        Err(Violation::NotUtf8) => return Some((CloseCode::Invalid, "a text message must be UTF-8")),
                        Err(Violation::Malformed) => return Some((CloseCode::Protocol, "the frame violates RFC 6455")),
                    }
                },
                () = &mut ping => {
                    let idle_at = self.idle_deadline();
                    if Instant::now() > idle_at && !is_busy(self.input.as_ref(), idle_at).await {
                        return None;
                    }
                    ping.as_mut().reset(self.next_ping());
                    self.socket.queue_ping();
                    if let Some(text) = &self.heartbeat {
                        self.socket.queue_text(text.as_bytes());
                    }
                }
            }
            if self.socket.queued_bytes() > 0 {
                let flushed = poll!(pin!(self.socket.flush()));
                match flushed {
                    Poll::Ready(sent) => sent?,
                    Poll::Pending => Box::pin(self.await_reader()).await?,
                }
            }
            if frames.is_done() {
                return Some((CloseCode::Normal, ""));
            }
        }
    }

    fn next_ping(&self) -> Instant {
        let due = Instant::now() + self.ping_interval;
        if self.ping_interval < Duration::from_secs(1) {
            due
        } else {
            round_deadline(due)
        }
    }

    /// Returns the time at which a silent browser counts as disconnected. A browser that reads from its socket counts
    /// as alive even without answering pings, because a slow reader receives its pings late.
    fn idle_deadline(&self) -> Instant {
        let resumed_at = self.socket.connection.resumed_at().unwrap_or(self.last_received);
        self.last_received.max(resumed_at) + self.ping_interval * MAX_IDLE_PINGS
    }

    /// Sends the frames that the socket did not accept at once. If the browser does not read, the connection's timeout ends
    /// the wait. The timeout does not apply to a busy worker.
    async fn await_reader(&mut self) -> Option<()> {
        let (connection, idle_at) = (self.socket.connection.clone(), self.idle_deadline());
        // A busy worker is exempt from the send timeout. Assume that a worker is busy until `is_busy` below says
        // otherwise.
        connection.set_send_timeout_exempt(self.input.is_some());
        let mut sending = pin!(self.socket.flush());
        loop {
            tokio::select! {
                biased;
                sent = &mut sending => return sent,
                () = self.closing.cancelled() => return None,
                () = sleep(connection.all.timeouts.send / 2) => {}
            }
            if self.revoked.is_cancelled() {
                return None;
            }
            connection.set_send_timeout_exempt(is_busy(self.input.as_ref(), idle_at).await);
        }
    }
}

/// Rounds a deadline down to a multiple of 250 ms, so that idle sockets wake up together. This saves CPU time, because
/// a wake-up costs more than a ping.
pub(crate) fn round_deadline(due: Instant) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let ms = u64::try_from((due - *START).as_millis()).unwrap_or_default();
    *START + Duration::from_millis(ms - ms % DEADLINE_ROUNDING_MS)
}

/// What [`Socket::receive`] returns.
type Incoming = Option<Result<Received, Violation>>;

/// Sends the frames that are ready. If `listens` is true, also tries to receive a frame. Returns:
///
/// - `Ready(Some(_))` with the result of receiving.
/// - `Ready(None)` if some frames could not be sent yet, or if `frames` has ended.
/// - `Pending` otherwise, even if frames were sent. Returning `Ready` then would make the caller poll all its futures
///   again for nothing.
fn poll_traffic(
    socket: &mut Socket,
    frames: &mut Fuse<BoxStream<'static, Message>>,
    listens: bool,
    context: &mut Context<'_>,
) -> Poll<Option<Incoming>> {
    while socket.queued_bytes() < BATCH_BYTES
        && let Poll::Ready(Some(frame)) = frames.poll_next_unpin(context)
    {
        queue(frame, socket);
    }
    let is_sent = match socket.queued_bytes() {
        0 => true,
        BATCH_BYTES.. => false,
        _ => socket.poll_flush(context) == Poll::Ready(Some(())),
    };
    if listens && let Poll::Ready(received) = socket.poll_receive(context) {
        return Poll::Ready(Some(received));
    }
    if is_sent && !frames.is_done() {
        Poll::Pending
    } else {
        Poll::Ready(None)
    }
}

fn queue(message: Message, socket: &mut Socket) {
    match message {
        Message::Text(text) => socket.queue_text(text.as_bytes()),
        other => socket.queue_binary(&other.into_data()),
    }
}

async fn is_busy(input: Option<&Input>, until: Instant) -> bool {
    match input {
        Some(input) => (input.is_busy)(until).await,
        None => false,
    }
}

/// Waits for free space in `input`, and moves the `pending` message there. Drops the message if `input` is `None` or
/// closed.
async fn forward_pending_message(input: Option<&Input>, pending: &mut Option<Vec<u8>>) {
    let permit = match input {
        Some(input) => input.commands.reserve().await.ok(),
        None => None,
    };
    if let (Some(text), Some(permit)) = (pending.take(), permit) {
        permit.send(text);
    }
}
