//! How other machines reach the gateway: its address, its public URL, its certificate and its tokens.
//! `http/access/` applies these settings to requests.

mod address;
mod https;
mod keyring;
mod links;
mod sessions;
mod token_file;

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use self::address::Bind;
pub(crate) use self::{
    address::PublicUrl,
    https::Https,
    keyring::{Grant, Keyring},
    links::{TokenCommand, announce_tokens},
    sessions::SESSION_LIFETIME,
    token_file::TokenError,
};

/// The command-line options that say how the gateway is reached.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ReachOptions {
    /// IP address to listen on, with or without a port [default: 0.0.0.0, all IPv4 addresses]
    #[arg(long, env = "WIBER_BIND", value_name = "ADDRESS")]
    bind: Option<Bind>,
    /// URL under which users reach the gateway; required behind a proxy. Every request then needs a token
    #[arg(long, env = "WIBER_PUBLIC_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) public_url: Option<PublicUrl>,
    /// Let the pages of this origin use the API with a token, such as `http://localhost:5173` (repeatable)
    #[arg(long, env = "WIBER_ALLOW_ORIGIN", hide_env_values = true, value_name = "URL", value_delimiter = ',', value_parser = parse_origin)]
    pub(crate) allow_origin: Vec<String>,
    /// Serve HTTPS with this certificate chain (PEM)
    #[arg(long, env = "WIBER_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(
        long,
        env = "WIBER_TLS_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,
}

/// Parses an origin, and normalizes it to the form that browsers send in the `Origin` header.
fn parse_origin(text: &str) -> Result<String, &'static str> {
    let url = url::Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https") && url.path() == "/" && !text.contains('*'));
    url.map(|url| url.origin().ascii_serialization())
        .ok_or("expected an origin without a path and without `*`, such as https://shop.example.org")
}

/// Returns the address that this machine can use to connect to a listener bound to `address`.
pub(crate) fn locally_reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

impl ReachOptions {
    /// Returns the address to listen on. `port` is used if `--bind` names none.
    pub(crate) fn listen_address(&self, port: u16) -> SocketAddr {
        match self.bind {
            Some(bind) => (bind.ip, bind.port.unwrap_or(port)).into(),
            None => (Ipv4Addr::UNSPECIFIED, port).into(),
        }
    }

    /// Reads the certificate and its key. Returns `None` for plain HTTP.
    pub(crate) fn tls(&self) -> std::io::Result<Option<Https>> {
        let files = self.tls_cert.as_ref().zip(self.tls_key.as_ref());
        files
            .map(|(cert, key)| Https::load(cert.clone(), key.clone()))
            .transpose()
    }

    /// Returns the scheme of the gateway's own port. A proxy may use another one.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls_cert.is_some() { "https" } else { "http" }
    }

    /// Returns the path prefix without a final slash. It is empty by default.
    pub(crate) fn prefix(&self) -> &str {
        self.public_url.as_ref().map_or("", PublicUrl::prefix)
    }

    /// Returns the gateway's URL for clients on this machine. The gateway listens on `address`.
    pub(crate) fn local_url(&self, address: SocketAddr) -> String {
        let address = locally_reachable(address);
        format!("{}://{address}{}/", self.scheme(), self.prefix())
    }
}
