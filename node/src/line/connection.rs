//! Reads the commands of one client and passes them on in order.
//!
//! Publishes that arrive together share a log entry. Every other command waits until all earlier commands are answered,
//! so `HISTORY` also returns what the same connection has just published. `order.rs` keeps writes from overtaking
//! earlier commands.

mod batch;
mod commands;
mod jobs;

use std::{net::SocketAddr, sync::Arc};

use bytes::BufMut;
use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::AsyncReadExt,
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{Finish, Message, Session, StepWrite, Writer, budget::input::MemoryPermit};
use wiber_protocol::line::{InputLimits, Line, LineSplitter, MAX_LINE_BYTES, Reply};

use self::{
    batch::OpenBatch,
    commands::{NextAction, finish_if_sent},
};
use super::{
    Clients,
    order::{PendingEffects, Progress},
    responder::{self, BatchStart, PendingReply},
    strangers,
};
use crate::{
    security::{NO_TLS_ALERT, TLS_START},
    socket::{
        IDLE_READ_BYTES, Input, LARGE_INPUT_TIMEOUT, Output, READ_BYTES, YIELD_AFTER_BYTES, next_read_bytes,
    },
};

/// Maximum number of commands of one connection that wait in the responder's queue. A batch of publishes counts as one
/// command. When the queue is full, the node stops reading from the connection.
const PENDING_REPLIES: usize = 256;
const SLOW_INPUT_MESSAGE: &str = "the rest of a large line, message or batch did not arrive within 30 s";

/// Serves one client that has logged in.
///
/// The future is boxed, so that its code is compiled in this crate and not again in the caller's.
pub fn run(session: Session, read: Input, write: Output, clients: Arc<Clients>) -> BoxFuture<'static, ()> {
    Box::pin(serve(session, None, read, write, clients).map(drop))
}

/// Serves one client until its connection ends, and then returns `None`. If the client sends `CHANNELS`, returns the
/// connection's two halves instead, so that the caller can serve the channels.
pub(super) async fn serve(
    session: Session,
    address: Option<SocketAddr>,
    read: Input,
    write: Output,
    clients: Arc<Clients>,
) -> Option<(Input, Output)> {
    let (replies, queue) = mpsc::channel(PENDING_REPLIES);
    let input_ended = CancellationToken::new();
    let progress = Progress::default();
    let reader = Reader {
        session: &session,
        writer: session.writer(),
        replies,
        queued_replies: 0,
        order: PendingEffects::new(&progress),
        turn_bytes: 0,
        awaited: None,
        batch: None,
        heads: Vec::new(),
        read_bytes: IDLE_READ_BYTES,
        large_input: None,
    };
    let mut responder = std::pin::pin!(responder::run(
        write,
        queue,
        clients,
        &session,
        address,
        input_ended.clone(),
        &progress
    ));
    tokio::select! {
        biased;
        // The responder has ended, so the client can no longer receive answers. Stop reading its commands.
        _ = &mut responder => return None,
        expects_answers = reader.run(read) => if !expects_answers {
            return None;
        },
    }
    // The client sends no more commands. The responder sends the pending answers and then ends the client's
    // subscriptions.
    input_ended.cancel();
    responder.await
}

/// A command whose body has not been read yet.
enum AwaitingBody {
    Message(Message),
    /// A `DONE`, with the number of the messages that follow it.
    Result(Finish, Option<usize>),
    /// A `STEP`, with the number of the messages that follow it.
    Value(Box<StepWrite>, usize),
}

struct Reader<'a> {
    session: &'a Session,
    writer: Writer,
    replies: mpsc::Sender<PendingReply>,
    queued_replies: u64,
    order: PendingEffects<'a>,
    /// The bytes received since this connection last let other tasks run.
    turn_bytes: usize,
    awaited: Option<AwaitingBody>,
    batch: Option<OpenBatch>,
    /// The position in the writer's records at which each atomic batch starts. The writer never mixes batches with
    /// single records.
    heads: Vec<BatchStart>,
    /// The size of the read buffer for the next read, in bytes.
    read_bytes: usize,
    /// The permit to receive a large line, body or batch, and the client's deadline to send all of it.
    large_input: Option<(MemoryPermit, Instant)>,
}

