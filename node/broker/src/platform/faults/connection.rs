//! Applies network faults to a connection. The program sees them as it would over TCP: frames arrive late, but in order
//! and without gaps.
//!
//! Outgoing frames wait in a queue. Each frame's delay counts from the time it was sent, so the delays of consecutive
//! frames do not add up. A cut link blocks the queue until the link is healed or a node closes the connection. A lost
//! frame waits for its retransmission, and blocks the frames behind it. Frames are queued before TLS encrypts them.

use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Sink, SinkExt as _, TryStreamExt as _, sink};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{membership::Member, probe::name_crc};

use super::{Faults, LinkFaults, Peer};
use crate::platform::{
    runtime,
    transport::{Connecting, Connection, FramesOut, Transport},
};

/// The maximum number of frames and of bytes in a connection's queue. When either limit is reached, the sender waits,
/// as it would for a full TCP window.
const WINDOW_FRAMES: usize = 4_096;
pub(super) const WINDOW_BYTES: u32 = 8 << 20;
/// Linux's minimum TCP retransmission timeout. The timeout doubles each time the same frame is lost again.
const MIN_RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// A frame is lost at most this many times.
const MAX_LOSSES: u32 = 6;

struct QueuedFrame {
    bytes: Bytes,
    sent: Instant,
    _window: OwnedSemaphorePermit,
}

/// Opens connections that are subject to the faults.
pub(super) struct FaultyTransport {
    pub(super) inner: Arc<dyn Transport>,
    pub(super) faults: Faults,
}

impl Transport for FaultyTransport {
    fn connect<'a>(&'a self, member: &'a Member) -> Connecting<'a> {
        Box::pin(async move {
            let peer = name_crc(&member.name);
            // While the link is cut, the attempt to connect hangs, as in a network partition.
            self.faults.await_arrival(peer, Instant::now()).await;
            let mut connection = self.inner.connect(member).await?;
            connection.frames_out = self
                .faults
                .with_delay_queue(connection.frames_out, Arc::new(peer.into()));
            Ok(connection)
        })
    }

    fn warnings(&self) -> Vec<String> {
        self.inner.warnings()
    }
}

/// The sending side of a connection while fault injection is off. It passes frames on directly, and inserts the delay
/// queue once faults are switched on.
struct FaultlessSender {
    out: FramesOut,
    waiting: Option<(Faults, Arc<OnceLock<Peer>>)>,
}

impl Sink<Bytes> for FaultlessSender {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some((faults, peer)) = self.waiting.take_if(|(faults, _)| faults.are_allowed()) {
            let direct = std::mem::replace(
                &mut self.out,
                Box::pin(sink::drain().sink_map_err(io::Error::other)),
            );
            self.out = faults.with_delay_queue(direct, peer);
        }
        self.out.as_mut().poll_ready(context)
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Bytes) -> io::Result<()> {
        self.out.as_mut().start_send(frame)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.out.as_mut().poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.out.as_mut().poll_close(context)
    }
}

impl Faults {
    /// Wraps an accepted connection, so that the faults affect its outgoing frames. The peer is unknown at first, so
    /// `sender` is called on each received frame until it returns the peer's name.
    pub(crate) fn wrap_accepted(
        &self,
        connection: Connection,
        sender: impl Fn(&Bytes) -> Option<String> + Send + 'static,
    ) -> Connection {
        let peer = Arc::new(OnceLock::new());
        Connection {
            arriving: connection.arriving,
            frames_out: self.with_delay_queue(connection.frames_out, peer.clone()),
            frames_in: Box::pin(connection.frames_in.inspect_ok(move |frame| {
                if peer.get().is_none()
                    && let Some(name) = sender(frame)
                {
                    peer.get_or_init(|| name_crc(&name));
                }
            })),
        }
    }

    /// Wraps `out` in a queue that delays frames according to the faults. Dropping the wrapper closes `out` and
    /// discards the queued frames.
    pub(super) fn with_delay_queue(&self, out: FramesOut, peer: Arc<OnceLock<Peer>>) -> FramesOut {
        if !self.are_allowed() {
            return Box::pin(FaultlessSender {
                out,
                waiting: Some((self.clone(), peer)),
            });
        }
        let (queue, queued) = mpsc::channel(WINDOW_FRAMES);
        let window = Arc::new(Semaphore::new(WINDOW_BYTES as usize));
        let task = AbortOnDropHandle::new(runtime::spawn(self.clone().deliver(queued, out, peer)));
        Box::pin(sink::unfold(
            (queue, window, task),
            |(queue, window, task), bytes: Bytes| async move {
                let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX).min(WINDOW_BYTES);
                let permit = window
                    .clone()
                    .acquire_many_owned(size)
                    .await
                    .map_err(io::Error::other)?;
                let frame = QueuedFrame {
                    bytes,
                    sent: Instant::now(),
                    _window: permit,
                };
                if queue.send(frame).await.is_err() {
                    task.await??;
                    return Err(io::Error::from(io::ErrorKind::BrokenPipe));
                }
                Ok((queue, window, task))
            },
        ))
    }

    async fn deliver(
        self,
        mut queue: mpsc::Receiver<QueuedFrame>,
        mut out: FramesOut,
        peer: Arc<OnceLock<Peer>>,
    ) -> io::Result<()> {
        while let Some(frame) = queue.recv().await {
            if let Some(&peer) = peer.get()
                && self.link(peer) != LinkFaults::default()
            {
                out.flush().await?;
                self.await_arrival(peer, frame.sent).await;
            }
            out.feed(frame.bytes).await?;
            if queue.is_empty() {
                out.flush().await?;
            }
        }
        Ok(())
    }

    /// Waits until a packet sent at `sent` would reach `peer`. The wait includes the link's delay and the
    /// retransmissions after losses, and does not end while the link is cut.
    async fn await_arrival(&self, peer: Peer, sent: Instant) {
        let link = self.link(peer);
        let losses = (0..MAX_LOSSES).take_while(|_| link.loses_packet());
        let last_sent = sent
            + losses
                .map(|loss| MIN_RETRANSMISSION_TIMEOUT * (1 << loss))
                .sum::<Duration>();
        self.wait(peer, |link| {
            let sent = if link.loss_percent > 0 { last_sent } else { sent };
            (!link.is_cut).then_some(sent + link.delay)
        })
        .await;
    }
}
