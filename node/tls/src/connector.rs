//! Opens connections to nodes: TCP, then TLS, then the login.

use std::{io, path::Path, sync::Arc};

use parking_lot::RwLock;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, client::WantsClientCert, pki_types::ServerName};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

use crate::{
    Credentials, Expiry, Stream, TlsError,
    failure::{denied_error, explain, is_denied, is_plain_port, needs_tls_error},
    files, plain,
};

/// Maximum length of the answer to `AUTH`, in bytes. A longer answer fails the login.
const MAX_ANSWER_BYTES: usize = 1_024;

/// The TLS settings and the credentials for connecting to nodes. The default connector uses no TLS and does not log in.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    tls: Option<Arc<ClientConfig>>,
    /// The earliest expiry among the trusted certificate authorities.
    ca_expiry: Option<Arc<Expiry>>,
    is_tls_optional: bool,
    /// See [`Self::never_in_clear`].
    is_never_in_clear: bool,
    credentials: Option<Credentials>,
    /// See [`Self::replace`].
    successor: Arc<RwLock<Option<Connector>>>,
    is_changing: Option<fn() -> bool>,
}

impl Connector {
    /// Connects with TLS, and trusts only the certificate authorities in the PEM file `ca`. Reads the file at once.
    pub fn tls(ca: impl AsRef<Path>) -> Result<Self, TlsError> {
        let (roots, expiry) = files::read_root_store(ca.as_ref())?;
        Ok(Self {
            ca_expiry: expiry.map(Arc::new),
            ..Self::with_config(client_config_builder(roots).with_no_client_auth())
        })
    }

    /// Returns the earliest expiry among the trusted certificate authorities.
    pub fn ca_expiry(&self) -> Option<Expiry> {
        self.current().ca_expiry.as_deref().cloned()
    }

    pub(crate) fn with_config(config: ClientConfig) -> Self {
        Self {
            tls: Some(Arc::new(config)),
            ..Self::default()
        }
    }

    /// Logs in on every connection. Without TLS, the password is sent in only two cases: the address is a loopback address,
    /// or the node has answered that it has users and no TLS. The second case logs a warning.
    #[must_use]
    pub fn login(self, credentials: Credentials) -> Self {
        Self {
            credentials: Some(credentials),
            ..self.current()
        }
    }

    /// Never sends the password unencrypted, except to a loopback address. This holds even if the node answers that it
    /// has no TLS.
    #[must_use]
    pub fn never_in_clear(self) -> Self {
        Self {
            is_never_in_clear: true,
            ..self.current()
        }
    }

    /// If `is_optional` is true, the connector also accepts a node that offers no TLS, and then does not log in. Use
    /// this only while a cluster is switching to TLS.
    #[must_use]
    pub fn tls_optional(self, is_optional: bool) -> Self {
        Self {
            is_tls_optional: is_optional,
            ..self.current()
        }
    }

    /// Makes this connector and its clones use the settings of `newer` for future connections, for example a new CA or a new
    /// password. The user must stay the same.
    pub fn replace(&self, newer: &Self) {
        let newer = newer.current();
        *self.successor.write() = Some(newer);
    }

    /// While `is_changing` returns true, reports a refused login or certificate as a temporary error, so that the
    /// caller retries. `is_changing` should return true when new settings are about to be loaded.
    #[must_use]
    pub fn expecting_changes(self, is_changing: fn() -> bool) -> Self {
        Self {
            is_changing: Some(is_changing),
            ..self
        }
    }

    /// Returns a copy with the newest settings. Later calls of [`Self::replace`] on this connector do not affect the copy.
    #[must_use]
    pub fn current(&self) -> Self {
        Self {
            successor: Arc::default(),
            ..self.successor.read().as_ref().unwrap_or(self).clone()
        }
    }

    /// Returns whether connections begin with a TLS handshake.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the name of the user who logs in.
    pub fn user(&self) -> Option<&str> {
        self.credentials.as_ref().map(Credentials::user)
    }

    /// Returns how many round trips [`Self::open_and_log_in`] takes.
    pub fn round_trips(&self) -> u32 {
        // If sending the password without TLS is allowed, count two more round trips. The first asks the node whether
        // it accepts an unencrypted password. The second opens a new connection.
        let asking = 2 * u32::from(self.may_send_in_clear());
        1 + u32::from(self.tls.is_some()) + u32::from(self.credentials.is_some()) + asking
    }

