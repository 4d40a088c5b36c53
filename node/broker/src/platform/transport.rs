//! The interface between the RPC layer and the network: connections that carry frames between nodes.

use std::{future::Future, io, pin::Pin, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures_util::{Sink, Stream};
use tokio::sync::Notify;
use tokio_util::codec::{Decoder, FramedRead, FramedWrite, LengthDelimitedCodec};
use wiber_net::tls::{self, Connector};
use wiber_protocol::{membership::Member, rpc::MAX_FRAME_BYTES};

/// The stream of received frames. It ends when the peer closes the connection.
pub type FramesIn = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;
/// The sink for frames to the peer. A frame is only certain to be sent after a flush.
pub type FramesOut = Pin<Box<dyn Sink<Bytes, Error = io::Error> + Send>>;

/// Once this many bytes of an incomplete frame have arrived, the decoder starts to notify `Connection::arriving`. A
/// hello is smaller than this, so the handshake causes no notification.
pub const LARGE_FRAME_BYTES: usize = 2 << 10;

/// A connection between two nodes, which carries frames in order in both directions.
pub struct Connection {
    pub frames_in: FramesIn,
    pub frames_out: FramesOut,
    /// Notified whenever `frames_in` receives another part of a large frame. A waiting task can then distinguish a slow
    /// link from a dead link.
    pub arriving: Arc<Notify>,
}

/// The future of a connection that is being opened.
pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Connection>> + Send + 'a>>;

/// Opens connections to other nodes.
pub trait Transport: Send + Sync {
    fn connect<'a>(&'a self, member: &'a Member) -> Connecting<'a>;

    /// Returns the problems that an operator must solve, for `/status`.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Frames over TCP: a 4-byte big-endian length, then the frame.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tcp;

impl Transport for Tcp {
    fn connect<'a>(&'a self, member: &'a Member) -> Connecting<'a> {
        Box::pin(async move {
            let rpc_port = member.port + wiber_protocol::config::RPC_PORT_OFFSET;
            Connector::default()
                .open(&member.host, rpc_port)
                .await
                .map(connection_over_stream)
        })
    }
}

pub fn connection_over_stream(stream: tls::Stream) -> Connection {
    let (read, write) = stream.into_split();
    let arriving = Arc::<Notify>::default();
    Connection {
        frames_in: Box::pin(FramedRead::new(read, ReportingDecoder(codec(), arriving.clone()))),
        frames_out: Box::pin(FramedWrite::new(write, codec())),
        arriving,
    }
}

/// Splits bytes into frames, and notifies [`Connection::arriving`].
struct ReportingDecoder(LengthDelimitedCodec, Arc<Notify>);

impl Decoder for ReportingDecoder {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, received: &mut BytesMut) -> io::Result<Option<Bytes>> {
        let frame = self.0.decode(received)?;
        if frame.is_none() && received.len() >= LARGE_FRAME_BYTES {
            self.1.notify_one();
        }
        Ok(frame.map(BytesMut::freeze))
    }
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .max_frame_length(MAX_FRAME_BYTES)
        .new_codec()
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_large_frame_is_reported_only_while_its_bytes_arrive() {
        let ((mut near, far), arriving) = (tokio::io::duplex(1 << 20), Arc::<Notify>::default());
        let mut frames = FramedRead::new(far, ReportingDecoder(codec(), arriving.clone()));
        near.write_u32(1 << 20).await.unwrap();
        for (bytes, is_reported) in [(100, false), (LARGE_FRAME_BYTES, true), (0, false), (1, true)] {
            near.write_all(&vec![0; bytes]).await.unwrap();
            assert!(frames.next().now_or_never().is_none());
            assert_eq!(
                arriving.notified().now_or_never().is_some(),
                is_reported,
                "{bytes}"
            );
        }
    }
}
