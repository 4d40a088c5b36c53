//! Answers with a JSON error when the request headers are too large. hyper sends its own 431 without a body, and has no
//! hook to change that answer. So this module wraps the socket and replaces the 431 as hyper writes it.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use crate::request::ErrorKind;

const STATUS_LINE: &str = "HTTP/1.1 431 Request Header Fields Too Large\r\n";
/// After the refusal, the rest of the request is read and discarded for this long. Closing at once would reset the
/// connection before the client has read the refusal.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ExplainLargeHead<S> {
    stream: S,
    /// Set once the request is refused. Holds the unsent bytes of the error response, and a timer that limits how long
    /// the rest of the request is read and discarded.
    refusal: Option<(Bytes, Pin<Box<Sleep>>)>,
}

impl<S> ExplainLargeHead<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            refusal: None,
        }
    }
}

fn refusal() -> Bytes {
    let ErrorKind { code, meaning, .. } = ErrorKind::from_status(431);
    let body = serde_json::json!({"detail": meaning, "code": code}).to_string();
    let length = body.len();
    format!("{STATUS_LINE}content-type: application/json\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}").into()
}

impl<S: AsyncRead + Unpin> AsyncRead for ExplainLargeHead<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ExplainLargeHead<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Recognise hyper's 431 by its status line at the start and its `date` header at the end. A response body with
        // a user's text cannot be mistaken for it, because no body ends in `GMT` and an empty line.
        if let [head] = parts
            && head.starts_with(STATUS_LINE.as_bytes())
            && head.ends_with(b"GMT\r\n\r\n")
        {
            self.refusal = Some((refusal(), Box::pin(sleep(DISCARD_TIMEOUT))));
            return Poll::Ready(Ok(head.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, refusal } = self.get_mut();
        while let Some((unsent, _)) = refusal
            && !unsent.is_empty()
        {
            match ready!(Pin::new(&mut *stream).poll_write(context, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => unsent.advance(count),
            }
        }
        Pin::new(stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, refusal } = self.get_mut();
        while let Some((_, end)) = refusal
            && end.as_mut().poll(context).is_pending()
        {
            let mut rest = [0; 4_096];
            let mut rest = ReadBuf::new(&mut rest);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut rest))?;
            if rest.filled().is_empty() {
                break;
            }
        }
        Pin::new(stream).poll_shutdown(context)
    }
}
