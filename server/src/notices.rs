//! Warns about two problems that only the gateway can notice: its own certificates are about to expire, or a new
//! cluster has replaced the known cluster.
//!
//! If all nodes start with empty data roots, they cannot detect that an earlier cluster existed. So the gateway stores the
//! cluster's id in two files: one in its data root, and one beside `cluster.yaml`. The second file survives a missing
//! volume and a wrong `--data-root`. A failed write is ignored, because either folder can be read-only.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use wiber_net::{expiry, tls::Expiry};
use wiber_protocol::ids::ClusterId;

use crate::reach::Https;

/// How long the warning about a replaced cluster is shown.
const REPLACED_WARNING_DURATION: Duration = Duration::from_hours(24);

pub(crate) struct Notices {
    https: Option<Https>,
    /// The files with the id of the last known cluster.
    files: [PathBuf; 2],
    /// Set if another cluster has taken the place of the previous one: when that happened, and the warning to show.
    replaced: Mutex<Option<(Instant, String)>>,
}

impl Notices {
    pub(crate) fn new(https: Option<Https>, config: &Path, data_root: &Path) -> Arc<Self> {
        let name = config.file_name().unwrap_or_default().to_string_lossy();
        Arc::new(Self {
            https,
            files: [
                config.with_file_name(format!(".{name}.last-cluster")),
                data_root.join(wiber_net::data_root::LAST_CLUSTER_FILE),
            ],
            replaced: Mutex::default(),
        })
    }

    /// Logs the warnings until `closing` is cancelled. `running` holds the cluster ids that the running nodes report.
    pub(crate) fn start(self: &Arc<Self>, running: watch::Receiver<ClusterIds>, closing: &CancellationToken) {
        let notices = self.clone();
        let certificates = expiry::watch(move || notices.expiry_warnings(), |text| tracing::warn!("{text}"));
        tokio::spawn(closing.clone().run_until_cancelled_owned(certificates));
        tokio::spawn(
            closing
                .clone()
                .run_until_cancelled_owned(self.clone().watch_cluster_id(running)),
        );
    }

    /// Returns the expiries of the HTTPS certificates and of the nodes' CA.
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let own = self.https.iter().flat_map(Https::expiries);
        own.chain(wiber_net::login::connector().ca_expiry()).collect()
    }

    fn expiry_warnings(&self) -> Vec<String> {
        expiry::warnings(&self.expiries(), "the gateway")
    }

    /// Returns the current warnings. In each warning, the text after the first `;` says how to fix the problem.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let replaced = self.replaced.lock().clone();
        let recent = replaced.filter(|(at, _)| at.elapsed() < REPLACED_WARNING_DURATION);
        recent
            .map(|(_, text)| text)
            .into_iter()
            .chain(self.expiry_warnings())
            .collect()
    }

    async fn watch_cluster_id(self: Arc<Self>, mut running: watch::Receiver<ClusterIds>) {
        let mut known = None;
        loop {
            // Wait until all nodes agree on one new cluster id. If the nodes belong to different clusters, they warn
            // about that themselves.
            let is_other = |ids: &ClusterIds| ids.len() == 1 && ids.first() != known.as_ref();
            let Ok(Some(id)) = running.wait_for(is_other).await.map(|ids| ids.first().copied()) else {
                return;
            };
            let (notices, before) = (self.clone(), known.replace(id));
            if let Err(error) =
                tokio::task::spawn_blocking(move || notices.remember_cluster(id, before)).await
            {
                tracing::error!(%error, "cannot compare the cluster with the last known one");
            }
        }
    }

    /// Saves `id` in both `files` as the last known cluster id. If the previous id (`before`, or the one in a file) was
    /// different, warns that the cluster was replaced. Blocks the thread.
    fn remember_cluster(&self, id: ClusterId, before: Option<ClusterId>) {
        let read = |path: &PathBuf| fs::read_to_string(path).ok()?.trim().parse::<ClusterId>().ok();
        let mut replaced = before;
        for path in &self.files {
            let stored = read(path);
            if stored == Some(id) {
                continue;
            }
            match fs::write(path, format!("{id}\n")) {
                // Warn about the file's old id only if the new id could be written. A file that cannot be written keeps
                // the old id, and would cause the warning at every start.
                Ok(()) => replaced = replaced.or(stored),
                Err(error) => tracing::debug!("cannot remember the cluster in {}: {error}", path.display()),
            }
        }
        if let Some(before) = replaced {
            let warning = format!(
                "the cluster {id} has replaced the cluster {before}: unless you have restored it or removed its data, check \
                 the volumes and --data-root; `cluster_id` in cluster.yaml keeps empty folders from founding a cluster"
            );
            tracing::warn!("{warning}");
            *self.replaced.lock() = Some((Instant::now(), warning));
        }
    }
}

type ClusterIds = std::collections::BTreeSet<ClusterId>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_gateway_names_the_earlier_cluster_once() {
        let folder = tempfile::tempdir().unwrap();
        let warns = |config: &str, data_root: &str, id| {
            let data_root = folder.path().join(data_root);
            fs::create_dir_all(&data_root).unwrap();
            let notices = Notices::new(None, &folder.path().join(config), &data_root);
            notices.remember_cluster(ClusterId(id), None);
            notices.replaced.lock().is_some()
        };
        assert!(!warns("cluster.yaml", "data", 1) && !warns("cluster.yaml", "data", 1));
        assert!(warns("cluster.yaml", "wrong", 2));
        assert!(!warns("cluster.yaml", "wrong", 2));
        // The folder of this file cannot be written.
        assert!(warns("missing/cluster.yaml", "wrong", 3));
        assert!(!warns("missing/cluster.yaml", "wrong", 3));
    }
}
