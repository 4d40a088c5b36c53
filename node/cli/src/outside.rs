//! Connections to servers that are not Wiber's: an object store, or a NATS server.

use std::{fs, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig,
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
        sign::{CertifiedKey, SingleCertAndKey},
    },
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Opens a TCP connection. `host` is written as in a URL, so an IPv6 address has brackets.
pub(crate) async fn connect(host: &str, port: u16) -> anyhow::Result<TcpStream> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((strip_brackets(host), port))).await;
    let socket = connected.map_err(std::io::Error::from).flatten();
    let socket = socket.with_context(|| format!("cannot connect to {host}:{port}"))?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

fn strip_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

fn read(path: &Path) -> anyhow::Result<String> {
    let text = fs::read(path).map(|bytes| wiber_net::secrets::decode_text(&bytes));
    text.with_context(|| format!("cannot read {}", path.display()))
}

fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(read(path)?.as_bytes()).collect::<Result<Vec<_>, _>>();
    all.with_context(|| format!("cannot read certificates from {}", path.display()))
}

/// Returns the TLS settings of a client that trusts the CAs in the file `ca`, or else the system's CAs. `identity` names
/// the files of a client certificate and its key.
pub(crate) fn tls(ca: Option<&Path>, identity: Option<(&Path, &Path)>) -> anyhow::Result<ClientConfig> {
    let roots = match ca {
        Some(path) => certificates(path)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    ensure!(
        !roots.is_empty(),
        "there is no CA to trust: name a file with one, or install ca-certificates"
    );
    let mut config = wiber_tls::web_config(roots)?;
    if let Some((certificate, key)) = identity {
        let key = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes())
            .with_context(|| format!("cannot read a private key from {}", key.display()))?;
        let own = CertifiedKey::from_der(certificates(certificate)?, key, &wiber_tls::provider())?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
    }
    Ok(config)
}

pub(crate) async fn tls_handshake(
    socket: TcpStream,
    host: &str,
    tls: &TlsConnector,
) -> anyhow::Result<Box<dyn Socket>> {
    let handshake = tls.connect(ServerName::try_from(strip_brackets(host).to_owned())?, socket);
    let secured = timeout(CONNECT_TIMEOUT, handshake)
        .await
        .map_err(std::io::Error::from)
        .flatten();
    Ok(Box::new(secured.with_context(|| format!("TLS with {host}"))?))
}
