//! Applies changes of `cluster.yaml` and of the certificates while the node runs.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use wiber_broker::{Broker, platform::runtime};
use wiber_net::{expiry, files, login::is_insecure};
use wiber_protocol::{
    config::{ConfigFile, NatsEntry, NodeEntry},
    status::Difference,
};

use crate::security::{Access, check_exposure, tls_files};

/// How often a node looks whether its own certificate needs to be renewed.
const RENEWAL_CHECK_PERIOD: Duration = Duration::from_mins(1);

/// The configuration that the node was started with.
pub(crate) struct Settings {
    pub path: PathBuf,
    pub file: ConfigFile,
    pub own: NodeEntry,
    pub access: Access,
    /// One of the node's listening addresses. An address that other machines can reach is preferred.
    pub address: std::net::IpAddr,
}

pub(crate) struct Reloader {
    started: Settings,
    broker: Arc<Broker>,
    /// The last file that was applied. The lock allows one reload at a time.
    applied: Mutex<ConfigFile>,
}

impl Reloader {
    /// Starts watching the files for changes.
    pub(crate) fn start(started: Settings, broker: Arc<Broker>) -> io::Result<Arc<Self>> {
        let reloader = Arc::new(Self {
            applied: Mutex::new(started.file.clone()),
            started,
            broker,
        });
        reloader.warn_if_open(&reloader.started.file);
        runtime::spawn(reloader.clone().renew_certificate());
        let access = reloader.started.access.clone();
        runtime::spawn(expiry::watch(
            move || access.expiry_warnings(),
            |text| tracing::warn!(target: "node", "{text}"),
        ));
        let (listing, applying) = (reloader.clone(), reloader.clone());
        files::watch_files(
            move || listing.paths(),
            move || applying.reload().map(drop),
            |text| tracing::warn!(target: "node", "{text}"),
        )?;
        Ok(reloader)
    }

    fn paths(&self) -> Vec<PathBuf> {
        let Settings { path, own, .. } = &self.started;
        let mut paths = tls_files(&self.applied.lock(), path, &own.id);
        paths.push(path.clone());
        paths
    }

    /// Renews the certificate that the node signs itself. Runs forever.
    async fn renew_certificate(self: Arc<Self>) {
        let period = RENEWAL_CHECK_PERIOD.min(self.started.access.certificate_lifetime / 8);
        loop {
            tokio::time::sleep(period).await;
            if !self.started.access.is_renewal_due() {
                continue;
            }
            let reloader = self.clone();
            // Use the file that is in force, so that a mistake in cluster.yaml cannot let the certificate expire.
            let renew = move || {
                let Settings {
                    path, own, access, ..
                } = &reloader.started;
                access.load(&reloader.applied.lock(), path, own)
            };
            match runtime::blocking(renew)
                .await
                .map_err(anyhow::Error::from)
                .flatten()
            {
                Ok(()) => tracing::info!(target: "node", "renewed the certificate"),
                Err(error) => tracing::warn!(target: "node", "cannot renew the certificate: {error:#}"),
            }
        }
    }

    /// Reads all files, and applies all or nothing. Returns the changed keys that need a restart. Blocks the thread.
    pub(crate) fn reload(&self) -> Result<Vec<&'static str>, String> {
        let mut applied = self.applied.lock();
        let result = self.apply(&mut applied).map_err(|error| format!("{error:#}"));
        let id = &self.started.own.id;
        self.broker.show_warning(
            RELOAD_WARNING_NAME,
            result
                .as_ref()
                .err()
                .map(|error| format!("{id}: {}", files::unusable_file_warning(error))),
        );
        result
    }

    /// Compares the members' `cluster.yaml` files, and returns the keys whose values differ.
    pub(crate) async fn differences(&self) -> Vec<Difference> {
        self.broker.compare_config_files().await
    }

    fn apply(&self, applied: &mut ConfigFile) -> anyhow::Result<Vec<&'static str>> {
        let Settings {
            path, own, access, ..
        } = &self.started;
        let name = path.display().to_string();
        ensure!(path.is_file(), "{name} is missing, or not a regular file");
        let file = ConfigFile::parse_bytes(
            &std::fs::read(path).with_context(|| format!("cannot read {name}"))?,
            &name,
        )?;
        ensure!(
            file.tls.is_some() == applied.tls.is_some(),
            "{name}: to add or remove `tls`, restart the node"
        );
        // Refuse a file that no longer has `users`, so that a truncated file cannot turn off the node's access control.
        ensure!(
            file.users.is_some() || applied.users.is_none(),
            "{name} has no `users`; to let everybody in, restart the node"
        );
        let openings = |file: &ConfigFile| {
            let is_optional = file.tls.as_ref().is_some_and(|tls| tls.optional);
            [file.trusts_loopback(is_insecure()), is_optional]
        };
        ensure!(
            openings(&file)
                .into_iter()
                .zip(openings(applied))
                .all(|(now, before)| before || !now),
            "{name}: to turn `tls.trust_loopback` or `tls.optional` on, restart the node"
        );
        check_exposure(&file, &own.id, self.started.address, is_insecure())?;
        let expiries = access.expiries();
        access.load(&file, path, own)?;
        self.broker.set_config_summary(file.summary());
        self.warn_if_open(&file);
        let waiting = needs_restart(&self.started.file, &file);
        if expiries != access.expiries() {
            tracing::info!(target: "node", "loaded a new certificate");
        }
        if std::mem::replace(applied, file) != *applied {
            tracing::info!(target: "node", "read {name} again, and applied its users, `tls`, retention and limits");
            if !waiting.is_empty() {
                tracing::info!(target: "node", "these changes wait for a restart: {}", waiting.join(", "));
            }
        }
        Ok(waiting)
    }

    fn warn_if_open(&self, file: &ConfigFile) {
        let warning = check_exposure(file, &self.started.own.id, self.started.address, is_insecure());
        let warning = warning.unwrap_or_else(|refusal| Some(refusal.to_string()));
        if let Some(warning) = warning.as_ref().filter(|_| !self.broker.has_warning("open")) {
            tracing::warn!(target: "node", "{warning}");
        }
        self.broker.show_warning("open", warning);
    }
}

/// The name of the warning about a file that cannot be used.
pub(crate) const RELOAD_WARNING_NAME: &str = "reload";

fn needs_restart(started: &ConfigFile, now: &ConfigFile) -> Vec<&'static str> {
    let fixed = |nats: &NatsEntry| (nats.optional, nats.origins.clone(), nats.domain.clone());
    let keys = [
        ("nodes", started.nodes != now.nodes),
        ("aliases", started.aliases != now.aliases),
        ("network", started.network != now.network),
        ("nats", fixed(&started.nats) != fixed(&now.nats)),
    ];
    keys.into_iter()
        .filter_map(|(key, differs)| differs.then_some(key))
        .collect()
}
