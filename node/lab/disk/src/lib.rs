//! A disk in memory that loses data as a power failure does, for simulations and tests.
//!
//! A change is visible at once, but durable only after the next sync of its file or folder. [`MemoryDisk::crash`] loses
//! a random part of the unsynced changes, for example a piece of a write or a new file name. The same seed always loses
//! the same part.

mod files;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use wiber_storage::DiskFile;

use self::files::MemoryFile;

/// A simulated disk. Clones share it.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    files: Vec<Content>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    folders: BTreeSet<PathBuf>,
    unsynced_names: Vec<(PathBuf, NameChange)>,
    now_us: u64,
    /// Incremented at each power failure and each process exit. Operations on a file that was opened in an earlier
    /// epoch return errors.
    epoch: u64,
    /// How many more changes succeed before the power fails. `None` if no power failure is planned.
    changes_left: Option<u64>,
    fail_next: Option<DiskOp>,
    /// The last operation that [`MemoryDisk::fail_next`] made fail. [`MemoryDisk::take_failed`] returns and clears it.
    failed: Option<DiskOp>,
    /// The free space on the disk, in bytes. `None` if there is no limit.
    free_bytes: Option<u64>,
    is_copy_on_write: bool,
    offers_direct_writes: bool,
    counts: DiskCounts,
}

#[derive(Clone, Default)]
struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// The file can grow to this size, in bytes, even if the disk is full.
    reserved: usize,
}

#[derive(Clone)]
enum Change {
    Write { position: usize, bytes: Vec<u8> },
    SetLen(usize),
}

#[derive(Clone, Copy)]
enum NameChange {
    Linked(usize),
    Unlinked,
}

/// A disk operation that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// A write to a file or a change of its size. If it fails, half of the write is stored.
    Write,
    /// A sync of a file. If it fails, the unsynced changes stay readable, but the next [`MemoryDisk::crash`] loses
    /// them.
    Sync,
    /// A sync of a folder. If it fails, the changes in the folder stay unsynced.
    DirSync,
}

/// The number of operations since the disk was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub syncs: u64,
    pub dir_syncs: u64,
}

