//! Locks the old data folders for `wiber restore --replace`, and sets their data aside once the backup is verified as
//! complete.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use wiber_protocol::lock::LOCK_FILE;

use crate::{
    atomic_file::{error_with_path, sync_folder},
    data_dir::{lock_for_maintenance, set_locked_aside},
    in_place,
};

/// An existing data folder. No node can use it until this value is dropped.
pub(crate) struct LockedFolder {
    pub id: String,
    path: PathBuf,
    lock: File,
}

impl LockedFolder {
    /// Returns `None` if the node has no folder here.
    pub(crate) fn open(data_root: &Path, id: &str, now_us: i64) -> anyhow::Result<Option<Self>> {
        let path = data_root.join(id);
        if !path.is_dir() {
            return Ok(None);
        }
        let lock = lock_for_maintenance(&path, now_us)
            .context("a backup is restored only while the nodes are stopped")?;
        copy_owner(&path.join(LOCK_FILE), &path)?;
        let id = id.to_owned();
        Ok(Some(Self { id, path, lock }))
    }

    /// Moves the old data aside, like `--rebuild`, and returns its new path. Returns `None` if the folder has no data.
    /// The node's folder keeps its owner, and the unpacked backup stays in it.
    pub(crate) fn set_aside(&mut self, data_root: &Path, now_us: i64) -> anyhow::Result<Option<PathBuf>> {
        if in_place::data_file_names(&self.path)?.is_empty() {
            return Ok(None);
        }
        let aside = set_locked_aside(data_root, &self.id, now_us)?;
        if aside.starts_with(&self.path) {
            copy_owner(&aside, &self.path)?;
            return Ok(Some(aside));
        }
        let path = &self.path;
        fs::create_dir(path)
            .and_then(|()| fs::set_permissions(path, aside.metadata()?.permissions()))
            .map_err(|e| error_with_path(path, "cannot create", &e))?;
        self.lock = lock_for_maintenance(path, now_us)?;
        copy_owner(path, &aside)?;
        copy_owner(&path.join(LOCK_FILE), path)?;
        let unpacked = aside.join(in_place::RESTORING_DIR);
        if unpacked.exists() {
            fs::rename(&unpacked, path.join(in_place::RESTORING_DIR))
                .map_err(|e| error_with_path(&unpacked, "cannot move", &e))?;
        }
        sync_folder(&aside)?;
        sync_folder(data_root)?;
        Ok(Some(aside))
    }
}

/// If this process runs as root, gives `path` the same owner as `model`.
fn copy_owner(path: &Path, model: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = model
        .metadata()
        .map_err(|e| error_with_path(model, "cannot read", &e))?;
    lchown(path, Some(owner.uid()), Some(owner.gid()))
        .map_err(|e| error_with_path(path, "cannot change the owner of", &e))
}
