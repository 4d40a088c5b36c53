//! Implements the disk interface on the files in memory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use wiber_storage::{BLOCK_BYTES, Disk, DiskFile, DiskSize};

use super::{Change, Content, DiskOp, Inner, MemoryDisk, NameChange};

impl Disk for MemoryDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        if inner.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        inner.count_change()?;
        let file = inner.files.len();
        inner.files.push(Content::default());
        inner.apply_name_change(path, NameChange::Linked(file));
        Ok(self.open_handle(file, inner.epoch))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.lock();
        Ok(self.open_handle(inner.find(path)?, inner.epoch))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        let inner = self.inner.lock();
        Some(Arc::new(MemoryFile {
            disk: self.clone(),
            file: inner.find(path).ok().filter(|_| inner.offers_direct_writes)?,
            epoch: inner.epoch,
            is_direct: true,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let file = inner.find(from)?;
        inner.count_change()?;
        if let Ok(replaced) = inner.find(to) {
            inner.release_beyond(replaced, 0);
        }
        // A simulated crash can leave the file with both names, or with neither. A real file system renames atomically,
        // so the tests are stricter than reality.
        inner.apply_name_change(to, NameChange::Linked(file));
        inner.apply_name_change(from, NameChange::Unlinked);
        Ok(())
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let file = inner.find(path)?;
        inner.count_change()?;
        inner.release_beyond(file, 0);
        inner.apply_name_change(path, NameChange::Unlinked);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let inner = self.inner.lock();
        let names = inner.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(names
            .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
            .collect())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let above = dir.ancestors().map(Path::to_owned);
        inner.folders.extend(above);
        Ok(())
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        Ok(self.inner.lock().folders.contains(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        inner.counts.dir_syncs += 1;
        inner.fail_if_injected(DiskOp::DirSync)?;
        let (here, elsewhere) = std::mem::take(&mut inner.unsynced_names)
            .into_iter()
            .partition(|(path, _)| path.parent() == Some(dir));
        inner.unsynced_names = elsewhere;
        let here: Vec<(PathBuf, NameChange)> = here;
        for (path, change) in here {
            change.apply(&path, &mut inner.durable_names);
        }
        Ok(())
    }

    fn size(&self, _: &Path) -> io::Result<DiskSize> {
        const UNLIMITED_BYTES: u64 = 1 << 50;
        let inner = self.inner.lock();
        let files = inner.names.values().map(|file| &inner.files[*file]);
        let used_bytes: usize = files.map(|file| file.now.len().max(file.reserved)).sum();
        let free_bytes = inner.free_bytes.unwrap_or(UNLIMITED_BYTES);
        Ok(DiskSize {
            size_bytes: used_bytes as u64 + free_bytes,
            free_bytes,
        })
    }

    fn now_us(&self) -> u64 {
        self.inner.lock().now_us
    }
}

pub(super) struct MemoryFile {
    pub(super) disk: MemoryDisk,
    pub(super) file: usize,
    pub(super) epoch: u64,
    pub(super) is_direct: bool,
}

impl MemoryFile {
    fn with_locked_disk<T>(&self, run: impl FnOnce(&mut Inner, usize) -> io::Result<T>) -> io::Result<T> {
        let mut inner = self.disk.inner.lock();
        if inner.epoch != self.epoch {
            return Err(io::Error::other(
                "the file handle is from before the simulated crash",
            ));
        }
        run(&mut inner, self.file)
    }

    fn apply_change(&self, mut change: Change) -> io::Result<()> {
        self.with_locked_disk(|inner, file| {
            inner.take_free_bytes(file, &change)?;
            let outcome = inner.fail_if_injected(DiskOp::Write);
            if outcome.is_err() {
                change = change.partial_effect(inner.files[file].now.len());
            }
            if let Change::SetLen(len) = &change {
                inner.release_beyond(file, *len);
            }
            let powered = inner.count_change();
            if powered.is_ok() || inner.changes_left == Some(0) {
                change.apply(&mut inner.files[file].now);
                inner.files[file].unsynced.push(change);
            }
            inner.counts.writes += 1;
            outcome.and(powered)
        })
    }
}

impl DiskFile for MemoryFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.with_locked_disk(|inner, file| Ok(inner.files[file].now.len() as u64))
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.with_locked_disk(|inner, file| {
            inner.counts.reads += 1;
            inner.counts.read_bytes += buf.len() as u64;
            let start = to_usize(position)?;
            let part = inner.files[file].now.get(start..start.saturating_add(buf.len()));
            buf.copy_from_slice(part.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        let position = to_usize(position)?;
        let is_aligned = |number: &usize| number.is_multiple_of(BLOCK_BYTES);
        if self.is_direct && ![position, buf.len(), buf.as_ptr().addr()].iter().all(is_aligned) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.apply_change(Change::Write {
            position,
            bytes: buf.to_vec(),
        })
    }

    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        let size = to_usize(size_bytes)?;
        self.with_locked_disk(|inner, file| inner.reserve(file, size))
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.apply_change(Change::SetLen(to_usize(size_bytes)?))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with_locked_disk(|inner, file| {
            inner.count_change()?;
            inner.counts.syncs += 1;
            let unsynced = std::mem::take(&mut inner.files[file].unsynced);
            inner.fail_if_injected(DiskOp::Sync)?;
            for change in unsynced {
                change.apply(&mut inner.files[file].durable);
            }
            Ok(())
        })
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}

fn to_usize(position: u64) -> io::Result<usize> {
    usize::try_from(position).map_err(|_| io::ErrorKind::InvalidInput.into())
}