impl MemoryDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets `changes` more operations (changes or syncs) succeed, and then cuts the power. After that, every change and
    /// sync fails until [`MemoryDisk::crash`] is called.
    pub fn cut_power_after(&self, changes: u64) {
        self.inner.lock().changes_left = Some(changes);
    }

    /// Makes the next operation of this kind fail.
    pub fn fail_next(&self, op: DiskOp) {
        self.inner.lock().fail_next = Some(op);
    }

    /// Cancels injected failures that have not happened yet, including a power failure.
    pub fn cancel_injected_failures(&self) {
        let mut inner = self.inner.lock();
        inner.fail_next = None;
        if inner.changes_left != Some(0) {
            inner.changes_left = None;
        }
    }

    /// Returns the last operation that [`MemoryDisk::fail_next`] made fail, and forgets it.
    pub fn take_failed(&self) -> Option<DiskOp> {
        self.inner.lock().failed.take()
    }

    /// Limits the growth of all files together. Beyond the limit, writes fail as on a full disk.
    pub fn set_free_bytes(&self, free_bytes: Option<u64>) {
        self.inner.lock().free_bytes = free_bytes;
    }

    /// Simulates a copy-on-write file system: every overwrite needs free space, even inside reserved space. The space
    /// of the overwritten bytes is freed afterwards.
    pub fn set_copy_on_write(&self, is_copy_on_write: bool) {
        self.inner.lock().is_copy_on_write = is_copy_on_write;
    }

    /// Sets whether [`wiber_storage::Disk::open_direct`] succeeds. By default, it fails.
    pub fn offer_direct_writes(&self, is_offered: bool) {
        self.inner.lock().offers_direct_writes = is_offered;
    }

    /// Returns whether the power has failed because of [`MemoryDisk::cut_power_after`].
    pub fn is_powered_off(&self) -> bool {
        self.inner.lock().changes_left == Some(0)
    }

    pub fn counts(&self) -> DiskCounts {
        self.inner.lock().counts
    }

    /// Simulates the end of the process while the machine keeps running: open files return errors, but no write is
    /// lost.
    pub fn end_process(&self) {
        let mut inner = self.inner.lock();
        inner.epoch += 1;
        inner.changes_left = None;
        inner.fail_next = None;
    }

    /// Simulates a power failure: synced data stays, and a random part of the rest is lost.
    pub fn crash(&self, seed: u64) {
        let mut inner = self.inner.lock();
        let mut rng = SeededRng(seed);
        let keep_percent = [0, 50, 90, 100][rng.below(4)];
        let piece_bytes = [8, 512, 4096][rng.below(3)];
        for content in &mut inner.files {
            let unsynced = std::mem::take(&mut content.unsynced);
            let mut survived = std::mem::take(&mut content.durable);
            for change in unsynced {
                for part in change.split_into_pieces(piece_bytes) {
                    if rng.below(100) < keep_percent {
                        part.apply(&mut survived);
                    }
                }
            }
            content.now.clone_from(&survived);
            content.durable = survived;
        }
        let mut names = std::mem::take(&mut inner.durable_names);
        for (path, change) in std::mem::take(&mut inner.unsynced_names) {
            if rng.below(100) < keep_percent {
                change.apply(&path, &mut names);
            }
        }
        inner.names.clone_from(&names);
        inner.durable_names = names;
        inner.epoch += 1;
        inner.changes_left = None;
        inner.fail_next = None;
    }

    /// Makes the next [`Self::crash`] lose all writes that are unsynced now.
    pub fn lose_unsynced_on_crash(&self) {
        for content in &mut self.inner.lock().files {
            content.unsynced.clear();
        }
    }

    /// Returns whether the synced data of any file contains `bytes`, which must not be empty.
    pub fn has_synced(&self, bytes: &[u8]) -> bool {
        let inner = self.inner.lock();
        let mut files = inner.durable_names.values().map(|file| &inner.files[*file]);
        files.any(|file| file.durable.windows(bytes.len()).any(|window| window == bytes))
    }

    /// Returns the contents of all files, including unsynced changes.
    pub fn contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let inner = self.inner.lock();
        inner
            .names
            .iter()
            .map(|(path, file)| (path.clone(), inner.files[*file].now.clone()))
            .collect()
    }

    /// Returns another disk with the same files, like the backup of a stopped node.
    #[must_use]
    pub fn copy(&self) -> Self {
        let inner = self.inner.lock();
        let files = inner.files.iter().map(|file| Content {
            now: file.now.clone(),
            durable: file.now.clone(),
            ..Content::default()
        });
        let copy = Inner {
            files: files.collect(),
            names: inner.names.clone(),
            durable_names: inner.names.clone(),
            folders: inner.folders.clone(),
            offers_direct_writes: inner.offers_direct_writes,
            ..Inner::default()
        };
        Self {
            inner: Arc::new(Mutex::new(copy)),
        }
    }

    /// Replaces a file durably. Never fails, and is not counted in [`DiskCounts`].
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        let mut inner = self.inner.lock();
        let file = inner.files.len();
        inner.files.push(Content {
            now: bytes.clone(),
            durable: bytes,
            unsynced: Vec::new(),
            reserved: 0,
        });
        inner.names.insert(path.to_owned(), file);
        inner.durable_names.insert(path.to_owned(), file);
    }

    /// Flips a bit of a file, as a failing disk does.
    pub fn flip_byte(&self, path: &Path, position: usize) {
        let mut inner = self.inner.lock();
        if let Some(file) = inner.names.get(path).copied() {
            let Content { now, durable, .. } = &mut inner.files[file];
            for byte in [now, durable]
                .into_iter()
                .filter_map(|bytes| bytes.get_mut(position))
            {
                *byte ^= 1;
            }
        }
    }

    /// Renames a folder with its contents, durably.
    pub fn rename_dir(&self, from: &Path, to: &Path) {
        let mut inner = self.inner.lock();
        let moved = |path: &Path| path.strip_prefix(from).map(|rest| to.join(rest));
        let names = std::mem::take(&mut inner.names);
        let renamed: BTreeMap<_, _> = names
            .into_iter()
            .map(|(path, file)| (moved(&path).unwrap_or(path), file))
            .collect();
        inner.durable_names.clone_from(&renamed);
        inner.names = renamed;
        inner.unsynced_names.clear();
        let folders = std::mem::take(&mut inner.folders);
        inner.folders = folders
            .into_iter()
            .map(|path| moved(&path).unwrap_or(path))
            .collect();
    }

    /// Deletes a file durably. Never fails, and is not counted in [`DiskCounts`].
    pub fn remove(&self, path: &Path) {
        let mut inner = self.inner.lock();
        inner.names.remove(path);
        inner.durable_names.remove(path);
    }

    fn open_handle(&self, file: usize, epoch: u64) -> Arc<dyn DiskFile> {
        Arc::new(MemoryFile {
            disk: self.clone(),
            file,
            epoch,
            is_direct: false,
        })
    }
}

