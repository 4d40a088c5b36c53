//! A prefix in a bucket of an S3 server. It needs only GET, PUT, DELETE and listing, so any such server will do.

use std::{env, path::PathBuf, time::Duration};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Method, Request, StatusCode, client::conn::http1, header::HOST};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rusty_s3::{Credentials, S3Action as _, UrlStyle, actions::ListObjectsV2};
use tokio::{runtime::Runtime, time::timeout};
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use super::store::Lasting;
use crate::{
    outside::{self, Socket},
    runtime,
};

/// A signature also covers this much difference between the clocks.
const SIGNED_FOR: Duration = Duration::from_mins(15);
/// A request may take this long, and a second more for each [`SLOWEST_BYTES_PER_S`] of its bodies.
const TIMEOUT: Duration = Duration::from_secs(10);
const SLOWEST_BYTES_PER_S: u64 = 256 << 10;
/// No file of a backup is larger.
const MAX_BODY_BYTES: u64 = 64 << 20;

type Connection = http1::SendRequest<Full<Bytes>>;

pub(crate) struct Bucket {
    /// As the user wrote it.
    pub(super) name: String,
    urls: rusty_s3::Bucket,
    /// Empty, or ending in a slash.
    prefix: String,
    credentials: Credentials,
    tls: Option<TlsConnector>,
    idle: Mutex<Vec<Connection>>,
    runtime: Runtime,
}

