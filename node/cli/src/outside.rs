//! Connections to servers that are not Wiber's: an object store, or a NATS server.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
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

/// Returns the TLS settings of a client that trusts the CAs in the file `ca`, or else the system's CAs. `identity` names the files
/// of a client certificate and its key.
pub(crate) fn tls(ca: Option<&Path>, identity: Option<(&Path, &Path)>) -> anyhow::Result<ClientConfig> {
    let read = |path: &Path| {
        let text = fs::read(path).map(|bytes| wiber_net::secrets::decode_text(&bytes));
        text.with_context(|| format!("cannot read {}", path.display()))
    };
    let certificates = |path: &Path| {
        let all = CertificateDer::pem_slice_iter(read(path)?.as_bytes()).collect::<Result<Vec<_>, _>>();
        all.with_context(|| format!("cannot read certificates from {}", path.display()))
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match ca {
        Some(path) => certificates(path)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    ensure!(
        !roots.is_empty(),
        "there is no CA to trust: name a file with one, or install ca-certificates"
    );
    let config = ClientConfig::builder_with_provider(wiber_tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let config = match identity {
        Some((certificate, key)) => {
            let key = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes())
                .with_context(|| format!("cannot read a private key from {}", key.display()))?;
            config.with_client_auth_cert(certificates(certificate)?, key)?
        }
        None => config.with_no_client_auth(),
    };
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