impl Inner {
    /// Counts a change of the disk. Returns an error if the power has already failed.
    fn count_change(&mut self) -> io::Result<()> {
        self.now_us += 10;
        match &mut self.changes_left {
            Some(0) => Err(io::Error::other("simulated power failure")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn fail_if_injected(&mut self, op: DiskOp) -> io::Result<()> {
        if self.fail_next != Some(op) {
            return Ok(());
        }
        self.failed = self.fail_next.take();
        Err(io::Error::other("injected failure: the disk did not answer"))
    }

    fn take_free_bytes(&mut self, file: usize, change: &Change) -> io::Result<()> {
        let Some(free_bytes) = &mut self.free_bytes else {
            return Ok(());
        };
        let content = &self.files[file];
        let len = content.now.len();
        let (end, overwritten) = match change {
            Change::Write { position, bytes } => {
                let end = position + bytes.len();
                (end, end.min(len).saturating_sub(*position))
            }
            // Count a truncation as an overwrite, because a real file system overwrites the rest of the file's last
            // block. On a copy-on-write disk, that overwrite needs free space.
            Change::SetLen(new_len) => (*new_len, usize::from(*new_len < len)),
        };
        let growth = end.saturating_sub(len.max(content.reserved)) as u64;
        let copied = if self.is_copy_on_write {
            overwritten as u64
        } else {
            0
        };
        if *free_bytes < growth + copied {
            return Err(io::ErrorKind::StorageFull.into());
        }
        *free_bytes -= growth;
        Ok(())
    }

    fn reserve(&mut self, file: usize, size: usize) -> io::Result<()> {
        let content = &mut self.files[file];
        let growth = size.saturating_sub(content.now.len().max(content.reserved)) as u64;
        if let Some(free_bytes) = &mut self.free_bytes {
            *free_bytes = free_bytes.checked_sub(growth).ok_or(io::ErrorKind::StorageFull)?;
        }
        content.reserved = content.reserved.max(size);
        Ok(())
    }

    /// Frees the disk space that `file` uses or has reserved beyond `size`.
    fn release_beyond(&mut self, file: usize, size: usize) {
        let content = &mut self.files[file];
        let taken = content.now.len().max(content.reserved);
        content.reserved = content.reserved.min(size);
        if let Some(free_bytes) = &mut self.free_bytes {
            *free_bytes += taken.saturating_sub(size) as u64;
        }
    }

    fn apply_name_change(&mut self, path: &Path, change: NameChange) {
        change.apply(path, &mut self.names);
        self.unsynced_names.push((path.to_owned(), change));
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        self.names
            .get(path)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl NameChange {
    fn apply(self, path: &Path, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Self::Linked(file) => names.insert(path.to_owned(), file),
            Self::Unlinked => names.remove(path),
        };
    }
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write {
                position,
                bytes: written,
            } => {
                let end = position + written.len();
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[*position..end].copy_from_slice(written);
            }
            Self::SetLen(len) => bytes.resize(*len, 0),
        }
    }

    /// Returns the part of a failed change that still takes effect. A write stores its first half. A size change has no
    /// effect, so the size stays `len`.
    fn partial_effect(self, len: usize) -> Self {
        match self {
            Self::Write { position, mut bytes } => {
                bytes.truncate(bytes.len() / 2);
                Self::Write { position, bytes }
            }
            Self::SetLen(_) => Self::SetLen(len),
        }
    }

    /// Splits a write at multiples of `piece_bytes`, because a crash can lose one piece and keep another.
    fn split_into_pieces(self, piece_bytes: usize) -> Vec<Self> {
        let Self::Write { position, bytes } = self else {
            return vec![self];
        };
        let mut pieces = Vec::new();
        let mut at = 0;
        while at < bytes.len() {
            let end = ((position + at) / piece_bytes + 1) * piece_bytes - position;
            let end = end.min(bytes.len());
            pieces.push(Self::Write {
                position: position + at,
                bytes: bytes[at..end].to_vec(),
            });
            at = end;
        }
        pieces
    }
}

/// A random number generator with a seed: `SplitMix64`.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 33).map_or(0, |throw| throw % limit)
    }
}
