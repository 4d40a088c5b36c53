//! Sends HTTP/1.1 requests to a node's admin port. Each request uses a new connection, without a pool or a proxy.
//! TLS and credentials are those of [`crate::login`].

use std::{io, time::Duration};

use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full, Limited};
pub use hyper::StatusCode;
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
    client::conn::http1,
    header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, WWW_AUTHENTICATE},
};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;
pub use wiber_protocol::address::host_and_port;
use wiber_protocol::{config::NodeSpec, status::NodeStatus};

/// Maximum size of a response body that is read as a whole. Every `/status` document is smaller.
const MAX_BODY_BYTES: usize = 4 << 20;
/// The time that is added to a request's timeout with TLS, because the handshake needs one more round trip.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);

/// The reason why a request to a node's admin port got no response, or was denied.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error("{}", error_text_without_code(.0))]
    Io(#[from] io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("no connection within {} s", .0.as_secs_f64())]
    ConnectTimeout(Duration),
    #[error("no answer from DNS within {} s", .0.as_secs_f64())]
    LookupTimeout(Duration),
    #[error("connected, but no response within {} s", .0.as_secs_f64())]
    ResponseTimeout(Duration),
}

impl AdminError {
    /// Returns whether the request was denied because of a certificate, a password or a missing permission. A denied
    /// request had no effect.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Io(error) if wiber_tls::is_denied(error))
    }
}

/// Returns the text of `error` for use within a sentence. For example, `Connection refused (os error 111)` becomes
/// `connection refused`.
fn error_text_without_code(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => "unknown error".to_owned(),
    }
}

/// A request to a node's admin port, see [`get`] and [`post`].
pub type AdminRequest = Request<Full<Bytes>>;

/// A response whose body has not been read yet.
pub struct AdminResponse {
    pub response: Response<Incoming>,
    /// The task that reads from and writes to the connection. Dropping this handle closes the connection.
    pub connection: AbortOnDropHandle<()>,
}

impl AdminResponse {
    /// Reads the whole body, of at most [`MAX_BODY_BYTES`].
    pub async fn body(self) -> Result<Bytes, AdminError> {
        let body = Limited::new(self.response.into_body(), MAX_BODY_BYTES).collect();
        Ok(body.await.map_err(io::Error::other)?.to_bytes())
    }
}

/// Returns a GET request without a body.
pub fn get(path: &'static str) -> AdminRequest {
    let mut request = Request::new(Full::default());
    *request.uri_mut() = hyper::Uri::from_static(path);
    request
}

/// Returns a POST request with a JSON body.
pub fn post(path: &'static str, json: impl Into<Bytes>) -> AdminRequest {
    let mut request = Request::new(Full::new(json.into()));
    *request.method_mut() = hyper::Method::POST;
    *request.uri_mut() = hyper::Uri::from_static(path);
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(CONTENT_TYPE, json);
    request
}

/// Returns a GET request with a query of plain words and numbers.
pub fn get_with_query(path_and_query: String) -> io::Result<AdminRequest> {
    let mut request = Request::new(Full::default());
    *request.uri_mut() = path_and_query.try_into().map_err(io::Error::other)?;
    Ok(request)
}

/// Returns a POST request with a binary body.
pub fn post_bytes(path: &'static str, bytes: Bytes) -> AdminRequest {
    let mut request = post(path, bytes);
    let binary = HeaderValue::from_static("application/octet-stream");
    request.headers_mut().insert(CONTENT_TYPE, binary);
    request
}

/// Sends a request and returns the response as soon as its head has arrived. `timeout` limits the whole wait.
pub async fn send(
    host: &str,
    port: u16,
    mut request: AdminRequest,
    timeout: Duration,
) -> Result<AdminResponse, AdminError> {
    let timeout = add_handshake_time(timeout);
    let deadline = Instant::now() + timeout;
    let connector = crate::login::connector().current();
    let socket = timeout_at(deadline, connector.open(host, port))
        .await
        .map_err(|_| {
            if wiber_names::is_awaited(host) {
                AdminError::LookupTimeout(timeout)
            } else {
                AdminError::ConnectTimeout(timeout)
            }
        })??;
    if let Some(credentials) = connector.credentials_for(&socket)? {
        let value = HeaderValue::try_from(credentials.to_header()).map_err(io::Error::other)?;
        request.headers_mut().insert(AUTHORIZATION, value);
    }
    let authority = HeaderValue::try_from(host_and_port(host, port)).map_err(io::Error::other)?;
    request.headers_mut().insert(HOST, authority);
    let exchange = async {
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        let driver = tokio::spawn(async move {
            // Ignore this error. The caller gets the same error when it reads the response.
            let _ = connection.await;
        });
        let answer = AdminResponse {
            response: sender.send_request(request).await?,
            connection: AbortOnDropHandle::new(driver),
        };
        if answer.response.headers().contains_key(WWW_AUTHENTICATE) {
            let body = answer.body().await?;
            let reason = String::from_utf8_lossy(&body);
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason.trim()).into());
        }
        Ok(answer)
    };
    timeout_at(deadline, exchange)
        .await
        .unwrap_or(Err(AdminError::ResponseTimeout(timeout)))
}

/// Extends a caller's timeout if connections begin with a TLS handshake.
fn add_handshake_time(timeout: Duration) -> Duration {
    if crate::login::connector().is_tls() {
        timeout + HANDSHAKE_TIME
    } else {
        timeout
    }
}

/// Sends a request and reads the whole response. `timeout` limits the whole wait.
pub async fn fetch(
    node: &NodeSpec,
    request: AdminRequest,
    timeout: Duration,
) -> Result<(StatusCode, Bytes), AdminError> {
    let deadline = Instant::now() + add_handshake_time(timeout);
    let answer = send(&node.host, node.admin_port(), request, timeout).await?;
    let status = answer.response.status();
    let body = timeout_at(deadline, answer.body())
        .await
        .unwrap_or(Err(AdminError::ResponseTimeout(timeout)))?;
    Ok((status, body))
}

/// Like [`fetch`], for callers that do not run in an async runtime. Blocks the thread.
pub fn fetch_blocking(
    node: &NodeSpec,
    request: AdminRequest,
    timeout: Duration,
) -> Result<(StatusCode, Bytes), AdminError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(fetch(node, request, timeout))
}

/// Asks all `nodes` for their status at the same time. The status of a node is `None` if it does not answer. Blocks the
/// thread, which must not belong to an async runtime.
pub fn fetch_statuses(nodes: &[NodeSpec]) -> io::Result<Vec<Option<NodeStatus>>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    // Wait for the DNS lookups first, so that a slow DNS does not make a node count as lost.
    wiber_names::Lookups::of(nodes.iter().map(|node| &*node.host)).block_for_all();
    let answers = runtime.block_on(join_all(nodes.iter().map(async |node| {
        match fetch(node, get("/status"), Duration::from_secs(2)).await {
            Ok((_, body)) => Ok(serde_json::from_slice(&body).ok()),
            // A denial shows that the node runs, so fail instead of reporting the node as lost.
            Err(error) if error.is_denied() => Err(io::Error::other(format!(
                "{} runs, but its status is unknown: {error}",
                node.id
            ))),
            Err(_) => Ok(None),
        }
    })));
    answers.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operating_system_error_is_shown_without_its_number() {
        let refused = io::Error::from(rustix::io::Errno::CONNREFUSED);
        assert_eq!(AdminError::from(refused).to_string(), "connection refused");
        assert_eq!(
            AdminError::from(io::Error::other("")).to_string(),
            "unknown error"
        );
    }
}
