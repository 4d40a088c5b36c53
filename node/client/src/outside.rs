//! The client's interface to its environment: connections and random numbers.
//!
//! A simulation runs the same client code, but supplies its own connections and random numbers. The client takes its
//! time from Tokio, whose clock a simulation can control as well.

use std::{fmt, io, pin::Pin, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use wiber_protocol::{config::NodeSpec, denial};

use crate::connection_error::ConnectionError;

/// The receiving half of a connection to a node.
pub type Incoming = Box<dyn AsyncRead + Send + Unpin>;
/// The sending half of a connection to a node. Dropping both halves closes the connection.
pub type Outgoing = Box<dyn AsyncWrite + Send + Unpin>;
/// The future that opens a connection.
pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<(Incoming, Outgoing)>> + Send + 'a>>;

/// The future of [`Outside::connect_reader`]. It also returns whether the connection is shared.
pub type ConnectingReader<'a> =
    Pin<Box<dyn Future<Output = io::Result<(Incoming, Outgoing, bool)>> + Send + 'a>>;

/// Supplies a client with connections and random numbers; see [`crate::Client::within`].
pub trait Outside: fmt::Debug + Send + Sync + 'static {
    /// Connects to the client port of `node`. The client drops the future when
    /// [`crate::ClientOptions::connect_timeout`] passes.
    fn connect<'a>(&'a self, node: &'a NodeSpec) -> Connecting<'a>;

    /// Like [`Self::connect`], but for a reader: a subscription, a group member or a pull.
    ///
    /// An implementation can give each reader a channel on one shared TCP connection. It must then detect a silent node
    /// itself and fail the channels, because the client seldom sends a `PING` on a shared connection.
    fn connect_reader<'a>(&'a self, node: &'a NodeSpec) -> ConnectingReader<'a> {
        Box::pin(async move {
            let (incoming, outgoing) = self.connect(node).await?;
            Ok((incoming, outgoing, false))
        })
    }

    /// Returns a uniformly distributed random number. The client uses it for the jitter of waits and for unique ids.
    fn random_u64(&self) -> u64;

    /// Returns the user name that the connections log in with. The client needs it because each user has separate
    /// topics for the replies to requests.
    fn user_name(&self) -> Option<&str> {
        None
    }

    /// Returns the default name of a worker: `<host>:<pid>`.
    fn worker_name(&self) -> String {
        format!(
            "{}:{}",
            self.host_name().as_deref().unwrap_or("localhost"),
            std::process::id()
        )
    }

    /// Returns the name of this machine, for the list of workers.
    fn host_name(&self) -> Option<String> {
        let of_kernel = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        let variables = ["HOSTNAME", "COMPUTERNAME"]
            .map(std::env::var)
            .into_iter()
            .flatten();
        let mut names = of_kernel
            .into_iter()
            .chain(variables)
            .map(|host| host[..host.floor_char_boundary(64)].trim().to_owned());
        names.find(|name| wiber_protocol::line::check_name(name).is_ok())
    }
}

/// The real network and the operating system's random numbers.
#[derive(Debug)]
pub(crate) struct SystemEnvironment;

impl Outside for SystemEnvironment {
    fn connect<'a>(&'a self, node: &'a NodeSpec) -> Connecting<'a> {
        Box::pin(async move {
            let stream = wiber_names::connect(&node.host, node.port).await?;
            // Send small commands at once, because a caller waits for each answer.
            stream.set_nodelay(true)?;
            let (incoming, outgoing) = stream.into_split();
            Ok((Box::new(incoming) as Incoming, Box::new(outgoing) as Outgoing))
        })
    }

    fn random_u64(&self) -> u64 {
        rand::random()
    }
}

/// Connects to `node`, with `limit` as the timeout.
pub(crate) async fn connect(
    connecting: Connecting<'_>,
    node: &NodeSpec,
    limit: Duration,
) -> Result<(Incoming, Outgoing), ConnectionError> {
    timeout(limit, connecting)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|error| match error.to_string() {
            text if denial::is_of_connection(&text) => ConnectionError::Denied(text),
            _ => ConnectionError::Connect(format!("{}:{}", node.host, node.port), error),
        })
}
