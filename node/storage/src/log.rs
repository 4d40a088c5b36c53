//! The public interface of a log, usable from any thread.
//!
//! A call changes the log in memory at once. The writer changes the files later, in the order of the calls.

mod check;
mod mark;
mod places;
mod read;
mod small_files;
mod space;
mod version;

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{Arc, OnceLock},
    thread,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    api::{Done, LogOptions, LogStats, MAX_VOTE_BYTES, Observer, Recovered},
    disk::Disk,
    entry::StoredEntry,
    error::OpenError,
    failure::with_context,
    recovery::{Plan, examine},
    repair::apply_plan,
    shared::{Phase, Shared, Task},
    state::State,
    writer::Writer,
    writer_thread,
};

pub use self::places::FramePosition;
pub use self::{
    check::{ScrubProgress, is_damage},
    space::{ReserveLoan, Reserved},
};

/// A segmented log with one writer. Clones share the log. The writer ends when the last clone is dropped, or at
/// [`Log::close`].
#[derive(Clone)]
pub struct Log {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    dir: std::path::PathBuf,
    options: LogOptions,
    /// The writer's thread. `None` if the caller runs the writer itself, or after [`Log::close`].
    thread: Mutex<Option<thread::JoinHandle<()>>>,
    on_damage: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Log {
    /// Recovers the log in `dir` and starts its writer. If the folder is empty or missing, a new log is created, unless
    /// [`LogOptions::must_exist`] is set.
    pub fn open(
        dir: &Path,
        options: LogOptions,
        disk: Arc<dyn Disk>,
        observer: Arc<dyn Observer>,
    ) -> Result<(Log, Recovered), OpenError> {
        let (log, writer, recovered) = Self::open_driven(dir, options, disk, observer)?;
        log.inner.shared.lock().has_thread = true;
        let thread = with_context("start the writer thread for", dir, writer_thread::start(writer))?;
        *log.inner.thread.lock() = Some(thread);
        Ok((log, recovered))
    }

    /// Opens a log for a simulation, without a writer thread. The caller must run the returned [`Writer`], which writes
    /// the changes to disk. A full queue does not block appends, so the caller must limit the queue.
    pub fn open_driven(
        dir: &Path,
        options: LogOptions,
        disk: Arc<dyn Disk>,
        observer: Arc<dyn Observer>,
    ) -> Result<(Log, Writer, Recovered), OpenError> {
        if options.segment_bytes > LogOptions::MAX_SEGMENT_BYTES {
            let (found, limit) = (options.segment_bytes, LogOptions::MAX_SEGMENT_BYTES);
            return Err(OpenError::Options {
                what: format!("segment_bytes is {found}, the limit is {limit}"),
            });
        }
        if !options.must_exist {
            with_context("create", dir, disk.create_dir_all(dir))?;
        }
        let plan = examine(dir, &options, &*disk)?;
        if options.must_exist && matches!(plan, Plan::Blank { .. }) {
            return Err(OpenError::Missing { dir: dir.to_owned() });
        }
        let ready = apply_plan(plan, dir, &options, &*disk)?;
        let (recovered, terms) = (ready.recovered, ready.state.terms.clone());
        let shared = Arc::new(Shared::new(ready.state));
        shared
            .open_files
            .put(ready.tail.id, Arc::clone(ready.tail.file()));
        let mut writer = Writer {
            shared: Arc::clone(&shared),
            disk: Arc::clone(&disk),
            observer,
            dir: dir.to_owned(),
            options: options.clone(),
            vote: ready.vote,
            start_slots: ready.start_slots,
            committed: ready.committed,
            start: ready.start,
            lost: recovered.lost,
            flushed_end: ready.tail.end.index,
            tail: ready.tail,
            terms,
            next_segment_id: ready.next_segment_id,
            waiting: VecDeque::new(),
            staged: VecDeque::new(),
            purged_files: Vec::new(),
            failed: false,
            must_roll: false,
            refused_at_us: 0,
        };
        writer.reserve_disk_space()?;
        let inner = Inner {
            shared,
            disk,
            dir: dir.to_owned(),
            options,
            thread: Mutex::new(None),
            on_damage: OnceLock::new(),
        };
        Ok((
            Log {
                inner: Arc::new(inner),
            },
            writer,
            recovered,
        ))
    }

    /// Appends entries with consecutive indexes. The first entry must follow [`Log::last`]. Exception: if the log is
    /// empty and was never purged, the first entry can have any index at or after the log's start.
    ///
    /// The entries can be read as soon as the call returns. `done` is called with `Ok` when these entries and all
    /// earlier writes are on disk. If the call fails, the log is unchanged, and `done` is called with the same error.
    ///
    /// The call blocks while the queue is full, see [`crate::QUEUE_BYTES`] and [`crate::QUEUE_COMMANDS`].
    pub fn append(&self, entries: Vec<StoredEntry>, done: Done) -> io::Result<()> {
        let mut locked = self.inner.shared.lock_when_queue_has_space();
        let checked = locked
            .phase
            .check()
            .and_then(|()| locked.state.check_append(&entries));
        if let Err(error) = checked {
            drop(locked);
            done(Err(io::Error::new(error.kind(), error.to_string())));
            return Err(error);
        }
        locked.state.append(&entries);
        self.inner
            .shared
            .push(&mut locked, Task::Append { entries, done });
        Ok(())
    }

    /// Saves a vote of at most [`MAX_VOTE_BYTES`]. An empty vote deletes the saved one. `done` gets `Ok` when the vote
    /// is on disk. Votes and entries reach the disk in the order of the calls.
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        if vote.len() > MAX_VOTE_BYTES {
            let text = format!("the vote has {} bytes, the limit is {MAX_VOTE_BYTES}", vote.len());
            return done(Err(io::Error::new(io::ErrorKind::InvalidInput, text)));
        }
        self.queue_command(done, |_, done| Task::Vote { vote, done });
    }

