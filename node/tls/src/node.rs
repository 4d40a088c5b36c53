//! The certificate of a node. The node shows it to its clients, and to the other nodes in both directions.

use std::{io, path::Path, sync::Arc, time::Duration};

use rustls::{
    CertificateError, Error, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{ServerName, UnixTime},
    server::WebPkiClientVerifier,
    sign::SingleCertAndKey,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{Connector, Stream, TlsError, connector, failure, files};

/// A certificate that expires within this time should be renewed.
const RENEW_WITHIN: Duration = Duration::from_hours(30 * 24);

/// The checked certificate and key of a node.
#[derive(Clone, Debug)]
pub struct NodeTls {
    server: Arc<ServerConfig>,
    connector: Connector,
    /// The end of the certificate's validity, in Unix seconds.
    expires_s: u64,
}

impl NodeTls {
    /// Reads the three PEM files. Fails if others who connect to `host` would refuse the certificate. Blocks the thread.
    pub fn load(ca: &Path, cert: &Path, key: &Path, host: &str) -> Result<Self, TlsError> {
        let (roots, own) = (files::roots(ca)?, files::certified_key(cert, key)?);
        let of_servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), files::provider())
            .build()
            .map_err(|error| TlsError::new(ca, error))?;
        let of_clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), files::provider())
            .allow_unauthenticated()
            .build()
            .map_err(|error| TlsError::new(ca, error))?;
        let name = ServerName::try_from(host)
            .map_err(|_| TlsError::new(cert, format!("no certificate can name the host `{host}`")))?;
        let (leaf, intermediates) = (&own.cert[0], &own.cert[1..]);
        let verify_at = |time| of_servers.verify_server_cert(leaf, intermediates, &name, &[], time);
        verify_at(UnixTime::now())
            .and_then(|_| of_clients.verify_client_cert(leaf, intermediates, UnixTime::now()))
            .map_err(|error| TlsError::new(cert, failure::in_words(&error)))?;
        // rustls reveals the end of the validity only in this error.
        let expires_s = match verify_at(UnixTime::since_unix_epoch(Duration::MAX)) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
                not_after.as_secs()
            }
            _ => u64::MAX,
        };
        let resolver = Arc::new(SingleCertAndKey::from(own.clone()));
        Ok(Self {
            server: files::server(own, of_clients),
            connector: Connector::with_config(connector::client(roots).with_client_cert_resolver(resolver)),
            expires_s,
        })
    }

    /// Returns a connector that shows this node's certificate.
    pub fn connector(&self) -> Connector {
        self.connector.clone()
    }

    /// Answers a TLS handshake, without a timeout. The client needs no certificate; see [`Stream::is_with_node`].
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        let tls = Box::pin(TlsAcceptor::from(self.server.clone()).accept(socket)).await;
        Ok(Stream::Tls(Box::new(tls.map_err(failure::explain)?.into())))
    }

    /// Returns the end of the certificate's validity, in Unix seconds.
    pub fn expires_s(&self) -> u64 {
        self.expires_s
    }

    /// Returns the time until the certificate expires, if that is less than 30 days. Zero means that it has expired.
    pub fn expires_soon(&self) -> Option<Duration> {
        let left = Duration::from_secs(self.expires_s.saturating_sub(UnixTime::now().as_secs()));
        (left < RENEW_WITHIN).then_some(left)
    }
}
