//! The log's state and its command queue, which callers and the writer share. One lock protects both, so commands are
//! queued in the order in which they changed the state.
//!
//! While the queue is full, appends wait. The writer empties the queue after each flush.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::{
    api::{Done, FileDamage},
    demand::ExtraReserve,
    entry::{Mark, StoredEntry},
    format::frame_bytes,
    gap::Patch,
    open_files::OpenFiles,
    segment::SegmentId,
    state::State,
};

/// When the queued entries reach this number of bytes, callers must wait.
pub const QUEUE_BYTES: usize = 64 << 20;
/// Callers should stop appending while more bytes than this are unflushed. The limit ensures that the unflushed bytes
/// fit into the log's reserved space if the disk becomes full.
pub const UNFLUSHED_BYTES: u64 = 4 << 20;
/// The time between two checks of a full disk for free space.
pub(crate) const DISK_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the writer waits for another write before it saves a new commit position by itself. Normally the position
/// is saved along with the next write. While the disk is full, the wait can last up to [`DISK_SPACE_CHECK_INTERVAL`].
const COMMIT_HINT_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of commands in the queue.
pub const QUEUE_COMMANDS: usize = 8192;

/// A command for the writer. [`crate::Log`] creates it and [`crate::Writer::run_command_batch`] runs it.
pub struct Command(pub(crate) Task);

pub(crate) enum Task {
    Append {
        entries: Vec<StoredEntry>,
        done: Done,
    },
    Vote {
        vote: Bytes,
        done: Done,
    },
    /// Deletes all entries at and beyond `end_index`.
    Truncate {
        end_index: u64,
        done: Done,
    },
    Purge {
        term: u64,
        index: u64,
        done: Done,
    },
    RaiseVersion {
        version: u32,
        done: Done,
    },
    Patch {
        patch: Box<Patch>,
        is_written: Arc<AtomicBool>,
        done: Done,
    },
    /// See [`crate::Log::scrub_small_files`].
    Scrub {
        summary: Option<SegmentId>,
        found: Arc<Mutex<Vec<FileDamage>>>,
        done: Done,
    },
    SettleLostTail {
        done: Done,
    },
    /// Begins a new segment.
    Roll,
    /// Releases a part of the reserved disk space.
    Lend {
        bytes: u64,
        done: Done,
    },
    /// Checks that the disk accepts writes, by saving the log's start position again.
    Probe {
        done: Done,
    },
    /// Calls `done` when all earlier commands are durable.
    Barrier {
        done: Done,
    },
    Committed {
        term: u64,
        index: u64,
    },
}

impl Task {
    pub(crate) fn into_done(self) -> Option<Done> {
        match self {
            Self::Append { done, .. }
            | Self::Vote { done, .. }
            | Self::Truncate { done, .. }
            | Self::Purge { done, .. }
            | Self::RaiseVersion { done, .. }
            | Self::Patch { done, .. }
            | Self::Scrub { done, .. }
            | Self::SettleLostTail { done }
            | Self::Lend { done, .. }
            | Self::Probe { done }
            | Self::Barrier { done } => Some(done),
            Self::Committed { .. } | Self::Roll => None,
        }
    }
}

/// Whether the log accepts commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Open,
    /// The log was closed and accepts no more commands. The writer finishes the queued ones.
    Closed,
    /// The writer failed with this error. Nothing more is acknowledged.
    Failed(String),
}

impl Phase {
    pub(crate) fn check(&self) -> io::Result<()> {
        match self {
            Self::Open => Ok(()),
            Self::Closed => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")),
            Self::Failed(error) => Err(io::Error::other(format!(
                "the log is poisoned by an earlier failure: {error}"
            ))),
        }
    }
}

pub(crate) struct LockedState {
    pub(crate) state: State,
    pub(crate) phase: Phase,
    queue: VecDeque<Task>,
    queue_bytes: usize,
    /// The newest commit position that is not written yet. A newer position replaces it.
    pub(crate) committed: Option<(u64, u64)>,
    /// Where the chain of entry hashes continues if the next purge leaves the log empty. See
    /// [`crate::Log::continue_chain`].
    pub(crate) next_chain: Option<Mark>,
    /// True while the writer sleeps without a timeout. Whoever sets a new commit position must then wake the writer.
    is_asleep: bool,
    /// The size of all frames that are not flushed yet.
    pub(crate) unflushed_bytes: u64,
    pub(crate) has_disk_space: bool,
    /// How much of the reserved disk space was left at the last check.
    pub(crate) spare_bytes: u64,
    pub(crate) demand: ExtraReserve,
    /// Whether the writer has its own thread. If not, an append must not block on a full queue, because no other thread
    /// would empty the queue.
    pub(crate) has_thread: bool,
}

impl LockedState {
    fn is_full(&self) -> bool {
        self.queue_bytes >= QUEUE_BYTES || self.queue.len() >= QUEUE_COMMANDS
    }

    pub(crate) fn is_backed_up(&self) -> bool {
        self.phase == Phase::Open
            && (self.queue_bytes >= QUEUE_BYTES / 2 || self.queue.len() >= QUEUE_COMMANDS / 4 * 3)
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.committed.is_some()
    }

    fn take(&mut self) -> Vec<Command> {
        self.queue_bytes = 0;
        let committed = self
            .committed
            .take()
            .map(|(term, index)| Task::Committed { term, index });
        self.queue.drain(..).chain(committed).map(Command).collect()
    }
}

