//! Shared helpers of the storage tests.

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

use wiber_memory_disk::MemoryDisk;
use wiber_storage::{
    Disk, DiskFile, DiskSize, Done, Log, LogOptions, NoObserver, Observer, OpenError, Recovered, Stamp,
    StoredEntry, Writer,
};

pub(crate) const DIR: &str = "/log";
pub(crate) const STAMP: Stamp = Stamp {
    cluster: 0xfeed,
    group: 3,
};

/// Returns an entry whose bytes depend on its index, its term and `salt`.
pub(crate) fn entry(index: u64, term: u64, len: usize, salt: u64) -> StoredEntry {
    let mut bytes = vec![0; len];
    for (at, byte) in bytes.iter_mut().enumerate() {
        let mixed = (index * 31 + term * 7 + salt * 13 + at as u64).to_le_bytes();
        *byte = mixed[0] ^ mixed[1];
    }
    StoredEntry {
        index,
        term,
        bytes: bytes.into(),
    }
}

pub(crate) fn entries(range: std::ops::Range<u64>, term: u64, len: usize) -> Vec<StoredEntry> {
    range.map(|index| entry(index, term, len, 0)).collect()
}

pub(crate) fn options(segment_bytes: u64, hot_tail_bytes: usize) -> LogOptions {
    LogOptions {
        segment_bytes,
        hot_tail_bytes,
        reserve_bytes: 1_000,
        fill_bytes: 0,
        stamp: STAMP,
        must_exist: false,
        unchecked_below: None,
        term_of_vote: |_| u64::MAX,
    }
}

/// A log on a simulated disk. It writes only when the test calls [`DrivenLog::run_writer`].
pub(crate) struct DrivenLog {
    pub(crate) log: Log,
    pub(crate) writer: Writer,
    pub(crate) recovered: Recovered,
}

impl DrivenLog {
    pub(crate) fn open(disk: &MemoryDisk, options: LogOptions) -> Result<Self, OpenError> {
        Self::observed(disk, options, Arc::new(NoObserver))
    }

    pub(crate) fn observed(
        disk: &MemoryDisk,
        options: LogOptions,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, OpenError> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (log, writer, recovered) = Log::open_driven(Path::new(DIR), options, disk, observer)?;
        Ok(Self {
            log,
            writer,
            recovered,
        })
    }

    pub(crate) fn run_writer(&mut self) {
        while self.writer.run_queued_commands() {}
    }

    /// Appends entries and flushes them.
    pub(crate) fn store(&mut self, entries: Vec<StoredEntry>) {
        let acks = Acks::default();
        self.log.append(entries, acks.done()).unwrap();
        self.run_writer();
        assert_eq!(acks.assert_ok_and_count(), 1);
    }

    pub(crate) fn read_all(&self) -> Vec<StoredEntry> {
        self.log.read(0, u64::MAX, usize::MAX).unwrap()
    }
}

/// `(callback number, result passed to the callback)`.
pub(crate) type Call = (u64, Result<(), String>);

/// Creates numbered callbacks, and records the order and the results of their calls.
#[derive(Clone, Default)]
pub(crate) struct Acks {
    made: Arc<AtomicU64>,
    called: Arc<Mutex<Vec<Call>>>,
}

impl Acks {
    pub(crate) fn done(&self) -> Done {
        let number = self.made.fetch_add(1, Ordering::SeqCst);
        let called = Arc::clone(&self.called);
        Box::new(move |result| {
            let call = (number, result.map_err(|error| error.to_string()));
            called.lock().unwrap().push(call);
        })
    }

    pub(crate) fn called(&self) -> Vec<Call> {
        self.called.lock().unwrap().clone()
    }

    /// Returns the number of calls so far. Panics if a call came out of order or with an error.
    pub(crate) fn assert_ok_and_count(&self) -> usize {
        let called = self.called();
        for (at, (number, result)) in called.iter().enumerate() {
            assert_eq!((*number, result), (at as u64, &Ok(())));
        }
        called.len()
    }
}

/// Returns a callback, and a function that waits until the callback is called.
pub(crate) fn callback_and_waiter() -> (Done, impl FnOnce() -> io::Result<()>) {
    let (sender, receiver) = mpsc::channel();
    let done: Done = Box::new(move |result| sender.send(result).unwrap_or_default());
    (done, move || {
        receiver
            .recv_timeout(Duration::from_secs(10))
            .expect("the callback is called")
    })
}

#[derive(Default)]
pub(crate) struct RecordingObserver {
    pub(crate) flushes: Mutex<Vec<(Option<u64>, u64)>>,
    pub(crate) disk_space: Mutex<Vec<bool>>,
    pub(crate) failures: Mutex<Vec<String>>,
}

impl Observer for RecordingObserver {
    fn flushed(&self, last_index: Option<u64>, bytes: u64, _elapsed: Duration) {
        self.flushes.lock().unwrap().push((last_index, bytes));
    }

    fn disk_space_changed(&self, has_disk_space: bool) {
        self.disk_space.lock().unwrap().push(has_disk_space);
    }

    fn failed(&self, error: &str) {
        self.failures.lock().unwrap().push(error.to_owned());
    }
}

pub(crate) type Hook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

/// A simulated disk that calls a function once, in the middle of an operation.
#[derive(Default)]
pub(crate) struct HookedDisk {
    pub(crate) disk: MemoryDisk,
    /// Called before the next read of a file.
    pub(crate) before_read: Hook,
    /// Called before the next sync of a file.
    pub(crate) before_sync: Hook,
    pub(crate) cache: Arc<PageCache>,
}

#[derive(Default)]
pub(crate) struct PageCache {
    pub(crate) is_cold: AtomicBool,
    /// The bytes of each prefetched range.
    pub(crate) prefetched: Mutex<Vec<Vec<u8>>>,
}

struct HookedFile {
    file: Arc<dyn DiskFile>,
    before_read: Hook,
    before_sync: Hook,
    cache: Arc<PageCache>,
}

fn run(hook: &Hook) {
    let hook = hook.lock().unwrap().take();
    if let Some(hook) = hook {
        hook();
    }
}

impl HookedDisk {
    fn file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let (before_read, before_sync) = (Arc::clone(&self.before_read), Arc::clone(&self.before_sync));
        Arc::new(HookedFile {
            file,
            before_read,
            before_sync,
            cache: Arc::clone(&self.cache),
        })
    }
}

impl Disk for HookedDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(self.disk.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(self.disk.open(path)?))
    }

    fn open_direct(&self, _: &Path) -> Option<Arc<dyn DiskFile>> {
        None
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.disk.unlink(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.disk.is_dir(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn size(&self, dir: &Path) -> io::Result<DiskSize> {
        self.disk.size(dir)
    }

    fn now_us(&self) -> u64 {
        self.disk.now_us()
    }
}

impl DiskFile for HookedFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.file.size_bytes()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        run(&self.before_read);
        self.file.read_at(buf, position)
    }

    fn is_cached(&self, _position: u64) -> bool {
        !self.cache.is_cold.load(Ordering::SeqCst)
    }

    fn prefetch(&self, from: u64, to: u64) {
        let mut bytes = vec![0; usize::try_from(to - from).unwrap()];
        self.file.read_at(&mut bytes, from).unwrap();
        self.cache.prefetched.lock().unwrap().push(bytes);
    }

    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.file.write_at(buf, position)
    }

    fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        self.file.reserve(size_bytes)
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.file.set_len(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        run(&self.before_sync);
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}
