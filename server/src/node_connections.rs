//! Opens the client library's connections to the nodes.
//!
//! Each subscription, member and waiting pull needs a connection. The first connections are separate TCP connections,
//! which are fastest. Each further connection is a [channel](wiber_net::channels) within one shared connection to the
//! node, and so needs no file descriptor.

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
    sync::{OwnedSemaphorePermit, Semaphore},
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
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_ANSWER_BYTES: usize = 1 << 10;

/// The shared connection to one node.
#[derive(Default)]
enum SharedConnection {
    #[default]
    Untried,
    Open(ChannelOpener),
    Failed(io::ErrorKind, String, Instant),
}

impl SharedConnection {
    /// Tries to open a channel on this shared connection. Returns `None` if the caller must connect first, or else the
    /// result for [`NodeConnections::channel`].
    fn channel(&self) -> Option<io::Result<Channel>> {
        match self {
            Self::Untried => None,
            Self::Open(opener) => opener.open().map(Ok),
            Self::Failed(kind, text, at) => {
                (at.elapsed() < FAILURE_LIFETIME).then(|| Err(io::Error::new(*kind, text.clone())))
            }
        }
    }
}

/// The slot for a node's shared connection. The write lock is held while the connection is being opened. When the lock
/// is released, all waiting callers continue together.
type SharedSlot = Arc<tokio::sync::RwLock<SharedConnection>>;

struct NodeConnections {
    connector: Connector,
    direct: Arc<Semaphore>,
    shared: Mutex<BTreeMap<(String, u16), SharedSlot>>,
}

/// Returns the gateway's client of the cluster.
pub(crate) fn client(config: &ClusterConfig, clients: &Connections) -> Client {
    let (connector, mut options) = (wiber_net::login::connector(), ClientOptions::default());
    options.connect_timeout *= connector.round_trips();
    let outside = NodeConnections {
        connector,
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
    let answer = String::from_utf8_lossy(&answer);
    Err(io::Error::other(answer.trim_end().trim_start_matches("ERR ")))
}

impl NodeConnections {
    /// Opens a channel on the shared connection to `node`.
    async fn channel(&self, node: &NodeSpec) -> io::Result<Channel> {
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
}

impl Outside for NodeConnections {
    fn connect<'a>(&'a self, node: &'a NodeSpec) -> Connecting<'a> {
        Outside::connect(&self.connector, node)
    }

    fn connect_reader<'a>(&'a self, node: &'a NodeSpec) -> ConnectingReader<'a> {
        Box::pin(async move {
            if let Ok(permit) = self.direct.clone().try_acquire_owned() {
                let (incoming, outgoing) = self.connect(node).await?;
                let counted = CountedReader {
                    incoming,
                    _permit: permit,
                };
                return Ok((Box::new(counted) as Incoming, outgoing, false));
            }
            let channel = self.channel(node).await?;
            Ok((
                Box::new(channel.clone()) as Incoming,
                Box::new(channel) as Outgoing,
                true,
            ))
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
struct CountedReader {
    incoming: Incoming,
    _permit: OwnedSemaphorePermit,
}

impl AsyncRead for CountedReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.incoming).poll_read(context, into)
    }
}
