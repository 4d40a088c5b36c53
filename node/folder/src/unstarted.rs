//! Keeps a node from starting without data while its data root has a restored backup for another node.
//!
//! `wiber restore` cannot know which node an empty data root belongs to. So it may write the folder of n1 on the volume
//! of n2. All nodes would then start without data, and form an empty cluster.
//!
//! To prevent this, n2 answers nobody until n1 runs, so no cluster can form. If n1 then runs without data, it must be
//! using another data root, and n2 takes over the backup. If n1 runs with older data, only the operator knows which
//! data is wanted.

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

/// A restored data folder with which no node has started yet.
struct UnusedRestore {
    name: String,
    path: PathBuf,
    cluster_id: ClusterId,
    log: ContinuedLog,
}

/// Blocks while the node `own` has no data and `data_root` contains a restored backup that no node has used. Returns
/// whether `own` has taken over that backup. `say` is called with messages for the operator.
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
        // Ask for the node's status first, and check the folder second. A node writes into its folder before it
        // answers, so this order cannot mistake a used folder for an unused one.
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
            // The named node has begun a new cluster from another data root and waits for this node to join. Set the
            // unused backup aside.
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

/// Returns whether a node's folder contains data. A node that was only prepared, or has never found a cluster, has an
/// identity but no data. A damaged folder is reported later, not here.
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
            // Try both node names: after a crash in `reassign_to_node`, the identity file already contains the name `own`. Skip
            // a folder with a damaged identity, because the folder's own node reports the damage.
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

    /// Hands the restored folder to the node `own`. The node's name needs to change only in the identity file: the log
    /// does not contain the name yet, because the new cluster's first entry is written at the first start.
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
        // Delete the restored folder's `logs`, because a gateway may already be writing `logs` in this node's own
        // folder.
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
