//! Accepts HTTP connections and serves requests on them.
//!
//! A client must send its first request's head within a time limit, so that slow clients cannot occupy all connections
//! (slowloris). Unauthenticated clients on other machines can occupy at most half of the connections.
//! [`crate::connections`] has the other limits.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::ConnectInfo,
    http::{HeaderValue, StatusCode, header},
    middleware::from_fn,
};
use futures_util::{FutureExt as _, TryFutureExt as _};
use hyper::{Request, body::Incoming, service::service_fn};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::ServiceExt as _;
use wiber_net::{
    accept::{Accepted, Acceptor, LogInterval, RefusalAnswer, Refuser},
    http::{self, HeadLimits},
    pending::PendingLogins,
};

use super::{
    access::Authenticated, answer_body::AnswerBody, error_codes, large_head::ExplainLargeHead,
    unread_body::discard_on_drop,
};
use crate::{
    connections::{Connection, Connections, CountedSocket},
    reach::Https,
    request::ApiError,
};

/// Maximum number of HTTPS connections that are accepted over the connection limit, only to be answered with 503.
/// Further connections are closed without an answer.
const MAX_TLS_REFUSALS: usize = 32;
/// The first byte that a TLS client sends (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;
/// Maximum size of the encrypted output that is buffered for a client: one TLS record. This buffer does not count
/// towards the memory budget.
const TLS_BUFFER_BYTES: usize = 16 << 10;
/// How long a new connection has for each step of TLS, and for the head of its first request.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HEAD_BYTES: usize = 32 << 10;
/// Timeout for the requests that are still in progress at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How many new connections can wait to be accepted. Thousands of clients reconnect together after a restart.
const BACKLOG: i32 = 4_096;

/// How a port notices that the machine of an idle client has vanished.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    TcpProbes,
    /// The port pings its sockets. TCP's probes would wake a phone's radio between two pings.
    OwnPings,
}

/// Opens a port. Also returns the bound address, which has the actual port number if port 0 was requested.
pub(crate) async fn listen(wanted: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(wanted).await?;
    socket2::SockRef::from(&listener).listen(BACKLOG)?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Serves connections until `closing` is cancelled, then waits up to [`DRAIN_TIMEOUT`] for the requests in progress.
/// Requests that take longer are aborted.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<Https>,
    all: Arc<Connections>,
    router: Router,
    liveness: Liveness,
    closing: CancellationToken,
) {
    // Do not limit the number of connections in the acceptor. At its limit, the acceptor would refuse a new connection,
    // whereas the code below can make room by closing an idle connection.
    let mut acceptor = Acceptor::new(
        listener,
        Semaphore::MAX_PERMITS,
        RefusalAnswer::Close,
        closing.clone(),
    )
    .allowing_pauses(all.machines.clone());
    let limit = all.limits.connections();
    let (refuser, mut refusal_logged) = (Refuser::new(RefusalAnswer::Http), LogInterval::default());
    let tls_refusals = Arc::new(Semaphore::new(MAX_TLS_REFUSALS));
    let too_many = refusal_router(ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("Too many connections: {limit} are open. Try again later."),
    ));
    let strangers = PendingLogins::new(limit.div_ceil(2));
    let connections = TaskTracker::new();
    while let Some(Accepted { stream, peer, slot }) = acceptor.next().await {
        let admitted = all.admit().await;
        if admitted.is_none() && refusal_logged.has_passed(Instant::now()) {
            tracing::warn!("refusing new connections: {limit} are in use, which is the maximum");
        }
        let (permit, router) = match admitted {
            Some(permit) => (permit, router.clone()),
            None if tls.is_none() => {
                refuser.refuse(stream, limit);
                continue;
            }
            // Over the limit with TLS: accept the connection only to answer 503, because an HTTPS client can read that
            // answer only after a handshake.
            None if let Ok(permit) = tls_refusals.clone().try_acquire_owned() => (permit, too_many.clone()),
            None => continue,
        };
        if liveness == Liveness::OwnPings
            && let Err(error) = socket2::SockRef::from(&stream).set_keepalive(false)
        {
            tracing::debug!(%error, %peer, "cannot turn TCP's probes off");
        }
        let socket = CountedSocket::new(stream, peer, &all, permit);
        let stranger = (!peer.ip().to_canonical().is_loopback()).then(|| strangers.add(peer.ip()));
        let (connection, authenticated) = (socket.connection.clone(), CancellationToken::new());
        let server = Server {
            connection: connection.clone(),
            authenticated: Authenticated(authenticated.clone()),
            has_login_deadline: stranger.is_some(),
            peer,
            router,
            closing: closing.clone(),
        };
        // Box the future, so that its memory is freed when the connection is upgraded to a WebSocket.
        let serving = match &tls {
            None => server.serve(socket).boxed(),
            Some(tls) => server.serve_tls(socket, tls.acceptor()).boxed(),
        };
        connections.spawn(async move {
            let serving = async {
                let ended = match stranger {
                    None => serving.await,
                    Some(stranger) => tokio::select! {
                        ended = serving => ended,
                        () = stranger.await_expiry(authenticated) => Err(io::Error::other("no valid token in time")),
                    },
                };
                if let Err(error) = ended {
                    tracing::debug!(%error, %peer, "connection closed with an error");
                }
                // Keep this task alive until the connection closes, because it still watches the connection. HTTP
                // serving has ended here, but a WebSocket may continue in another task.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = connection.closed() => {}
                () = slot.vanished() => connection.close(),
                () = serving => {}
            }
        });
    }
    drop(acceptor);
    connections.close();
    if timeout(DRAIN_TIMEOUT, connections.wait()).await.is_err() {
        tracing::warn!(
            open = connections.len(),
            "shutdown: unfinished requests were aborted"
        );
    }
}

