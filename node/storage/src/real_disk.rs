//! The files and the clock of this machine.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt as _},
    path::Path,
    sync::Arc,
    time::Instant,
};

use crate::{
    disk::{Disk, DiskFile, DiskSize},
    free_descriptor::wait_for_descriptor,
};

/// The file system and the monotonic clock of this machine.
pub struct RealDisk {
    start: Instant,
}

impl RealDisk {
    #[allow(
        clippy::disallowed_methods,
        reason = "the simulation replaces this type, so it may read the machine's clock"
    )]
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
        }
    }
}

impl Default for RealDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o640);
        let file = wait_for_descriptor(path, || options.open(path))?;
        #[cfg(target_os = "linux")]
        disable_copy_on_write(&file);
        Ok(Arc::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        let file = wait_for_descriptor(path, || options.open(path))?;
        Ok(Arc::new(RealFile(file)))
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        use rustix::fs::{FsWord, Mode, OFlags, fstatfs, open};
        // Use direct writes only on ext4 and XFS, which keep cached reads consistent with direct writes.
        const EXT4: FsWord = 0xef53;
        const XFS: FsWord = 0x5846_5342;
        let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let file = open(path, flags, Mode::empty()).ok()?;
        matches!(fstatfs(&file).ok()?.f_type, EXT4 | XFS).then(|| Arc::new(RealFile(file.into())) as _)
    }

    #[cfg(not(target_os = "linux"))]
    fn open_direct(&self, _: &Path) -> Option<Arc<dyn DiskFile>> {
        None
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // The log creates only names in UTF-8, so other names are skipped.
        wait_for_descriptor(dir, || fs::read_dir(dir))?
            .filter_map(|entry| {
                entry
                    .map(|entry| entry.file_name().into_string().ok())
                    .transpose()
            })
            .collect()
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.as_os_str().is_empty() || dir.is_dir() {
            return Ok(());
        }
        let parent = dir
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        self.create_dir_all(parent)?;
        match fs::create_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            other => other?,
        }
        self.sync_dir(parent)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(metadata.is_dir()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        wait_for_descriptor(dir, || File::open(dir))?.sync_all()
    }

    fn size(&self, dir: &Path) -> io::Result<DiskSize> {
        let existing = dir.ancestors().find(|path| path.exists());
        let disk = rustix::fs::statvfs(existing.unwrap_or(Path::new(".")))?;
        Ok(DiskSize {
            size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// Turns off copy-on-write for a new, empty file, so that btrfs overwrites its data in place. With copy-on-write, each
/// overwrite needs new disk space, even within reserved space, and so fails on a full disk.
#[cfg(target_os = "linux")]
fn disable_copy_on_write(file: &File) {
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
    ioctl_getflags(file)
        // Clear the compression flag too, because btrfs refuses `NOCOW` for compressed files.
        .and_then(|flags| ioctl_setflags(file, (flags - IFlags::COMPRESSED) | IFlags::NOCOW))
        // Ignore an error. File systems other than btrfs refuse the flag, and most of them overwrite in place anyway.
        .unwrap_or_default();
}

struct RealFile(File);

impl RealFile {
    /// Fails if the disk has too little free space for the file to grow to `size_bytes`. This check reserves nothing,
    /// so other programs can still use up the space.
    fn check_free_space(&self, size_bytes: u64) -> io::Result<()> {
        let free = rustix::fs::fstatvfs(&self.0)?;
        let growth = size_bytes.saturating_sub(self.size_bytes()?);
        if free.f_bavail.saturating_mul(free.f_frsize) < growth {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, position)
    }

    #[cfg(target_os = "linux")]
    fn forget_cached(&self, from: u64, to: u64) {
        // Round the start down to a page boundary, because the kernel drops only whole pages.
        let from = from - from % crate::disk::BLOCK_BYTES as u64;
        if let Some(len) = std::num::NonZeroU64::new(to.saturating_sub(from))
            && let Err(error) = rustix::fs::fadvise(&self.0, from, Some(len), rustix::fs::Advice::DontNeed)
        {
            tracing::debug!("cannot drop a part of the log from the page cache: {error}");
        }
    }

    /// Returns false, too, on a file system that cannot tell.
    #[cfg(target_os = "linux")]
    fn is_cached(&self, position: u64) -> bool {
        use rustix::io::{ReadWriteFlags, preadv2};
        let mut byte = [0];
        let buffers = &mut [io::IoSliceMut::new(&mut byte)];
        preadv2(&self.0, buffers, position, ReadWriteFlags::NOWAIT).is_ok()
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, from: u64, to: u64) {
        if let Some(len) = std::num::NonZeroU64::new(to.saturating_sub(from))
            && let Err(error) = rustix::fs::fadvise(&self.0, from, Some(len), rustix::fs::Advice::WillNeed)
        {
            tracing::debug!("cannot prefetch a part of the log: {error}");
        }
    }

    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        let written = self.0.write_all_at(buf, position);
        // A disk with larger blocks refuses direct writes. In that case, turn direct writes off for this file, and
        // write again through the page cache.
        #[cfg(target_os = "linux")]
        if written
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput)
        {
            rustix::fs::fcntl_setfl(&self.0, rustix::fs::OFlags::empty())?;
            return self.0.write_all_at(buf, position);
        }
        written
    }

    #[cfg(target_os = "linux")]
    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        use rustix::{
            fs::{FallocateFlags, fallocate},
            io::Errno,
        };
        if size_bytes == 0 {
            // There is nothing to reserve, and Linux would return an error for a size of zero.
            return Ok(());
        }
        match fallocate(&self.0, FallocateFlags::KEEP_SIZE, 0, size_bytes) {
            Ok(()) => Ok(()),
            // This file system cannot reserve space, so only check that enough is free.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.check_free_space(size_bytes),
            Err(error) => Err(error.into()),
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        self.check_free_space(size_bytes)
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.0.set_len(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}
