//! Finds damage in the files of an open log, and repairs it.
//!
//! A read that fails marks its segment as *suspect*. [`Log::find_gaps`] then scans this segment for a damaged range,
//! called a *gap*, and [`Log::patch`] rewrites that range. The segment stays suspect until a scan finds no damage.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::Log;
use crate::{
    api::Done,
    failure::Failure,
    format::{SEGMENT_HEADER_BYTES, SegmentHeader},
    gap::{Gap, Patch},
    reader::{FrameRange, WantedEntries, read_entries},
    scan::{BufferedFile, scan_frames},
    segment::{Segment, position_of, segment_path},
    shared::Task,
    summary,
    tail::Tail,
    terms::TermRuns,
    writer::Writer,
};

/// The error of a read that has found signs of damage, and has marked its log segment for a check.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct SuspectSegment(io::Error);

/// Returns whether a read failed because a file is damaged. If so, the read can be retried after the file is repaired.
pub fn is_damage(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(<dyn std::error::Error + Send + Sync>::is::<SuspectSegment>)
}

/// The result of [`Log::scrub`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubProgress {
    pub bytes: u64,
    /// The index at which to continue. `None` at the end of the log.
    pub next: Option<u64>,
}

impl Log {
    /// Sets the function that is called whenever a read finds damage. Can be set once.
    pub fn on_damage(&self, wake: Box<dyn Fn() + Send + Sync>) {
        drop(self.inner.on_damage.set(wake));
    }

    /// Returns the error of a read that found damage. The error is kept until [`Log::find_gaps`] finds the segment intact.
    pub fn damage(&self) -> Option<String> {
        let locked = self.inner.shared.lock();
        locked
            .state
            .segments
            .iter()
            .find_map(|segment| segment.suspicion.clone())
    }

    /// Marks the segment that contains the entry `index` as possibly damaged, and returns the error to pass to the
    /// reader. Marks nothing if the log was truncated or purged since `generation`, because that is probably why the
    /// read failed.
    pub(super) fn mark_suspect(&self, generation: u64, index: u64, error: io::Error) -> io::Error {
        let newly_suspect = {
            let state = &mut self.inner.shared.lock().state;
            let at = position_of(&state.segments, index).filter(|_| state.generation == generation);
            let Some(at) = at else { return error };
            let segment = &mut state.segments[at];
            segment.suspicion.is_none().then(|| {
                segment.suspicion = Some(error.to_string());
                segment.lacks_summary = true;
                segment_path(&self.inner.dir, segment.base_index)
            })
        };
        // Delete the segment's summary file, which forces a scan of the segment at the node's next start. A node can
        // repair more kinds of damage while starting than while running.
        if let Some(path) = newly_suspect.filter(|_| self.inner.options.unchecked_below.is_some())
            && let Err(error) = summary::remove(&*self.inner.disk, &path)
        {
            tracing::warn!(target: "storage", "cannot delete the summary of {}: {error}", path.display());
        }
        if let Some(wake) = self.inner.on_damage.get() {
            wake();
        }
        io::Error::new(error.kind(), SuspectSegment(error))
    }

    /// Verifies about `max_bytes` of flushed entries on disk, starting at the index `from`. If a segment is damaged,
    /// [`Log::damage`] reports the error from then on, and the returned `next` index skips the rest of that segment.
    /// Can block on disk reads.
    pub fn scrub(&self, from: u64, max_bytes: usize) -> ScrubProgress {
        let (generation, from, segment) = {
            let state = &self.inner.shared.lock().state;
            let from = from.max(state.first_index);
            let segment = position_of(&state.segments, from).map(|at| state.segments[at].clone());
            (state.generation, from, segment)
        };
        let Some(segment) = segment.filter(|segment| from < segment.end_index) else {
            return ScrubProgress { bytes: 0, next: None };
        };
        let (bytes, next) = self
            .verify_entries(&segment, from, max_bytes)
            .unwrap_or_else(|error| {
                drop(self.mark_suspect(generation, from, error));
                (0, segment.end_index)
            });
        let next = Some(next);
        ScrubProgress { bytes, next }
    }

