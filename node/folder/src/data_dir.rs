//! The data folder of a node, `<data-root>/<id>/`. Only one process at a time may use it.
//!
//! ```text
//! node.lock       locked while the node runs; names the process
//! identity.json   the node's name, Raft id and cluster
//! lamport         the ceiling of the Lamport clock
//! backups.json    the times of the newest backups
//! peers.json      the versions of the other nodes
//! log/            the replicated log
//! index/          sealed index segments, and the newest snapshot of the state
//! logs/           the node's log output
//! ```
//! The operating system releases the lock on `node.lock` when the process ends for any reason. So a file left by a
//! crash does not prevent the next start.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, ErrorKind, Read, Seek, Write},
    path::{Path, PathBuf},
};

use wiber_net::data_root;
use wiber_protocol::lock::{LOCK_FILE, LockHolder, MAX_LOCK_BYTES, StartedBy};

use crate::{
    atomic_file::{error_with_path, is_disk_full, sync_folder},
    in_place,
};

/// The name of the file that holds the identity of a data folder.
pub const IDENTITY_FILE: &str = "identity.json";
pub(crate) const LAMPORT_FILE: &str = "lamport";
/// The file in the index folder that holds a snapshot of the state at the last log entry that retention has deleted.
pub const CUT_SNAPSHOT_FILE: &str = "cut";
/// Tells an operator what to do when the node cannot repair a damaged file.
pub const REBUILD_ADVICE: &str = "start the node with --rebuild to set its data aside and copy it from the other nodes, or restore a backup if it is the only node";

/// Why the data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("the data folder {} is in use by {}", path.display(), describe_lock_holder(holder.as_ref()))]
    InUse {
        path: PathBuf,
        holder: Option<LockHolder>,
    },
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn describe_lock_holder(holder: Option<&LockHolder>) -> String {
    match holder {
        Some(holder) => format!("another node, process {}", holder.pid),
        None => "another process".to_owned(),
    }
}

/// A data folder, locked by this process until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The file `node.lock`. It stays open, because closing it releases the lock.
    _lock: File,
}

