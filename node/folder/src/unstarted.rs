//! Handles a backup that was restored into this node's data root, but under another node's name.
//!
//! `wiber restore` cannot tell which node an empty data root belongs to, so it might write n1's folder onto n2's
//! volume. Then no node would find any data, and they would form an empty cluster.
//!
//! To prevent that, n2 answers no requests until n1 runs. If n1 runs without data, it cannot see the backup, so n2
//! adopts the backup. If n1 runs with older data, the operator must decide which data to keep.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    slice, thread,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use wiber_net::admin::fetch_statuses;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    ids::ClusterId,
};

use crate::{
    atomic_file::{OsFiles, error_with_path, sync_folder},
    data_dir::{DataDirError, IDENTITY_FILE, LAMPORT_FILE, lock_for_maintenance, set_aside},
    identity::{ContinuedLog, Identity, member_from_spec},
    in_place,
    origin::ORIGIN_FILE,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A restored data folder that no node has used yet.
struct UnusedRestore {
    name: String,
    path: PathBuf,
    cluster_id: ClusterId,
    log: ContinuedLog,
}

/// Blocks while the node `own` has no data and `data_root` contains an unused restored backup. Returns whether `own`
/// adopted that backup as its data folder. Passes messages for the operator to `say`.
pub fn resolve_unused_restore(
    data_root: &Path,
    own: &NodeSpec,
    config: &ClusterConfig,
    now_us: i64,
    say: impl Fn(String),
) -> anyhow::Result<bool> {
    let (id, folder) = (&own.id, data_root.join(&own.id));
    if has_data(&folder, id) {
        return Ok(false);
    }
    let repeat = format!(
        "repeat `wiber restore` with --replace --id {id} --data-root {}",
        data_root.display()
    );
    if let Some(nested) = config
        .nodes
        .iter()
        .map(|node| folder.join(&node.id))
        .find(|path| is_unused(path))
    {
        bail!(
            "{id} has no data, because the backup was restored one folder too deep, to {}; {repeat}",
            nested.display()
        );
    }
    let Some(found) = UnusedRestore::find(data_root, id)? else {
        return Ok(false);
    };
    let (name, path) = (&found.name, found.path.display());
    let named = config.node(name).with_context(|| {
        format!(
            "{id} has no data, and {path} is a restored backup for a node that cluster.yaml lacks; move that folder away, and \
             restore with this node's cluster.yaml and --id {id}"
        )
    })?;
    let ways_out = format!(
        "To give the backup to {id}, stop all nodes, and {repeat}. To go on without it, move that folder away"
    );
    say(format!(
        "waiting for {name} to start, because {path} is a restored backup for {name}. {ways_out}"
    ));
    let mut has_warned = false;
    loop {
        // Check the folder only after fetching the node's status. A node writes into its folder before it answers, so
        // in this order a folder that it uses never looks unused.
        let status = fetch_statuses(slice::from_ref(named))?
            .into_iter()
            .flatten()
            .find(|status| status.id == *name);
        if !is_unused(&found.path) {
            return Ok(false);
        }
        let settled = match status {
            Some(status) if status.cluster_id.is_none() => {
                Some(found.reassign_to_node(own, config, data_root, now_us).map(|()| {
                    say(format!(
                        "{name} runs with another data root, so {id} takes the restored backup"
                    ));
                    true
                }))
            }
            // The node `name` started a new cluster from a different data folder, instead of from the restored backup.
            // That cluster is waiting for this node, so move the unused backup out of the way.
            Some(status) if status.awaited.contains(id) => {
                let aside = set_aside(data_root, name, now_us).map_err(anyhow::Error::from);
                Some(aside.map(|_| {
                    say(format!(
                        "{name} has begun a new cluster with other data, so {path} is set aside"
                    ));
                    false
                }))
            }
            Some(status) if !has_warned && !status.members.is_empty() => {
                has_warned = true;
                say(format!(
                    "still waiting, because {name} runs with other data than the restored backup in {path}. {ways_out}"
                ));
                None
            }
            _ => None,
        };
        match settled {
            None => {}
            // Another node that shares this data root locked the restored folder first.
            Some(Err(error)) if matches!(error.downcast_ref(), Some(DataDirError::InUse { path, .. }) if *path == found.path) =>
                {}
            Some(Err(_)) if !is_unused(&found.path) && !has_data(&folder, id) => return Ok(false),
            Some(result) => {
                return result
                    .with_context(|| format!("{id} cannot move the restored backup in {path}. {ways_out}"));
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether a node's folder contains data. An identity file alone does not count: a node has one even if it was
/// only prepared or never found a cluster. Damage to the folder is reported later, not here.
fn has_data(folder: &Path, id: &str) -> bool {
    folder.join(in_place::RESTORED_DIR).exists()
        || match Identity::load(&folder.join(IDENTITY_FILE), id, &OsFiles) {
            Ok(Some(identity)) => identity.cluster_id.is_some(),
            Ok(None) => folder.join(LAMPORT_FILE).exists(),
            Err(_) => true,
        }
}

fn is_unused(folder: &Path) -> bool {
    let has = |name: &str| folder.join(name).exists();
    has(IDENTITY_FILE) && !has(LAMPORT_FILE) && !has(ORIGIN_FILE)
}

impl UnusedRestore {
    fn find(data_root: &Path, own: &str) -> anyhow::Result<Option<Self>> {
        let entries = match fs::read_dir(data_root) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
                ) =>
            {
                return Ok(None);
            }
            entries => entries.map_err(|error| error_with_path(data_root, "cannot read", &error))?,
        };
        Ok(entries.flatten().find_map(|entry| {
            let (name, path) = (entry.file_name().into_string().ok()?, entry.path());
            // Skip folders with a dot in their name, because they are set aside or incomplete. Also skip folders that a
            // node has used.
            if name.contains('.') || !is_unused(&path) {
                return None;
            }
            // The identity file normally contains the folder's name. After a crash in `reassign_to_node`, it contains
            // `own` instead, so try both.
            //
            // Skip a folder whose identity file is damaged. The node that owns the folder reports that damage.
            let load = |name: &str| Identity::load(&path.join(IDENTITY_FILE), name, &OsFiles).ok()?;
            let identity = load(&name).or_else(|| load(own))?;
            Some(Self {
                name,
                path,
                cluster_id: identity.cluster_id?,
                log: identity.continued_log?,
            })
        }))
    }

    /// Makes the restored folder the data folder of the node `own`. Only the identity file needs the new node name. The
    /// log does not contain a name yet, because the node writes the new cluster's first entry at its first start.
    fn reassign_to_node(
        &self,
        own: &NodeSpec,
        config: &ClusterConfig,
        data_root: &Path,
        now_us: i64,
    ) -> anyhow::Result<()> {
        ensure!(!self.path.is_symlink(), "it is a link");
        let target = data_root.join(&own.id);
        fs::create_dir_all(&target)?;
        let _locks = (
            lock_for_maintenance(&target, now_us)?,
            lock_for_maintenance(&self.path, now_us)?,
        );
        ensure!(is_unused(&self.path), "another node has used it");
        if target.join(IDENTITY_FILE).exists() {
            in_place::set_aside(&target, now_us)?;
        }
        let others = config
            .nodes
            .iter()
            .filter(|node| node.id != own.id)
            .map(member_from_spec);
        Identity::for_new_cluster(
            member_from_spec(own),
            others.collect(),
            self.cluster_id,
            self.log,
            &mut rand::rng(),
        )
        .store(&self.path.join(IDENTITY_FILE), &OsFiles)?;
        // Delete the `logs` subfolder of the restored data, so that it cannot clash with the node's own `logs`, to
        // which a gateway may already be writing.
        let output = self.path.join("logs");
        if output.exists() {
            fs::remove_dir_all(output)?;
        }
        fs::rename(&self.path, target.join(in_place::RESTORED_DIR))?;
        sync_folder(&target)?;
        sync_folder(data_root)?;
        Ok(in_place::complete_pending_move(&target, now_us)?)
    }
}
