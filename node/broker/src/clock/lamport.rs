//! The node's logical clock (Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System", 1978).
//!
//! The clock never returns a value twice, even after a crash. To ensure this, it reserves values on disk before it
//! returns them, in blocks of 16 million. The file contains the highest reserved value, the *ceiling*. After a restart,
//! the clock continues above the ceiling, so it skips at most one and a half blocks.
//!
//! A background thread reserves the next block early, so callers rarely wait for the disk. If the disk hangs, callers
//! time out and all receive the ceiling as their value. Because values then repeat, the node is out of service until
//! the write completes (see [`Lamport::is_late`]).
//!
//! The file is one line: `<ceiling> <CRC-32C of the ceiling's digits>`.

#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    thread::JoinHandle,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use wiber_folder::{atomic_file::AtomicFiles, data_dir::REBUILD_ADVICE, repair::parse_correcting};

/// The number of values that the clock reserves with one write to disk.
pub(super) const VALUES_PER_BLOCK: u64 = 1 << 24;
/// A peer's value up to this limit is always accepted. At a million events a second, a clock needs 142 years to reach
/// the limit. The limit is below 2^53, because some JSON readers round larger numbers.
pub(super) const MAX_TRUSTED_VALUE: u64 = 1 << 52;
/// A peer's clock value above [`MAX_TRUSTED_VALUE`] is rejected if it is more than this far ahead of this node's clock.
/// At a million events a second, this is twelve days.
pub(super) const MAX_LEAP: u64 = 1 << 40;
/// A peer's value above this limit is always rejected, so that some values remain for this node's own events.
const MAX_PEER_VALUE: u64 = 1 << 62;
/// The pause before the clock retries a failed write of its ceiling (the highest value that is reserved on disk).
const WRITE_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The longest time that a caller blocks its thread while the clock reserves more values on disk.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// The logical clock of one node. Its values rise and never repeat, unless it [fails](Self::failed) or [is late](Self::is_late).
#[derive(Debug)]
pub struct Lamport {
    shared: Arc<Shared>,
    reserver: Option<JoinHandle<()>>,
}

struct Shared {
    path: PathBuf,
    files: Box<dyn AtomicFiles>,
    /// The last clock value that was assigned to a caller. If it is above `ceiling`, that caller must wait until the
    /// value is reserved on disk.
    value: AtomicU64,
    /// The highest value that is reserved on disk. The clock never returns a value above it.
    ceiling: AtomicU64,
    /// When `value` passes this threshold, the clock starts to reserve the next block of values on disk.
    refill_at: AtomicU64,
    /// The number of peer values that `is_plausible` has rejected.
    refused: AtomicU64,
    /// The number of violations of Lamport's rule: messages whose receive time was not later than their send time.
    behind: AtomicU64,
    /// Whether the clock has used up its reserved values, and the write that would reserve more has failed.
    stalled: AtomicBool,
    /// Whether the clock has used up its reserved values, and the write that reserves more hangs. See
    /// [`Lamport::is_late`].
    is_late: AtomicBool,
    /// Whether disk space is reserved for the next write of the ceiling file. The mutex is held during each write of
    /// that file.
    has_reserved_space: Mutex<bool>,
    /// Whether startup corrected a flipped bit in the clock's file. Cleared when [`Lamport::scrub`] reports the repair.
    was_damaged: AtomicBool,
    reserver: Mutex<Reserver>,
    /// `work` wakes the background thread. `done` wakes the callers that wait for a ceiling.
    work: Condvar,
    done: Condvar,
    failure: tokio::sync::watch::Sender<Option<String>>,
    /// Whether a background thread reserves clock values on disk. Otherwise, the callers do it themselves.
    has_thread: bool,
}

#[derive(Debug, Default)]
struct Reserver {
    asked: bool,
    stop: bool,
}

