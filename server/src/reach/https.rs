//! The gateway's own certificate. It follows its files.

use std::{io, path::PathBuf, sync::Arc};

use parking_lot::RwLock;
use tokio_rustls::TlsAcceptor;
use wiber_net::tls::server_config;

/// Clones share the certificate and its expiry.
#[derive(Clone)]
pub(crate) struct Https(Arc<RwLock<(TlsAcceptor, u64)>>);

impl Https {
    pub(super) fn load(cert: PathBuf, key: PathBuf) -> io::Result<Self> {
        let paths = vec![cert.clone(), key.clone()];
        let read = move || server_config(&cert, &key).map(|(config, expires_s)| (config.into(), expires_s));
        let https = Self(Arc::new(RwLock::new(read().map_err(io::Error::other)?)));
        let shared = https.0.clone();
        let apply = move || {
            read()
                .map(|new| *shared.write() = new)
                .map_err(|error| error.to_string())
        };
        wiber_net::files::follow(move || paths.clone(), apply, |text| tracing::warn!("{text}"))?;
        Ok(https)
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.0.read().0.clone()
    }

    /// Returns the end of the validity, in Unix seconds.
    pub(crate) fn expires_s(&self) -> u64 {
        self.0.read().1
    }
}
