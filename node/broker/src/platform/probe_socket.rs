//! The interface through which a node exchanges time probes with other nodes.

use std::{future::Future, net::SocketAddr, pin::Pin};

use bytes::Bytes;
use wiber_protocol::membership::Member;

/// A datagram that this node has received.
#[derive(Clone, Debug)]
pub struct ReceivedDatagram {
    pub bytes: Bytes,
    /// The address of the sender, to which the answer is sent.
    pub from: SocketAddr,
    /// A lower bound on the time since the datagram arrived at this machine, in nanoseconds. 0 if unknown.
    pub age_ns: i64,
}

/// Sends and receives datagrams. Any datagram may be lost.
pub trait ProbeSocket: Send + Sync {
    /// Sends a datagram to the time port of `member`, which is `port + 200`. Sends nothing if the host is empty.
    fn ask(&self, member: &Member, datagram: Bytes);
    /// Sends the answer to a datagram. `to` is the address of that datagram's sender.
    fn answer(&self, to: SocketAddr, datagram: Bytes);
    /// Waits for the next datagram. Waits forever if none can arrive any more.
    fn receive(&self) -> Pin<Box<dyn Future<Output = ReceivedDatagram> + Send + '_>>;
}
