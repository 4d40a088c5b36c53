//! Accepts HTTP connections and serves requests on them.
//!
//! The number of connections is limited. A client must send a request's head within a time limit, so that slow clients
//! cannot occupy all connections (slowloris). Connections from other machines that have not sent a valid token yet get at
//! most half of the limit. WebSockets have their own limit ([`crate::ws`]).

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::ConnectInfo,
    http::{StatusCode, header},
    middleware::from_fn,
};
use hyper::{Request, body::Incoming, service::service_fn};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::ServiceExt as _;
use wiber_net::{
    accept::{Accepted, Acceptor, AtLimit},
    http::{self, HeadLimits},
    pending::Pending,
};

use super::{access::Authenticated, error_codes, large_head::ExplainLargeHead, unread_body::discard_on_drop};
use crate::{reach::Https, request::ApiError};

/// Maximum number of HTTPS connections beyond the limit that are being answered with 503. Further ones are closed.
const MAX_TLS_REFUSALS: usize = 32;
/// The first byte that a TLS client sends (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;
const HEAD_LIMITS: HeadLimits = HeadLimits {
    timeout: Duration::from_secs(10),
    bytes: 32 << 10,
};
/// Timeout for the requests that are still in progress at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves up to `limit` connections at once until `closing` is cancelled, then waits up to [`DRAIN_TIMEOUT`] for the
/// requests in progress. Requests that take longer are aborted.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<Https>,
    limit: usize,
    router: Router,
    closing: CancellationToken,
) {
    // An HTTPS client can read 503 only after a handshake, so the acceptor cannot send that answer.
    let mut acceptor = match tls {
        None => Acceptor::new(listener, limit, AtLimit::Http, closing.clone()),
        Some(_) => Acceptor::new(
            listener,
            limit + MAX_TLS_REFUSALS,
            AtLimit::Close,
            closing.clone(),
        ),
    };
    let within_limit = Arc::new(Semaphore::new(limit));
    let too_many = refusing(ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("Too many connections: {limit} are open. Try again later."),
    ));
    let strangers = Pending::new(limit.div_ceil(2));
    let connections = TaskTracker::new();
    while let Some(Accepted { stream, peer, slot }) = acceptor.next().await {
        // Ignore an error: without this option, small responses are only late.
        let _ = stream.set_nodelay(true);
        let permit = Arc::clone(&within_limit).try_acquire_owned();
        let stranger = (!peer.ip().to_canonical().is_loopback()).then(|| strangers.add(peer.ip()));
        let authenticated = CancellationToken::new();
        let connection = Connection {
            authenticated: Authenticated(authenticated.clone()),
            peer,
            router: if permit.is_ok() { &router } else { &too_many }.clone(),
            closing: closing.clone(),
        };
        let tls = tls.as_ref().map(Https::acceptor);
        connections.spawn(async move {
            let serving = async {
                match tls {
                None => connection.serve(stream).await,
                Some(tls) => Box::pin(connection.serve_tls(stream, tls)).await,
                }
            };
            let served = match stranger {
                None => serving.await,
                Some(stranger) => tokio::select! {
                    served = serving => served,
                    () = stranger.await_expiry(authenticated) => Err(io::Error::other("no valid token in time")),
                },
            };
            if let Err(error) = served {
                tracing::debug!(%error, %peer, "connection closed with an error");
            }
            drop((permit, slot));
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

/// The state of one accepted connection.
struct Connection {
    authenticated: Authenticated,
    peer: SocketAddr,
    router: Router,
    closing: CancellationToken,
}

impl Connection {
    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<()> {
        let service = service_fn(move |request: Request<Incoming>| {
            let mut request = discard_on_drop(request);
            request.extensions_mut().insert(ConnectInfo(self.peer));
            request.extensions_mut().insert(self.authenticated.clone());
            self.router.clone().oneshot(request)
        });
        http::serve(ExplainLargeHead::new(stream), service, HEAD_LIMITS, self.closing)
            .await
            .map_err(io::Error::other)
    }

    async fn serve_tls(mut self, stream: TcpStream, tls: TlsAcceptor) -> io::Result<()> {
        let mut first = [0];
        timeout(HEAD_LIMITS.timeout, stream.peek(&mut first)).await??;
        if first != [TLS_HANDSHAKE] {
            self.router = refusing(ApiError::new(
                StatusCode::BAD_REQUEST,
                "This port serves HTTPS: use https:// instead of http://.",
            ));
            return self.serve(stream).await;
        }
        let stream = timeout(HEAD_LIMITS.timeout, tls.accept(stream)).await??;
        self.serve(stream).await
    }
}

/// Returns a router that answers any request with `error` and closes the connection.
fn refusing(error: ApiError) -> Router {
    Router::new()
        .fallback(([(header::CONNECTION, "close")], error))
        .layer(from_fn(error_codes::add))
}
