//! Serves a connection after `CALLS`: runs all its calls at once, and writes the answers that are ready together.
//! Also answers the calls that come as a line.

use bytes::BytesMut;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::{
    io::AsyncReadExt as _,
    time::{Instant, timeout_at},
};
use wiber_broker::{
    CallError, Calls, Session, WriteError, budget::input::MemoryPermit, platform::pauses::yield_if_slice_used,
};
use wiber_protocol::{
    chat::{
        call_lines,
        calls::{ACCEPTED, Answer, Failure, Request, Response, take_frame},
    },
    codec::Reader,
    line::{self, InputLimits, LineError},
    upkeep::OLDEST_SERVED_FORMAT,
};

use super::{Disconnected, FLUSH_BYTES, Responder};
use crate::{
    line::refusals,
    socket::{Input, LARGE_INPUT_TIMEOUT, READ_BYTES},
};

/// The node stops reading while the running calls of a connection take this much memory. Each counts as its frame and
/// `CALL_BYTES`.
const MAX_RUNNING_BYTES: usize = 16 << 20;
const CALL_BYTES: usize = 2 << 10;

/// A call that has ended.
struct Ended {
    number: u64,
    bytes: usize,
    cost: u64,
    is_news: bool,
    result: Result<Response, CallError>,
}

async fn run(calls: &Calls, number: u64, frame: Reader, bytes: usize) -> Ended {
    let mut cost = 0;
    let request = Request::from_frame(frame);
    let is_news = matches!(request, Ok(Some(Request::News { .. })));
    let result = match request {
        // Such a gateway would show the edits of hidden messages to its users.
        Ok(None) => Ok(Response::Outdated(format!(
            "ERR needs_upgrade this gateway or library does not know log format {OLDEST_SERVED_FORMAT}: upgrade it"
        ))),
        Ok(Some(request)) => calls.serve(request, &mut cost).await,
        // A later version may have more calls.
        Err(_) => Err(WriteError::Invalid(LineError::Unknown).into()),
    };
    Ended {
        number,
        bytes,
        cost,
        is_news,
        result,
    }
}

struct Frames<'a> {
    session: &'a Session,
    input: Input,
    received: BytesMut,
    /// The permit to receive a large frame, and the client's deadline to send all of it.
    large: Option<(MemoryPermit, Instant)>,
}

impl Frames<'_> {
    /// Returns the next frame, or `None` if the connection must end. Cancel safe.
    async fn next(&mut self) -> Option<(u64, Reader)> {
        let max_bytes = InputLimits::LARGEST.line_bytes();
        loop {
            let taken = take_frame(&mut self.received, max_bytes);
            if let Some(frame) = taken
                .inspect_err(|error| tracing::warn!("closed a connection for calls: {error}"))
                .ok()?
            {
                if self.large.take().is_some() {
                    self.received = self.received[..].into();
                }
                return Some(frame);
            }
            if self.received.len() >= READ_BYTES && self.large.is_none() {
                let permit = self.session.input_budget().reserve_large_input(max_bytes).await?;
                self.large = Some((permit, Instant::now() + LARGE_INPUT_TIMEOUT));
            }
            self.received.reserve(READ_BYTES);
            let reading = self.input.read_buf(&mut self.received);
            let read = match &self.large {
                Some((_, until)) => timeout_at(*until, reading).await.ok()?,
                None => reading.await,
            };
            read.ok().filter(|bytes| *bytes > 0)?;
        }
    }
}

impl Responder<'_> {
    /// Returns when the connection has ended.
    pub(super) async fn serve_calls(&mut self, input: Input) -> Result<(), Disconnected> {
        self.subscriptions.clear();
        self.out.extend_from_slice(ACCEPTED);
        let calls = self.session.calls(self.pages.account.clone());
        let mut frames = Frames {
            session: self.session,
            input,
            received: BytesMut::new(),
            large: None,
        };
        let (mut running, mut running_bytes) = (FuturesUnordered::new(), 0);
        loop {
            self.flush().await?;
            yield_if_slice_used().await;
            let mut ended = tokio::select! {
                biased;
                frame = frames.next(), if running_bytes < MAX_RUNNING_BYTES => {
                    let (number, frame) = frame.ok_or(Disconnected)?;
                    let bytes = CALL_BYTES + frame.remaining();
                    running_bytes += bytes;
                    running.push(run(&calls, number, frame, bytes));
                    continue;
                }
                ended = running.next(), if !running.is_empty() => ended,
            };
            // A commit ends the wait for news a moment before it ends the calls that it contains. Let them share a write.
            if ended.as_ref().is_some_and(|call| call.is_news) && !running.is_empty() {
                tokio::task::yield_now().await;
            }
            let (mut answers, leader) = (BytesMut::new(), calls.other_leader());
            while let Some(call) = ended.take() {
                running_bytes -= call.bytes;
                let response = self.response_to(call.result);
                let answer = Answer {
                    leader: leader.clone(),
                    cost: call.cost,
                    response,
                };
                answer.put_frame(&mut answers, call.number);
                if answers.len() < FLUSH_BYTES {
                    ended = running.next().now_or_never().flatten();
                }
            }
            self.out.extend_from_slice(&answers);
        }
    }

    pub(super) async fn answer_call(&mut self, request: Request) -> Result<(), Disconnected> {
        let calls = self.session.calls(self.pages.account.clone());
        let sent_id = match &request {
            Request::Send(message) => Some(message.id.clone()),
            _ => None,
        };
        let result = self.wait(calls.serve(request, &mut 0)).await?;
        let mut earlier = std::mem::take(&mut self.out);
        let response = self.response_to(result);
        call_lines::write_response(&response, sent_id.as_deref(), &mut earlier);
        self.out = earlier;
        Ok(())
    }

    /// Uses the empty output buffer to format the error lines that other commands get, too.
    fn response_to(&mut self, result: Result<Response, CallError>) -> Response {
        let error = match result {
            Ok(response) => {
                self.listed.facts.lock().sent += u64::from(matches!(response, Response::Stored(_)));
                return response;
            }
            Err(error) => error,
        };
        let cause = error.cause(|| self.session.limits());
        match error {
            CallError::Declined(cause) => return cause.into(),
            CallError::IdConflict(id) => self.out = refusals::line(line::Reply::IdConflict { id: &id }),
            CallError::Unstored(unstored) => self.answer_publishes(&unstored.0, &[], unstored.1),
            CallError::Write(error) => self.out = refusals::write_error_line(error),
            CallError::Other(error) => self.refuse_storing(error, "not_stored", "a user's channel"),
        }
        let line = String::from_utf8_lossy(self.out.trim_ascii_end()).into_owned();
        self.out.clear();
        Response::Failed(Failure { cause, line })
    }
}
