//! Authenticates the connections of one port.
//!
//! A port accepts both TLS and plain text, and distinguishes them by the first byte. So trusted programs
//! can connect without TLS, and other plain-text clients receive a readable error.

use std::{
    io::{self, Cursor},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{Broker, Session, rights::Rights};
use wiber_net::{
    accept::LogInterval,
    pending::{LOGIN_TIMEOUT, PendingLogins},
    tls::{Chain, Credentials, Stream},
};

use super::{Access, Login, PortKind, Rules, transport::ACCEPTED, users::Account};
use crate::{
    rare::poll_only_when_woken,
    socket::{Input, Output},
};

/// The first bytes of a TLS connection (RFC 8446, section 5.1).
pub(crate) const TLS_START: [u8; 2] = [22, 3];

/// Maximum number of unauthenticated connections on a port; see [`PendingLogins`]. The actual limit is lower if this
/// would be more than half of the port's connection limit.
const MAX_PENDING: usize = 1_024;
const AUTH: &[u8] = b"AUTH ";
/// Maximum length of an `AUTH` line, in bytes. A longer line fails the login.
const MAX_AUTH_BYTES: usize = 512;
/// After a refusal, the node discards at most this many further bytes from the client, and then closes the connection.
const MAX_DISCARDED_BYTES: u64 = 4 << 20;

/// Why a caller is refused a session. Do not change how these error messages begin: the client libraries match the
/// prefix to decide whether to send a password without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unauthorized {
    #[error("unauthorized: this node requires TLS; connect with the cluster's ca.pem (wiber: --tls-ca)")]
    NeedsTls,
    #[error("unauthorized: this node requires a user and a password (wiber: --user, --password-file)")]
    NeedsLogin,
    #[error("unauthorized: wrong user or password; see `users` in this node's cluster.yaml")]
    WrongLogin,
}

/// The access checks and the connection limit of one port.
pub struct Gate {
    access: Access,
    broker: Arc<Broker>,
    limit: usize,
    index_files: IndexFiles,
    pending: PendingLogins,
    refusal_logged: Mutex<LogInterval>,
}

/// The other end of an accepted connection.
#[derive(Clone)]
pub(crate) struct Caller {
    gate: Arc<Gate>,
    address: IpAddr,
    port: u16,
    is_tls: bool,
    /// The certificate chain that the caller has shown, if the caller is a node.
    chain: Option<Arc<Chain>>,
    /// How the caller obtained its most recent rights.
    admitted_by: Arc<Mutex<Option<AdmittedBy>>>,
    /// Cancelled when the caller is first granted rights.
    authenticated: CancellationToken,
}

enum AdmittedBy {
    /// The caller needed no login.
    Trust,
    /// See [`Rules::may_be_node`].
    NodesAddress,
    Guest(Arc<Account>),
    Login(Arc<Account>),
}

/// What a port offers to a client and requires of it. Used for protocols that announce this in their greeting, such as
/// NATS.
#[derive(Default)]
pub(crate) struct PortRequirements {
    pub offers_tls: bool,
    pub needs_tls: bool,
    pub needs_login: bool,
}

impl Caller {
    /// Returns a caller that needs no login, for code that runs in the same process as the broker.
    pub(crate) fn trusted(broker: Arc<Broker>, address: IpAddr) -> Self {
        Gate::new(Access::default(), broker, usize::MAX).caller((address, 0).into())
    }

    /// Opens the caller's session.
    pub(crate) async fn session(&self, login: Login) -> Result<Session, Unauthorized> {
        let rules = self.gate.access.rules();
        let admitted_by = match (&rules.users, self.refusal(&rules)) {
            (_, Some(Unauthorized::NeedsTls)) => Err(Unauthorized::NeedsTls),
            (Some(users), _) if !matches!(login, Login::None) => users
                .log_in(&login)
                .await
                .map(AdmittedBy::Login)
                .ok_or(Unauthorized::WrongLogin),
            (_, Some(_)) if rules.may_be_node(self.address, self.gate.access.port) => {
                Ok(AdmittedBy::NodesAddress)
            }
            (_, Some(reason)) => rules
                .guest
                .clone()
                .filter(|_| self.gate.access.port == PortKind::Nats)
                .map(AdmittedBy::Guest)
                .ok_or(reason),
            (_, None) => Ok(AdmittedBy::Trust),
        };
        let admitted_by =
            admitted_by.inspect_err(|reason| self.gate.log_refusal(self.address, &reason.to_string()))?;
        let rights = match &admitted_by {
            AdmittedBy::Trust => Rights::All,
            AdmittedBy::NodesAddress => Rights::without_messages(),
            AdmittedBy::Guest(account) | AdmittedBy::Login(account) => account.rights(),
        };
        *self.admitted_by.lock() = Some(admitted_by);
        // Check the rights again, because the rules may have changed while a slow password hash was being computed.
        if self.is_revoked() {
            return Err(Unauthorized::WrongLogin);
        }
        self.authenticated.cancel();
        Ok(self
            .gate
            .broker
            .session_from(rights, (self.address, self.port).into()))
    }

