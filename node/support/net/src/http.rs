//! Serves HTTP/1.1 on an accepted connection, with limits for the requests' heads. `axum::serve` has no such limits.

use std::time::Duration;

use hyper::{
    body::{Body, Incoming},
    server::conn::http1,
    service::HttpService,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

/// The limits for the head of an HTTP request: the request line and the headers.
#[derive(Clone, Copy, Debug)]
pub struct HeadLimits {
    /// Timeout for receiving a head. A connection without requests is closed after the same time.
    pub timeout: Duration,
    /// Maximum size of a head, in bytes. A request with a larger head is answered with status 431.
    pub bytes: usize,
}

/// Serves requests until the client closes the connection. When the token `closing` is cancelled, finishes the request
/// in progress and then closes the connection.
pub async fn serve<S>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    service: S,
    limits: HeadLimits,
    closing: CancellationToken,
) -> hyper::Result<()>
where
    S: HttpService<
            Incoming,
            ResBody: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
        >,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(limits.timeout)
        .max_header_size(limits.bytes)
        .max_buf_size(limits.bytes);
    let connection = http
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    tokio::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    }
}
