//! Runs one user's WebSocket in one task: reads and runs commands, writes frames, sends pings, and closes the socket.
//!
//! Each *turn* reads the input, advances the commands, and writes all that is ready at once. While a write is blocked,
//! the socket reads nothing and starts nothing. So it buffers at most one part of a message in its [`Inbox`], its
//! unanswered [`Commands`], and one outgoing batch. Records are sent only while the [`Window`] has room.

mod bursts;
mod commands;
mod inbox;
mod order;
mod window;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::{Instant, Sleep, sleep_until};
use wiber_client::Meter as _;

use self::{bursts::Bursts, commands::Commands, inbox::Inbox, order::Scope, window::Window};
use super::{
    check::{StoringOrder, Turn},
    limits::WaitingRateLimit,
    refusal::Refusal,
    session::Session,
    strangers::Stranger,
    wire::{Codec, command::Request, reply::Reply},
};
use crate::{
    connections::PongWait,
    ws::{Received, Socket, Violation, round_deadline},
};

/// The delay for each frame and command of an unauthenticated socket, after the first `UNAUTHENTICATED_FREE_INPUTS`.
/// This delay replaces the rate limits, because the socket has no user account yet.
const UNAUTHENTICATED_INPUT_DELAY: Duration = Duration::from_millis(100);
const UNAUTHENTICATED_FREE_INPUTS: u8 = 16;
/// After this many frames and commands, the socket lets other tasks run.
const INPUTS_PER_TURN: usize = 64;
/// A write of this size does not wait for further frames.
const ENOUGH_BYTES: usize = 8 << 10;
/// How long a socket has for its pong while another socket of the user waits for room.
const URGENT_PONG_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a socket ends. `None` if its connection is lost.
type CloseReason = Option<Refusal>;

enum Input {
    Open,
    /// The user sends too fast.
    Paused(Pin<Box<Sleep>>),
    /// The socket closes as soon as the earlier commands are answered. So a message that a page sends just before it
    /// closes is stored.
    Ended(CloseReason),
}

pub(super) struct UserSocket {
    socket: Socket,
    session: Arc<Session>,
    /// `None` once `connect` has succeeded.
    stranger: Option<Box<Stranger>>,
    free_inputs: u8,
    input: Input,
    inbox: Inbox,
    commands: Commands,
    storing_order: StoringOrder,
    window: Window,
    bursts: Bursts,
    /// Set while the window is full. Each pong begins a new wait.
    pong_wait: Option<PongWait>,
    ping_at: Instant,
    /// The send time of an unanswered ping. Any input from the client resets it to `None`.
    unanswered_since: Option<Instant>,
}

impl UserSocket {
    pub(super) fn new(socket: Socket, session: Arc<Session>, stranger: Stranger) -> Self {
        let max_command_bytes = session.port.roster.limits.max_command_bytes();
        Self {
            socket,
            ping_at: next_ping(&session),
            inbox: Inbox::new(session.mailbox.codec, max_command_bytes),
            session,
            stranger: Some(stranger.into()),
            free_inputs: UNAUTHENTICATED_FREE_INPUTS,
            input: Input::Open,
            commands: Commands::default(),
            storing_order: StoringOrder::default(),
            window: Window::new(Instant::now()),
            bursts: Bursts::new(Instant::now()),
            pong_wait: None,
            unanswered_since: None,
        }
    }

    pub(super) async fn run(&mut self) {
        let Err(end) = self.run_until_closed().await;
        self.commands = Commands::default();
        if let Some(reason) = end {
            self.session.port.count_refusal(&reason);
            Box::pin(self.socket.close(reason.code, &reason.text)).await;
        }
    }

