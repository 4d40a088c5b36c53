//! One direction of a connection between two nodes. It contains the frames in transit, each with its time of arrival.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};
use wiber_broker::platform::transport::LARGE_FRAME_BYTES;

use super::Network;

/// Maximum number of frames in transit. At this limit the writer waits, as with a full socket buffer.
const MAX_FRAMES_IN_TRANSIT: usize = 512;
/// The time between two parts of a large frame on a slow connection.
const PART_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Pipe {
    pub(super) connection: u64,
    pub(super) from: usize,
    pub(super) to: usize,
    /// The index of the host that accepted the connection.
    pub(super) dialled: usize,
    state: Mutex<State>,
    arriving: Notify,
    room: Notify,
}

struct State {
    queue: VecDeque<(Instant, Bytes)>,
    /// The arrival time of the last frame that was sent with `keeps_order`. The next frame with `keeps_order` must not
    /// arrive before this time.
    last_at: Instant,
    end: WriterState,
    reader_gone: bool,
    /// If true, the next frame is delivered even though this direction is blocked.
    is_released: bool,
}

/// The state of the writing side of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterState {
    Open,
    /// The writer has closed the connection. The reader first receives all frames in transit, and notices the end at
    /// the time `at`.
    Closed {
        at: Instant,
    },
    /// The writer's machine has lost power. The reader notices that the connection is broken only when the machine runs
    /// again.
    Lost,
    Reset,
}

impl Pipe {
    pub(super) fn new(connection: u64, from: usize, to: usize, dialled: usize) -> Arc<Self> {
        let state = State {
            queue: VecDeque::new(),
            last_at: Instant::now(),
            end: WriterState::Open,
            reader_gone: false,
            is_released: false,
        };
        Arc::new(Self {
            connection,
            from,
            to,
            dialled,
            state: Mutex::new(state),
            arriving: Notify::new(),
            room: Notify::new(),
        })
    }

    pub(super) fn connects_host(&self, host: usize) -> bool {
        self.from == host || self.to == host
    }

    pub(super) fn is_lost(&self) -> bool {
        self.state.lock().end == WriterState::Lost
    }

    pub(super) fn is_over(&self) -> bool {
        let state = self.state.lock();
        state.reader_gone || state.end == WriterState::Reset
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// Returns the time until all frames in transit have arrived.
    pub(super) fn time_to_drain(&self) -> Duration {
        self.state.lock().last_at - Instant::now()
    }

    /// Breaks the connection. Both sides get an error, and frames in transit are lost.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        state.end = WriterState::Reset;
        state.queue.clear();
        drop(state);
        self.wake();
    }

    pub(super) fn release_one(&self) {
        self.state.lock().is_released = true;
        self.wake();
    }

    pub(super) fn wake(&self) {
        self.arriving.notify_one();
        self.room.notify_one();
    }

    /// Sends a frame that arrives after the delay `after`. Frames sent with `keeps_order` never overtake each other.
    pub(super) fn put(&self, frame: Bytes, after: Duration, keeps_order: bool) {
        let mut state = self.state.lock();
        let mut at = Instant::now() + after;
        if keeps_order {
            at = at.max(state.last_at);
            state.last_at = at;
        }
        let place = state.queue.partition_point(|(earlier, _)| *earlier <= at);
        state.queue.insert(place, (at, frame));
        drop(state);
        self.arriving.notify_one();
    }

    /// Sends a duplicate of a frame. The duplicate arrives after a delay of at least `later`.
    pub(super) fn put_again(&self, frame: Bytes, later: Duration) {
        let mut state = self.state.lock();
        let at = state.last_at.max(Instant::now()) + later;
        let place = state.queue.partition_point(|(earlier, _)| *earlier <= at);
        state.queue.insert(place, (at, frame));
        drop(state);
        self.arriving.notify_one();
    }

    fn is_gone(&self) -> bool {
        let state = self.state.lock();
        state.reader_gone || state.end == WriterState::Reset
    }