impl Lamport {
    /// Opens the clock. It continues above the highest value reserved in the file `path`, or starts at 0 if there is no
    /// file. The next block of values is reserved on disk before this function returns.
    ///
    /// Fails if the file has more damage than one flipped bit, because the clock could then repeat values.
    pub fn open(path: &Path, files: impl AtomicFiles + 'static) -> io::Result<Self> {
        let shared = Shared::open(path, Box::new(files), true)?;
        let thread = std::thread::Builder::new().name("lamport".to_owned());
        let reserver = thread.spawn({
            let shared = Arc::clone(&shared);
            move || shared.run()
        })?;
        Ok(Self {
            shared,
            reserver: Some(reserver),
        })
    }

    /// Like [`Self::open`], but without a background thread, for simulations. A caller that needs a new ceiling writes
    /// it on the caller's own thread.
    pub fn open_threadless(path: &Path, files: impl AtomicFiles + 'static) -> io::Result<Self> {
        Ok(Self {
            shared: Shared::open(path, Box::new(files), false)?,
            reserver: None,
        })
    }

    /// Returns the Lamport time of a new local event or of a message that is sent now.
    pub fn tick(&self) -> u64 {
        let value = self.shared.value.fetch_add(1, Relaxed) + 1;
        self.shared.await_reserved(value)
    }

    /// Advances the clock for a received message that was sent at the Lamport time `seen`. Returns the Lamport time of
    /// the receive event. The result is later than `seen`, unless `seen` is rejected (see [`Self::is_plausible`]) or
    /// the clock has failed.
    pub fn observe(&self, seen: u64) -> u64 {
        if !self.is_plausible(seen) {
            self.shared.refused.fetch_add(1, Relaxed);
            return self.count_if_not_later(seen, self.tick());
        }
        let next = |own: u64| Some(own.max(seen) + 1);
        let own = self
            .shared
            .value
            .try_update(Relaxed, Relaxed, next)
            .unwrap_or_else(|own| own);
        self.count_if_not_later(seen, self.shared.await_reserved(own.max(seen) + 1))
    }

    /// Returns `received`. Counts a violation of Lamport's rule if `received` is not later than `sent`.
    fn count_if_not_later(&self, sent: u64, received: u64) -> u64 {
        if received <= sent && !self.is_late() {
            self.shared.behind.fetch_add(1, Relaxed);
        }
        received
    }

    /// Returns whether a peer's value `seen` is small enough to be accepted. Without this check, a single faulty peer
    /// could use up all values of the clock.
    pub(crate) fn is_plausible(&self, seen: u64) -> bool {
        let leap = self.now().saturating_add(MAX_LEAP);
        seen <= MAX_TRUSTED_VALUE.max(leap).min(MAX_PEER_VALUE)
    }

    /// Returns the clock's current value, without advancing it.
    pub fn now(&self) -> u64 {
        self.shared
            .value
            .load(Relaxed)
            .min(self.shared.ceiling.load(Relaxed))
    }

    /// Returns the number of peer values that were rejected as implausibly large.
    pub fn refused_count(&self) -> u64 {
        self.shared.refused.load(Relaxed)
    }

    /// Returns the number of violations of Lamport's rule: messages whose receive time was not later than their send
    /// time. A violation happens only after a peer's value was rejected or this clock has failed.
    pub fn violation_count(&self) -> u64 {
        self.shared.behind.load(Relaxed)
    }

    /// Checks the file that stores the highest reserved clock value, and rewrites it if it is damaged. Returns the
    /// file's path if it was repaired. Blocks the thread.
    pub(crate) fn scrub(&self) -> io::Result<Option<PathBuf>> {
        let shared = &self.shared;
        let mut has_reserved_space = shared.has_reserved_space.lock();
        let ceiling = shared.ceiling.load(Acquire);
        let stored = shared.files.read(&shared.path).ok().flatten();
        // The file is damaged if it is unreadable, or if its value is below `ceiling`. A value above `ceiling` is not
        // damage: a write may have reached the disk although it reported a failure.
        let is_damaged = stored.and_then(|bytes| parse(&bytes).ok()) < Some(ceiling);
        if is_damaged {
            shared.write(ceiling, &mut has_reserved_space)?;
        }
        Ok((shared.was_damaged.swap(false, Relaxed) || is_damaged).then(|| shared.path.clone()))
    }