    async fn run_until_closed(&mut self) -> Result<std::convert::Infallible, CloseReason> {
        // Each poll locks the token, so a socket has its own.
        let closing = self.session.port.closing.child_token();
        let (mut closing, mut timer) = (pin!(closing.cancelled()), pin!(sleep_until(self.ping_at)));
        loop {
            let mut has_more_input = false;
            tokio::select! {
                biased;
                () = &mut closing => return Err(Some(Refusal::SHUTDOWN)),
                () = &mut timer => timer.as_mut().reset(self.handle_timers()?),
                turn = poll_fn(|context| self.poll_turn(context)) => has_more_input = turn?,
            }
            if self.socket.queued_bytes() > 0 {
                self.gather_output().await?;
                self.flush().await?;
            }
            if std::mem::take(&mut self.commands.has_new_token) {
                if self.session.user().is_some() {
                    self.stranger = None;
                }
                timer.as_mut().reset(self.handle_timers()?);
            }
            if self.next_deadline() < timer.deadline() {
                timer.as_mut().reset(self.next_deadline());
            }
            if has_more_input {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Completes when there are frames to write, or more input than one turn takes. Returns whether it is the latter.
    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, CloseReason>> {
        let has_more_input = (0..INPUTS_PER_TURN).all(|_| self.poll_input(context).is_ready());
        if !self.commands.is_empty() {
            self.session.mailbox.check_open()?;
            self.commands.start(self.socket.connection.pause().is_none());
            self.commands.poll(context)?;
        }
        if let Some(stranger) = &mut self.stranger
            && let Poll::Ready(reason) = stranger.poll_eviction(context)
        {
            return Poll::Ready(Err(Some(reason)));
        }
        self.queue_ready_frames(context)?;
        match &self.input {
            Input::Ended(reason @ Some(_)) if self.commands.is_empty() => Poll::Ready(Err(reason.clone())),
            // A finished command has an answer to write, so the commands that wait for it get another turn.
            _ if has_more_input || self.socket.queued_bytes() > 0 => Poll::Ready(Ok(has_more_input)),
            Input::Ended(None) if self.commands.is_empty() => Poll::Ready(Err(None)),
            _ => Poll::Pending,
        }
    }

    /// Lets further frames join the queued ones, if they are likely to come in a moment.
    async fn gather_output(&mut self) -> Result<(), Refusal> {
        if std::mem::take(&mut self.commands.has_answer) || !self.commands.is_empty() {
            self.bursts.note_command();
        }
        let bytes = self.socket.queued_bytes();
        if bytes >= ENOUGH_BYTES {
            return Ok(());
        }
        let has_waited = if let Some(until) = self.bursts.deadline(Instant::now()) {
            self.wait_unless_input(until).await
        } else {
            // A message, its answer and its news arrive at almost the same time, but through different tasks.
            tokio::task::yield_now().await;
            false
        };
        poll_fn(|context| Poll::Ready(self.queue_ready_frames(context))).await?;
        if has_waited {
            self.bursts
                .end_wait(self.socket.queued_bytes() > bytes, Instant::now());
        }
        Ok(())
    }

    /// Returns `true` at `until`, or `false` as soon as the client has sent something.
    async fn wait_unless_input(&mut self, until: Instant) -> bool {
        tokio::select! {
            biased;
            () = poll_fn(|context| self.poll_input(context)) => false,
            () = Box::pin(sleep_until(until)) => true,
        }
    }

    /// Queues the answers and events, as many records as the window takes, and the pings that are due.
    fn queue_ready_frames(&mut self, context: &Context<'_>) -> Result<(), Refusal> {
        let now = Instant::now();
        // An SDK answers pings only after the answer to `connect`, so records wait for the next turn.
        let is_connected = self.stranger.is_none();
        let room_bytes = if is_connected {
            self.window.room_bytes(now)
        } else {
            0
        };
        for frame in self.session.take_frames(context.waker(), room_bytes)? {
            if is_connected && self.window.needs_ping_before(frame.len()) {
                self.queue_ping(now);
            }
            self.queue(&frame);
            self.window.add_output(frame.len());
            if is_connected && self.window.needs_ping() {
                self.queue_ping(now);
            }
        }
        if is_connected {
            let is_urgent = self.session.mailbox.take_ping_request();
            if is_urgent {
                self.ping_at = now + URGENT_PONG_TIMEOUT;
                self.unanswered_since = Some(now);
            }
            if is_urgent || self.window.needs_ping() {
                self.queue_ping(now);
            }
        }
        self.update_pong_wait(now);
        Ok(())
    }

    fn update_pong_wait(&mut self, now: Instant) {
        if self.window.room_bytes(now) > 0 {
            self.pong_wait = None;
        } else if self.pong_wait.is_none() {
            self.pong_wait = Some(self.socket.connection.await_pong());
        }
    }

    /// Returns whether a ping was waiting for this pong.
    fn handle_pong(&mut self) -> bool {
        self.pong_wait = None;
        self.window.add_pong(Instant::now())
    }

    /// Returns when the next ping is due, or a full window stops waiting for a pong.
    fn next_deadline(&self) -> Instant {
        let pong_deadline = self.pong_wait.as_ref().and(self.window.pong_deadline());
        pong_deadline.map_or(self.ping_at, |deadline| deadline.min(self.ping_at))
    }

    /// Writes the queued frames. The running commands go on meanwhile, because other users can share their requests to
    /// the cluster, and must not wait for a client that does not read.
    async fn flush(&mut self) -> Result<(), CloseReason> {
        let mut flushing = pin!(self.socket.flush());
        poll_fn(|context| {
            let flushed = flushing.as_mut().poll(context);
            if flushed.is_pending() {
                self.commands.poll(context)?;
            }
            flushed.map(|flushed| flushed.ok_or(None))
        })
        .await
    }

    /// Takes one frame or one command.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // The outcome of `connect` decides which limits apply to the next input.
        if !self.commands.has_room() || self.stranger.is_some() && !self.commands.is_empty() {
            return Poll::Pending;
        }
        match &mut self.input {
            Input::Open => {}
            Input::Paused(pause) => ready!(pause.poll_unpin(context)),
            Input::Ended(_) => return Poll::Pending,
        }
        self.input = Input::Open;
        let taken = if self.inbox.needs_input() {
            if let Some(stranger) = &mut self.stranger {
                stranger.reserve(self.inbox.needed_bytes());
            }
            self.socket.set_part_bytes(self.inbox.wanted_bytes());
            let received = ready!(pin!(self.socket.receive()).poll(context));
            received.map(|received| self.handle_frame(received))
        } else {
            Some(self.take_command())
        };
        match taken {
            Some(Ok(())) => {}
            Some(Err(refusal)) => self.input = Input::Ended(Some(refusal)),
            None => self.input = Input::Ended(None),
        }
        Poll::Ready(())
    }

    fn handle_frame(&mut self, received: Result<Received, Violation>) -> Result<(), Refusal> {
        self.unanswered_since = None;
        match received {
            Ok(Received::Text(text)) => self.handle_message(text.into()),
            Ok(Received::Binary(bytes)) => self.handle_message(bytes),
            Ok(Received::Part(bytes)) => {
                self.charge_input(bytes.len());
                self.inbox.add_part(bytes);
            }
            Ok(Received::Ping(data)) => {
                self.socket.queue_pong(&data);
                self.charge_input(0);
            }
            Ok(Received::Close(code)) => return Err(Refusal::uncounted(code.into(), "")),
            Ok(Received::Other) => self.charge_input(0),
            Err(Violation::TooLarge) => return Err(Refusal::LARGE_COMMAND),
            Err(Violation::NotUtf8) => return Err(Refusal::NOT_UTF8),
            Err(Violation::Malformed) => return Err(Refusal::MALFORMED_FRAME),
        }
        Ok(())
    }

    fn handle_message(&mut self, bytes: Vec<u8>) {
        // The gateway has asked for this pong, so it does not count towards the user's rate.
        let is_awaited_pong = self.inbox.is_between_messages()
            && self.session.mailbox.codec.is_pong(&bytes)
            && self.handle_pong();
        if !is_awaited_pong {
            self.charge_input(bytes.len());
            self.inbox.add_end(bytes);
        }
    }

    fn take_command(&mut self) -> Result<(), Refusal> {
        let Some((command, bytes)) = self.inbox.take_command()? else {
            return Ok(());
        };
        let is_near_limit = self.session.user().is_some_and(|user| {
            user.account.subscriptions.load(Relaxed) as usize + self.commands.len()
                >= user.account.limits.subscriptions as usize
        });
        match (command.id, command.into_request()) {
            (0, None) => {
                self.handle_pong();
            }
            (0, Some(Request::Send)) => {}
            (id @ 1.., Some(request)) => {
                let scope = Scope::of(&request, is_near_limit);
                let checked = scope
                    .checked()
                    .filter(|_| self.session.port.store.policy.check.is_some());
                let turn = checked.map_or_else(Turn::default, |_| self.storing_order.next());
                let work = self.session.clone().execute(id, request, Instant::now(), turn);
                self.commands
                    .push(checked.unwrap_or(scope), bytes, Box::pin(work));
            }
            _ => return Err(Refusal::BAD_FRAME),
        }
        self.charge_input(0);
        Ok(())
    }

    /// Charges `bytes` to the user's input limit, and pauses the input for as long as that limit demands.
    fn charge_input(&mut self, bytes: usize) {
        let now = Instant::now();
        self.free_inputs = self.free_inputs.saturating_sub(1);
        let pause = match self.session.user() {
            Some(user) => user.account.spend(WaitingRateLimit::Input, bytes, now),
            None => (self.free_inputs == 0).then(|| now + UNAUTHENTICATED_INPUT_DELAY),
        };
        if let Some(until) = pause {
            self.input = Input::Paused(Box::pin(sleep_until(until)));
        }
    }

    /// Ends the connection or subscriptions whose tokens have expired, and sends a ping if one is due. Returns when to
    /// call this again.
    fn handle_timers(&mut self) -> Result<Instant, Refusal> {
        let (now, valid_ms) = (Instant::now(), self.session.expire()?);
        if now >= self.ping_at {
            // Do not close the socket for a missing pong if the delay can be harmless. The ping can be queued behind
            // records that the client is still reading. The pong can be queued behind commands that have not run yet.
            let is_excused = matches!(self.input, Input::Paused(_))
                || !self.inbox.needs_input()
                || !self.commands.is_empty()
                || self.session.mailbox.connection.resumed_at() > self.unanswered_since;
            if self.unanswered_since.is_some() && !is_excused {
                return Err(Refusal::NO_PONG);
            }
            self.ping_at = next_ping(&self.session);
            if self.stranger.is_none() {
                self.unanswered_since = Some(now);
                self.queue_ping(now);
            }
        }
        self.update_pong_wait(now);
        Ok(now + Duration::from_millis(valid_ms).min(self.ping_at - now))
    }

    fn queue_ping(&mut self, now: Instant) {
        self.queue(&self.session.mailbox.codec.encode(&Reply::default()));
        self.window.add_ping(now);
    }

    fn queue(&mut self, frame: &[u8]) {
        match self.session.mailbox.codec {
            Codec::Json => self.socket.queue_text(frame),
            Codec::Protobuf => self.socket.queue_binary(frame),
        }
    }
}

fn next_ping(session: &Session) -> Instant {
    round_deadline(Instant::now() + Duration::from_secs(session.port.ping_s.into()))
}
