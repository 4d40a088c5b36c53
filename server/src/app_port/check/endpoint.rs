//! Posts to the URL of the check, over connections that stay open.

use std::{io, sync::Arc, time::Duration};

use anyhow::Context as _;
use axum::http::{Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Semaphore,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, RootCertStore, pki_types::ServerName},
};
use url::{Position, Url};

use super::signing::Headers;

/// A further request fails at once, so that a backend that hangs cannot use up the gateway's file descriptors.
const MAX_REQUESTS: usize = 1_024;
/// Further connections are closed after their request.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// An answer's body counts as empty if it is larger, or takes longer.
const MAX_BODY_BYTES: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_millis(500);

type Connection = SendRequest<Full<Bytes>>;

pub(super) struct Endpoint {
    url: Url,
    tls: Option<TlsConnector>,
    places: Semaphore,
    idle: Arc<Mutex<Vec<Connection>>>,
}

pub(in crate::app_port) fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text)
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()));
    let url = url.ok_or("expected a URL such as http://127.0.0.1:3000/check")?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("the URL takes no user or password; the backend verifies each request's signature");
    }
    Ok(url)
}

/// Trusts the system's authorities, or those that `SSL_CERT_FILE` names.
fn tls_connector() -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(io::Error::other(
            "--app-check: there is no CA to trust; install ca-certificates, or set SSL_CERT_FILE",
        ));
    }
    let builder = ClientConfig::builder_with_provider(wiber_tls::provider());
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}

async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<Connection> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // A failure of the connection also fails its request.
    tokio::spawn(connection);
    Ok(sender)
}

impl Endpoint {
    pub(super) fn new(url: Url) -> io::Result<Self> {
        Ok(Self {
            tls: (url.scheme() == "https").then(tls_connector).transpose()?,
            url,
            places: Semaphore::new(MAX_REQUESTS),
            idle: Arc::default(),
        })
    }

    /// Returns the status, and the body unless the status is 2xx.
    pub(super) async fn post(&self, headers: Headers, body: Bytes) -> anyhow::Result<(StatusCode, Bytes)> {
        let _place = self
            .places
            .try_acquire()
            .ok()
            .context("1024 requests wait for its answers")?;
        let request = || {
            let mut request = Request::post(&self.url[Position::BeforePath..Position::AfterQuery])
                .header(header::HOST, &self.url[Position::BeforeHost..Position::AfterPort])
                .header(header::CONTENT_TYPE, "application/json");
            for (name, value) in &headers {
                request = request.header(*name, value);
            }
            request.body(Full::new(body.clone()))
        };
        if let Some(mut connection) = self.take_idle() {
            match connection.send_request(request()?).await {
                Ok(response) => return Ok(self.finish(connection, response).await),
                // The backend may have closed the idle connection at that moment.
                Err(error) => tracing::debug!("repeating a check on a new connection: {error}"),
            }
        }
        let mut connection = self.connect().await.context("cannot connect")?;
        let response = connection.send_request(request()?).await.context("no answer")?;
        Ok(self.finish(connection, response).await)
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        std::iter::from_fn(|| idle.pop()).find(Connection::is_ready)
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let socket = TcpStream::connect((host, self.url.port_or_known_default().unwrap_or(0))).await?;
        socket.set_nodelay(true)?;
        Ok(match &self.tls {
            Some(tls) => {
                let name = ServerName::try_from(host.to_owned())?;
                start_http(Box::pin(tls.connect(name, socket)).await?).await?
            }
            None => start_http(socket).await?,
        })
    }

    async fn finish(&self, mut connection: Connection, response: Response<Incoming>) -> (StatusCode, Bytes) {
        let status = response.status();
        let idle = self.idle.clone();
        let reading = async move {
            let body = Limited::new(response.into_body(), MAX_BODY_BYTES)
                .collect()
                .await
                .ok()?;
            if connection.ready().await.is_ok() {
                let mut idle = idle.lock();
                if idle.len() < MAX_IDLE_CONNECTIONS {
                    idle.push(connection);
                }
            }
            Some(body.to_bytes())
        };
        let reading = timeout(BODY_TIMEOUT, reading);
        if status.is_success() {
            // Some servers send the body a delayed acknowledgement later than the head.
            tokio::spawn(reading);
            return (status, Bytes::new());
        }
        (status, reading.await.ok().flatten().unwrap_or_default())
    }
}
