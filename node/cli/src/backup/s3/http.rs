//! Sends HTTP requests to an S3 server, with timeouts. Reuses connections.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Method, Request, Response,
    client::conn::http1,
    header::{HOST, PROXY_AUTHORIZATION},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{runtime::Runtime, time::timeout};
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use super::proxy::Proxy;
use crate::{
    outside::{self, Socket},
    runtime,
};

pub(super) const CHECKSUM_HEADER: &str = "content-md5";
/// The base timeout for sending a request, and again for reading the response's body. Each timeout grows by one second
/// for every [`SLOWEST_BYTES_PER_S`] bytes of the body that is transferred.
const TIMEOUT: Duration = Duration::from_secs(10);
const SLOWEST_BYTES_PER_S: u64 = 256 << 10;
/// The maximum size of a body. No file of a backup is larger.
const MAX_BODY_BYTES: u64 = 64 << 20;
/// A connection is not reused after it has been idle for longer than this. A firewall could have dropped the connection
/// silently, and the next request would time out.
const MAX_IDLE: Duration = Duration::from_secs(15);

type Connection = http1::SendRequest<Full<Bytes>>;

/// The body of a request, with the value of [`CHECKSUM_HEADER`].
pub(super) type Upload<'a> = Option<(&'a Bytes, &'a str)>;

pub(super) struct Http {
    tls: Option<TlsConnector>,
    proxy: Option<Proxy>,
    idle: Mutex<Vec<(Connection, Instant)>>,
    runtime: Runtime,
}

impl Http {
    pub(super) fn new(tls: Option<TlsConnector>, proxy: Option<Proxy>) -> anyhow::Result<Self> {
        Ok(Self {
            tls,
            proxy,
            idle: Mutex::default(),
            runtime: runtime::shared_runtime()?,
        })
    }

    /// Names the sender of an answer. With plain HTTP through a proxy, that can be either the proxy or the server.
    pub(super) fn responder_name(&self) -> String {
        match (&self.proxy, &self.tls) {
            (Some(proxy), None) => format!("the proxy {} or the server behind it", proxy.address()),
            _ => "the server".to_owned(),
        }
    }

    pub(super) fn send(
        &self,
        method: &Method,
        url: &Url,
        upload: Upload<'_>,
    ) -> anyhow::Result<Response<Bytes>> {
        let mut request = Request::builder()
            .method(method)
            .uri(&url[Position::BeforePath..])
            .header(HOST, &url[Position::BeforeHost..Position::AfterPort]);
        // For plain HTTP, open no tunnel: send the request to the proxy itself, with the full URL. Most proxies open
        // tunnels only for HTTPS.
        if let (Some(proxy), None) = (&self.proxy, &self.tls) {
            request = request.uri(url.as_str());
            if let Some(login) = &proxy.login {
                request = request.header(PROXY_AUTHORIZATION, login);
            }
        }
        if let Some((_, checksum)) = upload {
            request = request.header(CHECKSUM_HEADER, checksum);
        }
        let body = upload.map_or_default(|(body, _)| body.clone());
        self.runtime.block_on(self.exchange(url, request.body(body)?))
    }

    async fn exchange(&self, url: &Url, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let mut connection = match self.idle_connection() {
            Some(connection) => connection,
            None => self.connect(url).await?,
        };
        let patience = |bytes: u64| TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S);
        let sent = timeout(patience(request.body().len() as u64), async {
            connection.ready().await?;
            connection.send_request(request.map(Full::new)).await
        });
        let (head, body) = sent.await.context("the server is silent")??.into_parts();
        let size = hyper::body::Body::size_hint(&body)
            .upper()
            .unwrap_or(MAX_BODY_BYTES / 8);
        let body = Limited::new(body, usize::try_from(MAX_BODY_BYTES)?).collect();
        let body = timeout(patience(size.min(MAX_BODY_BYTES)), body)
            .await
            .context("the server is silent")?;
        let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
        self.idle.lock().push((connection, Instant::now()));
        Ok(Response::from_parts(head, body))
    }

    fn idle_connection(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(connection, since)| !connection.is_closed() && since.elapsed() < MAX_IDLE);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn connect(&self, url: &Url) -> anyhow::Result<Connection> {
        let host = url.host_str().unwrap_or_default();
        // Connect to `localhost` directly, because not every resolver knows that `bucket.localhost` is this machine
        // (RFC 6761).
        let machine = if host.ends_with(".localhost") {
            "localhost"
        } else {
            host
        };
        let port = url.port_or_known_default().unwrap_or(443);
        let socket = match &self.proxy {
            Some(proxy) if self.tls.is_some() => proxy.tunnel(host, port).await?,
            Some(proxy) => proxy.connect().await?,
            None => outside::connect(machine, port).await?,
        };
        let socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => outside::tls_handshake(socket, host, tls).await?,
            None => Box::new(socket),
        };
        let (connection, driver) = http1::handshake(TokioIo::new(socket)).await?;
        // Ignore the driver's error, because the next request on this connection reports it.
        tokio::spawn(async { drop(driver.await) });
        Ok(connection)
    }
}
