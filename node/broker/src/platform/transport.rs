//! The interface between the RPC layer and the network: connections that carry frames between nodes.

use std::{future::Future, io, pin::Pin};

use bytes::{Bytes, BytesMut};
use futures_util::{Sink, Stream, StreamExt};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use wiber_net::tls::{self, Connector};
use wiber_protocol::{membership::Member, rpc::MAX_FRAME_BYTES};

/// The stream of received frames. It ends when the peer closes the connection.
pub type FramesIn = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;
/// The sink for frames to the peer. A frame is only certain to be sent after a flush.
pub type FramesOut = Pin<Box<dyn Sink<Bytes, Error = io::Error> + Send>>;

/// A connection between two nodes, which carries frames in order in both directions.
pub struct Connection {
    pub frames_in: FramesIn,
    pub frames_out: FramesOut,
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
                .map(over_stream)
        })
    }
}

pub fn over_stream(stream: tls::Stream) -> Connection {
    let (read, write) = stream.into_split();
    Connection {
        frames_in: Box::pin(FramedRead::new(read, codec()).map(|frame| frame.map(BytesMut::freeze))),
        frames_out: Box::pin(FramedWrite::new(write, codec())),
    }
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .max_frame_length(MAX_FRAME_BYTES)
        .new_codec()
}
