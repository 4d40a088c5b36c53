//! The handshake between two nodes: each sends its identity and the frame versions that it can read.

use std::io;

use futures_util::{SinkExt, StreamExt};
use tokio::time::timeout;
use wiber_protocol::{
    membership::Member,
    rpc::{Body, Frame, Hello, Request, Response},
};

use crate::{
    platform::transport::{Connection, Transport},
    rpc::local_node::LocalNode,
};

/// Connects to the node at `address`, and returns the connection and the peer's `Hello`. Fails if the peer's name is not
/// `address.name`, or if its version is too old.
pub(super) async fn connect(
    transport: &dyn Transport,
    address: &Member,
    local: &LocalNode,
) -> io::Result<(Connection, Hello)> {
    let mut connection = open(transport, address, local).await?;
    let hello = say_hello(&mut connection, address, local).await?.ok_or_else(|| {
        io::Error::other(format!(
            "{} has closed the connection: it is stopping, or reads only log format 1 and must be upgraded",
            address.name
        ))
    })?;
    local
        .peer_formats
        .record_max_format(hello.raft_id, hello.max_format);
    match hello.max_format.refusal(&address.name) {
        Some(reason) => Err(io::Error::other(reason)),
        None => Ok((connection, hello)),
    }
}

async fn open(transport: &dyn Transport, address: &Member, local: &LocalNode) -> io::Result<Connection> {
    timeout(local.timings.connect, transport.connect(address))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

/// Returns the peer's answer, or `None` if the peer closed the connection instead.
async fn say_hello(
    connection: &mut Connection,
    address: &Member,
    local: &LocalNode,
) -> io::Result<Option<Hello>> {
    let request = Frame {
        header: local.header(None, local.trace.next_rpc_id(), false),
        body: Body::Request(Request::Hello(local.hello())),
    };
    if connection.frames_out.send(request.encode()).await.is_err() {
        return Ok(None);
    }
    let answer = timeout(local.timings.connect, connection.frames_in.next()).await;
    let Some(Ok(bytes)) = answer.map_err(|_| io::ErrorKind::TimedOut)? else {
        return Ok(None);
    };
    let frame = Frame::decode(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    local.lamport.observe(frame.header.lamport);
    match frame.body {
        Body::Response(Response::Hello(hello)) if hello.member.name == address.name => Ok(Some(hello)),
        Body::Response(Response::Hello(hello)) => Err(io::Error::other(format!(
            "the node at {}:{} is {}, not {}",
            address.host, address.port, hello.member.name, address.name
        ))),
        Body::Response(Response::Refused(reason)) => {
            local.rejected.send_replace(Some(reason.clone()));
            Err(io::Error::other(reason))
        }
        _ => Err(io::Error::other("the peer answered another request")),
    }
}
