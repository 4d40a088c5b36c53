//! Runs one user's WebSocket: executes commands one at a time, writes frames, sends pings, and closes the socket.
//!
//! The socket reads no input while a command runs, and produces no output while a write is blocked. So it buffers at
//! most one incoming frame and one outgoing batch.

use std::{
    future::{pending, poll_fn},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::{
    limits::WaitingRateLimit,
    refusal::Refusal,
    session::Session,
    wire::{Codec, command::Request, reply::Reply},
};
use crate::ws::{Received, Socket, Violation, round_deadline};

/// Maximum size of a frame before `connect` has succeeded.
pub(super) const UNAUTHENTICATED_FRAME_BYTES: usize = 64 << 10;
/// The delay for each frame and command of an unauthenticated socket, after the first `UNAUTHENTICATED_FREE_INPUTS`.
/// This delay replaces the rate limits, because the socket has no user account yet.
const UNAUTHENTICATED_INPUT_DELAY: Duration = Duration::from_millis(100);
const UNAUTHENTICATED_FREE_INPUTS: u8 = 16;

/// Why a socket ends. `None` if its connection is lost.
type CloseReason = Option<Refusal>;

pub(super) struct UserSocket {
    socket: Socket,
    session: Arc<Session>,
    /// Completes when a socket without a valid token must be closed.
    eviction: Option<BoxFuture<'static, Refusal>>,
    free_inputs: u8,
    /// The commands of the newest frame that have not been run yet.
    commands: Bytes,
    /// The task in progress: a command, or a pause for a user who sends too fast.
    running: Option<AbortOnDropHandle<()>>,
    ping_at: Instant,
    /// The send time of an unanswered ping. Any input from the client resets it to `None`.
    unanswered_since: Option<Instant>,
}

impl UserSocket {
    pub(super) fn new(socket: Socket, session: Arc<Session>, eviction: BoxFuture<'static, Refusal>) -> Self {
        Self {
            socket,
            ping_at: next_ping(&session),
            session,
            eviction: Some(eviction),
            free_inputs: UNAUTHENTICATED_FREE_INPUTS,
            commands: Bytes::new(),
            running: None,
            unanswered_since: None,
        }
    }

    pub(super) async fn run(&mut self) {
        let Err(end) = self.run_until_closed().await;
        self.running = None;
        if let Some(reason) = end {
            self.session.port.count_refusal(&reason);
            Box::pin(self.socket.close(reason.code, &reason.text)).await;
        }
    }

    async fn run_until_closed(&mut self) -> Result<std::convert::Infallible, CloseReason> {
        let session = self.session.clone();
        let (mut closing, mut timer) = (
            pin!(session.port.closing.cancelled()),
            pin!(sleep_until(self.ping_at)),
        );
        loop {
            let is_idle = self.running.is_none();
            tokio::select! {
                biased;
                () = &mut closing => return Err(Some(Refusal::SHUTDOWN)),
                reason = await_or_pend(self.eviction.as_mut()) => return Err(Some(reason)),
                () = &mut timer => timer.as_mut().reset(self.handle_timers()?),
                done = await_or_pend(self.running.as_mut()) => {
                    // The panic of a command is logged, and ends only its socket.
                    done.map_err(|_| Refusal::UNAVAILABLE.for_connection())?;
                    self.running = None;
                    if session.user().is_some() && self.eviction.take().is_some() {
                        self.socket.set_max_bytes(session.port.roster.limits.max_frame_bytes());
                    }
                    timer.as_mut().reset(self.handle_timers()?);
                    if let Poll::Ready(frames) = poll_fn(|context| Poll::Ready(session.poll_frames(context))).await {
                        self.queue(frames?);
                    }
                }
                () = async {}, if is_idle && !self.commands.is_empty() => self.start_next_command()?,
                received = self.socket.receive(), if is_idle => self.handle_frame(received.ok_or(None)?)?,
                frames = poll_fn(|context| session.poll_frames(context)) => self.queue(frames?),
            }
            if self.socket.queued_bytes() > 0 {
                self.socket.flush().await.ok_or(None)?;
            }
        }
    }

    fn handle_frame(&mut self, received: Result<Received, Violation>) -> Result<(), Refusal> {
        self.unanswered_since = None;
        match received {
            Ok(Received::Text(text)) => self.commands = text.into(),
            Ok(Received::Binary(bytes)) => self.commands = bytes.into(),
            Ok(Received::Ping(data)) => self.socket.queue_pong(&data),
            Ok(Received::Close(code)) => return Err(Refusal::uncounted(code.into(), "")),
            Ok(Received::Other) => {}
            Err(Violation::TooLarge) => return Err(Refusal::LARGE_FRAME),
            Err(Violation::NotUtf8) => return Err(Refusal::NOT_UTF8),
            Err(Violation::Malformed) => return Err(Refusal::MALFORMED_FRAME),
        }
        self.run_rate_limited(self.commands.len(), None);
        Ok(())
    }

    fn start_next_command(&mut self) -> Result<(), Refusal> {
        self.session.mailbox.check_open()?;
        let command = self.session.mailbox.codec.take_command(&mut self.commands)?;
        if self.commands.is_empty() {
            // Release the frame, because even an empty slice of it would keep the whole frame in memory.
            self.commands = Bytes::new();
        }
        match (command.id, command.into_request()) {
            (0, None) => self.run_rate_limited(0, None),
            (id @ 1.., Some(request)) => self.run_rate_limited(0, Some((id, request))),
            _ => return Err(Refusal::BAD_FRAME),
        }
        Ok(())
    }

    /// Charges `bytes` to the user's input limit, and runs the command as soon as that limit allows it.
    fn run_rate_limited(&mut self, bytes: usize, command: Option<(u32, Request)>) {
        let now = Instant::now();
        self.free_inputs = self.free_inputs.saturating_sub(1);
        let pause = match self.session.user() {
            Some(user) => user.account.spend(WaitingRateLimit::Input, bytes, now),
            None => (self.free_inputs == 0).then(|| now + UNAUTHENTICATED_INPUT_DELAY),
        };
        if pause.is_some() || command.is_some() {
            let session = self.session.clone();
            self.running = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if let Some(until) = pause {
                    sleep_until(until).await;
                }
                if let Some((id, request)) = command {
                    session.execute(id, request).await;
                }
            })));
        }
    }

    /// Ends the connection or subscriptions whose tokens have expired, and sends a ping if one is due. Returns when to
    /// call this again.
    fn handle_timers(&mut self) -> Result<Instant, Refusal> {
        let (now, valid_ms) = (Instant::now(), self.session.expire()?);
        if now >= self.ping_at {
            // Do not close the socket for a missing pong if the delay can be harmless. The ping can be queued behind
            // records that the client is still reading. The pong can be queued behind commands that have not run yet.
            let is_excused = self.running.is_some()
                || !self.commands.is_empty()
                || self.session.mailbox.connection.resumed_at() > self.unanswered_since;
            if self.unanswered_since.is_some() && !is_excused {
                return Err(Refusal::NO_PONG);
            }
            self.ping_at = next_ping(&self.session);
            if self.eviction.is_none() {
                self.unanswered_since = Some(now);
                self.queue([self.session.mailbox.codec.encode(&Reply::default())]);
            }
        }
        Ok(now + Duration::from_millis(valid_ms).min(self.ping_at - now))
    }

    fn queue(&mut self, frames: impl IntoIterator<Item = Bytes>) {
        for frame in frames {
            match self.session.mailbox.codec {
                Codec::Json => self.socket.queue_text(&frame),
                Codec::Protobuf => self.socket.queue_binary(&frame),
            }
        }
    }
}

fn next_ping(session: &Session) -> Instant {
    round_deadline(Instant::now() + Duration::from_secs(session.port.ping_s.into()))
}

async fn await_or_pend<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
