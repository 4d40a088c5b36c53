//! Finds the process of a running node from the lock file in the node's data directory.
//!
//! A node writes its process id to `<data-root>/<id>/node.lock`, and locks this file while it runs. The process id
//! stays in the file after the node has ended. So it is valid only while the file is locked and a process with this id
//! is running.

use std::{
    fs::{File, TryLockError},
    io::Read,
    path::{Path, PathBuf},
};

use wiber_protocol::lock::{LOCK_FILE, LockHolder, MAX_LOCK_BYTES};

use super::handle::is_alive;

#[derive(Clone, Debug)]
pub(super) struct LockFile(PathBuf);

impl LockFile {
    pub(super) fn new(data_root: &Path, id: &str) -> Self {
        Self(data_root.join(id).join(LOCK_FILE))
    }

    /// Returns whether a node has ever run with this data directory.
    pub(super) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Returns the process that uses this data directory, or `None` if no process uses it.
    ///
    /// First checks whether the process named in the file is running, and only then tests the lock. The order matters
    /// because the test holds the lock briefly, and a node that starts at that moment would fail.
    pub(super) fn holder(&self) -> Option<LockHolder> {
        let mut file = File::open(&self.0).ok()?;
        let mut text = String::new();
        file.by_ref()
            .take(MAX_LOCK_BYTES)
            .read_to_string(&mut text)
            .ok()?;
        let info: LockHolder = serde_json::from_str(&text).ok()?;
        if !is_alive(info.pid) {
            return None;
        }
        matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)).then_some(info)
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::lock::StartedBy;

    use super::*;

    #[test]
    fn a_lock_is_valid_only_while_a_running_process_holds_it() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("n1")).unwrap();
        let lock = LockFile::new(root.path(), "n1");
        assert_eq!(lock.holder(), None, "no file");

        let path = root.path().join("n1/node.lock");
        let text = |pid: u32| {
            format!(r#"{{"pid":{pid},"started_by":"gateway","started_at_us":1,"admin_port":9201}}"#)
        };
        std::fs::write(&path, text(std::process::id())).unwrap();
        assert_eq!(lock.holder(), None, "the file is not locked");

        let held = File::open(&path).unwrap();
        held.lock().unwrap();
        let holder = lock.holder().expect("this process holds the lock");
        assert_eq!(
            (holder.pid, holder.started_by),
            (std::process::id(), StartedBy::Gateway)
        );

        std::fs::write(&path, text(0)).unwrap();
        assert_eq!(lock.holder(), None, "no such process");
    }
}
