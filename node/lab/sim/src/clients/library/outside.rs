//! Simulated connections and random numbers for the client library.

use std::{
    collections::BTreeMap,
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, ReadBuf},
    time::{Instant, Sleep, sleep, sleep_until},
};
use wiber_client::{Connecting, Incoming, Outgoing, Outside};
use wiber_protocol::config::NodeSpec;

use crate::{clients::Clients, count::Count, dice::Dice};

pub(super) struct SimulatedOutside {
    clients: Clients,
    dice: Dice,
    /// If set, all other hosts refuse the connection.
    pub only_host: Option<usize>,
    pub links: Option<Links>,
}

/// What is wrong with the way from a node to a client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// Nothing arrives, and no connection opens.
    Cut,
    /// Each connection carries [`SLOW_BYTES`] in each [`LINK_TICK`].
    Slow,
}

const LINK_TICK: Duration = Duration::from_millis(100);
const SLOW_BYTES: usize = 100;

/// The faults of one client's links, by host.
#[derive(Clone, Default)]
pub struct Links(Arc<Mutex<BTreeMap<usize, LinkFault>>>);

impl Links {
    pub fn set(&self, host: usize, fault: LinkFault) {
        self.0.lock().insert(host, fault);
    }

    pub fn heal(&self) {
        self.0.lock().clear();
    }

    fn fault(&self, host: usize) -> Option<LinkFault> {
        self.0.lock().get(&host).copied()
    }
}

/// The receiving side of a connection over a link that can have a fault.
struct FaultyReader {
    stream: Incoming,
    links: Links,
    host: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for FaultyReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            match self.links.fault(self.host) {
                None => return Pin::new(&mut self.stream).poll_read(cx, buffer),
                Some(LinkFault::Cut) => self.pause = Some(Box::pin(sleep(LINK_TICK))),
                Some(LinkFault::Slow) => break,
            }
        }
        let mut bytes = [0; SLOW_BYTES];
        let mut part = ReadBuf::new(&mut bytes[..SLOW_BYTES.min(buffer.remaining())]);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        buffer.put_slice(part.filled());
        if part.filled().len() == SLOW_BYTES {
            self.pause = Some(Box::pin(sleep(LINK_TICK)));
        }
        Poll::Ready(Ok(()))
    }
}

impl SimulatedOutside {
    pub(super) fn new(clients: &Clients, dice: Dice) -> Self {
        Self {
            clients: clients.clone(),
            dice,
            only_host: None,
            links: None,
        }
    }

    async fn dial(&self, node: &NodeSpec) -> io::Result<(Incoming, Outgoing)> {
        let cluster = &self.clients.cluster;
        let host = cluster.hosts.iter().position(|host| host.name == node.id);
        let host = host.ok_or(io::ErrorKind::NotFound)?;
        sleep(self.dice.duration_between(0, 5)).await;
        if self.only_host.is_some_and(|only| only != host) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let is_cut_off = (self.links.as_ref()).is_some_and(|links| links.fault(host) == Some(LinkFault::Cut));
        if is_cut_off || cluster.network.is_silent(host) {
            // A host without power does not answer, so the connection attempt never ends.
            return std::future::pending().await;
        }
        let stream = cluster.network.connect_client(host);
        let (read, write) = tokio::io::split(stream.ok_or(io::ErrorKind::ConnectionRefused)?);
        let is_cut = !self.clients.is_winding_down() && self.dice.permille(200);
        let incoming: Incoming = if is_cut {
            let at = Instant::now() + self.dice.duration_between(1, 2_000);
            Box::new(BreakingReader {
                stream: read,
                at: Box::pin(sleep_until(at)),
                clients: self.clients.clone(),
            })
        } else {
            Box::new(read)
        };
        let incoming = match self.links.clone() {
            Some(links) => Box::new(FaultyReader {
                stream: incoming,
                links,
                host,
                pause: None,
            }),
            None => incoming,
        };
        Ok((incoming, Box::new(write)))
    }
}

impl fmt::Debug for SimulatedOutside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulation")
    }
}

impl Outside for SimulatedOutside {
    fn connect<'a>(&'a self, node: &'a NodeSpec) -> Connecting<'a> {
        Box::pin(self.dial(node))
    }

    fn random_u64(&self) -> u64 {
        self.dice.random_u64()
    }

    fn host_name(&self) -> Option<String> {
        None
    }

    fn worker_name(&self) -> String {
        "simulated".to_owned()
    }
}

/// The receiving side of a client's connection that breaks at the time `at`. Data that the client has not read by then
/// is lost.
struct BreakingReader<R> {
    stream: R,
    at: Pin<Box<Sleep>>,
    clients: Clients,
}

impl<R: AsyncRead + Unpin> AsyncRead for BreakingReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.at.as_mut().poll(cx).is_ready() {
            self.clients.cluster.world.count(Count::ClientCut);
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}
