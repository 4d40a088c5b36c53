//! Multiplexes many connections of the line protocol, called *channels*, over one TCP connection. A gateway needs a
//! connection for each waiting client, and would run out of file descriptors with one socket each.
//!
//! The client sends [`REQUEST`] as its first line and waits for [`ACCEPTED`]. From then on both sides send frames: a
//! kind (1 byte), a channel id (8 bytes) and a number (4 bytes), in network byte order. Only the client opens channels.
//!
//! Flow control uses *grants*. A grant allows the other side to send one data frame. A reader grants only as many bytes
//! as it can buffer. So a channel that nobody reads does not delay other channels, and buffers no more than its reader
//! has granted.

mod channel;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    time::timeout,
};

pub use self::channel::Channel;
use self::channel::{FrameKind, MAX_DATA_BYTES, Shared};

/// The first line of a connection that carries channels.
pub const REQUEST: &[u8] = b"CHANNELS\n";
/// The answer of a node that serves channels.
pub const ACCEPTED: &[u8] = b"OK channels\n";

/// The client sends a ping when the node has been silent for this long.
const PING_AFTER: Duration = Duration::from_secs(1);
/// The client closes all channels if the node sends nothing for this long after a ping, or in the middle of a frame.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Each open channel extends `SILENCE_TIMEOUT` by this much. One message can wake all channels, and the node serves
/// them all before it answers a ping.
const SILENCE_PER_CHANNEL: Duration = Duration::from_millis(1);

/// The client's side of a connection. The connection ends when it fails, or when it is idle and has no channels.
#[derive(Clone)]
pub struct ChannelOpener(Arc<Shared>);

impl ChannelOpener {
    /// Spawns the task that runs the connection. The node must already have answered [`ACCEPTED`].
    pub fn start(
        input: impl AsyncRead + Send + Unpin + 'static,
        output: impl AsyncWrite + Send + Unpin + 'static,
    ) -> Self {
        let shared = Arc::<Shared>::default();
        tokio::spawn(run(shared.clone(), input, output, None));
        Self(shared)
    }

    /// Opens a new channel. Returns `None` if the connection has ended.
    pub fn open(&self) -> Option<Channel> {
        self.0.open()
    }
}

/// Serves the node's side of a connection after [`ACCEPTED`]. All channels close when this future ends or is dropped.
pub async fn serve(
    input: impl AsyncRead + Unpin,
    output: impl AsyncWrite + Unpin,
    mut accept: impl FnMut(Channel) + Send,
) {
    run(Arc::default(), input, output, Some(&mut accept)).await;
}

/// The callback that receives each channel that a client opens. `None` on the client's side.
type AcceptCallback<'a> = Option<&'a mut (dyn FnMut(Channel) + Send)>;

/// Ends all channels when it is dropped.
struct EndOnDrop(Arc<Shared>, io::ErrorKind);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(self.1);
    }
}

async fn run(
    shared: Arc<Shared>,
    input: impl AsyncRead + Unpin,
    output: impl AsyncWrite + Unpin,
    accept: AcceptCallback<'_>,
) {
    let mut ending = EndOnDrop(shared.clone(), io::ErrorKind::UnexpectedEof);
    let ended = tokio::select! {
        biased;
        ended = send(&shared, output) => ended,
        ended = receive(&shared, input, accept) => ended,
    };
    if let Err(error) = ended {
        ending.1 = error.kind();
    }
    drop(ending);
}

async fn send(shared: &Shared, mut output: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut frames = Vec::new();
    loop {
        shared.take_frames(&mut frames).await;
        output.write_all(&frames).await?;
        output.flush().await?;
    }
}

async fn receive(
    shared: &Arc<Shared>,
    input: impl AsyncRead + Unpin,
    mut accept: AcceptCallback<'_>,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(MAX_DATA_BYTES, input);
    loop {
        let (kind, id, number, data) = if accept.is_some() {
            read_frame(&mut input).await?
        } else {
            if timeout(PING_AFTER, input.fill_buf()).await.is_err() && !shared.ping_if_used() {
                return Ok(());
            }
            let patience = SILENCE_TIMEOUT + SILENCE_PER_CHANNEL * shared.channel_count();
            timeout(patience, read_frame(&mut input)).await??
        };
        if let Some(opened) = shared.receive(kind, id, number, data)? {
            accept.as_mut().ok_or(io::ErrorKind::InvalidData)?(opened);
        }
    }
}

async fn read_frame(input: &mut (impl AsyncRead + Unpin)) -> io::Result<(FrameKind, u64, usize, Vec<u8>)> {
    let kind = FrameKind::from_byte(input.read_u8().await?).ok_or(io::ErrorKind::InvalidData)?;
    let (id, number) = (input.read_u64().await?, input.read_u32().await? as usize);
    if number > MAX_DATA_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut data = vec![0; if kind == FrameKind::Data { number } else { 0 }];
    input.read_exact(&mut data).await?;
    Ok((kind, id, number, data))
}
