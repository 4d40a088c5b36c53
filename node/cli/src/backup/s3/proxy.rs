//! Sends requests to an S3 server through an HTTP proxy.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use percent_encoding::percent_decode_str;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use url::Url;

use super::profile::first_env_value;
use crate::{backup::troubles::PermanentError, outside};

const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer answer to `CONNECT` is an error.
const MAX_ANSWER_BYTES: usize = 16 << 10;
pub(super) const LOGIN_HINT: &str =
    "; put the proxy's user and password into WIBER_S3_PROXY, as in http://user:password@host:3128";

#[derive(Clone, Debug, Args)]
pub(crate) struct ProxyOptions {
    /// Reach the S3 server through this HTTP proxy, such as `http://proxy:3128`; `HTTPS_PROXY` is not used
    #[arg(long, env = "WIBER_S3_PROXY", hide_env_values = true, value_name = "URL")]
    proxy: Option<String>,
}

pub(super) struct Proxy {
    host: String,
    port: u16,
    /// The value of `Proxy-Authorization`.
    pub login: Option<String>,
}

/// If the environment sets `HTTPS_PROXY` or a similar variable, returns a hint that this proxy was not used. The hint
/// is appended to the error of a direct request.
pub(super) fn unused_proxy_hint() -> Option<String> {
    let mut names = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"].into_iter();
    let name = names.find(|name| first_env_value(&[name]).is_some())?;
    Some(format!(
        " ({name} is set, but a proxy is used only with --proxy or WIBER_S3_PROXY)"
    ))
}

impl Proxy {
    pub(super) fn from_options(options: &ProxyOptions) -> anyhow::Result<Option<Self>> {
        let text = options.proxy.as_deref().filter(|text| !text.is_empty());
        // Do not repeat the option's value in the error, because it may contain a password.
        let expected = "--proxy must look like http://proxy:3128, also for a server with HTTPS; percent-encode a password";
        text.map(|text| Self::parse(text).context(expected)).transpose()
    }

    fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(&format!("http://{}", text.trim_start_matches("http://"))).ok()?;
        if &url[url::Position::BeforePath..] != "/" {
            return None;
        }
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login: Vec<u8> = percent_decode_str(&login).collect();
        Some(Self {
            host: url.host_str()?.to_owned(),
            port: url.port_or_known_default()?,
            login: (login != b":").then(|| format!("Basic {}", data_encoding::BASE64.encode(&login))),
        })
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub(super) async fn connect(&self) -> anyhow::Result<TcpStream> {
        outside::connect(&self.host, self.port).await.context("the proxy")
    }

    /// Opens a tunnel (RFC 9110, section 9.3.6). The proxy looks up `host`.
    pub(super) async fn tunnel(&self, host: &str, port: u16) -> anyhow::Result<TcpStream> {
        let mut socket = self.connect().await?;
        let login = self
            .login
            .as_ref()
            .map(|login| format!("Proxy-Authorization: {login}\r\n"));
        let request = format!(
            "CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n{}\r\n",
            login.unwrap_or_default()
        );
        let answer = timeout(TUNNEL_TIMEOUT, status_of(&mut socket, &request)).await;
        let status = answer
            .context("the proxy is silent")?
            .context("the proxy opens no tunnel")?;
        let refusal = format!("the proxy answers {status} to CONNECT {host}:{port}");
        match status {
            200..300 => Ok(socket),
            407 => bail!(PermanentError(refusal + LOGIN_HINT)),
            403 | 405 => bail!(PermanentError(refusal)),
            _ => bail!(refusal),
        }
    }
}

/// Sends `request`, and reads no more than the head of its answer.
async fn status_of(socket: &mut TcpStream, request: &str) -> anyhow::Result<u16> {
    socket.write_all(request.as_bytes()).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        ensure!(head.len() < MAX_ANSWER_BYTES, "its answer is too long");
        head.push(socket.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    let status = head
        .strip_prefix("HTTP/")
        .and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
    status.context("its answer is not HTTP")
}
