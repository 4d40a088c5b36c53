//! The certificate of a node. The node presents it to its clients, and to other nodes on both incoming and outgoing
//! connections.

use std::{io, path::Path, sync::Arc};

use rustls::{
    RootCertStore, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{Chain, Connector, Expiry, Stream, TlsError, connector, expiry::RENEW_WITHIN_S, failure, files};

/// The checked certificate and key of a node.
#[derive(Clone, Debug)]
pub struct NodeTls {
    server: Arc<ServerConfig>,
    of_clients: Arc<dyn ClientCertVerifier>,
    connector: Connector,
    /// The expiries of the node's own certificate, of its intermediate certificates and of the CA, in this order.
    expiries: Vec<Expiry>,
}

impl NodeTls {
    /// Reads the three PEM files. Fails if a client or node that connects to `host` would refuse the certificate.
    /// Blocks the thread.
    pub fn load(ca: &Path, cert: &Path, key: &Path, host: &str) -> Result<Self, TlsError> {
        let roots = files::read_root_store(ca)?;
        Self::with_key(ca, roots, files::certified_key(cert, key)?, cert, host)
    }

    /// Like [`Self::load`], for a certificate and a key in PEM that were just made with the file `ca_key`.
    pub fn from_pem(ca: &Path, ca_key: &Path, cert: &str, key: &str, host: &str) -> Result<Self, TlsError> {
        let invalid = |error: &dyn std::fmt::Display| TlsError::new(ca_key, error);
        let cert = CertificateDer::from_pem_slice(cert.as_bytes()).map_err(|error| invalid(&error))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| invalid(&error))?;
        let own =
            CertifiedKey::from_der(vec![cert], key, &files::provider()).map_err(|error| invalid(&error))?;
        Self::with_key(ca, files::read_root_store(ca)?, own.into(), ca_key, host)
    }

    /// Errors about the certificate name the file `cert`.
    fn with_key(
        ca: &Path,
        (roots, ca_expiry): (Arc<RootCertStore>, Option<Expiry>),
        own: Arc<CertifiedKey>,
        cert: &Path,
        host: &str,
    ) -> Result<Self, TlsError> {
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
            .map_err(|error| TlsError::new(cert, failure::describe_error(&error)))?;
        let mut expiries = Expiry::of_chain(&own.cert, cert, "renew it, for example with `wiber certs`");
        expiries.extend(ca_expiry);
        let resolver = Arc::new(SingleCertAndKey::from(own.clone()));
        Ok(Self {
            server: files::build_server_config(own, of_clients.clone()),
            of_clients,
            connector: Connector::with_config(
                connector::client_config_builder(roots).with_client_cert_resolver(resolver),
            ),
            expiries,
        })
    }

    /// Returns whether `chain`, the certificates that another node has presented, would pass verification now.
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

    /// Returns the expiries of the certificates that a handshake depends on.
    pub fn expiries(&self) -> &[Expiry] {
        &self.expiries
    }

    /// Returns whether the node's own certificate expires within 30 days.
    pub fn expires_soon(&self) -> bool {
        let soon_s = UnixTime::now().as_secs() + RENEW_WITHIN_S;
        self.expiries.first().is_some_and(|own| own.at_s < soon_s)
    }
}

/// Returns whether `host` is a valid DNS name or IP address, so that a certificate can be issued for it.
pub fn can_name(host: &str) -> bool {
    ServerName::try_from(host).is_ok()
}
