//! The interface between the log and the machine: files, folders and a clock.
//!
//! The simulation has its own implementation. When it simulates a power failure, it loses the same data that a real
//! disk would lose.

use std::{io, path::Path, sync::Arc};

/// The unit of direct writes, in bytes.
pub const BLOCK_BYTES: usize = 4096;

/// The size of a file system, and the free space available to unprivileged programs.
#[derive(Clone, Copy, Debug)]
pub struct DiskSize {
    pub size_bytes: u64,
    pub free_bytes: u64,
}

/// A file system and a clock.
pub trait Disk: Send + Sync {
    /// Creates an empty file for reading and writing. Fails if the file exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for direct writes, which bypass the page cache. Returns `None` if direct writes are not
    /// possible.
    ///
    /// The position, the length and the memory address of each write must be multiples of 4,096. Other handles to the
    /// same file can read the written data, and syncing one of those handles makes the data durable.
    fn open_direct(&self, path: &Path) -> Option<Arc<dyn DiskFile>>;
    /// Renames a file, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn unlink(&self, path: &Path) -> io::Result<()>;
    /// Returns the names in a folder, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a folder and its parents, durably. Succeeds if the folder exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    fn is_dir(&self, path: &Path) -> io::Result<bool>;
    /// Makes the earlier creations, renamings and removals of files in `dir` durable, so that a power failure cannot
    /// undo them.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Measures the file system of the folder `dir`. The folder need not exist yet.
    fn size(&self, dir: &Path) -> io::Result<DiskSize>;
    /// Returns the time in microseconds since an arbitrary start. The time never goes back.
    fn now_us(&self) -> u64;
}

/// An open file. It has no cursor: each read and write specifies its own position, so readers and the writer can share
/// the file.
pub trait DiskFile: Send + Sync {
    fn size_bytes(&self) -> io::Result<u64>;
    /// Fills `buf` with the bytes from `position` on. Fails with `UnexpectedEof` if the file ends before `buf` is full.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()>;
    /// Writes all of `buf`. A write beyond the end grows the file.
    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()>;
    /// Reserves disk space so that the file can grow to `size_bytes`. The file's size does not change. Fails with
    /// `StorageFull` if there is not enough space. On a disk that cannot reserve space, only checks that there is enough.
    fn reserve(&self, size_bytes: u64) -> io::Result<()>;
    /// Sets the size of the file, and releases disk space reserved beyond it.
    fn set_len(&self, size_bytes: u64) -> io::Result<()>;
    /// Makes the file's contents durable. If the file has grown, its new size becomes durable too.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the file's contents and its size durable, even if the file has shrunk.
    fn sync_all(&self) -> io::Result<()>;
    /// Advises the system to drop the bytes `from..to` from its cache, so that the next read gets them from the disk.
    fn forget_cached(&self, _from: u64, _to: u64) {}
    /// Returns whether the byte at `position` can be read without the disk.
    fn is_cached(&self, _position: u64) -> bool {
        true
    }
    /// Advises the system to load the bytes `from..to` into its cache, and does not wait for them.
    fn prefetch(&self, _from: u64, _to: u64) {}

    /// Returns the whole file.
    fn read_all(&self) -> io::Result<Vec<u8>> {
        let size_bytes = usize::try_from(self.size_bytes()?).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let mut bytes = vec![0; size_bytes];
        self.read_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Makes the next read of any part of the file come from the disk.
    fn forget_all_cached(&self) -> io::Result<()> {
        self.forget_cached(0, self.size_bytes()?.next_multiple_of(BLOCK_BYTES as u64));
        Ok(())
    }
}
