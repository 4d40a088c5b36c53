//! Reads certificates and private keys from PEM files. All functions block the thread.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    RootCertStore, ServerConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{NoClientAuth, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};

use crate::expiry::Expiry;

/// The error for an unusable certificate file or key file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct TlsError {
    path: PathBuf,
    reason: String,
}

impl TlsError {
    pub(crate) fn new(path: &Path, reason: impl Display) -> Self {
        Self {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// Returns a TLS server configuration without client authentication, and the expiries of its certificates. The file
/// `cert` contains the server's certificate, followed by any intermediate certificates.
pub fn server_config(cert: &Path, key: &Path) -> Result<(Arc<ServerConfig>, Vec<Expiry>), TlsError> {
    let own = certified_key(cert, key)?;
    let expiries = Expiry::of_chain(&own.cert, cert, "renew it");
    Ok((build_server_config(own, Arc::new(NoClientAuth)), expiries))
}

pub(crate) fn build_server_config(
    own: Arc<CertifiedKey>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Arc<ServerConfig> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    Arc::new(config)
}

/// Returns the crypto provider. It is named explicitly, because a program that uses the client library may link a
/// second provider.
#[allow(
    deprecated,
    reason = "ring has no post-quantum algorithms, but builds much faster than the alternative"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Reads a certificate and its key, and checks that they belong together.
pub(crate) fn certified_key(cert: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(cert)?;
    let private = PrivateKeyDer::from_pem_slice(&read(key, "private key")?).map_err(|_| {
        TlsError::new(
            key,
            "expected a private key in PEM format without a passphrase (`BEGIN PRIVATE KEY`)",
        )
    })?;
    match CertifiedKey::from_der(chain, private, &provider()) {
        Ok(certified) => Ok(Arc::new(certified)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(TlsError::new(
            key,
            format!(
                "this key does not belong to the first certificate in {}",
                cert.display()
            ),
        )),
        Err(rustls::Error::InvalidCertificate(error)) => Err(TlsError::new(
            cert,
            format!("expected an X.509 certificate of version 3: {error}"),
        )),
        Err(error) => Err(TlsError::new(
            key,
            format!(
                "this kind of key is not supported; use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits ({error})"
            ),
        )),
    }
}

/// Reads the certificates of one or more certificate authorities. Also returns when the first one expires.
pub(crate) fn read_root_store(ca: &Path) -> Result<(Arc<RootCertStore>, Option<Expiry>), TlsError> {
    let (mut roots, all) = (RootCertStore::empty(), certificates(ca)?);
    let expiry = Expiry::of_authorities(&all, ca);
    for certificate in all {
        roots.add(certificate).map_err(|error| TlsError::new(ca, error))?;
    }
    Ok((Arc::new(roots), expiry))
}

/// Reads the certificates in a PEM file. Fails if there is none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read(path, "certificate")?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(TlsError::new(
            path,
            "expected a certificate in PEM format (`BEGIN CERTIFICATE`), complete up to its `END` line",
        )),
    }
}

fn read(path: &Path, what: &str) -> Result<Vec<u8>, TlsError> {
    let bytes = std::fs::read(path)
        .map_err(|error| TlsError::new(path, format!("cannot read the {what}: {error}")))?;
    // Remove all byte order marks, not only the first. If several files were concatenated, each part can start with a
    // mark.
    Ok(String::from_utf8_lossy(&bytes)
        .replace('\u{feff}', "")
        .into_bytes())
}
