//! Files that are replaced atomically: the node's identity, the Lamport clock's ceiling, and the files of the index.
//!
//! A replacement writes a temporary file beside the old one, syncs it, renames it over the old one, and syncs the
//! directory. So after a crash at any moment, a reader finds either the whole old file or the whole new one.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use wiber_storage::{Disk, RealDisk};

/// Reads and atomically replaces files. Tests provide their own implementation.
pub trait AtomicFiles: Send + Sync {
    /// Returns the whole file, or `None` if it does not exist.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    /// Replaces the whole file. The new contents are durable when this returns `Ok`. After an error, the file has
    /// either the old or the new contents.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// Reserves [`RESERVED_BYTES`] of disk space for the next call of [`AtomicFiles::replace_reserved`].
    fn reserve_space(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Replaces the whole file, even on a full disk. Uses the space that [`AtomicFiles::reserve_space`] reserved, so
    /// reserve space again before the next call.
    fn replace_reserved(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace(path, bytes)
    }
}

pub const TEMPORARY_EXTENSION: &str = "tmp";

/// The disk space reserved for one replacement, in bytes. It is a whole block, because btrfs stores a smaller file in
/// its metadata and cannot overwrite that file on a full disk.
const RESERVED_BYTES: usize = 4096;

/// Reads and atomically replaces files on the given disk.
#[derive(Clone)]
pub struct DiskFiles(pub Arc<dyn Disk>);

/// Reads and atomically replaces files on the machine's own disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsFiles;

impl AtomicFiles for DiskFiles {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        read(&*self.0, path)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        replace(&*self.0, path, bytes, TemporaryFileMode::Anew)
    }

    fn replace_reserved(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        replace(&*self.0, path, bytes, TemporaryFileMode::Kept)
    }

    fn reserve_space(&self, path: &Path) -> io::Result<()> {
        reserve_space(&*self.0, path)
    }
}

impl AtomicFiles for OsFiles {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        read(&RealDisk::new(), path)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        replace(&RealDisk::new(), path, bytes, TemporaryFileMode::Anew)
    }

    fn replace_reserved(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        replace(&RealDisk::new(), path, bytes, TemporaryFileMode::Kept)
    }

    fn reserve_space(&self, path: &Path) -> io::Result<()> {
        reserve_space(&RealDisk::new(), path)
    }
}

/// Reads the whole file from the disk, bypassing the page cache. Returns `None` if the file does not exist.
pub fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match disk
        .open(path)
        .and_then(|file| file.forget_all_cached().and_then(|()| file.read_all()))
    {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(error_with_path(path, "cannot read", &e)),
    }
}

/// How to get the temporary file for replacing a file: create a new one, or reuse one that was reserved in advance.
#[derive(Clone, Copy)]
pub enum TemporaryFileMode {
    /// Create a new temporary file, after deleting any old one. Overwriting the old one is unsafe: after a power
    /// failure during a rename, the temporary name and the real name can refer to the same file.
    Anew,
    /// Overwrite the temporary file that [`AtomicFiles::reserve_space`] created. Keep it after an error, so that its
    /// disk space stays reserved.
    Kept,
}

/// Replaces the whole file. The new contents are durable when this returns `Ok`. After an error, the file has either
/// the old or the new contents.
pub fn replace(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
    temporary_file: TemporaryFileMode,
) -> io::Result<()> {
    let temporary = temporary_path(path);
    let write = || {
        let file = match temporary_file {
            TemporaryFileMode::Anew => {
                unlink(disk, &temporary)?;
                disk.create(&temporary)?
            }
            TemporaryFileMode::Kept => match disk.open(&temporary) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => disk.create(&temporary)?,
                opened => opened?,
            },
        };
        file.write_at(bytes, 0)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()
    };
    if let Err(error) = write() {
        if matches!(temporary_file, TemporaryFileMode::Anew) {
            // Delete the temporary file to free disk space. Ignore a failure here, because the caller needs the write
            // error.
            drop(disk.unlink(&temporary));
        }
        return Err(error_with_path(&temporary, "cannot write", &error));
    }
    disk.rename(&temporary, path)
        .map_err(|e| error_with_path(path, "cannot replace", &e))?;
    sync_dir(disk, path.parent().unwrap_or(Path::new(".")))
}

/// Syncs a directory on `disk`. After that, a crash cannot undo the creation, renaming or removal of files in it.
pub fn sync_dir(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    disk.sync_dir(folder)
        .map_err(|e| error_with_path(folder, "cannot sync", &e))
}

/// Returns the path of the temporary file for `path`.
pub fn temporary_path(path: &Path) -> PathBuf {
    path.with_added_extension(TEMPORARY_EXTENSION)
}

