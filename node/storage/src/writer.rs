//! Writes the files of a log.
//!
//! The writer runs all commands in order, and consecutive appends share one disk sync. Callbacks are called in the same
//! order, each after the data of its command is synced. So a crash never loses data whose callback reported success.
//!
//! After a failed write or sync, the log accepts no more writes. The operation is not retried, because after a failed
//! sync the contents of the disk are unknown.
//!
//! A full disk is an exception. If no more space can be reserved, the log continues in the space that is already
//! reserved. On some file systems a write can fail for lack of space despite the reservation. The writer then keeps the
//! command and retries it until the disk has free space.

use std::{collections::VecDeque, io, mem, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    api::{Done, LogOptions, Observer},
    disk::Disk,
    entry::StoredEntry,
    failure::Failure,
    lost_tail::LostTail,
    segment::{Segment, SegmentId},
    shared::{Command, DISK_SPACE_CHECK_INTERVAL, Phase, Shared, Task},
    tail::{LogEnd, Tail},
    terms::TermRuns,
    vote::{Committed, SLOT_BYTES, Slots, Start},
};

/// The writer of a log's files, run by a thread or by a simulation.
pub struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) dir: PathBuf,
    pub(crate) options: LogOptions,
    pub(crate) vote: Slots,
    pub(crate) start_slots: Slots,
    pub(crate) committed: Slots,
    pub(crate) start: Start,
    pub(crate) lost: Option<LostTail>,
    pub(crate) tail: Tail,
    /// The Raft terms of the entries in the files. These can differ from the terms in the shared state, because a
    /// truncation reaches the files later.
    pub(crate) terms: TermRuns,
    pub(crate) next_segment_id: u64,
    /// All entries below this index are synced. Each frame stores this value, so that recovery can distinguish a
    /// damaged entry from an entry that a crash cut off.
    pub(crate) flushed_end: u64,
    /// The commands that have been passed to [`Writer::run_command_batch`] and are not finished yet.
    pub(crate) waiting: VecDeque<Task>,
    /// Callbacks of appends whose frames are not synced yet.
    pub(crate) staged: VecDeque<Done>,
    /// Purged segments that are not unlinked yet, each with its size.
    pub(crate) purged_files: Vec<(PathBuf, u64)>,
    pub(crate) failed: bool,
    /// Whether the newest segment is full and the next one could not be created yet.
    pub(crate) must_roll: bool,
    /// When reserving disk space last failed because the disk was full. Used to limit how often the writer tries again.
    pub(crate) refused_at_us: u64,
}

impl Writer {
    /// Runs all queued commands. Returns `false` if there was nothing to do.
    pub fn run_queued_commands(&mut self) -> bool {
        let commands = self.shared.take();
        let busy = !commands.is_empty() || self.has_purged_files();
        self.run_command_batch(commands);
        busy
    }

    /// Sets the function that is called when a writer without its own thread has work. The function must wake the
    /// thread or task that runs the writer. It must not run the writer itself.
    pub fn on_work(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.shared.on_work(wake);
    }

    /// If the disk is full, returns how long to wait before the writer must run again to check for free space.
    pub fn next_disk_space_check(&self) -> Option<Duration> {
        (!self.shared.lock().has_disk_space).then_some(DISK_SPACE_CHECK_INTERVAL)
    }

    /// Returns whether the log has failed, or is closed and has no commands left. The caller must then call
    /// [`Writer::finish`].
    pub fn is_done(&self) -> bool {
        let locked = self.shared.lock();
        self.failed || (locked.phase != Phase::Open && !locked.has_work())
    }

    /// Runs `commands` in order and calls every callback.
    pub fn run_command_batch(&mut self, commands: Vec<Command>) {
        self.waiting
            .extend(commands.into_iter().map(|Command(task)| task));
        if self.failed {
            let error = self.shared.lock().phase.check();
            if let Err(error) = error {
                self.fail_waiting_callbacks(error.kind(), &error.to_string());
            }
        } else if let Err(failure) = self.run() {
            if failure.waits_for_space() {
                self.report_disk_space(false, 0);
            } else {
                self.fail_log(failure.kind(), &failure.to_string());
            }
        }
    }

