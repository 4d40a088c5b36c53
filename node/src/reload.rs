//! Applies changes of `cluster.yaml` and of the certificates while the node runs.

use std::{io, path::PathBuf, sync::Arc};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use wiber_broker::{Broker, platform::runtime};
use wiber_net::{expiry, files};
use wiber_protocol::{
    config::{ConfigFile, NatsEntry, NodeEntry, TlsDir},
    status::Difference,
};

use crate::security::{Access, open_access_warning, tls_files};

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
        let dir = self
            .applied
            .lock()
            .tls
            .as_ref()
            .map(|tls| TlsDir::beside(path, &tls.dir));
        dir.iter()
            .flat_map(|dir| tls_files(dir, &own.id))
            .chain([path.clone()])
            .collect()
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
        if let Some((now, before)) = file.tls.as_ref().zip(applied.tls.as_ref()) {
            let opens = (now.trust_loopback && !before.trust_loopback) || (now.optional && !before.optional);
            ensure!(
                !opens,
                "{name}: to turn `tls.trust_loopback` or `tls.optional` on, restart the node"
            );
        }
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
        let warning = open_access_warning(file, &self.started.own.id, self.started.address);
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
