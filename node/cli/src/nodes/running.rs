//! The list of the clusters that `wiber up` runs for this user.
//!
//! Each `wiber up` writes a file into `~/.local/state/wiber/up` and locks that file. The operating system releases the
//! lock when the process ends, even after a crash. So an unlocked file is stale.

use std::{
    env,
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Read as _, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

/// Maximum size of a file that describes a running cluster. A larger file is ignored.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// A running `wiber up`. All paths are absolute.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunningCluster {
    pub pid: u32,
    /// The folder in which the command was started.
    pub folder: PathBuf,
    pub config: PathBuf,
    pub data_root: PathBuf,
}

/// Keeps a cluster in the list of running clusters until this value is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    path: PathBuf,
    file: File,
}

impl RunningCluster {
    /// Adds this cluster to the list of running clusters.
    pub(crate) fn register(&self) -> io::Result<Registration> {
        let folder = folder().ok_or_else(|| io::Error::other("HOME is not set"))?;
        let write = || -> io::Result<_> {
            DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            let path = folder.join(format!("{:016x}.json", rand::random::<u64>()));
            let file = File::create_new(&path)?;
            let mut registration = Registration { path, file };
            // Lock the file before writing it. A reader that found it complete but unlocked would delete it as stale.
            registration.file.lock()?;
            registration.file.write_all(&serde_json::to_vec(self)?)?;
            Ok(registration)
        };
        write().map_err(|error| io::Error::other(format!("cannot write to {}: {error}", folder.display())))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Ignore an error. A leftover file has no lock, so readers ignore it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the running clusters, sorted by the paths of their configuration files. Returns an empty list if the list's
/// folder cannot be read.
pub(crate) fn list() -> Vec<RunningCluster> {
    let entries = folder().and_then(|folder| fs::read_dir(folder).ok());
    let entries = entries.into_iter().flatten().flatten();
    let mut clusters: Vec<_> = entries.filter_map(|entry| read(&entry.path())).collect();
    clusters.sort_by(|a, b| a.config.cmp(&b.config));
    clusters
}

/// Reads the file that describes one running cluster. Deletes the file if it is stale.
fn read(path: &Path) -> Option<RunningCluster> {
    let file = File::open(path).ok()?;
    let cluster = serde_json::from_reader(io::BufReader::new((&file).take(MAX_FILE_BYTES))).ok()?;
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Some(cluster);
    }
    // Ignore the error, because another reader may have deleted the file already.
    let _ = fs::remove_file(path);
    None
}

/// Returns the folder that lists the running clusters. It is not in `XDG_RUNTIME_DIR`, because cron jobs and `su`
/// sessions of the same user lack that variable.
fn folder() -> Option<PathBuf> {
    let state = env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    Some(
        state
            .or_else(|| Some(env::home_dir()?.join(".local/state")))?
            .join("wiber/up"),
    )
}
