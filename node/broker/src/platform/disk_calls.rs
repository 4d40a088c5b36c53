//! Keeps a list of the disk calls that have not returned, so that a node notices a hung disk.
//!
//! A thread cannot time out its own system call, so another task watches this list. The list stores no timestamps.
//! Instead, the watcher records when it first saw each call. The watcher's clock stops while the process is paused, so
//! a pause does not look like a hung disk.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use wiber_storage::{Disk, DiskFile, DiskSize};

/// A call that has not returned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// A serial number that identifies the call within this process.
    pub number: u64,
    /// The number of bytes that the call has to read or write.
    pub bytes: u64,
}

/// The calls of one disk that have not returned, at most one for each thread. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct DiskCalls(Arc<Mutex<OpenCalls>>);

#[derive(Default)]
struct OpenCalls {
    begun: u64,
    calls: Vec<Call>,
}

impl DiskCalls {
    /// Wraps `inner` in a disk that records each running call in this list.
    pub(crate) fn wrap_disk(&self, inner: Arc<dyn Disk>) -> Arc<dyn Disk> {
        let calls = self.clone();
        Arc::new(TrackedDisk { inner, calls })
    }

    pub(crate) fn running_calls(&self) -> Vec<Call> {
        self.0.lock().calls.clone()
    }

    fn track_call<T>(&self, bytes: u64, call: impl FnOnce() -> T) -> T {
        let mut open = self.0.lock();
        let number = open.begun;
        open.begun += 1;
        open.calls.push(Call { number, bytes });
        drop(open);
        let result = call();
        self.0.lock().calls.retain(|call| call.number != number);
        result
    }

    fn wrap_file(&self, inner: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(TrackedFile {
            inner,
            calls: self.clone(),
            unsynced_bytes: AtomicU64::new(0),
        })
    }
}

struct TrackedDisk {
    inner: Arc<dyn Disk>,
    calls: DiskCalls,
}

impl Disk for TrackedDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.calls.track_call(0, || self.inner.create(path))?;
        Ok(self.calls.wrap_file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.calls.track_call(0, || self.inner.open(path))?;
        Ok(self.calls.wrap_file(file))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        let file = self.calls.track_call(0, || self.inner.open_direct(path))?;
        Some(self.calls.wrap_file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.calls.track_call(0, || self.inner.rename(from, to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.calls.track_call(0, || self.inner.unlink(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.calls.track_call(0, || self.inner.list(dir))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.calls.track_call(0, || self.inner.create_dir_all(dir))
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.calls.track_call(0, || self.inner.is_dir(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.calls.track_call(0, || self.inner.sync_dir(dir))
    }

    fn size(&self, dir: &Path) -> io::Result<DiskSize> {
        self.calls.track_call(0, || self.inner.size(dir))
    }

    fn now_us(&self) -> u64 {
        self.inner.now_us()
    }
}

struct TrackedFile {
    inner: Arc<dyn DiskFile>,
    calls: DiskCalls,
    /// The number of bytes written since the last sync. The next sync has to flush up to this many.
    unsynced_bytes: AtomicU64,
}

impl DiskFile for TrackedFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.calls.track_call(0, || self.inner.size_bytes())
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.calls
            .track_call(buf.len() as u64, || self.inner.read_at(buf, position))
    }

    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.unsynced_bytes.fetch_add(buf.len() as u64, Relaxed);
        self.calls
            .track_call(buf.len() as u64, || self.inner.write_at(buf, position))
    }

    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        self.calls.track_call(0, || self.inner.reserve(size_bytes))
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.calls.track_call(0, || self.inner.set_len(size_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.calls
            .track_call(self.unsynced_bytes.swap(0, Relaxed), || self.inner.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.calls
            .track_call(self.unsynced_bytes.swap(0, Relaxed), || self.inner.sync_all())
    }

    fn forget_cached(&self, from: u64, to: u64) {
        self.calls.track_call(0, || self.inner.forget_cached(from, to));
    }

    fn is_cached(&self, position: u64) -> bool {
        self.calls.track_call(0, || self.inner.is_cached(position))
    }

    fn prefetch(&self, from: u64, to: u64) {
        self.calls.track_call(0, || self.inner.prefetch(from, to));
    }
}