    /// Returns whether files of purged segments must still be deleted. If so, the caller must run the writer again.
    pub fn has_purged_files(&self) -> bool {
        !self.failed && !self.purged_files.is_empty()
    }

    fn run(&mut self) -> Result<(), Failure> {
        let end_index = self.tail.end.index;
        let is_scrub = |task: &Task| matches!(task, Task::Scrub { .. });
        let only_scrubs = !self.waiting.is_empty() && self.waiting.iter().all(is_scrub);
        let flushed = self.run_commands();
        if flushed.as_ref().is_err_and(|failure| !failure.waits_for_space()) {
            return flushed;
        }
        // Delete purged files even if the flush failed on a full disk. Deleting them can free the space that the
        // waiting commands need.
        let frees_space = self.has_purged_files();
        self.unlink_purged()?;
        flushed?;
        // Reserve disk space last, so that no callback has to wait for it.
        if (self.tail.end.index > end_index || only_scrubs) && !frees_space {
            self.reserve_if_due()
        } else {
            self.reserve_disk_space()
        }
    }

    fn run_commands(&mut self) -> Result<(), Failure> {
        while let Some(task) = self.waiting.pop_front() {
            if let Err(failure) = self.execute(&task) {
                self.waiting.push_front(task);
                return Err(failure);
            }
            match task {
                Task::Append { done, .. } => self.staged.push_back(done),
                other => other.into_done().into_iter().for_each(|done| done(Ok(()))),
            }
        }
        self.flush_staged()
    }

    /// Runs one command. If it fails because the disk is full, the same command can run again.
    fn execute(&mut self, task: &Task) -> Result<(), Failure> {
        if let Task::Append { entries, .. } = task {
            return self.append(entries);
        }
        self.flush_staged()?;
        match task {
            Task::Vote { vote, .. } => self.save_vote(vote),
            Task::Truncate { end_index, .. } => self.truncate(*end_index),
            Task::Purge { term, index, .. } => self.purge(*term, *index),
            Task::RaiseVersion { version, .. } => self.raise_version(*version),
            Task::Patch {
                patch, is_written, ..
            } => self.patch(patch, is_written),
            Task::Scrub { summary, found, .. } => self.scrub(*summary, found),
            Task::SettleLostTail { .. } => {
                self.lost = None;
                self.save_start(self.start)
            }
            Task::Roll => {
                if self.tail.end.index > self.tail.header.base_index {
                    self.roll_using_reserve()?;
                }
                Ok(())
            }
            Task::Lend { bytes, .. } => self.lend_reserved_space(*bytes),
            // A probe is left out of the flush statistics, which cover only the log's own writes.
            Task::Probe { .. } => self.start_slots.save(&self.start.encode(self.lost)),
            Task::Committed { term, index } => self.save_committed(*term, *index),
            Task::Append { .. } | Task::Barrier { .. } => Ok(()),
        }
    }

    fn append(&mut self, entries: &[StoredEntry]) -> Result<(), Failure> {
        // Skip the entries that are already staged (buffered). This happens when the append is being retried, because
        // the disk became full partway through the previous attempt.
        let staged = entries.partition_point(|entry| entry.index < self.tail.end.index);
        let entries = &entries[staged..];
        if let Some(first) = entries.first().filter(|first| first.index != self.tail.end.index) {
            // There is a gap between the log's end and the first entry. This is allowed only if the log is empty.
            // Restart the log at the entry's index.
            self.flush_staged()?;
            self.restart(Start {
                first_index: first.index,
                purged_term: None,
                log_end: first.index,
            })?;
        }
        for entry in entries {
            let is_full = self
                .tail
                .is_full_for(entry.bytes.len(), self.options.segment_bytes);
            // If the segment is full, try to start a new one, unless the last attempt failed on a full disk
            // (`must_roll`). In that case, keep appending to the full segment. The writer tries again after it has run
            // all waiting commands.
            if is_full && !self.must_roll {
                self.flush_staged()?;
                self.must_roll = true;
                self.reserve_disk_space()?;
            }
            self.tail.stage(entry, self.flushed_end)?;
            self.terms.push(entry.index, entry.term);
        }
        Ok(())
    }

