//! Serves the connections between nodes.
//!
//! A node opens one connection to a peer for the Raft protocol. It can also open a second one, the *side connection*,
//! which carries the NATS port's frames.

use std::io;

use bytes::{BufMut, BytesMut};
use futures_util::{SinkExt, StreamExt, future::BoxFuture};
use tokio::time::timeout;
use wiber_protocol::{
    ids::{ClusterId, RaftId},
    membership::Member,
    rpc::{Body, Frame, Request},
};

use super::Broker;
use crate::{cluster::peer::server::serve_connection, platform::transport::Connection, timings::Timings};

/// The first bytes of a side connection: a connection between nodes that is not used for Raft. No Raft frame begins
/// like this.
const MAGIC: &[u8] = b"NATS";

/// The result of serving another node's connection.
pub enum PeerOutcome {
    /// The connection has ended. The string is the reason.
    Ended(String),
    /// The member with this id has opened a side connection, which carries NATS traffic instead of Raft messages.
    Side(RaftId, Connection),
}

impl Broker {
    /// Serves another node's connection until it ends. If it is a side connection, returns it to the caller instead.
    ///
    /// As in [`Self::live`], the future is boxed so that the simulator's crate does not compile it a second time.
    pub fn serve_peer(&self, connection: Connection) -> BoxFuture<'static, PeerOutcome> {
        let (server, mut connection) = (self.server.clone(), self.with_faults(connection));
        Box::pin(async move {
            let Some(first) = connection.frames_in.next().await else {
                return PeerOutcome::Ended("the peer closed the connection".to_owned());
            };
            if let Ok(first) = &first
                && let Some(sender) = side_connection_sender(first)
            {
                return match server.local.identity.ids() {
                    (Some(cluster), own) if first.starts_with(&side_connection_prefix(cluster, own)) => {
                        PeerOutcome::Side(sender, connection)
                    }
                    _ => PeerOutcome::Ended("the connection is for another cluster or node".to_owned()),
                };
            }
            connection.frames_in = Box::pin(futures_util::stream::iter([first]).chain(connection.frames_in));
            PeerOutcome::Ended(serve_connection(connection, server).await)
        })
    }

    fn with_faults(&self, connection: Connection) -> Connection {
        let Some(faults) = &self.machine.faults else {
            return connection;
        };
        let names = self.names.clone();
        faults.wrap_accepted(connection, move |bytes| {
            if let Some(sender) = side_connection_sender(bytes) {
                return Some(names.name_of(sender));
            }
            // Ignore an invalid frame here, because the server reports it.
            let frame = Frame::decode(bytes.clone()).ok()?;
            Some(match frame.body {
                Body::Request(Request::Hello(hello)) => hello.member.name,
                _ => names.name_of(frame.header.from),
            })
        })
    }

    /// Opens a side connection to a member. Returns `None` unless the member is reachable.
    pub(crate) async fn connect_side(&self, id: RaftId, member: &Member) -> io::Result<Option<Connection>> {
        let connected = self.links.get(member).and_then(|link| link.connected());
        let connected = connected.filter(|_| self.serving_replica().is_ok());
        let (Some(connected), (Some(cluster), own)) = (connected, self.local.identity.ids()) else {
            return Ok(None);
        };
        let connecting = self.machine.transport.connect(&connected.address);
        let mut connection = timeout(self.local.timings.connect, connecting).await??;
        let mut first = side_connection_prefix(cluster, id);
        first.put_u64_le(own.0);
        connection.frames_out.send(first.freeze()).await?;
        Ok(Some(connection))
    }

    pub(crate) fn timings(&self) -> &'static Timings {
        self.local.timings
    }
}

/// If `frame` is the opening frame of a side connection, returns the sender's id. Pass only a connection's first frame.
fn side_connection_sender(frame: &[u8]) -> Option<RaftId> {
    let id = frame.strip_prefix(MAGIC)?.last_chunk()?;
    Some(RaftId(u64::from_le_bytes(*id)))
}

/// Builds the start of a side connection's first frame. The sender appends its own id.
fn side_connection_prefix(cluster: ClusterId, target: RaftId) -> BytesMut {
    let mut frame = BytesMut::from(MAGIC);
    frame.put_u128_le(cluster.0);
    frame.put_u64_le(target.0);
    frame
}
