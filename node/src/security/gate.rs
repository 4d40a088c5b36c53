//! Authenticates the connections of one port.
//!
//! A port takes TLS and plain text, and tells them apart by the first byte. So programs on the node's own machine work
//! without TLS, and other plain clients get an error that they can read.

use std::{
    io::{self, Cursor},
    net::IpAddr,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::rights::Rights;
use wiber_net::{
    accept::LogInterval,
    pending::{LOGIN_TIMEOUT, Pending},
    tls::{Credentials, Stream},
};

use super::{Access, Login, transport::ACCEPTED};
use crate::socket::{Input, Output};

/// The first bytes of a TLS connection (RFC 8446, section 5.1).
pub(crate) const TLS_START: [u8; 2] = [22, 3];
/// The fatal TLS alert `handshake_failure` (RFC 8446, section 6).
pub(crate) const NO_TLS_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];

/// Maximum number of unauthenticated connections of a port; see [`Pending`]. They also get at most half of the port's
/// connections.
const MAX_PENDING: usize = 1_024;
const AUTH: &[u8] = b"AUTH ";
/// Maximum length of an `AUTH` line, in bytes. A longer line fails the login.
const MAX_AUTH_BYTES: usize = 512;
/// A refused connection is closed after its client has sent so many more bytes.
const MAX_DISCARDED_BYTES: u64 = 4 << 20;

const NEEDS_TLS: &str =
    "unauthorized: this node requires TLS; connect with the cluster's ca.pem (wiber: --tls-ca)";
const NEEDS_LOGIN: &str =
    "unauthorized: this node requires a user and a password (wiber: --user, --password-file)";
const WRONG_LOGIN: &str = "unauthorized: wrong user or password; see `users` in this node's cluster.yaml";

/// The checks and the limit of one port.
pub struct Gate {
    access: Access,
    limit: usize,
    pending: Pending,
    refusal_logged: Mutex<LogInterval>,
}

/// The other end of an accepted connection.
#[derive(Clone)]
pub(crate) struct Caller {
    gate: Arc<Gate>,
    address: IpAddr,
    /// Why the caller is refused without a password. `None` if the caller needs no password.
    refusal: Option<&'static str>,
    is_password_accepted: bool,
    /// Cancelled when the caller has got rights for the first time.
    authenticated: CancellationToken,
}

/// What a port offers to a client and requires of it, for a protocol that announces this first.
#[derive(Default)]
pub(crate) struct Demands {
    pub offers_tls: bool,
    pub needs_tls: bool,
    pub needs_login: bool,
}

impl Caller {
    /// Returns the caller's rights, or the text of the refusal.
    pub(crate) async fn rights(&self, login: Login) -> Result<Rights, &'static str> {
        let rights = match &self.gate.access.users {
            Some(users) if self.is_password_accepted && !matches!(login, Login::None) => {
                users.log_in(&login).await.ok_or(WRONG_LOGIN)
            }
            _ if self.refusal == Some(NEEDS_LOGIN) => self.gate.access.guest.clone().ok_or(NEEDS_LOGIN),
            _ => self.refusal.map_or(Ok(Rights::All), Err),
        };
        match rights {
            Ok(_) => self.authenticated.cancel(),
            Err(reason) => self.gate.log_refusal(self.address, reason),
        }
        rights
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.refusal.is_none() || self.authenticated.is_cancelled()
    }
}

impl Gate {
    /// Creates the gate of a port that has up to `limit` connections at once.
    pub(crate) fn new(access: Access, limit: usize) -> Arc<Self> {
        let pending = Pending::new((limit / 2).clamp(1, MAX_PENDING));
        Arc::new(Self {
            access,
            limit,
            pending,
            refusal_logged: Mutex::default(),
        })
    }

    /// Returns when the node's certificate expires, in Unix seconds.
    pub(crate) fn certificate_expires_s(&self) -> Option<u64> {
        Some(self.access.security.as_ref()?.tls.expires_s())
    }