/// Returns the first of these environment variables that has a value.
fn variable(names: &[&str]) -> Option<String> {
    names
        .iter()
        .find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

impl Bucket {
    /// `place` is `bucket/prefix`.
    pub(super) fn new(place: &str) -> anyhow::Result<Self> {
        let place = place.trim_end_matches('/');
        let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
        ensure!(!name.is_empty(), "expected s3://bucket/prefix");
        ensure!(
            !(place.contains('@') && name.contains([':', '@'])),
            "expected s3://bucket/prefix without a login; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        );
        let (key, secret) = variable(&["AWS_ACCESS_KEY_ID"])
            .zip(variable(&["AWS_SECRET_ACCESS_KEY"]))
            .context("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        let region =
            variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let (endpoint, style) = match variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) {
            Some(endpoint) => (endpoint, UrlStyle::Path),
            // A certificate's wildcard covers no dot.
            None if name.contains('.') => (format!("https://s3.{region}.amazonaws.com"), UrlStyle::Path),
            None => (
                format!("https://s3.{region}.amazonaws.com"),
                UrlStyle::VirtualHost,
            ),
        };
        let wrong =
            || format!("AWS_ENDPOINT_URL must be a URL such as https://s3.example.org, not {endpoint}");
        let url: Url = endpoint.parse().with_context(wrong)?;
        let ca = variable(&["AWS_CA_BUNDLE"]).map(PathBuf::from);
        Ok(Self {
            name: format!("s3://{place}"),
            tls: (url.scheme() == "https")
                .then(|| outside::tls(ca.as_deref(), None))
                .transpose()?,
            urls: rusty_s3::Bucket::new(url, style, name.to_owned(), region).with_context(wrong)?,
            prefix: if prefix.is_empty() {
                String::new()
            } else {
                format!("{prefix}/")
            },
            credentials: match variable(&["AWS_SESSION_TOKEN"]) {
                Some(token) => Credentials::new_with_token(key, secret, token),
                None => Credentials::new(key, secret),
            },
            idle: Mutex::default(),
            runtime: runtime::shared()?,
        })
    }

    pub(super) fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>> {
        let key = format!("{}{key}", self.prefix);
        let url = self
            .urls
            .get_object(Some(&self.credentials), &key)
            .sign(SIGNED_FOR);
        self.request(&Method::GET, &url, &Bytes::new())
    }

    pub(super) fn put(&self, key: &str, bytes: &Bytes) -> anyhow::Result<()> {
        let key = format!("{}{key}", self.prefix);
        let url = self
            .urls
            .put_object(Some(&self.credentials), &key)
            .sign(SIGNED_FOR);
        let answer = self.request(&Method::PUT, &url, bytes)?;
        answer.map(drop).context("the server answers 404")
    }

    pub(super) fn delete(&self, key: &str) -> anyhow::Result<()> {
        let key = format!("{}{key}", self.prefix);
        let url = self
            .urls
            .delete_object(Some(&self.credentials), &key)
            .sign(SIGNED_FOR);
        self.request(&Method::DELETE, &url, &Bytes::new()).map(drop)
    }

    pub(super) fn list(&self, all: &mut Vec<(String, u64)>) -> anyhow::Result<()> {
        let mut listing = self.urls.list_objects_v2(Some(&self.credentials));
        listing.with_prefix(&*self.prefix);
        loop {
            let body = self.request(&Method::GET, &listing.sign(SIGNED_FOR), &Bytes::new())?;
            let page =
                ListObjectsV2::parse_response(str::from_utf8(&body.context("the server answers 404")?)?)?;
            for object in page.contents {
                let key = object.key.strip_prefix(&self.prefix).map(str::to_owned);
                all.extend(key.map(|key| (key, object.size.unwrap_or(0))));
            }
            match page.next_continuation_token {
                Some(token) => listing.with_continuation_token(token),
                None => return Ok(()),
            }
        }
    }

    /// Returns `None` if the key does not exist.
    fn request(&self, method: &Method, url: &Url, body: &Bytes) -> anyhow::Result<Option<Bytes>> {
        let exchange = |connection| {
            self.runtime
                .block_on(self.exchange(connection, method, url, body))
        };
        let idle = self.idle.lock().pop();
        // The server may have closed an idle connection. Every request can be repeated.
        let (status, answer) = match idle.map(|idle| exchange(Some(idle))) {
            Some(Ok(answered)) => answered,
            _ => exchange(None)?,
        };
        if status.is_success() {
            return Ok(Some(answer));
        }
        let text = String::from_utf8_lossy(&answer);
        let field = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let (code, message) = (
            field("Code").unwrap_or_default(),
            field("Message").unwrap_or_default(),
        );
        let reason = format!("the server answers {} {code} {message}", status.as_u16());
        match status.as_u16() {
            404 if code == "NoSuchKey" || (code.is_empty() && method == Method::DELETE) => Ok(None),
            301 => bail!(Lasting(format!(
                "{reason}; set AWS_REGION to the bucket's region"
            ))),
            300..=407 if code != "RequestTimeout" => bail!(Lasting(reason)),
            _ => bail!(reason),
        }
    }

    async fn exchange(
        &self,
        connection: Option<Connection>,
        method: &Method,
        url: &Url,
        body: &Bytes,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let mut connection = match connection {
            Some(connection) => connection,
            None => self.connect(url).await?,
        };
        let request = Request::builder()
            .method(method)
            .uri(&url[Position::BeforePath..])
            .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
            .body(Full::new(body.clone()))?;
        let patience = |bytes: u64| TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S);
        let sent = async {
            connection.ready().await?;
            connection.send_request(request).await
        };
        let response = timeout(patience(body.len() as u64), sent)
            .await
            .context("the server is silent")??;
        let (status, body) = (response.status(), response.into_body());
        let size = hyper::body::Body::size_hint(&body)
            .upper()
            .unwrap_or(MAX_BODY_BYTES / 8);
        let body = Limited::new(body, usize::try_from(MAX_BODY_BYTES)?).collect();
        let body = timeout(patience(size.min(MAX_BODY_BYTES)), body)
            .await
            .context("the server is silent")?;
        let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
        self.idle.lock().push(connection);
        Ok((status, body))
    }

    async fn connect(&self, url: &Url) -> anyhow::Result<Connection> {
        let host = url.host_str().unwrap_or_default();
        let socket = outside::connect(host, url.port_or_known_default().unwrap_or(443)).await?;
        let socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => outside::secure(socket, host, tls).await?,
            None => Box::new(socket),
        };
        let (connection, driver) = http1::handshake(TokioIo::new(socket)).await?;
        // The next request gets the error of the connection.
        tokio::spawn(async { drop(driver.await) });
        Ok(connection)
    }
}