impl DataDir {
    /// Locks the data folder, and creates it if it does not exist. `id` must be a valid node id, which the
    /// configuration has checked.
    pub fn open(
        data_root: &Path,
        id: &str,
        started_by: StartedBy,
        admin_port: u16,
        now_us: i64,
    ) -> Result<Self, DataDirError> {
        let path = data_root.join(id);
        fs::create_dir_all(&path).map_err(|e| error_with_path(&path, "cannot create", &e))?;
        data_root::close_to_others(&path);
        let holder = LockHolder {
            pid: std::process::id(),
            started_by,
            started_at_us: now_us,
            admin_port,
        };
        let lock = take_lock(&path, &holder)?;
        in_place::complete_pending_move(&path, now_us)?;
        let logs = path.join("logs");
        fs::create_dir_all(&logs).map_err(|e| error_with_path(&logs, "cannot create", &e))?;
        // Without these syncs, a power failure could remove the new folder, and the node would restart with a new
        // identity.
        sync_folder(&path)?;
        sync_folder(data_root)?;
        Ok(Self { path, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Returns the directory of the index, which can be rebuilt from the log.
    pub fn index_dir(&self) -> PathBuf {
        self.path.join("index")
    }

    /// Returns the path of the file with the node's log output, which the dashboard shows.
    pub fn console_log_path(&self) -> PathBuf {
        self.path.join("logs").join("console.log")
    }

    pub fn identity_path(&self) -> PathBuf {
        self.path.join(IDENTITY_FILE)
    }

    pub fn lamport_path(&self) -> PathBuf {
        self.path.join(LAMPORT_FILE)
    }
}

/// Renames a node's data folder to `<id>.set-aside-<unix seconds>`. Returns the new path, or `None` if there is no data
/// folder. If the folder is a link or a mount point, its data moves to a subfolder instead. Fails while a node uses the
/// folder.
pub fn set_aside(data_root: &Path, id: &str, now_us: i64) -> Result<Option<PathBuf>, DataDirError> {
    let path = data_root.join(id);
    if !path.is_dir() {
        return Ok(None);
    }
    let _lock = lock_for_maintenance(&path, now_us)?;
    Ok(Some(set_locked_aside(data_root, id, now_us)?))
}

/// Like [`set_aside`], for a folder that the caller has locked.
pub(crate) fn set_locked_aside(data_root: &Path, id: &str, now_us: i64) -> io::Result<PathBuf> {
    let path = data_root.join(id);
    let aside = in_place::aside_path(data_root, &format!("{id}."), now_us);
    if !path.is_symlink() {
        match fs::rename(&path, &aside) {
            Ok(()) => {
                sync_folder(data_root)?;
                return Ok(aside);
            }
            // The folder cannot be renamed: it is a mount point, or this process has permission to change only its
            // contents.
            Err(e)
                if matches!(
                    e.kind(),
                    ErrorKind::ResourceBusy
                        | ErrorKind::CrossesDevices
                        | ErrorKind::PermissionDenied
                        | ErrorKind::ReadOnlyFilesystem
                ) => {}
            Err(e) => return Err(error_with_path(&path, "cannot set aside", &e)),
        }
    }
    in_place::set_aside(&path, now_us)
}

/// Gives all files in a node's folder back to the folder's owner, who is assumed to run the service. Call it after root
/// has written there. If root owns the folder, the files go to the owner of the parent folder.
pub fn chown_to_service_user(folder: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, lchown};
    fn chown_recursively(path: &Path, owner: &fs::Metadata) -> std::io::Result<()> {
        let found = path.symlink_metadata()?;
        if found.is_dir() {
            for name in in_place::data_file_names(path)? {
                chown_recursively(&path.join(name), owner)?;
            }
        }
        lchown(path, Some(owner.uid()), Some(owner.gid()))
            .map_err(|e| error_with_path(path, "cannot change the owner of", &e))
    }
    let owner = folder
        .ancestors()
        .take(2)
        .find_map(|path| path.metadata().ok().filter(|found| found.uid() != 0));
    let Some(owner) = owner.filter(|_| rustix::process::geteuid().is_root()) else {
        return Ok(());
    };
    chown_recursively(&folder.join(LOCK_FILE), &owner)?;
    chown_recursively(&folder.canonicalize()?, &owner)
}

/// Locks a folder, so that no node can start in it until the returned file is dropped.
pub(crate) fn lock_for_maintenance(folder: &Path, now_us: i64) -> Result<File, DataDirError> {
    let holder = LockHolder {
        pid: std::process::id(),
        started_by: StartedBy::Hand,
        started_at_us: now_us,
        admin_port: 0,
    };
    let lock = take_lock(folder, &holder)?;
    in_place::complete_pending_move(folder, now_us)?;
    Ok(lock)
}

fn take_lock(folder: &Path, holder: &LockHolder) -> Result<File, DataDirError> {
    let path = folder.join(LOCK_FILE);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(|e| error_with_path(&path, "cannot open", &e))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(DataDirError::InUse {
                path: folder.to_owned(),
                holder: read_holder(&mut file),
            });
        }
        Err(TryLockError::Error(e)) => return Err(error_with_path(&path, "cannot lock", &e).into()),
    }
    let write = |file: &mut File| {
        let mut text = serde_json::to_vec(holder)?;
        text.push(b'\n');
        let len = text.len() as u64;
        // Overwrite the old text in place, because a full disk has no space for a new block. Pad the new text with
        // spaces, so that readers see no remainder of a longer old text.
        let old_len = usize::try_from(file.metadata()?.len()).unwrap_or(0);
        text.resize(old_len.max(text.len()), b' ');
        file.rewind()?;
        file.write_all(&text)?;
        file.set_len(len)
    };
    let written = match write(&mut file) {
        // On a full disk, leave the lock file empty and start anyway, because the node can still answer reads. Only the
        // gateway needs the file's text.
        Err(error) if is_disk_full(&error) => file.set_len(0),
        written => written,
    };
    written.map_err(|e| error_with_path(&path, "cannot write", &e))?;
    Ok(file)
}