pub(crate) struct Shared {
    locked: Mutex<LockedState>,
    /// Wakes the writer when there is work or the log was closed.
    work: Condvar,
    /// Wakes the callers that wait for space in the queue, after the writer has emptied it.
    queue_taken: Condvar,
    pub(crate) open_files: OpenFiles,
    /// Called whenever the writer has work. Only a log without a writer thread needs this function.
    on_work: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Shared {
    pub(crate) fn new(state: State) -> Self {
        Self {
            locked: Mutex::new(LockedState {
                state,
                phase: Phase::Open,
                queue: VecDeque::new(),
                queue_bytes: 0,
                committed: None,
                next_chain: None,
                is_asleep: false,
                unflushed_bytes: 0,
                has_disk_space: true,
                spare_bytes: 0,
                demand: ExtraReserve::default(),
                has_thread: false,
            }),
            work: Condvar::new(),
            queue_taken: Condvar::new(),
            open_files: OpenFiles::default(),
            on_work: OnceLock::new(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LockedState> {
        self.locked.lock()
    }

    /// Waits until the queue has space, then returns the lock. Does not wait if the log is closed, has failed or has no
    /// writer thread.
    pub(crate) fn lock_when_queue_has_space(&self) -> MutexGuard<'_, LockedState> {
        let mut locked = self.locked.lock();
        while locked.is_full() && locked.has_thread && locked.phase == Phase::Open {
            self.queue_taken.wait(&mut locked);
        }
        locked
    }

    pub(crate) fn push(&self, locked: &mut LockedState, task: Task) {
        if let Task::Append { entries, .. } = &task {
            locked.queue_bytes += entries.iter().map(|entry| entry.bytes.len()).sum::<usize>();
            locked.unflushed_bytes += entries
                .iter()
                .map(|entry| frame_bytes(entry.bytes.len()) as u64)
                .sum::<u64>();
        }
        locked.queue.push_back(task);
        self.notify_work();
    }

    /// Stores a new commit position for the writer to save with its next write.
    pub(crate) fn set_committed(&self, term: u64, index: u64) {
        let mut locked = self.locked.lock();
        if locked.phase != Phase::Open {
            return;
        }
        locked.committed = Some((term, index));
        if locked.is_asleep {
            self.work.notify_one();
        }
        if let Some(wake) = self.on_work.get() {
            wake();
        }
    }

    /// Sets the function that is called whenever the writer has work. Can be set once.
    pub(crate) fn on_work(&self, wake: Box<dyn Fn() + Send + Sync>) {
        drop(self.on_work.set(wake));
    }

    fn notify_work(&self) {
        self.work.notify_one();
        if let Some(wake) = self.on_work.get() {
            wake();
        }
    }

    /// Takes all queued commands, in order, without waiting.
    pub(crate) fn take(&self) -> Vec<Command> {
        let commands = self.locked.lock().take();
        self.queue_taken.notify_all();
        commands
    }

    /// Waits until the writer has work, then takes all queued commands. Does not wait if `other_work` is true.
    ///
    /// Returns an empty list if the writer only has to save a commit position or check a full disk for free space.
    /// Returns `None` if the writer can stop, because the log is closed or has failed.
    pub(crate) fn wait_and_take(&self, other_work: bool) -> Option<Vec<Command>> {
        let mut locked = self.locked.lock();
        // While this is true, the wait below times out after `COMMIT_HINT_TIMEOUT`, so that a new commit position is
        // saved even if no command arrives.
        let mut awaits_commit_hint = true;
        while locked.queue.is_empty() && !other_work {
            if locked.phase != Phase::Open {
                // The log is closed or has failed. Return `None` to stop the writer, unless a commit position is still
                // unsaved. In that case, let the writer run once more to save it.
                locked.committed?;
                break;
            }
            let is_over = if awaits_commit_hint {
                self.work.wait_for(&mut locked, COMMIT_HINT_TIMEOUT).timed_out()
            } else if !locked.has_disk_space {
                self.work
                    .wait_for(&mut locked, DISK_SPACE_CHECK_INTERVAL)
                    .timed_out()
            } else {
                locked.is_asleep = true;
                self.work.wait(&mut locked);
                locked.is_asleep = false;
                false
            };
            let checks_disk_space = !locked.has_disk_space && !awaits_commit_hint;
            if is_over && (locked.committed.is_some() || checks_disk_space) {
                break;
            }
            awaits_commit_hint = locked.committed.is_some();
        }
        let commands = locked.take();
        self.queue_taken.notify_all();
        Some(commands)
    }

    pub(crate) fn close(&self) {
        let mut locked = self.locked.lock();
        if locked.phase == Phase::Open {
            locked.phase = Phase::Closed;
        }
        self.notify_work();
        self.work.notify_all();
        self.queue_taken.notify_all();
    }

    /// Marks the log as failed and returns the queued commands. Returns `None` if the log had already failed.
    pub(crate) fn fail(&self, error: &str) -> Option<Vec<Task>> {
        let mut locked = self.locked.lock();
        if matches!(locked.phase, Phase::Failed(_)) {
            return None;
        }
        locked.phase = Phase::Failed(error.to_owned());
        let waiting = locked.take();
        self.work.notify_all();
        self.queue_taken.notify_all();
        Some(waiting.into_iter().map(|Command(task)| task).collect())
    }
}
