//! Keeps a node from starting empty beside a restored backup.
//!
//! The problem: `wiber restore` cannot know whose volume an empty data root is, so it may write the folder of n1 on the volume
//! of n2. All nodes would then start without data, and found an empty cluster.
//!
//! The method: n2 answers nobody until n1 runs, so no cluster can form. If n1 then has not used the folder, it has another data
//! root, and n2 takes the backup.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    slice, thread,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use wiber_net::admin::statuses;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    ids::ClusterId,
};

use crate::{
    atomic_file::{OsFiles, at, sync_folder},
    data_dir::{IDENTITY_FILE, LAMPORT_FILE, lock_by_hand},
    identity::{ContinuedLog, Identity, member},
    in_place,
    origin::ORIGIN_FILE,
};

const PAUSE: Duration = Duration::from_millis(100);

/// A restored data folder with which no node has started yet.
struct Unstarted {
    name: String,
    path: PathBuf,
    cluster_id: ClusterId,
    log: ContinuedLog,
}

/// Blocks while `own` has no data and `data_root` has a restored backup that no node has used. `say` gets lines for the operator.
pub fn settle(
    data_root: &Path,
    own: &NodeSpec,
    config: &ClusterConfig,
    now_us: i64,
    say: impl Fn(String),
) -> anyhow::Result<()> {
    let id = &own.id;
    let has = |name: &str| data_root.join(id).join(name).exists();
    if [IDENTITY_FILE, LAMPORT_FILE, in_place::RESTORED]
        .into_iter()
        .any(has)
    {
        return Ok(());
    }
    let Some(found) = Unstarted::find(data_root, id)? else {
        return Ok(());
    };
    let (name, path) = (&found.name, found.path.display());
    let way_out = format!("move that folder away, and restore with this node's cluster.yaml and --id {id}");
    let named = config.node(name).with_context(|| {
        format!(
            "{id} has no data, and {path} is a restored backup for a node that cluster.yaml lacks; {way_out}"
        )
    })?;
    say(format!(
        "waiting for {name} to start, because {path} is a restored backup"
    ));
    loop {
        // A node writes into its folder before it answers, so the order of these two checks matters.
        let runs = statuses(slice::from_ref(named))?
            .iter()
            .flatten()
            .any(|status| status.id == *name);
        if !is_unused(&found.path) {
            return Ok(());
        }
        if runs {
            say(format!(
                "{name} runs with another data root, so {id} takes the restored backup"
            ));
            let taken = found.give_to(own, config, data_root, now_us);
            return taken
                .with_context(|| format!("{id} cannot take the restored backup in {path}; {way_out}"));
        }
        thread::sleep(PAUSE);
    }
}

fn is_unused(folder: &Path) -> bool {
    let has = |name: &str| folder.join(name).exists();
    has(IDENTITY_FILE) && !has(LAMPORT_FILE) && !has(ORIGIN_FILE)
}

impl Unstarted {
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
            entries => entries.map_err(|error| at(data_root, "cannot read", &error))?,
        };
        Ok(entries.flatten().find_map(|entry| {
            let (name, path) = (entry.file_name().into_string().ok()?, entry.path());
            // A folder with a dot is set aside or incomplete.
            if name.contains('.') || !is_unused(&path) {
                return None;
            }
            // After a crash in `give_to`, the identity has this node's name already. The folder's own node reports damage.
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

    /// Only the identity names the node, because the new cluster's first entry is written at the first start.
    fn give_to(
        &self,
        own: &NodeSpec,
        config: &ClusterConfig,
        data_root: &Path,
        now_us: i64,
    ) -> anyhow::Result<()> {
        ensure!(!self.path.is_symlink(), "it is a link");
        let target = data_root.join(&own.id);
        fs::create_dir_all(&target)?;
        let _locks = (lock_by_hand(&target, now_us)?, lock_by_hand(&self.path, now_us)?);
        let others = config.nodes.iter().filter(|node| node.id != own.id).map(member);
        Identity::of_new_cluster(
            member(own),
            others.collect(),
            self.cluster_id,
            self.log,
            &mut rand::rng(),
        )
        .store(&self.path.join(IDENTITY_FILE), &OsFiles)?;
        // A gateway may have begun this node's own log output.
        let output = self.path.join("logs");
        if output.exists() {
            fs::remove_dir_all(output)?;
        }
        fs::rename(&self.path, target.join(in_place::RESTORED))?;
        sync_folder(&target)?;
        sync_folder(data_root)?;
        Ok(in_place::complete(&target, now_us)?)
    }
}
