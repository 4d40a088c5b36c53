//! Keeps the state of all channels of one connection, and implements reading and writing for a channel.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
};

/// Maximum size of one data frame, and so the most that one `Grant` frame can allow.
pub(super) const MAX_DATA_BYTES: usize = 64 << 10;
/// How many bytes each side of a new channel can send before it must wait for a `Grant` frame. This saves a round trip
/// for the first line.
const FIRST_GRANT_BYTES: usize = 512;
/// Writers wait while this many bytes of frames are unsent.
const WRITER_PAUSE_BYTES: usize = 256 << 10;
/// Maximum size of the unsent frames. If they exceed this size, the connection is closed.
///
/// `WRITER_PAUSE_BYTES` alone is not enough, because it pauses only data frames. Other frames, such as pongs, are
/// queued without waiting. They pile up if the other side keeps sending but does not read.
const MAX_UNSENT_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameKind {
    Open = 1,
    /// Allows the other side to send one data frame. The number in the `Grant` frame is the maximum size, in bytes.
    Grant = 2,
    /// Carries data. This frame's number says how many bytes follow.
    Data = 3,
    /// Closes both directions.
    Close = 4,
    Ping = 5,
    Pong = 6,
}

impl FrameKind {
    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        let all = [
            Self::Open,
            Self::Grant,
            Self::Data,
            Self::Close,
            Self::Ping,
            Self::Pong,
        ];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// The state shared between the channels and the task that runs their connection.
#[derive(Default)]
pub(super) struct Shared {
    state: Mutex<State>,
    has_frames: Notify,
}

#[derive(Default)]
struct State {
    channels: BTreeMap<u64, ChannelSide>,
    last_id: u64,
    unsent: Vec<u8>,
    /// The channels whose writers wait until `unsent` has space.
    paused: Vec<u64>,
    /// Why the connection has ended.
    ended: Option<io::ErrorKind>,
}

/// This side of a channel.
#[derive(Default)]
struct ChannelSide {
    /// The last data frame, and how much of it was read.
    received: (Vec<u8>, usize),
    /// The maximum size of the next incoming data frame, as this side has granted it. `may_send` is the same for
    /// outgoing frames, as the other side has granted it. 0 means that a new `Grant` frame is needed first.
    may_receive: usize,
    may_send: usize,
    is_paused: bool,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    watcher: Option<Waker>,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl ChannelSide {
    fn close(&mut self) {
        self.is_closed = true;
        for waker in [&mut self.reader, &mut self.writer, &mut self.watcher] {
            wake(waker);
        }
    }
}

impl State {
    fn side(&mut self, id: u64) -> &mut ChannelSide {
        let side = self.channels.get_mut(&id);
        side.expect("a channel stays until its handle is dropped")
    }
}

impl Shared {
    fn queue_frame(&self, state: &mut State, kind: FrameKind, id: u64, number: usize) {
        if state.unsent.is_empty() {
            self.has_frames.notify_one();
        }
        let number = u32::try_from(number).expect("no number exceeds the largest grant");
        state.unsent.push(kind as u8);
        state.unsent.extend_from_slice(&id.to_be_bytes());
        state.unsent.extend_from_slice(&number.to_be_bytes());
    }

    fn add_channel(self: &Arc<Self>, state: &mut State, id: u64) -> Channel {
        let side = ChannelSide {
            may_receive: FIRST_GRANT_BYTES,
            may_send: FIRST_GRANT_BYTES,
            ..ChannelSide::default()
        };
        state.last_id = id;
        state.channels.insert(id, side);
        let shared = self.clone();
        Channel(Arc::new(Handle { shared, id }))
    }

    pub(super) fn open(self: &Arc<Self>) -> Option<Channel> {
        let state = &mut *self.state.lock();
        let id = state.last_id + 1;
        state.ended.is_none().then(|| {
            self.queue_frame(state, FrameKind::Open, id, 0);
            self.add_channel(state, id)
        })
    }

    pub(super) fn channel_count(&self) -> u32 {
        u32::try_from(self.state.lock().channels.len()).unwrap_or(u32::MAX)
    }

    /// Queues a ping and returns `true`. If no channel is open, ends the connection instead and returns `false`.
    pub(super) fn ping_if_used(&self) -> bool {
        let state = &mut *self.state.lock();
        if state.channels.is_empty() {
            state.ended = Some(io::ErrorKind::UnexpectedEof);
            return false;
        }
        self.queue_frame(state, FrameKind::Ping, 0, 0);
        true
    }