impl Reader<'_> {
    /// Reads commands until `QUIT`, the end of the connection, or an error. Returns whether the pending answers should
    /// still be sent before the connection is closed.
    async fn run(mut self, mut input: Input) -> bool {
        let mut lines = LineSplitter::new(MAX_LINE_BYTES);
        let mut is_first = true;
        loop {
            if is_first && lines.buffer().starts_with(&TLS_START) {
                // The client has begun a TLS handshake, but this node has no `tls:` setting. Send a TLS alert, so that
                // the client does not wait for its timeout.
                return self
                    .reply(PendingReply::Line(NO_TLS_ALERT.to_vec()))
                    .await
                    .is_some();
            }
            if is_first && strangers::is_nats_client(lines.buffer()) {
                return self
                    .reply(PendingReply::Line(strangers::nats_refusal(self.session)))
                    .await
                    .is_some();
            }
            if is_first && **lines.buffer() == *wiber_net::channels::REQUEST {
                return self.reply(PendingReply::Channels(input)).await.is_some();
            }
            lines.set_max_line_bytes(self.limits().line_bytes());
            while let Some(line) = lines.next_line() {
                // Release the memory permit for large input now, because the command may take a while. Keep the permit
                // if a batch is open, because the batch still needs it.
                if self.batch.is_none() {
                    self.large_input = None;
                }
                let next = match line {
                    Line::Body(body) => self.handle_body(body).await,
                    line => {
                        self.handle_line(line, std::mem::take(&mut is_first), &mut lines)
                            .await
                    }
                };
                match next {
                    NextAction::More => {}
                    NextAction::Finish => return true,
                    NextAction::Drop => return false,
                    NextAction::Calls => return self.reply(PendingReply::Calls(input)).await.is_some(),
                }
            }
            // Publishes that arrived together are submitted together.
            if self.submit().await.is_none() || self.announce_batch().await.is_none() {
                return false;
            }
            match self.receive(&mut input, &mut lines).await {
                NextAction::More => {}
                NextAction::Finish => return true,
                NextAction::Drop | NextAction::Calls => return false,
            }
        }
    }

    fn limits(&self) -> InputLimits {
        InputLimits::of(self.session.max_message_bytes())
    }

    /// Reads the next bytes from the client into `lines`.
    async fn receive(&mut self, input: &mut Input, lines: &mut LineSplitter) -> NextAction {
        if self.turn_bytes >= YIELD_AFTER_BYTES {
            self.turn_bytes = 0;
            tokio::task::yield_now().await;
        }
        let batch_bytes = self.batch.as_ref().map_or(0, |batch| batch.memory_bytes);
        if batch_bytes + lines.buffer().len() >= READ_BYTES && self.large_input.is_none() {
            let Some(permit) = self
                .session
                .input_budget()
                .reserve_large_input(self.session.max_message_bytes())
                .await
            else {
                return NextAction::Drop;
            };
            self.large_input = Some((permit, Instant::now() + LARGE_INPUT_TIMEOUT));
        }
        let read_bytes = self.read_bytes;
        lines.make_room(read_bytes);
        let mut buffer = lines.buffer().limit(read_bytes);
        let received = input.read_buf(&mut buffer);
        let received = match &self.large_input {
            None => Ok(received.await),
            Some((_, until)) => timeout_at(*until, received).await,
        };
        let Ok(received) = received else {
            let late = PendingReply::line(Reply::Unavailable {
                reason: SLOW_INPUT_MESSAGE,
            });
            return self.end_with(late).await;
        };
        match received {
            Ok(0) => finish_if_sent(self.close_batch().await),
            Ok(bytes) => {
                // Reset the count if the read did not fill the buffer. The socket is then empty, so the next read will
                // wait and let other tasks run.
                self.turn_bytes = if bytes < read_bytes {
                    0
                } else {
                    self.turn_bytes + bytes
                };
                self.read_bytes = next_read_bytes(read_bytes, bytes);
                NextAction::More
            }
            Err(_) => NextAction::Drop,
        }
    }
}