    /// Returns whether everybody has all rights.
    pub(crate) fn is_open(&self) -> bool {
        self.access.is_open()
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn demands(&self, address: IpAddr) -> Demands {
        let (offers_tls, is_stranger) = (self.access.security.is_some(), !self.access.trusts(address));
        Demands {
            offers_tls,
            needs_tls: is_stranger && offers_tls,
            needs_login: is_stranger && self.access.users.is_some(),
        }
    }

    /// Returns a caller that needs no password.
    pub(crate) fn trusted(self: &Arc<Self>, address: IpAddr) -> Caller {
        Caller {
            gate: self.clone(),
            address,
            refusal: None,
            is_password_accepted: true,
            authenticated: CancellationToken::new(),
        }
    }

    /// Answers the TLS handshake if the client begins one, and runs `serve`. Returns `None` if the handshake fails, or if
    /// the caller does not get [rights](Caller::rights) in time.
    pub(crate) async fn admit<F: Future>(
        self: &Arc<Self>,
        socket: TcpStream,
        serve: impl FnOnce(Stream, Caller) -> F,
    ) -> Option<F::Output> {
        let address = socket.peer_addr().ok()?.ip();
        let mut caller = self.trusted(address);
        let demands = self.demands(address);
        if self.access.trusts(address) {
            let stream = timeout(LOGIN_TIMEOUT, self.handshake(socket, address))
                .await
                .ok()??;
            return Some(serve(stream, caller).await);
        }
        let slot = self.pending.add(address);
        let stream = slot.run(self.handshake(socket, address)).await??;
        if demands.needs_tls && !stream.is_tls() {
            (caller.refusal, caller.is_password_accepted) = (Some(NEEDS_TLS), false);
        } else if demands.needs_login && !stream.is_with_node() {
            caller.refusal = Some(NEEDS_LOGIN);
        } else {
            caller.authenticated.cancel();
        }
        let authenticated = caller.authenticated.clone();
        tokio::select! {
            biased;
            output = serve(stream, caller) => Some(output),
            () = slot.await_expiry(authenticated) => None,
        }
    }

    /// Admits a client that sends lines. Its first line may be `AUTH`.
    pub(crate) async fn admit_lines(self: &Arc<Self>, socket: TcpStream) -> Option<(Input, Output, Rights)> {
        if self.access.is_open() {
            let (input, output) = Stream::Plain(socket).into_split();
            return Some((input, output, Rights::All));
        }
        // A client that needs no login may be idle before its first command.
        if self.access.trusts(socket.peer_addr().ok()?.ip()) {
            socket.peek(&mut [0]).await.ok()?;
        }
        // The box is freed after the login, so that an open connection does not keep this memory.
        Box::pin(self.admit(socket, log_in)).await?
    }

    /// Admits another node. With `tls:` it needs a certificate, even on this machine.
    pub(crate) async fn admit_node(&self, socket: TcpStream) -> Option<Stream> {
        let Some(security) = &self.access.security else {
            return Some(Stream::Plain(socket));
        };
        let address = socket.peer_addr().ok()?.ip();
        let admit = async {
            let mut stream = self.handshake(socket, address).await?;
            if stream.is_with_node() {
                send(&mut stream, &[ACCEPTED]).await.ok()?;
            } else if !security.is_optional {
                self.log_refusal(
                    address,
                    "the node-to-node port requires a node's certificate; all nodes need `tls:`",
                );
                // If the connection were closed at once, a node without TLS would take this node for one of the first
                // release, and report it as connected.
                discard(stream).await;
                return None;
            }
            Some(stream)
        };
        self.pending.add(address).run(admit).await?
    }

    async fn handshake(&self, socket: TcpStream, address: IpAddr) -> Option<Stream> {
        let Some(security) = &self.access.security else {
            return Some(Stream::Plain(socket));
        };
        let mut first = [0];
        // A health check of a load balancer closes the connection without a byte.
        socket.peek(&mut first).await.ok().filter(|count| *count > 0)?;
        if first[0] != TLS_START[0] {
            return Some(Stream::Plain(socket));
        }
        security
            .tls
            .accept(socket)
            .await
            .inspect_err(|error| self.log_refusal(address, &error.to_string()))
            .ok()
    }

    fn log_refusal(&self, address: IpAddr, reason: &str) {
        if self.refusal_logged.lock().has_passed(Instant::now()) {
            tracing::warn!(target: "net", "refused a connection from {address}: {reason}");
        } else {
            tracing::debug!(target: "net", "refused a connection from {address}: {reason}");
        }
    }
}

/// Answers the `AUTH` line if the connection begins with one. Returns `None` if the client is refused or gone.
async fn log_in(mut stream: Stream, caller: Caller) -> Option<(Input, Output, Rights)> {
    let mut start = Vec::new();
    let may_be_auth = |start: &[u8]| AUTH.starts_with(start) || start.starts_with(AUTH);
    while may_be_auth(&start) && !start.ends_with(b"\n") && start.len() < MAX_AUTH_BYTES {
        start.push(stream.read_u8().await.ok()?);
    }
    let line = start.starts_with(AUTH).then(|| std::mem::take(&mut start));
    let parse = |line: &[u8]| Credentials::from_line(line.strip_suffix(b"\n")?);
    match caller
        .rights(line.as_deref().map(parse).map_or(Login::None, Login::Password))
        .await
    {
        Ok(rights) => {
            if line.is_some() {
                send(&mut stream, b"OK authenticated\n").await.ok()?;
            }
            let (input, output) = stream.into_split();
            Some((Box::new(Cursor::new(start).chain(input)), output, rights))
        }
        Err(reason) => {
            send(&mut stream, format!("ERR {reason}\n").as_bytes())
                .await
                .ok()?;
            stream.shutdown().await.ok()?;
            // Closing a socket with unread data resets the connection, and the client could lose the answer.
            discard(stream).await;
            None
        }
    }
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Reads until the client closes the connection. An error means the same.
async fn discard(stream: Stream) {
    drop(tokio::io::copy(&mut stream.take(MAX_DISCARDED_BYTES), &mut tokio::io::sink()).await);
}