fn unlink(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.unlink(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Creates the temporary file for the next replacement in advance, so that the replacement works even on a full disk.
fn reserve_space(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let temporary = temporary_path(path);
    let make = || {
        unlink(disk, &temporary)?;
        let file = disk.create(&temporary)?;
        file.write_at(&[0; RESERVED_BYTES], 0)?;
        file.sync_all()
    };
    make().map_err(|e| error_with_path(&temporary, "cannot create", &e))?;
    sync_dir(disk, path.parent().unwrap_or(Path::new(".")))
}

/// Syncs a directory on the machine's own disk. After that, a crash cannot undo the creation, renaming or removal of
/// files in it.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)
        .and_then(|open| open.sync_all())
        .map_err(|e| error_with_path(folder, "cannot sync", &e))
}

/// Returns whether an I/O error was caused by a full disk or an exhausted quota. A retry can succeed once space is
/// freed.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Returns an I/O error that names the file.
pub fn error_with_path(path: &Path, what: &str, e: &io::Error) -> io::Error {
    io::Error::new(e.kind(), format!("{what} {}: {e}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_can_be_read_and_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("small.json");
        assert_eq!(OsFiles.read(&path).unwrap(), None);
        OsFiles.replace(&path, b"a longer first text").unwrap();
        OsFiles.replace(&path, b"second").unwrap();
        assert_eq!(OsFiles.read(&path).unwrap().as_deref(), Some(&b"second"[..]));
    }

    #[test]
    fn a_crash_before_the_rename_leaves_the_old_contents() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("small.json");
        OsFiles.replace(&path, b"old").unwrap();
        // A crash between the write and the rename leaves an incomplete temporary file.
        fs::write(folder.path().join("small.json.tmp"), b"ne").unwrap();
        assert_eq!(OsFiles.read(&path).unwrap().as_deref(), Some(&b"old"[..]));
        OsFiles.replace(&path, b"new").unwrap();
        assert_eq!(OsFiles.read(&path).unwrap().as_deref(), Some(&b"new"[..]));
    }

    /// Regression: a node with a full disk could not save its Lamport clock, and stopped.
    #[test]
    fn a_file_with_reserved_space_can_be_replaced_on_a_full_disk() {
        let disk = wiber_memory_disk::MemoryDisk::new();
        let files = DiskFiles(Arc::new(disk.clone()));
        let path = Path::new("/small");
        files.replace(path, b"first").unwrap();
        files.reserve_space(path).unwrap();
        disk.set_free_bytes(Some(0));
        files.replace_reserved(path, b"second").unwrap();
        assert_eq!(files.read(path).unwrap().as_deref(), Some(&b"second"[..]));
        disk.crash(1);
        assert_eq!(files.read(path).unwrap().as_deref(), Some(&b"second"[..]));
    }

    /// Otherwise, something else can take the space before the next start.
    #[test]
    fn reserved_space_survives_a_power_failure() {
        for seed in 0..32 {
            let disk = wiber_memory_disk::MemoryDisk::new();
            let files = DiskFiles(Arc::new(disk.clone()));
            let path = Path::new("/small");
            files.replace(path, b"first").unwrap();
            files.reserve_space(path).unwrap();
            disk.crash(seed);
            disk.set_free_bytes(Some(0));
            files.replace(path, b"second").unwrap();
            assert_eq!(files.read(path).unwrap().as_deref(), Some(&b"second"[..]));
        }
    }

    /// After a power failure during a rename, the temporary name and the real name can refer to the same file.
    #[test]
    fn a_temporary_file_that_is_a_second_name_of_the_file_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("small");
        OsFiles.replace(&path, b"old").unwrap();
        let temporary = path.with_added_extension("tmp");
        std::fs::hard_link(&path, &temporary).unwrap();
        let old = std::fs::File::open(&path).unwrap();
        OsFiles.replace(&path, b"new").unwrap();
        assert_eq!(std::io::read_to_string(&old).unwrap(), "old");
        std::fs::hard_link(&path, &temporary).unwrap();
        OsFiles.reserve_space(&path).unwrap();
        assert_eq!(OsFiles.read(&path).unwrap().as_deref(), Some(&b"new"[..]));
    }

    #[test]
    fn an_incomplete_file_is_removed() {
        let disk = wiber_memory_disk::MemoryDisk::new();
        let files = DiskFiles(Arc::new(disk.clone()));
        disk.set_free_bytes(Some(10));
        files
            .replace(Path::new("/large"), &[1; 20])
            .expect_err("the disk is full");
        assert!(disk.contents().is_empty());
        files.replace(Path::new("/small"), &[1; 10]).unwrap();
    }

    #[test]
    fn an_error_names_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("missing").join("small.json");
        let error = OsFiles.replace(&path, b"x").unwrap_err().to_string();
        assert!(error.contains("missing/small.json.tmp"), "{error}");
    }
}
