//! The certificate of a node. The node shows it to its clients, and to the other nodes in both directions.

use std::{io, path::Path, sync::Arc, time::Duration};

use rustls::{
    ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{ServerName, UnixTime},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::SingleCertAndKey,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{Chain, Connector, Stream, TlsError, connector, failure, files};

/// A certificate that expires within this time should be renewed.
const RENEW_WITHIN: Duration = Duration::from_hours(30 * 24);

/// The checked certificate and key of a node.
#[derive(Clone, Debug)]
pub struct NodeTls {
    server: Arc<ServerConfig>,
    of_clients: Arc<dyn ClientCertVerifier>,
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
        let name = ServerName::try_from(wiber_names::bare(host))
            .map_err(|_| TlsError::new(cert, format!("no certificate can name the host `{host}`")))?;
        let (leaf, intermediates) = (&own.cert[0], &own.cert[1..]);
        of_servers
            .verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now())
            .and_then(|_| of_clients.verify_client_cert(leaf, intermediates, UnixTime::now()))
            .map_err(|error| TlsError::new(cert, failure::in_words(&error)))?;
        let expires_s = files::expires_s(leaf);
        let resolver = Arc::new(SingleCertAndKey::from(own.clone()));
        Ok(Self {
            server: files::server(own, of_clients.clone()),
            of_clients,
            connector: Connector::with_config(connector::client(roots).with_client_cert_resolver(resolver)),
            expires_s,
        })
    }

    /// Returns whether a node that has shown these certificates would be accepted now.
    pub fn accepts(&self, chain: &Chain) -> bool {
        chain.0.split_first().is_some_and(|(leaf, rest)| {
            self.of_clients
                .verify_client_cert(leaf, rest, UnixTime::now())
                .is_ok()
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

/// Returns whether a certificate can name this host.
pub fn can_name(host: &str) -> bool {
    ServerName::try_from(host).is_ok()
}
