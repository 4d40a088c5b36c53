//! Opens the client library's connections to the nodes.
//!
//! Each subscription, member and waiting pull needs a connection. The first connections are separate TCP connections,
//! which are fastest. Each further connection is a [channel](wiber_net::channels) within one shared connection to the
//! node, and so needs no file descriptor. If a node is too old for channels, more TCP connections are opened instead,
//! and each counts as one waiting client.

use std::{
    collections::BTreeMap,
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf},
    sync::Semaphore,
    time::{Instant, timeout},
};
use wiber_client::{
    Client, ClientOptions, Connecting, ConnectingReader, Incoming, NodeSpec, Outgoing, Outside,
};
use wiber_net::{
    channels::{self, Channel, ChannelOpener},
    tls::Connector,
};
use wiber_protocol::config::ClusterConfig;

use crate::connections::Connections;

/// A failure to connect is cached for this long. Meanwhile, other readers get the same error without a new attempt.
const FAILURE_LIFETIME: Duration = Duration::from_millis(100);
/// If a node does not support channels, the gateway asks it again after this time, in case it has been upgraded.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_ANSWER_BYTES: usize = 1 << 10;

/// The shared connection to one node.
#[derive(Default)]
enum SharedConnection {
    #[default]
    Untried,
    Open(ChannelOpener),
    Failed(io::ErrorKind, String, Instant),
    Unsupported(Instant),
}

impl SharedConnection {
    /// Tries to open a channel on this shared connection. Returns `None` if the caller must connect first, or else the
    /// result for [`NodeConnections::channel`].
    fn channel(&self) -> Option<io::Result<Option<Channel>>> {
        match self {
            Self::Untried => None,
            Self::Open(opener) => opener.open().map(|channel| Ok(Some(channel))),
            Self::Failed(kind, text, at) => {
                (at.elapsed() < FAILURE_LIFETIME).then(|| Err(io::Error::new(*kind, text.clone())))
            }
            Self::Unsupported(at) => (at.elapsed() < REFUSAL_LIFETIME).then_some(Ok(None)),
        }
    }
}

/// The slot for a node's shared connection. The write lock is held while the connection is being opened. When the lock
/// is released, all waiting callers continue together.
type SharedSlot = Arc<tokio::sync::RwLock<SharedConnection>>;

struct NodeConnections {
    connector: Connector,
    clients: Arc<Connections>,
    direct: Arc<Semaphore>,
    shared: Mutex<BTreeMap<(String, u16), SharedSlot>>,
}

/// Returns the gateway's client of the cluster.
pub(crate) fn client(config: &ClusterConfig, clients: &Arc<Connections>) -> Client {
    let (connector, mut options) = (wiber_net::login::connector(), ClientOptions::default());
    options.connect_timeout *= connector.round_trips();
    let outside = NodeConnections {
        connector,
        clients: clients.clone(),
        direct: Arc::new(Semaphore::new(clients.limits.direct)),
        shared: Mutex::default(),
    };
    Client::within(Arc::new(outside), config, options)
}

async fn open_shared(connector: &Connector, node: &NodeSpec) -> io::Result<SharedConnection> {
    let (mut incoming, mut outgoing) = Outside::connect(connector, node).await?;
    outgoing.write_all(channels::REQUEST).await?;
    outgoing.flush().await?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\n") && answer.len() < MAX_ANSWER_BYTES {
        answer.push(incoming.read_u8().await?);
    }
    if answer == channels::ACCEPTED {
        return Ok(SharedConnection::Open(ChannelOpener::start(incoming, outgoing)));
    }
    match String::from_utf8_lossy(&answer).trim_end() {
        "ERR unknown" => Ok(SharedConnection::Unsupported(Instant::now())),
        other => Err(io::Error::other(other.trim_start_matches("ERR ").to_owned())),
    }
}

impl NodeConnections {
    /// Opens a channel on the shared connection to `node`. Returns `None` if the node is too old for channels.
    async fn channel(&self, node: &NodeSpec) -> io::Result<Option<Channel>> {
        let slot = self
            .shared
            .lock()
            .entry((node.host.clone(), node.port))
            .or_default()
            .clone();
        if let Some(known) = slot.read().await.channel() {
            return known;
        }
        let mut shared = slot.write_owned().await;
        loop {
            if let Some(known) = shared.channel() {
                return known;
            }
            // Connect in a separate task, which continues even if this reader times out. Many readers can be waiting
            // for the connection, each close to its timeout. If every timeout aborted the attempt, the connection might
            // never be established.
            let (connector, node) = (self.connector.clone(), node.clone());
            let opening = tokio::spawn(async move {
                let opened = timeout(OPEN_TIMEOUT, open_shared(&connector, &node)).await;
                *shared = (opened.unwrap_or_else(|elapsed| Err(elapsed.into()))).unwrap_or_else(|error| {
                    SharedConnection::Failed(error.kind(), error.to_string(), Instant::now())
                });
                shared
            });
            shared = opening.await?;
        }
    }

    async fn connect_direct(
        &self,
        node: &NodeSpec,
        permit: impl Send + Unpin + 'static,
    ) -> io::Result<(Incoming, Outgoing, bool)> {
        let (incoming, outgoing) = self.connect(node).await?;
        Ok((Box::new(CountedReader(incoming, permit)), outgoing, false))
    }
}

impl Outside for NodeConnections {
    fn connect<'a>(&'a self, node: &'a NodeSpec) -> Connecting<'a> {
        Outside::connect(&self.connector, node)
    }

    fn connect_reader<'a>(&'a self, node: &'a NodeSpec) -> ConnectingReader<'a> {
        Box::pin(async move {
            if let Ok(permit) = self.direct.clone().try_acquire_owned() {
                return self.connect_direct(node, permit).await;
            }
            if let Some(channel) = self.channel(node).await? {
                return Ok((
                    Box::new(channel.clone()) as Incoming,
                    Box::new(channel) as Outgoing,
                    true,
                ));
            }
            let descriptor = self.clients.acquire_descriptor().await.ok_or_else(|| {
                io::Error::other(
                    "the gateway has too many connections, and this node is too old to share one: upgrade it",
                )
            })?;
            self.connect_direct(node, descriptor).await
        })
    }

    fn random_u64(&self) -> u64 {
        rand::random()
    }

    fn user_name(&self) -> Option<&str> {
        self.connector.user()
    }
}

impl fmt::Debug for NodeConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connector.fmt(f)
    }
}

/// The receiving half of a connection. It holds the permit that accounts for the connection's file descriptor.
struct CountedReader<P>(Incoming, P);

impl<P: Unpin> AsyncRead for CountedReader<P> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}