    /// Returns the size of the checked entries, and the index after them.
    fn verify_entries(&self, segment: &Segment, from: u64, max_bytes: usize) -> io::Result<(u64, u64)> {
        let path = segment_path(&self.inner.dir, segment.base_index);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        // Open the file anew, because a handle that is already open would not notice that the file was deleted.
        let file = self.inner.disk.open(&path).map_err(named)?;
        let mut header = [0; SEGMENT_HEADER_BYTES];
        file.read_at(&mut header, 0).map_err(named)?;
        if SegmentHeader::decode(&header, self.inner.options.stamp).is_err() {
            return Err(named(io::Error::other("the header is damaged")));
        }
        let range = FrameRange::starting_near(segment, &path, from);
        let entries = read_entries(
            &*file,
            range,
            WantedEntries::range(from, segment.end_index),
            max_bytes,
        )?;
        let bytes = entries.iter().map(|entry| entry.bytes.len() as u64).sum();
        let next = from + entries.len() as u64;
        // Drop the checked range from the page cache, so that the next check reads it from the disk.
        let end = segment.nearest_indexed_frame(next).1;
        file.forget_cached(
            range.position,
            if next < segment.end_index {
                end
            } else {
                segment.len_bytes
            },
        );
        Ok((bytes, next))
    }

    /// Scans the log segments that are suspected of damage. For each damaged one, returns its first gap. Can block the
    /// thread.
    pub fn find_gaps(&self) -> io::Result<Vec<Gap>> {
        let (generation, first_index, suspects) = {
            let state = &self.inner.shared.lock().state;
            let suspects = state
                .segments
                .iter()
                .filter(|segment| segment.suspicion.is_some());
            (
                state.generation,
                state.first_index,
                suspects.cloned().collect::<Vec<_>>(),
            )
        };
        let mut gaps = Vec::new();
        for segment in suspects {
            let mut scanned = Segment::new(segment.id, segment.header);
            if let Some(mut gap) = self.find_gap(&segment, &mut scanned, first_index)? {
                gap.generation = generation;
                gaps.push(gap);
                continue;
            }
            self.inner.shared.open_files.forget(segment.id);
            let state = &mut self.inner.shared.lock().state;
            let is_current = state.generation == generation;
            let known = state.segments.iter_mut().find(|known| known.id == segment.id);
            if let Some(known) = known.filter(|_| is_current) {
                known.suspicion = None;
                // Remember the frame positions that the scan found, so that a reader can start after any remaining
                // damage. Such damage is harmless, because it is in entries that are already purged.
                known.add_points_of(&scanned);
            }
        }
        Ok(gaps)
    }

    fn find_gap(
        &self,
        segment: &Segment,
        scanned: &mut Segment,
        first_index: u64,
    ) -> io::Result<Option<Gap>> {
        let path = segment_path(&self.inner.dir, segment.base_index);
        let of_header = Ok(Some(Gap::for_missing_header(&path, segment.header)));
        let mut window = match BufferedFile::open(&*self.inner.disk, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return of_header,
            window => window?.limited_to(segment.len_bytes),
        };
        if window.segment_header()? != Some(segment.header.encode()) {
            return of_header;
        }
        let scanned = scan_frames(&mut window, scanned, &mut TermRuns::default(), first_index)?;
        if segment.end_index <= scanned.end_index.max(first_index) {
            return Ok(None);
        }
        let end = Some((segment.end_index, segment.end_hash));
        let gap = Gap::after_valid_frames(&scanned, &mut window, segment.header, end)?;
        gap.map(|gap| gap.without_purged(first_index, segment, &mut window))
            .transpose()
    }

    /// Writes a patch, which repairs a damaged range of a log segment. On success, sets `is_written` before calling
    /// `done`. Writes nothing if the disk is full, or if the log was truncated or purged after the damage was found.
    pub fn patch(&self, patch: Patch, is_written: Arc<AtomicBool>, done: Done) {
        self.queue_command(done, |_, done| Task::Patch {
            patch: Box::new(patch),
            is_written,
            done,
        });
    }
}

impl Writer {
    pub(crate) fn patch(&mut self, patch: &Patch, is_written: &AtomicBool) -> Result<(), Failure> {
        let segment = {
            let state = &self.shared.lock().state;
            let at = position_of(&state.segments, patch.gap.base_index());
            let at = at.filter(|_| state.generation == patch.gap.generation);
            at.map(|at| state.segments[at].clone())
        };
        let Some(segment) = segment else { return Ok(()) };
        match patch.write(&*self.disk) {
            Err(failure) if failure.is_full() => return Ok(()),
            written => written?,
        }
        is_written.store(true, Ordering::SeqCst);
        self.shared.open_files.forget(segment.id);
        if segment.id == self.tail.id {
            // Reopen the newest segment, because `Tail` keeps a copy of the file's last block, and that copy may
            // contain the damage.
            self.tail = Tail::reopen(&*self.disk, &self.dir, &segment, self.tail.end)?;
        }
        Ok(())
    }
}
