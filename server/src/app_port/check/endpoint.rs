//! Posts to the URL of the check.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use axum::http::{StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use reqwest::{Body, Client, Proxy, Response, redirect::Policy};
use tokio::{sync::Semaphore, time::timeout};
use url::Url;
use wiber_tls::web_failure;

use super::signing::Headers;

/// A further request fails at once, so that a backend that hangs cannot use up the gateway's file descriptors.
const MAX_REQUESTS: usize = 1_024;
/// Further connections are closed after their request.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// Firewalls forget idle connections without a word, and a request on such a connection would time out.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The addresses of a host share this time, so that a dead first one leaves time for the next.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_600);
const CA_VARIABLE: &str = "SSL_CERT_FILE";
const MAX_HEADERS: usize = 1_000;
/// An answer's body counts as empty if it is larger, or takes longer.
const MAX_BODY_BYTES: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Endpoint {
    url: Url,
    client: Client,
    has_proxy: bool,
    places: Semaphore,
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

impl Endpoint {
    /// Trusts the system's authorities, or those that `SSL_CERT_FILE` names.
    pub(super) fn new(url: Url, proxy: Option<Url>) -> io::Result<Self> {
        let loaded = rustls_native_certs::load_native_certs();
        for error in &loaded.errors {
            tracing::warn!("--app-check: {error}");
        }
        let roots = loaded.certs;
        if roots.is_empty() && url.scheme() == "https" {
            return Err(io::Error::other(
                "--app-check: there is no CA to trust; install ca-certificates, or set SSL_CERT_FILE",
            ));
        }
        let mut builder = Client::builder()
            .tls_backend_preconfigured(wiber_tls::web_config(roots)?)
            .user_agent(format!("Wiber/{}", wiber_protocol::VERSION))
            .http1_title_case_headers()
            .http1_max_headers(MAX_HEADERS)
            .http1_allow_spaces_after_header_name_in_responses(true)
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_ignore_invalid_headers_in_responses(true)
            // RFC 6761, section 6.3. The hosts file of a container often has only one of the two addresses.
            .resolve_to_addrs(
                "localhost",
                &[(Ipv4Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, 0).into()],
            )
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .no_proxy();
        let has_proxy = proxy.is_some();
        if let Some(proxy) = proxy {
            let invalid = |_| io::Error::other("--app-check-proxy: expected a URL such as http://proxy:3128");
            builder = builder.proxy(Proxy::all(proxy).map_err(invalid)?);
        }
        Ok(Self {
            url,
            has_proxy,
            client: builder.build().map_err(io::Error::other)?,
            places: Semaphore::new(MAX_REQUESTS),
        })
    }

    /// Returns the status, and the body unless the status is 2xx.
    pub(super) async fn post(&self, headers: Headers, body: Bytes) -> anyhow::Result<(StatusCode, Bytes)> {
        let _place = self
            .places
            .try_acquire()
            .ok()
            .context("1024 requests wait for its answers")?;
        let send = || {
            let mut request = self.client.post(self.url.clone());
            for (name, value) in &headers {
                request = request.header(*name, value);
            }
            request
                .header(header::CONTENT_TYPE, "application/json")
                .body(body.clone())
                .send()
        };
        let mut answer = send().await;
        // The backend may have closed an idle connection at that moment.
        if let Some(error) = answer.as_ref().err().filter(|error| !error.is_connect()) {
            tracing::debug!("repeating a check: {}", web_failure(error, CA_VARIABLE));
            answer = send().await;
        }
        let response = answer.map_err(|error| {
            let step = match error.is_connect() {
                true if self.has_proxy => "cannot connect through --app-check-proxy",
                true => "cannot connect",
                false => "no answer",
            };
            anyhow!("{step}: {}", web_failure(&error, CA_VARIABLE))
        })?;
        let status = response.status();
        let reading = timeout(BODY_TIMEOUT, read_body(response));
        if status.is_success() {
            // Some servers send the body a delayed acknowledgement later than the head. Reading it frees the connection.
            tokio::spawn(reading);
            return Ok((status, Bytes::new()));
        }
        Ok((status, reading.await.ok().flatten().unwrap_or_default()))
    }
}

async fn read_body(response: Response) -> Option<Bytes> {
    let body = Limited::new(Body::from(response), MAX_BODY_BYTES);
    Some(body.collect().await.ok()?.to_bytes())
}