    fn may_send_in_clear(&self) -> bool {
        self.credentials.is_some() && !(self.is_tls() || self.is_tls_optional || self.is_never_in_clear)
    }

    /// Connects to any port of a node, without a login and without a timeout.
    pub async fn open(&self, host: &str, port: u16) -> io::Result<Stream> {
        let socket = connect_tcp(host, port).await?;
        let current = self.current();
        let Some(config) = &current.tls else {
            return Ok(Stream::Plain(socket));
        };
        let name = ServerName::try_from(wiber_names::bare(host).to_owned()).map_err(io::Error::other)?;
        match Box::pin(TlsConnector::from(config.clone()).connect(name, socket)).await {
            Ok(tls) => Ok(Stream::Tls(Box::new(tls.into()))),
            Err(error) if current.is_tls_optional && is_plain_port(&error) => {
                connect_tcp(host, port).await.map(Stream::Plain)
            }
            Err(error) => Err(explain(error)),
        }
    }

    /// Returns the credentials to send on `stream`. Fails if they would travel unencrypted to an address other than
    /// loopback.
    pub fn credentials_for(&self, stream: &Stream) -> io::Result<Option<&Credentials>> {
        match (stream, &self.credentials) {
            (Stream::Plain(_), _) if self.is_tls_optional => Ok(None),
            (Stream::Plain(tcp), Some(_)) if !is_loopback(tcp)? => Err(needs_tls_error()),
            (_, credentials) => Ok(credentials.as_ref()),
        }
    }

    /// Connects to the client port of a node and logs in, without a timeout.
    pub async fn open_and_log_in(&self, host: &str, port: u16) -> io::Result<Stream> {
        match self.current().log_in(host, port).await {
            Err(error) if is_denied(&error) && self.is_changing.is_some_and(|is_changing| is_changing()) => {
                Err(io::Error::other("the password or the CA has just changed"))
            }
            result => result,
        }
    }

    async fn log_in(&self, host: &str, port: u16) -> io::Result<Stream> {
        let (mut stream, credentials) = match (self.open(host, port).await?, &self.credentials) {
            (Stream::Plain(tcp), Some(credentials)) if self.may_send_in_clear() && !is_loopback(&tcp)? => {
                let (tcp, takes_password) = Box::pin(plain::ask_node(tcp, credentials.user())).await?;
                (Stream::Plain(tcp), takes_password.then_some(credentials))
            }
            (stream, _) => {
                let credentials = self.credentials_for(&stream)?;
                (stream, credentials)
            }
        };
        let Some(credentials) = credentials else {
            return Ok(stream);
        };
        stream.write_all(credentials.to_line().as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        while answer.last() != Some(&b'\n') && answer.len() < MAX_ANSWER_BYTES {
            answer.push(stream.read_u8().await?);
        }
        match String::from_utf8_lossy(&answer).trim_end() {
            // Accept `ERR unknown` too: a node without `tls:` has no users, and does not know the verb `AUTH`.
            "OK authenticated" | "ERR unknown" => Ok(stream),
            // Keep an answer that contains `AUTH` out of the error message. A server that is not a Wiber node could
            // have echoed the login, including the password.
            line if line
                .split(|c: char| !c.is_ascii_alphabetic())
                .any(|word| word.eq_ignore_ascii_case("AUTH")) =>
            {
                Err(plain::not_a_node_error())
            }
            line => Err(match line.strip_prefix("ERR ") {
                Some(text) if text.starts_with("unauthorized:") => denied_error(text.to_owned()),
                _ => io::Error::other(format!("the node answered the login with `{line}`")),
            }),
        }
    }
}

pub(crate) fn client_config_builder(
    roots: Arc<RootCertStore>,
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(files::provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
}

fn is_loopback(socket: &TcpStream) -> io::Result<bool> {
    Ok(socket.peer_addr()?.ip().to_canonical().is_loopback())
}

async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let socket = wiber_names::connect(host, port).await?;
    // Send small requests at once, because a caller waits for each answer.
    socket.set_nodelay(true)?;
    Ok(socket)
}