/// Returns the process that holds the lock. `None` if the file does not describe that process yet.
fn read_holder(file: &mut File) -> Option<LockHolder> {
    let mut text = Vec::new();
    file.take(MAX_LOCK_BYTES).read_to_end(&mut text).ok()?;
    serde_json::from_slice(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(root: &Path) -> Result<DataDir, DataDirError> {
        DataDir::open(root, "n1", StartedBy::Hand, 9201, 17)
    }

    #[test]
    fn a_new_data_folder_has_its_directories_and_names_the_process() {
        let root = tempfile::tempdir().unwrap();
        let folder = open(&root.path().join("deep/data")).unwrap();
        assert!(folder.console_log_path().parent().unwrap().is_dir());
        let text = fs::read_to_string(folder.path().join("node.lock")).unwrap();
        let expected = format!(
            "{{\"pid\":{},\"started_by\":\"hand\",\"started_at_us\":17,\"admin_port\":9201}}\n",
            std::process::id()
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn a_linked_data_folder_stays_on_its_disk() {
        let [root, disk] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(disk.path(), root.path().join("n1")).unwrap();
        fs::write(disk.path().join("some"), "data").unwrap();
        set_aside(root.path(), "n1", 5_000_000).unwrap();
        assert!(open(root.path()).unwrap().path().is_symlink());
        assert!(disk.path().join("set-aside-5/some").exists() && !disk.path().join("some").exists());
    }

    #[test]
    fn a_data_folder_is_set_aside_only_when_no_node_uses_it() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(set_aside(root.path(), "n1", 5_000_000).unwrap(), None);
        let folder = open(root.path()).unwrap();
        fs::write(folder.path().join("some"), "data").unwrap();
        assert!(set_aside(root.path(), "n1", 5_000_000).is_err());
        drop(folder);
        let aside = set_aside(root.path(), "n1", 5_000_000).unwrap().unwrap();
        assert_eq!(aside, root.path().join("n1.set-aside-5"));
        assert_eq!(fs::read_to_string(aside.join("some")).unwrap(), "data");
        assert!(!root.path().join("n1").exists());
        drop(open(root.path()).unwrap());
        let second = set_aside(root.path(), "n1", 5_000_000).unwrap().unwrap();
        assert_eq!(second, root.path().join("n1.set-aside-6"));
    }

    #[test]
    fn the_error_about_a_folder_in_use_names_the_process_and_the_folder_stays_unchanged() {
        let root = tempfile::tempdir().unwrap();
        let first = open(root.path()).unwrap();
        let lock = first.path().join("node.lock");
        let before = fs::read(&lock).unwrap();
        let refused = DataDir::open(root.path(), "n1", StartedBy::Gateway, 1, 99).unwrap_err();
        let pid = std::process::id();
        assert!(
            refused.to_string().ends_with(&format!("process {pid}")),
            "{refused}"
        );
        assert_eq!(fs::read(&lock).unwrap(), before);
    }

    #[test]
    fn a_lock_file_left_by_a_crash_is_taken_over() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("n1")).unwrap();
        fs::write(root.path().join("n1/node.lock"), "x".repeat(5_000)).unwrap();
        let folder = open(root.path()).unwrap();
        let text = fs::read_to_string(folder.path().join("node.lock")).unwrap();
        assert_eq!(text.lines().count(), 1);
        assert!(serde_json::from_str::<LockHolder>(&text).is_ok());
    }

    #[test]
    fn a_data_folder_can_be_opened_again_after_its_process_released_it() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path()).unwrap());
        open(root.path()).unwrap();
    }
}