    /// Returns whether the clock has used up its reserved values, and the disk write that reserves more hangs. Until
    /// the write completes, the clock repeats its last value. So the node must not store anything that needs a new
    /// Lamport time.
    pub fn is_late(&self) -> bool {
        self.shared.is_late.load(Relaxed)
    }

    /// Waits until the clock fails, and returns the reason. The clock fails when it has no values left and cannot write
    /// the next ceiling. Then the node must stop.
    pub async fn failed(&self) -> String {
        let mut failure = self.shared.failure.subscribe();
        let reason = failure
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            // This case cannot happen, because the sender lives as long as `self`.
            None => std::future::pending().await,
        }
    }
}

impl Drop for Lamport {
    fn drop(&mut self) {
        self.shared.reserver.lock().stop = true;
        self.shared.work.notify_one();
        if let Some(reserver) = self.reserver.take()
            && reserver.join().is_err()
        {
            tracing::error!(target: "storage", "the thread that writes the Lamport clock's ceiling panicked");
        }
    }
}

impl Shared {
    fn open(path: &Path, files: Box<dyn AtomicFiles>, has_thread: bool) -> io::Result<Arc<Self>> {
        let found = files.read(path)?;
        let start = match &found {
            Some(bytes) => parse_correcting(bytes, parse).map_err(|e| {
                let text = format!("{} is damaged: {e}; {REBUILD_ADVICE}", path.display());
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?,
            None => 0,
        };
        let shared = Arc::new(Shared {
            path: path.to_owned(),
            files,
            value: AtomicU64::new(start),
            ceiling: AtomicU64::new(start),
            refill_at: AtomicU64::new(start),
            refused: AtomicU64::new(0),
            behind: AtomicU64::new(0),
            stalled: AtomicBool::new(false),
            is_late: AtomicBool::new(false),
            has_reserved_space: Mutex::new(false),
            was_damaged: found
                .is_some_and(|bytes| bytes != format_ceiling_line(start).as_bytes())
                .into(),
            reserver: Mutex::default(),
            work: Condvar::new(),
            done: Condvar::new(),
            failure: tokio::sync::watch::Sender::new(None),
            has_thread,
        });
        shared.reserve()?;
        Ok(shared)
    }

    /// Waits until the clock has reserved `value` on disk, and then returns it.
    fn await_reserved(&self, value: u64) -> u64 {
        if value > self.refill_at.load(Relaxed) {
            self.refill(value);
        }
        // Never return more than `ceiling`, the highest value reserved on disk. `value` can be higher if reserving more
        // has failed.
        value.min(self.ceiling.load(Acquire))
    }

    #[cold]
    fn refill(&self, value: u64) {
        let (mut reserver, mut timeouts) = (self.reserver.lock(), 0);
        loop {
            let ceiling = self.ceiling.load(Acquire);
            if value > self.refill_at.load(Relaxed) && !reserver.asked {
                reserver.asked = true;
                // Raise `refill_at` while the disk write runs, so that callers whose values are already reserved skip
                // this function.
                self.refill_at.store(ceiling, Relaxed);
                if self.has_thread {
                    self.work.notify_one();
                } else if self.reserve_on_caller_thread(&mut reserver) {
                    continue;
                }
            }
            if value <= ceiling || self.stalled.load(Relaxed) || self.is_late.load(Relaxed) {
                return;
            }
            // Split `LONGEST_WAIT` into two waits, and report a hung disk only if both time out. A single timeout could
            // just mean that the process was suspended.
            if self.done.wait_for(&mut reserver, LONGEST_WAIT / 2).timed_out() && reserver.asked {
                timeouts += 1;
                self.is_late.fetch_or(timeouts == 2, Relaxed);
            }
        }
    }

    /// Reserves more clock values on disk, on the caller's thread. Returns `false` if the write fails. A later caller
    /// then tries again.
    fn reserve_on_caller_thread(&self, reserver: &mut Reserver) -> bool {
        reserver.asked = false;
        let outcome = self.reserve();
        if let Err(e) = &outcome {
            self.report_write_failure(e);
        }
        outcome.is_ok()
    }

    /// The loop of the background thread. Reserves more clock values on disk whenever a caller requests it.
    fn run(&self) {
        let mut reserver = self.reserver.lock();
        while !reserver.stop {
            if !reserver.asked {
                self.work.wait(&mut reserver);
                continue;
            }
            let outcome = parking_lot::MutexGuard::unlocked(&mut reserver, || self.reserve());
            match outcome {
                Ok(()) => {
                    reserver.asked = false;
                    self.is_late.store(false, Relaxed);
                    self.done.notify_all();
                }
                Err(e) => {
                    self.report_write_failure(&e);
                    self.work.wait_for(&mut reserver, WRITE_RETRY_PAUSE);
                }
            }
        }
    }

    /// Reserves another [`VALUES_PER_BLOCK`] of values by writing a new ceiling to disk.
    fn reserve(&self) -> io::Result<()> {
        let mut has_reserved_space = self.has_reserved_space.lock();
        let base = self.value.load(Relaxed).max(self.ceiling.load(Relaxed));
        let ceiling = base.saturating_add(VALUES_PER_BLOCK);
        self.write(ceiling, &mut has_reserved_space)?;
        self.ceiling.store(ceiling, Release);
        self.refill_at.store(ceiling - VALUES_PER_BLOCK / 2, Release);
        Ok(())
    }

    fn write(&self, ceiling: u64, has_reserved_space: &mut bool) -> io::Result<()> {
        if std::mem::take(has_reserved_space) {
            self.files
                .replace_reserved(&self.path, format_ceiling_line(ceiling).as_bytes())?;
        } else {
            self.files
                .replace(&self.path, format_ceiling_line(ceiling).as_bytes())?;
        }
        // Reserve disk space for the next write of this file now. If that write failed, the clock would run out of
        // values and the node would have to stop.
        match self.files.reserve_space(&self.path) {
            Ok(()) => *has_reserved_space = true,
            Err(e) => {
                tracing::debug!(target: "storage", "no disk space reserved for the Lamport clock's next ceiling: {e}");
            }
        }
        Ok(())
    }

    /// Logs that the clock could not reserve more values on disk. If it has no values left, marks it as stalled.
    fn report_write_failure(&self, e: &io::Error) {
        let (value, ceiling) = (self.value.load(Relaxed), self.ceiling.load(Relaxed));
        let left = ceiling.saturating_sub(value);
        tracing::warn!(
            target: "storage",
            left,
            "cannot write the Lamport clock's ceiling, and the node stops when no values are left: {e}"
        );
        if left == 0 {
            self.stalled.store(true, Relaxed);
            self.failure.send_replace(Some(e.to_string()));
            self.done.notify_all();
        }
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("value", &self.value)
            .field("ceiling", &self.ceiling)
            .finish_non_exhaustive()
    }
}

fn format_ceiling_line(ceiling: u64) -> String {
    let number = ceiling.to_string();
    format!("{number} {:08x}\n", crc32c::crc32c(number.as_bytes()))
}

fn parse(bytes: &[u8]) -> Result<u64, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "not UTF-8".to_owned())?;
    let number = text.split(' ').next().unwrap_or_default();
    let ceiling: u64 = number
        .parse()
        .map_err(|_| format!("expected a number, found `{number}`"))?;
    if text != format_ceiling_line(ceiling) {
        return Err("the checksum does not match".to_owned());
    }
    Ok(ceiling)
}