    /// Returns why the caller would be refused without a password, or `None` if the caller needs no password.
    fn refusal(&self, rules: &Rules) -> Option<Unauthorized> {
        if rules.trusts(self.address, self.gate.access.port) {
            None
        } else if rules.security.is_some() && !self.is_tls {
            Some(Unauthorized::NeedsTls)
        } else {
            (rules.users.is_some() && !rules.is_node(self.chain.as_deref()))
                .then_some(Unauthorized::NeedsLogin)
        }
    }

    fn is_revoked(&self) -> bool {
        let rules = self.gate.access.rules();
        match (&*self.admitted_by.lock(), self.refusal(&rules)) {
            (None, _) => false,
            (_, Some(Unauthorized::NeedsTls)) => true,
            (Some(AdmittedBy::Trust), refusal) => refusal.is_some(),
            (Some(AdmittedBy::NodesAddress), _) => !rules.may_be_node(self.address, self.gate.access.port),
            (Some(AdmittedBy::Guest(account)), _) => rules
                .guest
                .as_ref()
                .is_none_or(|guest| !Arc::ptr_eq(guest, account)),
            (Some(AdmittedBy::Login(account)), _) => rules
                .users
                .as_ref()
                .is_none_or(|users| !users.has_account(account)),
        }
    }

    /// Waits until a change of the rules revokes the caller's current rights. The connection must then be closed.
    async fn await_revoked(&self) {
        self.gate.access.await_rules(|| self.is_revoked()).await;
        self.gate.log_refusal(
            self.address,
            "its user, password or rights have changed in cluster.yaml",
        );
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.authenticated.is_cancelled()
    }
}

/// How the open files of the index lower a port's limit of connections.
#[derive(Clone, Copy)]
pub(crate) struct IndexFiles {
    /// This many files lower no limit.
    pub spare: usize,
    /// This many ports share the others.
    pub ports: usize,
}

impl Gate {
    /// Creates the gate of a port that has up to `limit` connections at once.
    pub(crate) fn new(access: Access, broker: Arc<Broker>, limit: usize) -> Arc<Self> {
        let index_files = IndexFiles {
            spare: usize::MAX,
            ports: 1,
        };
        Self::for_clients(access, broker, limit, index_files)
    }

    /// Like [`Self::new`], for a port whose connections give way to the open files of the index.
    pub(crate) fn for_clients(
        access: Access,
        broker: Arc<Broker>,
        limit: usize,
        index_files: IndexFiles,
    ) -> Arc<Self> {
        let pending = PendingLogins::new((limit / 2).clamp(1, MAX_PENDING));
        Arc::new(Self {
            access,
            broker,
            limit,
            index_files,
            pending,
            refusal_logged: Mutex::default(),
        })
    }

    /// Returns whether everybody has all rights.
    pub(crate) fn is_open(&self) -> bool {
        self.access.rules().is_open()
    }