    /// Syncs all staged frames, updates the shared state, and calls the callbacks of the appends.
    fn flush_staged(&mut self) -> Result<(), Failure> {
        if let Some((bytes, elapsed_us)) = self.tail.flush(&*self.disk, self.options.fill_bytes)? {
            self.flushed_end = self.tail.end.index;
            let index_points = self.tail.take_index_points();
            {
                let mut locked = self.shared.lock();
                locked.state.flushed(&self.tail, &index_points);
                locked.unflushed_bytes = locked.unflushed_bytes.saturating_sub(bytes);
            }
            self.report_flush(bytes, elapsed_us);
        }
        while let Some(done) = self.staged.pop_front() {
            done(Ok(()));
        }
        Ok(())
    }

    fn report_flush(&self, bytes: u64, elapsed_us: u64) {
        let flushed_index = {
            let mut locked = self.shared.lock();
            locked.state.flush_times.add(elapsed_us);
            locked.state.flushed_index()
        };
        self.observer
            .flushed(flushed_index, bytes, Duration::from_micros(elapsed_us));
    }

    /// Saves the commit position. If the disk is full, the save is skipped, because recovery also works with an older
    /// position.
    fn save_committed(&mut self, term: u64, index: u64) -> Result<(), Failure> {
        let committed = Committed::new(term, index, self.flushed_end);
        match self.committed.write(&committed.encode()) {
            Err(failure) if !failure.is_full() => Err(failure),
            _ => Ok(()),
        }
    }

    fn save_vote(&mut self, vote: &Bytes) -> Result<(), Failure> {
        let start_us = self.disk.now_us();
        self.vote.save(vote)?;
        self.report_flush(SLOT_BYTES as u64, self.disk.now_us().saturating_sub(start_us));
        Ok(())
    }

    pub(crate) fn save_start(&mut self, start: Start) -> Result<(), Failure> {
        let start_us = self.disk.now_us();
        self.start_slots.save(&start.encode(self.lost))?;
        self.report_flush(SLOT_BYTES as u64, self.disk.now_us().saturating_sub(start_us));
        self.start = start;
        Ok(())
    }

    /// Continues in a new segment with `reserve_bytes` of reserved disk space. All earlier entries must be flushed.
    pub(crate) fn open_segment(&mut self, end: LogEnd, reserve_bytes: u64) -> Result<(), Failure> {
        let id = SegmentId(self.next_segment_id);
        self.next_segment_id += 1;
        let (stamp, version) = (self.options.stamp, self.start_slots.version);
        self.tail = Tail::create(&*self.disk, &self.dir, stamp, version, id, end, reserve_bytes)?;
        self.must_roll = false;
        self.shared.open_files.put(id, Arc::clone(self.tail.file()));
        self.shared
            .lock()
            .state
            .segments
            .push(Segment::new(id, self.tail.header));
        Ok(())
    }

    /// Syncs the commit position for the next start. The caller must call this after [`Writer::is_done`] has returned
    /// true.
    pub fn finish(&mut self) {
        if self.failed {
            return;
        }
        if let Err(failure) = self.committed.sync() {
            self.fail_log(failure.kind(), &failure.to_string());
        }
        self.fail_waiting_callbacks(
            io::ErrorKind::StorageFull,
            "the log was closed while the disk was full",
        );
    }

    /// Ends the log after an error. All commands that are not acknowledged yet fail with this error.
    pub(crate) fn fail_log(&mut self, kind: io::ErrorKind, error: &str) {
        self.failed = true;
        if let Some(queued) = self.shared.fail(error) {
            self.waiting.extend(queued);
            self.observer.failed(error);
        }
        self.fail_waiting_callbacks(kind, error);
    }

    /// Calls all waiting callbacks, in order, with an error.
    fn fail_waiting_callbacks(&mut self, kind: io::ErrorKind, error: &str) {
        let staged = mem::take(&mut self.staged).into_iter();
        let waiting = mem::take(&mut self.waiting)
            .into_iter()
            .filter_map(Task::into_done);
        for done in staged.chain(waiting) {
            done(Err(io::Error::new(kind, error.to_owned())));
        }
    }
}
