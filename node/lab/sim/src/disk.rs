//! The simulated disk of a node, with injected failures.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use wiber_memory_disk::{DiskOp, MemoryDisk};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::{Disk, DiskFile, DiskSize};

use crate::{
    count::Count,
    process::{Death, SimProcess},
    say,
    world::World,
};

/// Gives one simulated process access to the disk of its machine.
#[derive(Clone)]
pub struct SimDisk {
    pub world: World,
    pub memory: MemoryDisk,
    pub process: Arc<SimProcess>,
}

impl SimDisk {
    /// Called after a disk operation, and returns its result `outcome` unchanged. Reports an injected failure to the
    /// simulated process. Crashes the process if the simulated power has failed.
    fn observe_outcome<T>(&self, path: &Path, outcome: io::Result<T>) -> io::Result<T> {
        if let Some(op) = self.memory.take_failed() {
            self.world.count(match op {
                DiskOp::Write => Count::FailedWrite,
                DiskOp::Sync => Count::FailedSync,
                DiskOp::DirSync => Count::FailedDirSync,
            });
            say!(
                self.world,
                "DISK",
                "injected failure: {op:?} of {}",
                path.display()
            );
            self.process.record_disk_failure(op, may_be_tried_again(path));
        }
        if self.memory.is_powered_off() {
            self.process.die(Death::AtDiskStep);
        }
        outcome
    }

    fn file(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(SimFile {
            disk: self.clone(),
            path: path.to_owned(),
            file,
        })
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.observe_outcome(path, self.memory.create(path))?;
        Ok(self.file(path, file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.observe_outcome(path, self.memory.open(path))?;
        Ok(self.file(path, file))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        Some(self.file(path, self.memory.open_direct(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.observe_outcome(to, self.memory.rename(from, to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.observe_outcome(path, self.memory.unlink(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.memory.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.memory.create_dir_all(dir)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.memory.is_dir(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.observe_outcome(dir, self.memory.sync_dir(dir))
    }

    fn size(&self, dir: &Path) -> io::Result<DiskSize> {
        self.memory.size(dir)
    }

    fn now_us(&self) -> u64 {
        self.memory.now_us()
    }
}

/// Returns whether a node is allowed to continue after a failed disk operation on `path`.
///
/// This is allowed for the data folder itself, and for files that are always replaced whole, because those writes can
/// be retried later.
fn may_be_tried_again(path: &Path) -> bool {
    let is_folder = path.parent() == Some(Path::new("/"));
    let name = path.file_name().and_then(|name| name.to_str()?.split('.').next());
    let is_summary = path.extension().is_some_and(|extension| extension == "sum");
    let is_locator = path.to_string_lossy().contains(".locator");
    is_folder
        || is_summary
        || is_locator
        || matches!(name, Some("lamport" | "peers" | "identity" | "checkpoint"))
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
}

impl SimFile {
    /// Returns true if this sync must be skipped. This simulates a bug that loses data, and the simulator's checks must
    /// find it. The first sync of a new log segment is never skipped, because that loss would be too easy to find.
    fn should_skip_sync(&self) -> bool {
        let is_entries = self.path.extension().is_some_and(|extension| extension == "seg");
        // Compare the file stem, because a newly created vote file still has its temporary path here, `vote.tmp`.
        let is_vote = self.path.file_stem().is_some_and(|name| name == "vote");
        (is_entries && mutant::is_broken(Mutant::NoFsyncBeforeAck))
            || (is_vote && mutant::is_broken(Mutant::VoteNotSynced))
    }
}

impl DiskFile for SimFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.file.size_bytes()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.file.read_at(buf, position)
    }

    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.disk
            .observe_outcome(&self.path, self.file.write_at(buf, position))
    }

    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        self.disk
            .observe_outcome(&self.path, self.file.reserve(size_bytes))
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.disk
            .observe_outcome(&self.path, self.file.set_len(size_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.should_skip_sync() {
            return Ok(());
        }
        self.disk.observe_outcome(&self.path, self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.disk.observe_outcome(&self.path, self.file.sync_all())
    }
}
