//! Injects the fault of a slow disk, by delaying each flush. The log's measured flush times include the delay.

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};
use wiber_storage::{Disk, DiskFile, DiskSize};

/// The time that is added to each flush.
#[derive(Default)]
pub(super) struct FlushDelay {
    delay: Mutex<Duration>,
    changed: Condvar,
}

impl FlushDelay {
    /// Sets the delay. The new value also applies to flushes that are already waiting.
    pub(super) fn set(&self, delay: Duration) {
        *self.delay.lock() = delay;
        self.changed.notify_all();
    }

    fn wait(&self) {
        let began = Instant::now();
        let mut delay = self.delay.lock();
        while began.elapsed() < *delay {
            let until = began + *delay;
            self.changed.wait_until(&mut delay, until);
        }
    }
}

/// A disk or a file with delayed flushes.
pub(super) struct SlowFlushing<T: ?Sized> {
    pub(super) inner: Arc<T>,
    pub(super) delay: Arc<FlushDelay>,
}

impl SlowFlushing<dyn Disk> {
    fn wrap_file(&self, inner: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(SlowFlushing {
            inner,
            delay: self.delay.clone(),
        })
    }
}

impl Disk for SlowFlushing<dyn Disk> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.create(path).map(|file| self.wrap_file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.open(path).map(|file| self.wrap_file(file))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        self.inner.open_direct(path).map(|file| self.wrap_file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.inner.unlink(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.inner.is_dir(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.delay.wait();
        self.inner.sync_dir(dir)
    }

    fn size(&self, dir: &Path) -> io::Result<DiskSize> {
        self.inner.size(dir)
    }

    fn now_us(&self) -> u64 {
        self.inner.now_us()
    }
}

impl DiskFile for SlowFlushing<dyn DiskFile> {
    fn size_bytes(&self) -> io::Result<u64> {
        self.inner.size_bytes()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.inner.read_at(buf, position)
    }

    fn forget_cached(&self, from: u64, to: u64) {
        self.inner.forget_cached(from, to);
    }

    fn is_cached(&self, position: u64) -> bool {
        self.inner.is_cached(position)
    }

    fn prefetch(&self, from: u64, to: u64) {
        self.inner.prefetch(from, to);
    }

    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.inner.write_at(buf, position)
    }

    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        self.inner.reserve(size_bytes)
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.inner.set_len(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.delay.wait();
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.delay.wait();
        self.inner.sync_all()
    }
}