/// Serves one accepted connection.
struct Server {
    connection: Arc<Connection>,
    authenticated: Authenticated,
    /// Whether the connection is closed unless it authenticates in time.
    has_login_deadline: bool,
    peer: SocketAddr,
    router: Router,
    closing: CancellationToken,
}

impl Server {
    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<()> {
        let limits = HeadLimits {
            timeout: self.connection.all.timeouts.idle,
            bytes: MAX_HEAD_BYTES,
        };
        let has_request = Arc::new(AtomicBool::new(false));
        let first_request_missing = sleep(OPENING_TIMEOUT).map({
            let has_request = has_request.clone();
            move |()| !has_request.load(Relaxed)
        });
        let service = service_fn(move |request: Request<Incoming>| {
            has_request.store(true, Relaxed);
            let mut request = discard_on_drop(request);
            request.extensions_mut().insert(ConnectInfo(self.peer));
            request.extensions_mut().insert(self.authenticated.clone());
            request.extensions_mut().insert(self.connection.clone());
            let serving = self.connection.begin_request();
            let answering = self.router.clone().oneshot(request);
            let login = self.has_login_deadline.then(|| self.authenticated.0.clone());
            answering.map_ok(move |mut answer| {
                // A load balancer must not keep a connection that the deadline will close under a later request.
                if login.is_some_and(|login| !login.is_cancelled()) && !answer.status().is_informational() {
                    answer
                        .headers_mut()
                        .insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                answer.map(|body| AnswerBody { body, serving })
            })
        });
        tokio::select! {
            ended = http::serve(ExplainLargeHead::new(stream), service, limits, self.closing) => ended.map_err(io::Error::other),
            true = first_request_missing => Err(io::Error::other("no request in time")),
        }
    }

    async fn serve_tls(mut self, stream: CountedSocket, tls: TlsAcceptor) -> io::Result<()> {
        let mut first = [0];
        timeout(OPENING_TIMEOUT, stream.stream.peek(&mut first)).await??;
        if first != [TLS_HANDSHAKE] {
            self.router = refusal_router(ApiError::new(
                StatusCode::BAD_REQUEST,
                "This port serves HTTPS: use https:// instead of http://.",
            ));
            return self.serve(stream).await;
        }
        let accepting = tls.accept_with(stream, |tls| tls.set_buffer_limit(Some(TLS_BUFFER_BYTES)));
        let stream = timeout(OPENING_TIMEOUT, Box::pin(accepting)).await??;
        self.serve(Box::new(stream)).await
    }
}

/// Returns a router that answers any request with `error` and closes the connection.
fn refusal_router(error: ApiError) -> Router {
    Router::new()
        .fallback(([(header::CONNECTION, "close")], error))
        .layer(from_fn(error_codes::add_error_code))
}