    fn trusts(&self, address: IpAddr) -> bool {
        self.access.rules().trusts(address, self.access.port)
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns a function that tells how many of the port's connections the index's files take away.
    pub(crate) fn descriptors_of_index(self: &Arc<Self>) -> impl Fn() -> usize + use<> {
        let gate = self.clone();
        move || {
            let IndexFiles { spare, ports } = gate.index_files;
            gate.broker
                .open_index_files()
                .saturating_sub(spare)
                .div_ceil(ports)
        }
    }

    pub(crate) fn requirements(&self, address: IpAddr) -> PortRequirements {
        let (offers_tls, is_stranger) = (self.access.security().is_some(), !self.trusts(address));
        PortRequirements {
            offers_tls,
            needs_tls: is_stranger && offers_tls,
            needs_login: is_stranger && self.access.rules().users.is_some(),
        }
    }

    /// Returns when the first of the node's certificates expires, in Unix seconds.
    pub(crate) fn certificate_expires_s(&self) -> Option<u64> {
        wiber_net::expiry::earliest_s(&self.access.expiries())
    }

    /// Waits until the rules change so that a node with the certificates `chain` would be refused.
    pub(crate) async fn await_node_revoked(&self, chain: Option<Chain>) {
        self.access.await_node_revoked(chain).await;
    }

    /// Returns a caller without TLS.
    fn caller(self: &Arc<Self>, peer: SocketAddr) -> Caller {
        Caller {
            gate: self.clone(),
            address: peer.ip(),
            port: peer.port(),
            is_tls: false,
            chain: None,
            admitted_by: Arc::default(),
            authenticated: CancellationToken::new(),
        }
    }

    /// Answers the TLS handshake if the client begins one, and runs `serve`. Returns `None` if the handshake fails, if
    /// the caller does not get a [session](Caller::session) in time, or if the caller later loses its rights.
    pub(crate) async fn admit<F: Future>(
        self: &Arc<Self>,
        socket: TcpStream,
        serve: impl FnOnce(Stream, Caller) -> F,
    ) -> Option<F::Output> {
        let peer = socket.peer_addr().ok()?;
        let address = peer.ip();
        let slot = (!self.trusts(address)).then(|| self.pending.add(address));
        let stream = match &slot {
            Some(slot) => slot.run(self.handshake(socket, address)).await??,
            None => timeout(LOGIN_TIMEOUT, self.handshake(socket, address))
                .await
                .ok()??,
        };
        let caller = Caller {
            is_tls: stream.is_tls(),
            chain: stream.certificates().map(Arc::new),
            ..self.caller(peer)
        };
        if caller.refusal(&self.access.rules()).is_none() {
            caller.authenticated.cancel();
        }
        let expiry = OptionFuture::from(slot.map(|slot| slot.await_expiry(caller.authenticated.clone())));
        tokio::select! {
            biased;
            () = poll_only_when_woken(caller.await_revoked()) => None,
            output = serve(stream, caller.clone()) => Some(output),
            Some(()) = expiry => None,
        }
    }

    /// Admits a client of a line-based protocol, and runs `serve` until the client loses its rights. The client's first
    /// line must arrive within `patience`. That line can be an `AUTH` command.
    pub(crate) async fn admit_lines<F: Future<Output = ()>>(
        self: &Arc<Self>,
        socket: TcpStream,
        patience: Duration,
        serve: impl FnOnce(Input, Output, Session) -> F,
    ) {
        if let Ok(Some((input, output, session, caller))) = timeout(patience, self.log_in_lines(socket)).await
        {
            tokio::select! {
                biased;
                () = poll_only_when_woken(caller.await_revoked()) => {}
                () = serve(input, output, session) => {}
            }
        }
    }

    async fn log_in_lines(self: &Arc<Self>, socket: TcpStream) -> Option<(Input, Output, Session, Caller)> {
        if self.is_open() {
            let caller = self.caller(socket.peer_addr().ok()?);
            let (input, output) = wiber_net::probes::split(Stream::Plain(socket));
            return Some((input, output, caller.session(Login::None).await.ok()?, caller));
        }
        // For a client that needs no login, wait for its first byte without a timeout. Such a client may be idle before
        // its first command.
        if self.trusts(socket.peer_addr().ok()?.ip()) {
            socket.peek(&mut [0]).await.ok()?;
        }
        // Box the login's future, so that its memory is freed after the login instead of lasting as long as the
        // connection.
        Box::pin(self.admit(socket, log_in)).await?
    }

    /// Admits a connection from another node. If `tls:` is configured, that node needs a certificate, even if it runs
    /// on this machine.
    pub(crate) async fn admit_node(&self, socket: TcpStream) -> Option<Stream> {
        let Some(security) = self.access.security() else {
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
                // Keep reading instead of closing at once. Otherwise the other node, which has no TLS, would mistake
                // this node for Wiber's first release, and wrongly report it as connected.
                discard(stream).await;
                return None;
            }
            Some(stream)
        };
        self.pending.add(address).run(admit).await?
    }

    async fn handshake(&self, socket: TcpStream, address: IpAddr) -> Option<Stream> {
        let Some(security) = self.access.security() else {
            return Some(Stream::Plain(socket));
        };
        let mut first = [0];
        // Return silently if the client closes without sending a byte, as the health check of a load balancer does.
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
async fn log_in(mut stream: Stream, caller: Caller) -> Option<(Input, Output, Session, Caller)> {
    let mut start = Vec::new();
    let may_be_auth = |start: &[u8]| AUTH.starts_with(start) || start.starts_with(AUTH);
    while may_be_auth(&start) && !start.ends_with(b"\n") && start.len() < MAX_AUTH_BYTES {
        start.push(stream.read_u8().await.ok()?);
    }
    let line = start.starts_with(AUTH).then(|| std::mem::take(&mut start));
    let parse = |line: &[u8]| Credentials::from_line(line.strip_suffix(b"\n")?);
    match caller
        .session(line.as_deref().map(parse).map_or(Login::None, Login::Password))
        .await
    {
        Ok(session) => {
            if line.is_some() {
                send(&mut stream, b"OK authenticated\n").await.ok()?;
            }
            let (input, output) = wiber_net::probes::split(stream);
            Some((Box::new(Cursor::new(start).chain(input)), output, session, caller))
        }
        Err(reason) => {
            send(&mut stream, format!("ERR {reason}\n").as_bytes())
                .await
                .ok()?;
            stream.shutdown().await.ok()?;
            // Read and discard the remaining input. Closing a socket with unread data resets the connection, and the
            // client could then lose the answer.
            discard(stream).await;
            None
        }
    }
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Reads until the client closes the connection. A read error counts as a close.
async fn discard(stream: Stream) {
    drop(tokio::io::copy(&mut stream.take(MAX_DISCARDED_BYTES), &mut tokio::io::sink()).await);
}
