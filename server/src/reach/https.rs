//! The gateway's own certificate. It is reloaded when its files change.

use std::{io, path::PathBuf, sync::Arc};

use parking_lot::RwLock;
use tokio_rustls::TlsAcceptor;
use wiber_net::tls::{Expiry, server_config};

/// The TLS acceptor for the gateway's certificate, and the certificate's expiry. Clones share both.
#[derive(Clone)]
pub(crate) struct Https(Arc<RwLock<(TlsAcceptor, Vec<Expiry>)>>);

impl Https {
    pub(super) fn load(cert: PathBuf, key: PathBuf) -> io::Result<Self> {
        let paths = vec![cert.clone(), key.clone()];
        let read = move || server_config(&cert, &key).map(|(config, expiries)| (config.into(), expiries));
        let https = Self(Arc::new(RwLock::new(read().map_err(io::Error::other)?)));
        let shared = https.0.clone();
        let apply = move || {
            read()
                .map(|new| *shared.write() = new)
                .map_err(|error| error.to_string())
        };
        wiber_net::files::watch_files(move || paths.clone(), apply, |text| tracing::warn!("{text}"))?;
        Ok(https)
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.0.read().0.clone()
    }

    /// Returns when the certificate and its chain expire.
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        self.0.read().1.clone()
    }
}