    /// Writes the commit position to disk soon, without a flush. If several positions are waiting, only the newest is
    /// written.
    pub fn save_committed(&self, term: u64, index: u64) {
        self.inner.shared.set_committed(term, index);
    }

    /// Deletes all entries after the index `last`, or every entry if `last` is `None`. The entries cannot be read after
    /// the call. They are deleted on disk before any later append.
    pub fn truncate_after(&self, last: Option<u64>, done: Done) {
        let end_index = last.map_or(0, |last| last.saturating_add(1));
        self.queue_command(done, |state, done| Task::Truncate {
            end_index: state.truncate(end_index),
            done,
        });
    }

    /// Deletes all entries up to and including `index`. `term` is the term of the entry at `index`. `done` gets `Ok`
    /// when the deletion is on disk. If no entry is left, the next append must start at `index + 1`.
    pub fn purge(&self, term: u64, index: u64, done: Done) {
        if index == u64::MAX {
            let text = format!("cannot purge the log up to index {index}: no index would be left");
            return done(Err(io::Error::new(io::ErrorKind::InvalidInput, text)));
        }
        self.queue_command(done, |state, done| {
            if state.purge(term, index) {
                Task::Purge { term, index, done }
            } else {
                Task::Barrier { done }
            }
        });
    }

    /// Makes the next entry start a new segment file. A later purge of all earlier entries can then delete their files
    /// completely. The new segment is not started if the disk is full and the reserved space is used up.
    pub fn roll(&self) {
        self.queue_command(Box::new(drop), |_, _| Task::Roll);
    }

    /// Returns the index of the oldest entry that is still in a file, even if that entry is purged. Blocks on disk I/O.
    pub fn first_index_in_files(&self) -> io::Result<u64> {
        let names = self.inner.disk.list(&self.inner.dir)?;
        Ok(names
            .iter()
            .filter_map(|name| crate::segment::parse_name(name))
            .min()
            .unwrap_or(0))
    }

