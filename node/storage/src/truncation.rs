//! Deletes entries from the log. A truncation deletes them from the end, when a new leader replaces them. A purge
//! deletes them from the start, when they are no longer needed.
//!
//! The order of the steps ensures that a power failure leaves no gap in the log. A truncation deletes the newest
//! segment first. A purge saves the new start before it deletes any segment.

use std::{io, mem, path::Path, time::Duration};

use crate::{
    disk::DiskFile,
    failure::{Failure, with_context},
    format::SEGMENT_HEADER_BYTES,
    reader::{FrameRange, find_end_of},
    segment::{Segment, position_of, segment_path},
    tail::{LogEnd, Tail},
    vote::Start,
    writer::Writer,
};

/// Maximum number of purged segments to unlink in one run of the writer. Unlinking a large file takes long enough to
/// delay appends.
const UNLINKS_PER_TURN: usize = 1;

impl Writer {
    /// Deletes the entries from `end_index` on from the files. They are already gone from the state in memory, so
    /// readers no longer see them. The newest segment is deleted first, and each deletion is durable before the next
    /// begins.
    pub(crate) fn truncate(&mut self, end_index: u64) -> Result<(), Failure> {
        let end_index = end_index.max(self.start.first_index);
        if end_index < self.tail.end.index {
            self.truncate_files(end_index)?;
            self.terms.truncate(end_index);
            self.flushed_end = end_index;
        }
        let mut locked = self.shared.lock();
        locked.state.truncation_done();
        locked.state.flushed(&self.tail, &[]);
        let flushed_index = locked.state.flushed_index();
        drop(locked);
        // Report the lowered flushed index to the observer. New entries will reuse the deleted indexes, and must not
        // look as if they were already flushed.
        self.observer.flushed(flushed_index, 0, Duration::ZERO);
        Ok(())
    }

    fn truncate_files(&mut self, end_index: u64) -> Result<(), Failure> {
        let segment = {
            let locked = self.shared.lock();
            let segments = &locked.state.segments;
            position_of(segments, end_index).map(|at| segments[at].clone())
        };
        // A segment is always found, because entries before the log's start are not truncated.
        let Some(segment) = segment else { return Ok(()) };
        let path = segment_path(&self.dir, segment.base_index);
        let file = self.shared.open_files.get(&*self.disk, segment.id, &path);
        let file = with_context("open", &path, file)?;
        let (len_bytes, end) = with_context(
            "read",
            &path,
            Self::end_after_truncation(&*file, &segment, &path, end_index),
        )?;
        let mut removed = self.shared.lock().state.truncate_segments(segment.id, len_bytes);
        while let Some(removed) = removed.pop() {
            self.shared.open_files.forget(removed.id);
            let path = segment_path(&self.dir, removed.base_index);
            self.unlink_segment(&path)?;
        }
        with_context("truncate", &path, file.set_len(len_bytes)).map_err(Failure::mark_repeatable)?;
        with_context("fsync", &path, file.sync_all())?;
        let mut segment = segment;
        segment.len_bytes = len_bytes;
        self.tail = Tail::resume(&*self.disk, path, file, &segment, end)?;
        self.must_roll = false;
        Ok(())
    }

    /// Computes the result of truncating `segment` at `end_index`: the segment's new length in bytes, and the new end
    /// of the log.
    fn end_after_truncation(
        file: &dyn DiskFile,
        segment: &Segment,
        path: &Path,
        end_index: u64,
    ) -> io::Result<(u64, LogEnd)> {
        let header = segment.header;
        let mut end = LogEnd {
            index: end_index,
            last_term: header.base_term,
            prefix_hash: header.prefix_hash,
            chain_from: header.chain_from,
        };
        if end_index == segment.base_index {
            return Ok((SEGMENT_HEADER_BYTES as u64, end));
        }
        let range = FrameRange::starting_near(segment, path, end_index - 1);
        let (len_bytes, last) = find_end_of(file, range, end_index - 1)?;
        end.last_term = last.term;
        end.prefix_hash = last.prefix_hash;
        Ok((len_bytes, end))
    }

    pub(crate) fn purge(&mut self, term: u64, index: u64) -> Result<(), Failure> {
        let first_index = index + 1;
        let is_told = first_index == self.start.first_index && self.start.purged_term.is_some();
        if first_index < self.start.first_index || is_told {
            return Ok(());
        }
        let start = Start {
            first_index,
            purged_term: Some(term),
            log_end: self.tail.end.index,
        };
        if first_index > self.tail.end.index {
            return self.restart(start);
        }
        self.save_start(start)?;
        self.terms.purge(first_index);
        let mut locked = self.shared.lock();
        let kept_from = position_of(&locked.state.segments, first_index).unwrap_or(0);
        let removed: Vec<Segment> = locked.state.segments.drain(..kept_from).collect();
        drop(locked);
        self.queue_for_unlink(removed);
        Ok(())
    }

    /// Deletes all entries and continues the log at `start`, which is beyond its previous end. The new start is saved
    /// first, so that the old entries are ignored after a crash.
    pub(crate) fn restart(&mut self, start: Start) -> Result<(), Failure> {
        self.save_start(start)?;
        let removed = mem::take(&mut self.shared.lock().state.segments);
        let index = start.first_index;
        let continued = self
            .shared
            .lock()
            .next_chain
            .take()
            .filter(|mark| mark.index + 1 == index && Some(mark.term) == start.purged_term);
        let end = LogEnd {
            index,
            last_term: start.purged_term.unwrap_or(0),
            prefix_hash: continued.map_or(0, |mark| mark.hash),
            chain_from: continued.map_or(index, |mark| mark.from),
        };
        match self.open_segment(end, self.options.reserve_bytes) {
            Err(failure) if failure.is_full() => {
                // The disk is full. Free the reserved space of the old segment, so that the header of the new segment
                // fits.
                self.tail.unused_reservation().release()?;
                self.open_segment(end, 0)?;
                self.reserve_disk_space()?;
            }
            opened => opened?,
        }
        self.flushed_end = index;
        self.terms.clear();
        self.shared.lock().state.flushed(&self.tail, &[]);
        self.queue_for_unlink(removed);
        Ok(())
    }

    fn queue_for_unlink(&mut self, removed: Vec<Segment>) {
        for segment in removed {
            self.shared.open_files.forget(segment.id);
            self.purged_files
                .push((segment_path(&self.dir, segment.base_index), segment.len_bytes));
        }
    }

    fn unlink_segment(&self, path: &Path) -> Result<(), Failure> {
        if self.options.unchecked_below.is_some() {
            with_context(
                "unlink the summary of",
                path,
                crate::summary::remove(&*self.disk, path),
            )?;
        }
        match self.disk.unlink(path) {
            // Treat a missing file as deleted. It was lost earlier, and the log had not noticed yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            unlinked => with_context("unlink", path, unlinked)?,
        }
        with_context("fsync", &self.dir, self.disk.sync_dir(&self.dir))
    }

    pub(crate) fn unlink_purged(&mut self) -> Result<(), Failure> {
        let count = self.purged_files.len().min(UNLINKS_PER_TURN);
        for (path, len_bytes) in self.purged_files.drain(..count).collect::<Vec<_>>() {
            self.unlink_segment(&path)?;
            let demand = &mut self.shared.lock().demand;
            demand.copied_bytes = demand.copied_bytes.saturating_sub(len_bytes);
            demand.set_purged_bytes(0);
        }
        Ok(())
    }
}