    /// Handles a received frame. If the frame opens a channel, returns the new channel. Drops frames for a channel that
    /// this side has closed.
    pub(super) fn receive(
        self: &Arc<Self>,
        kind: FrameKind,
        id: u64,
        number: usize,
        data: Vec<u8>,
    ) -> io::Result<Option<Channel>> {
        let state = &mut *self.state.lock();
        if state.unsent.len() > MAX_UNSENT_BYTES {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        let is_new = id > state.last_id;
        match (kind, state.channels.get_mut(&id)) {
            (FrameKind::Open, _) if is_new => return Ok(Some(self.add_channel(state, id))),
            (FrameKind::Data, Some(side)) if (1..=side.may_receive).contains(&number) => {
                (side.received, side.may_receive) = ((data, 0), 0);
                wake(&mut side.reader);
            }
            (FrameKind::Open, _) | (FrameKind::Data, Some(_)) => {
                return Err(io::ErrorKind::InvalidData.into());
            }
            (FrameKind::Grant, Some(side)) => {
                side.may_send = number;
                wake(&mut side.writer);
            }
            (FrameKind::Close, Some(side)) => side.close(),
            (FrameKind::Ping, _) => self.queue_frame(state, FrameKind::Pong, 0, 0),
            (FrameKind::Pong, _) | (FrameKind::Data | FrameKind::Grant | FrameKind::Close, None) => {}
        }
        Ok(None)
    }

    /// Waits for unsent frames, and replaces the content of `frames` with them.
    pub(super) async fn take_frames(&self, frames: &mut Vec<u8>) {
        self.has_frames.notified().await;
        frames.clear();
        let state = &mut *self.state.lock();
        std::mem::swap(frames, &mut state.unsent);
        for id in state.paused.drain(..) {
            if let Some(side) = state.channels.get_mut(&id) {
                side.is_paused = false;
                wake(&mut side.writer);
            }
        }
    }

    pub(super) fn end(&self, cause: io::ErrorKind) {
        let mut state = self.state.lock();
        (state.ended, state.unsent) = (Some(cause), Vec::new());
        state.channels.values_mut().for_each(ChannelSide::close);
    }
}

/// A logical connection inside a shared TCP connection. One clone may read while another writes. Dropping the last clone
/// closes the channel.
#[derive(Clone)]
pub struct Channel(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for Handle {
    fn drop(&mut self) {
        let state = &mut *self.shared.state.lock();
        if state
            .channels
            .remove(&self.id)
            .is_some_and(|side| !side.is_closed)
        {
            self.shared.queue_frame(state, FrameKind::Close, self.id, 0);
        }
    }
}

impl Channel {
    /// Waits until the other side has closed the channel, or the connection has ended.
    pub async fn closed(&self) {
        poll_fn(|context| {
            let mut state = self.0.shared.state.lock();
            let side = state.side(self.0.id);
            if side.is_closed {
                return Poll::Ready(());
            }
            side.watcher = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl AsyncRead for Channel {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Handle { shared, id } = &*self.0;
        let state = &mut *shared.state.lock();
        let side = state.side(*id);
        let (data, read) = &mut side.received;
        if !data.is_empty() || into.remaining() == 0 {
            let end = data.len().min(*read + into.remaining());
            into.put_slice(&data[*read..end]);
            *read = end;
            if end == data.len() {
                side.received = (Vec::new(), 0);
            }
            return Poll::Ready(Ok(()));
        }
        if side.is_closed {
            return Poll::Ready(match state.ended {
                None | Some(io::ErrorKind::UnexpectedEof) => Ok(()),
                Some(cause) => Err(cause.into()),
            });
        }
        side.reader = Some(context.waker().clone());
        if side.may_receive == 0 {
            let bytes = into.remaining().min(MAX_DATA_BYTES);
            side.may_receive = bytes;
            shared.queue_frame(state, FrameKind::Grant, *id, bytes);
        }
        Poll::Pending
    }
}

impl AsyncWrite for Channel {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Handle { shared, id } = &*self.0;
        let state = &mut *shared.state.lock();
        let is_full = state.unsent.len() >= WRITER_PAUSE_BYTES;
        let side = state.side(*id);
        if side.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        if side.may_send == 0 || is_full {
            side.writer = Some(context.waker().clone());
            if side.may_send > 0 && !std::mem::replace(&mut side.is_paused, true) {
                state.paused.push(*id);
            }
            return Poll::Pending;
        }
        let count = bytes.len().min(std::mem::take(&mut side.may_send));
        shared.queue_frame(state, FrameKind::Data, *id, count);
        state.unsent.extend_from_slice(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