    /// Forgets that the log has lost its newest entries, so that [`Recovered::lost`] no longer reports the loss when
    /// the log is opened. This takes effect only after all earlier appends are on disk.
    pub fn settle_lost_tail(&self, done: Done) {
        self.queue_command(done, |_, done| Task::SettleLostTail { done });
    }

    /// Tests with a small write whether the disk still works. If the write fails, the log accepts no more writes.
    pub fn probe(&self, done: Done) {
        self.queue_command(done, |_, done| Task::Probe { done });
    }

    /// Calls `make` to change the log in memory, and queues the returned task, which changes the files. If the log is
    /// closed or has failed, calls `done` with an error instead. Unlike an append, this does not block when the queue
    /// is full, because these commands are few and small.
    fn queue_command(&self, done: Done, make: impl FnOnce(&mut State, Done) -> Task) {
        let mut locked = self.inner.shared.lock();
        if let Err(error) = locked.phase.check() {
            drop(locked);
            return done(Err(error));
        }
        let task = make(&mut locked.state, done);
        self.inner.shared.push(&mut locked, task);
    }

    /// Returns the size of the frames that are not flushed yet. See [`crate::UNFLUSHED_BYTES`].
    pub fn unflushed_bytes(&self) -> u64 {
        self.inner.shared.lock().unflushed_bytes
    }

    /// Returns whether the queue is so long that an append may soon have to wait.
    pub fn is_backed_up(&self) -> bool {
        self.inner.shared.lock().is_backed_up()
    }

    /// Returns `(term, index)` of the last entry, whether it is flushed or not. For an empty log, returns
    /// [`Log::purged`].
    pub fn last(&self) -> Option<(u64, u64)> {
        self.inner.shared.lock().state.last()
    }

    /// Returns `(term, index)` of the last purged entry.
    pub fn purged(&self) -> Option<(u64, u64)> {
        self.inner.shared.lock().state.purged
    }

    /// Returns the index of the newest entry that is flushed to disk. It can be lower than [`Log::purged`] until the
    /// deletion of old entries has reached the disk.
    pub fn flushed_index(&self) -> Option<u64> {
        self.inner.shared.lock().state.flushed_index()
    }

    /// Returns the term of the entry at `index`, or of the last purged entry, without reading the disk.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.inner.shared.lock().state.term_of(index)
    }

    /// Returns `(first index, term)` of each run of entries with the same term. Covers the part of `from..to` that the log
    /// contains.
    pub fn terms(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let locked = self.inner.shared.lock();
        let state = &locked.state;
        let (from, to) = (from.max(state.first_index), to.min(state.end_index));
        state.terms.runs_within(from, to)
    }

    /// Returns the first index and the flushed size in bytes of each segment file, oldest first.
    pub fn segments(&self) -> Vec<(u64, u64)> {
        let locked = self.inner.shared.lock();
        let segments = locked.state.segments.iter();
        segments
            .map(|segment| (segment.base_index, segment.len_bytes))
            .collect()
    }

    pub fn stats(&self) -> LogStats {
        self.inner.shared.lock().state.stats()
    }

    /// If a write or a flush has failed, returns the failed operation, its file and the error. The log then accepts no
    /// more writes. Returns `None` if nothing has failed.
    pub fn failed(&self) -> Option<String> {
        match &self.inner.shared.lock().phase {
            Phase::Failed(error) => Some(error.clone()),
            Phase::Open | Phase::Closed => None,
        }
    }

    /// Flushes everything in the queue, then stops the writer and waits for its thread. Later commands are refused, and
    /// reads still work. Must not be called from a [`Done`] callback.
    pub fn close(&self) {
        self.inner.close();
    }
}

impl Inner {
    fn close(&self) {
        self.shared.close();
        let Some(thread) = self.thread.lock().take() else {
            return;
        };
        // Join the writer's thread only from another thread. If a callback drops the last `Log`, this code runs on the
        // writer's thread, which cannot wait for its own end.
        if thread.thread().id() != thread::current().id() && thread.join().is_err() {
            tracing::error!(dir = %self.dir.display(), "the log's writer thread panicked");
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}
