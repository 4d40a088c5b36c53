//! An open WebSocket. It holds no buffer while it is idle.

use std::{
    future::poll_fn,
    mem::MaybeUninit,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead as _, AsyncWrite as _, ReadBuf},
    time::{sleep, timeout},
};
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use wiber_net::websocket::{self, Decoder, Received, Violation};

use crate::connections::Connection;

const READ_BYTES: usize = 4 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Socket {
    stream: TokioIo<Upgraded>,
    pub(crate) connection: Arc<Connection>,
    decoder: Decoder,
    /// The queued frames, and how much of them is written.
    out: Vec<u8>,
    written_bytes: usize,
}

impl Socket {
    pub(super) fn new(stream: Upgraded, connection: Arc<Connection>, max_message_bytes: usize) -> Self {
        Self {
            stream: TokioIo::new(stream),
            connection,
            decoder: Decoder::new(max_message_bytes),
            out: Vec::new(),
            written_bytes: 0,
        }
    }

    pub(super) fn max_message_bytes(&self) -> usize {
        self.decoder.max_bytes
    }

    /// Makes a long message arrive as [`Received::Part`]s of about `bytes` bytes.
    pub(crate) fn set_part_bytes(&mut self, bytes: usize) {
        self.decoder.part_bytes = Some(bytes);
    }

    /// Waits for the next frame. Returns `None` if the connection is lost. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Option<Result<Received, Violation>> {
        poll_fn(|context| self.poll_receive(context)).await
    }

    pub(super) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Received, Violation>>> {
        loop {
            if let Some(received) = self.decoder.take_frame().transpose() {
                return Poll::Ready(Some(received));
            }
            let mut bytes = [MaybeUninit::uninit(); READ_BYTES];
            let mut bytes = ReadBuf::uninit(&mut bytes);
            if ready!(Pin::new(&mut self.stream).poll_read(context, &mut bytes)).is_err()
                || bytes.filled().is_empty()
            {
                return Poll::Ready(None);
            }
            self.decoder.buffer().extend_from_slice(bytes.filled());
        }
    }

    pub(crate) fn queue_text(&mut self, text: &[u8]) {
        websocket::write(OpCode::Data(Data::Text), text, &mut self.out);
    }

    pub(crate) fn queue_binary(&mut self, bytes: &[u8]) {
        websocket::write(OpCode::Data(Data::Binary), bytes, &mut self.out);
    }

    pub(super) fn queue_ping(&mut self) {
        websocket::write(OpCode::Control(Control::Ping), &[], &mut self.out);
    }

    pub(crate) fn queue_pong(&mut self, data: &[u8]) {
        websocket::write(OpCode::Control(Control::Pong), data, &mut self.out);
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.out.len()
    }

    /// Sends the queued frames. While they wait to be sent, they count towards the memory budget. Returns `None` if the
    /// connection is lost. Cancel safe.
    pub(crate) async fn flush(&mut self) -> Option<()> {
        // Charge the memory budget only if the write has to wait. Most frames are sent at once, so they never touch the
        // budget's counter, which all threads share.
        let mut charge = None;
        poll_fn(|context| {
            let flushed = self.poll_flush(context);
            if flushed.is_pending() {
                charge.get_or_insert_with(|| self.connection.charge(self.out.len()));
            }
            flushed
        })
        .await
    }

    /// Sends as much as the connection accepts now. If data remains, the caller must continue with [`Self::flush`].
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<Option<()>> {
        while self.written_bytes < self.out.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.out[self.written_bytes..])) {
                Ok(0) | Err(_) => return Poll::Ready(None),
                Ok(bytes) => self.written_bytes += bytes,
            }
        }
        let flushed = ready!(Pin::new(&mut self.stream).poll_flush(context));
        (self.out, self.written_bytes) = (Vec::new(), 0);
        Poll::Ready(flushed.ok())
    }

    /// Sends the queued frames and a close frame. Gives up after `CLOSE_TIMEOUT` if the client does not read them.
    pub(crate) async fn close(&mut self, code: u16, reason: &str) {
        let payload = [&code.to_be_bytes(), reason.as_bytes()].concat();
        websocket::write(OpCode::Control(Control::Close), &payload, &mut self.out);
        // An error is ignored, because the connection is closed next.
        let _ = timeout(CLOSE_TIMEOUT, self.flush()).await;
        if CloseCode::from(code) == CloseCode::Size {
            // The rest of the oversized message is unread, so closing the socket will reset the connection. Wait first,
            // so that the client can read the close frame.
            sleep(CLOSE_TIMEOUT).await;
        }
    }
}
