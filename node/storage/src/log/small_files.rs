//! Finds damage in the log's small files, and rewrites damaged ones from memory. These files hold the vote, the log's
//! start, the commit position and the segment summaries.
//!
//! Two threads share the work. The caller's thread does the slow part: it reads a file from disk into the page cache.
//! The writer thread then checks the content, because only it knows what the file should contain at that moment.

use std::{path::Path, sync::Arc};

use parking_lot::Mutex;

use super::Log;
use crate::{
    api::{Done, FileDamage},
    failure::Failure,
    segment::{Segment, SegmentId},
    shared::Task,
    summary,
    vote::SlotKind,
    writer::Writer,
};

impl Log {
    /// Checks the summary file of the segment that begins at the index `segment`. With `None`, checks instead the three
    /// files that store the vote, the log's start and the commit position. Adds the damaged files to `found`, and then
    /// calls `done`. May block.
    pub fn scrub_small_files(&self, segment: Option<u64>, found: Arc<Mutex<Vec<FileDamage>>>, done: Done) {
        let (disk, dir) = (&*self.inner.disk, &self.inner.dir);
        // Ignore errors here. The writer gets the same error, and treats it as damage.
        let fetch = |path: &Path| {
            drop(
                disk.open(path)
                    .and_then(|file| file.forget_all_cached().and_then(|()| file.read_all())),
            );
        };
        let mut summary = None;
        if let Some(base_index) = segment {
            fetch(&summary::path(dir, base_index));
            let segments = &self.inner.shared.lock().state.segments;
            summary = segments
                .iter()
                .find(|segment| segment.base_index == base_index)
                .map(|segment| segment.id);
        } else {
            for kind in [SlotKind::Vote, SlotKind::Start, SlotKind::Committed] {
                fetch(&dir.join(kind.file_name()));
            }
        }
        self.queue_command(done, |_, done| Task::Scrub { summary, found, done });
    }
}

impl Writer {
    pub(crate) fn scrub(
        &mut self,
        summary: Option<SegmentId>,
        found: &Mutex<Vec<FileDamage>>,
    ) -> Result<(), Failure> {
        if let Some(id) = summary {
            let damage = self.scrub_summary(id);
            found.lock().extend(damage);
            return Ok(());
        }
        for slots in [&mut self.vote, &mut self.start_slots, &mut self.committed] {
            let damage = match slots.scrub(&*self.disk) {
                Err(failure) if failure.is_full() => {
                    Some(FileDamage::NoSpace(failure.file.with_extension("")))
                }
                scrubbed => scrubbed?.map(FileDamage::Repaired),
            };
            found.lock().extend(damage);
        }
        Ok(())
    }

    fn scrub_summary(&self, id: SegmentId) -> Option<FileDamage> {
        self.options.unchecked_below?;
        let segment = {
            let segments = &self.shared.lock().state.segments;
            let mut sealed = segments.iter().rev().skip(1);
            sealed
                .find(|segment| segment.id == id && segment.suspicion.is_none())?
                .clone()
        };
        if summary::read_summary_body(&*self.disk, &self.dir, &segment).is_some() {
            return None;
        }
        // Rewrite the summary. Report a repair only if the summary was not already known to be missing. Do not report a
        // failed write, because the log can be opened without a summary.
        (self.summarise(&segment) && !segment.lacks_summary)
            .then(|| FileDamage::Repaired(summary::path(&self.dir, segment.base_index)))
    }

    /// Writes the summary of a sealed segment. Returns whether that has succeeded.
    pub(crate) fn summarise(&self, segment: &Segment) -> bool {
        let is_written = summary::write(&*self.disk, &self.dir, segment, &self.terms);
        let segments = &mut self.shared.lock().state.segments;
        if let Some(known) = segments.iter_mut().rfind(|known| known.id == segment.id) {
            known.lacks_summary = !is_written || known.suspicion.is_some();
        }
        is_written
    }
}