    fn is_full(&self) -> bool {
        self.state.lock().queue.len() >= MAX_FRAMES_IN_TRANSIT
    }
}

pub(super) struct ReaderEnd {
    network: Network,
    pipe: Arc<Pipe>,
    /// Notified while a large frame arrives over a slow connection.
    pub(super) parts: Arc<Notify>,
}

enum ReadPoll {
    Frame(Bytes),
    End(Option<io::Error>),
    Wait(Option<Instant>),
}

impl ReaderEnd {
    pub(super) fn new(network: Network, pipe: Arc<Pipe>) -> Self {
        Self {
            network,
            pipe,
            parts: Arc::default(),
        }
    }

    pub(super) async fn next(&self) -> Option<io::Result<Bytes>> {
        loop {
            match self.poll_next_frame() {
                ReadPoll::Frame(frame) => {
                    self.pipe.room.notify_one();
                    return Some(Ok(frame));
                }
                ReadPoll::End(error) => return error.map(Err),
                ReadPoll::Wait(None) => self.pipe.arriving.notified().await,
                ReadPoll::Wait(Some(at)) => {
                    tokio::select! {
                        biased;
                        () = self.pipe.arriving.notified() => {}
                        () = sleep_until(at) => {}
                    }
                }
            }
        }
    }

    fn poll_next_frame(&self) -> ReadPoll {
        let is_blocked = self.network.is_blocked(self.pipe.from, self.pipe.to);
        let is_slow = self.network.is_slow(self.pipe.to);
        let mut state = self.pipe.state.lock();
        let now = Instant::now();
        if state.end == WriterState::Reset {
            return ReadPoll::End(Some(io::ErrorKind::ConnectionReset.into()));
        }
        if is_blocked && !std::mem::take(&mut state.is_released) {
            return ReadPoll::Wait(None);
        }
        if let Some((at, frame)) = state.queue.front() {
            if *at > now && is_slow && frame.len() > LARGE_FRAME_BYTES {
                self.parts.notify_one();
                return ReadPoll::Wait(Some((now + PART_PAUSE).min(*at)));
            }
            if *at > now {
                return ReadPoll::Wait(Some(*at));
            }
            if let Some((_, frame)) = state.queue.pop_front() {
                return ReadPoll::Frame(frame);
            }
        }
        match state.end {
            WriterState::Closed { at } if at <= now => ReadPoll::End(None),
            WriterState::Closed { at } => ReadPoll::Wait(Some(at)),
            WriterState::Open | WriterState::Lost | WriterState::Reset => ReadPoll::Wait(None),
        }
    }
}

impl Drop for ReaderEnd {
    fn drop(&mut self) {
        if !self.network.is_silent(self.pipe.to) {
            self.pipe.state.lock().reader_gone = true;
            self.pipe.room.notify_one();
        }
    }
}

pub(super) struct WriterEnd {
    pub(super) network: Network,
    pub(super) pipe: Arc<Pipe>,
}

impl WriterEnd {
    pub(super) fn new(network: Network, pipe: Arc<Pipe>) -> Self {
        Self { network, pipe }
    }

    pub(super) async fn send(&self, frame: Bytes) -> io::Result<()> {
        while self.pipe.is_full() && !self.pipe.is_gone() {
            self.pipe.room.notified().await;
        }
        if self.pipe.is_gone() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.network.send_with_noise(&self.pipe, frame);
        Ok(())
    }
}

impl Drop for WriterEnd {
    fn drop(&mut self) {
        let is_silent = self.network.is_silent(self.pipe.from);
        let at = Instant::now() + self.network.latency();
        let mut state = self.pipe.state.lock();
        if state.end == WriterState::Open {
            let at = at.max(state.last_at);
            state.end = if is_silent {
                WriterState::Lost
            } else {
                WriterState::Closed { at }
            };
        }
        drop(state);
        self.pipe.arriving.notify_one();
    }
}
