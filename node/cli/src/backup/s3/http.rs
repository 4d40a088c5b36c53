//! Sends HTTP requests to an S3 server, with timeouts. Reuses connections.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Method, Response};
use reqwest::{Body, Client, Proxy, redirect::Policy};
use tokio::{runtime::Runtime, time::timeout};
use tokio_rustls::rustls::ClientConfig;
use url::Url;

use super::proxy;
use crate::{backup::troubles::PermanentError, runtime};

pub(super) const CHECKSUM_HEADER: &str = "content-md5";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// The base timeout for sending a request, and again for reading the response's body. Each timeout grows by one second
/// for every [`SLOWEST_BYTES_PER_S`] bytes of the body that is transferred.
const TIMEOUT: Duration = Duration::from_secs(10);
const SLOWEST_BYTES_PER_S: u64 = 256 << 10;
/// The maximum size of a body. No file of a backup is larger.
const MAX_BODY_BYTES: u64 = 64 << 20;
/// A connection is not reused after it has been idle for longer than this. A firewall could have dropped the connection
/// silently, and the next request would time out.
const MAX_IDLE: Duration = Duration::from_secs(15);

/// The body of a request, with the value of [`CHECKSUM_HEADER`].
pub(super) type Upload<'a> = Option<(&'a Bytes, &'a str)>;

pub(super) struct Http {
    client: Client,
    proxy: Option<Url>,
    has_tls: bool,
    runtime: Runtime,
}

impl Http {
    pub(super) fn new(server: &Url, tls: Option<ClientConfig>, proxy: Option<Url>) -> anyhow::Result<Self> {
        let has_tls = tls.is_some();
        let mut builder = Client::builder()
            .tls_backend_preconfigured(tls.map_or_else(|| wiber_tls::web_config(Vec::new()), Ok)?)
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(MAX_IDLE)
            .no_proxy();
        // Not every resolver knows that `bucket.localhost` is this machine (RFC 6761).
        if let Some(host) = server.host_str().filter(|host| host.ends_with(".localhost")) {
            let own = [(Ipv4Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, 0).into()];
            builder = builder.resolve_to_addrs(host, &own);
        }
        if let Some(proxy) = &proxy {
            builder = builder.proxy(Proxy::all(proxy.clone()).map_err(reqwest::Error::without_url)?);
        }
        Ok(Self {
            client: builder.build()?,
            proxy,
            has_tls,
            runtime: runtime::shared_runtime()?,
        })
    }

    /// Names the sender of an answer. With plain HTTP through a proxy, that can be either the proxy or the server.
    pub(super) fn responder_name(&self) -> String {
        match &self.proxy {
            Some(proxy) if !self.has_tls => format!("the proxy {} or the server behind it", address(proxy)),
            _ => "the server".to_owned(),
        }
    }

    pub(super) fn send(
        &self,
        method: &Method,
        url: &Url,
        upload: Upload<'_>,
    ) -> anyhow::Result<Response<Bytes>> {
        let mut request = self.client.request(method.clone(), url.clone());
        if let Some((body, checksum)) = upload {
            request = request.header(CHECKSUM_HEADER, checksum).body(body.clone());
        }
        let patience = |bytes: u64| TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S);
        self.runtime.block_on(async {
            let sent_bytes = upload.map_or(0, |(body, _)| body.len() as u64);
            let answer = timeout(CONNECT_TIMEOUT + patience(sent_bytes), request.send())
                .await
                .context("the server is silent")?
                .map_err(|error| self.describe(error, url))?;
            let size = answer.content_length().unwrap_or(MAX_BODY_BYTES / 8);
            let (head, body) = Response::<Body>::from(answer).into_parts();
            let body = Limited::new(body, usize::try_from(MAX_BODY_BYTES)?).collect();
            let body = timeout(patience(size.min(MAX_BODY_BYTES)), body)
                .await
                .context("the server is silent")?;
            Ok(Response::from_parts(
                head,
                body.map_err(anyhow::Error::from_boxed)?.to_bytes(),
            ))
        })
    }

    /// Keeps only the innermost cause. The outer ones have the URL, which holds the signature.
    fn describe(&self, error: reqwest::Error, url: &Url) -> anyhow::Error {
        let step = match &self.proxy {
            _ if !error.is_connect() => "no answer".to_owned(),
            Some(proxy) => format!(
                "cannot connect to {} through the proxy {}",
                address(url),
                address(proxy)
            ),
            None => format!("cannot connect to {}", address(url)),
        };
        let cause = wiber_tls::web_failure(&error.without_url(), "AWS_CA_BUNDLE");
        // hyper keeps the type of a tunnel's error private, and does not tell the status of other refusals.
        match cause.strip_prefix("tunnel error: ") {
            Some("proxy authorization required") => {
                anyhow!(PermanentError(format!(
                    "{step}: it answers 407{}",
                    proxy::LOGIN_HINT
                )))
            }
            Some("unsuccessful") => anyhow!("{step}: it forbids this tunnel, or cannot reach the server"),
            _ => anyhow!("{step}: {cause}"),
        }
    }
}

fn address(url: &Url) -> String {
    let port = url.port_or_known_default().unwrap_or_default();
    format!("{}:{port}", url.host_str().unwrap_or_default())
}
