//! Creates a new log, or removes incomplete data that a crash left in an existing log. Recovery can read the folder
//! after every step of a repair, so a crash during the repair does no harm.
//!
//! The previous process may have ended before its newest data was on disk. So repair writes and syncs this data again.

use std::path::{Path, PathBuf};

use crate::{
    api::{LogOptions, Recovered},
    disk::{Disk, DiskFile},
    failure::{Failure, with_context},
    format::SEGMENT_HEADER_BYTES,
    recovery::{ExistingLog, Plan},
    segment::{Segment, SegmentId, segment_path},
    state::State,
    tail::{LogEnd, Tail},
    terms::TermRuns,
    vote::{Committed, SlotKind, Slots, Start},
};

const REWRITE_CHUNK_BYTES: usize = 1 << 20;

/// An opened log, ready for the writer.
pub(crate) struct OpenedLog {
    pub(crate) state: State,
    pub(crate) vote: Slots,
    pub(crate) start_slots: Slots,
    pub(crate) committed: Slots,
    pub(crate) start: Start,
    pub(crate) tail: Tail,
    pub(crate) next_segment_id: u64,
    pub(crate) recovered: Recovered,
}

pub(crate) fn apply_plan(
    plan: Plan,
    dir: &Path,
    options: &LogOptions,
    disk: &dyn Disk,
) -> Result<OpenedLog, Failure> {
    match plan {
        Plan::Blank { leftovers } => create_new_log(&leftovers, dir, options, disk),
        Plan::Resume(resume) => ExistingLogRepair { dir, options, disk }.run(*resume),
    }
}

/// Creates a new log. The `vote` file is created last and marks the log as complete.
fn create_new_log(
    leftovers: &[PathBuf],
    dir: &Path,
    options: &LogOptions,
    disk: &dyn Disk,
) -> Result<OpenedLog, Failure> {
    unlink_all(leftovers, dir, disk)?;
    let stamp = options.stamp;
    let start = Start::default();
    let start_slots = Slots::create(disk, dir, SlotKind::Start, stamp, &start.encode(None))?;
    let committed = Slots::create(disk, dir, SlotKind::Committed, stamp, &[])?;
    let id = SegmentId(0);
    let tail = Tail::create(
        disk,
        dir,
        stamp,
        start_slots.version,
        id,
        LogEnd::of_emptied_log(start),
        0,
    )?;
    let vote = Slots::create(disk, dir, SlotKind::Vote, stamp, &[])?;
    with_context("fsync", dir, disk.sync_dir(dir))?;
    let state = State::new(
        start_slots.version,
        None,
        0,
        0,
        options.hot_tail_bytes,
        TermRuns::default(),
        vec![Segment::new(id, tail.header)],
    );
    let recovered = Recovered::default();
    Ok(OpenedLog {
        state,
        vote,
        start_slots,
        committed,
        start,
        tail,
        next_segment_id: 1,
        recovered,
    })
}

struct ExistingLogRepair<'a> {
    dir: &'a Path,
    options: &'a LogOptions,
    disk: &'a dyn Disk,
}

impl ExistingLogRepair<'_> {
    fn run(&self, mut found: ExistingLog) -> Result<OpenedLog, Failure> {
        // First record on disk that the end of the log was lost (`LostTail`), and only then remove the invalid frames.
        // In the opposite order, a crash between the two steps would leave no evidence of the loss.
        Self::resave_slots(&mut found)?;
        unlink_all(&found.leftovers, self.dir, self.disk)?;
        let committed = self.committed_slots(&mut found)?;
        let mut tail = self.resume_tail(&found)?;
        let mut next_segment_id = found.segments.len() as u64;
        if found.restart {
            let id = SegmentId(next_segment_id);
            next_segment_id += 1;
            let end = LogEnd::of_emptied_log(found.start);
            tail = Tail::create(
                self.disk,
                self.dir,
                self.options.stamp,
                found.start_slots.version,
                id,
                end,
                0,
            )?;
            let void = std::mem::replace(&mut found.segments, vec![Segment::new(id, tail.header)]);
            let void: Vec<_> = void
                .iter()
                .map(|segment| segment_path(self.dir, segment.base_index))
                .collect();
            unlink_all(&void, self.dir, self.disk)?;
            found.terms.clear();
        } else if self.options.unchecked_below.is_some() {
            for at in found.unsummarised {
                found.segments[at].lacks_summary =
                    !crate::summary::write(self.disk, self.dir, &found.segments[at], &found.terms);
            }
        }
        found.terms.purge(found.start.first_index);
        let state = State::new(
            found.start_slots.version,
            found.recovered.purged,
            found.start.first_index,
            tail.end.index,
            self.options.hot_tail_bytes,
            found.terms,
            found.segments,
        );
        Ok(OpenedLog {
            state,
            vote: found.vote_slots,
            start_slots: found.start_slots,
            committed,
            start: found.start,
            tail,
            next_segment_id,
            recovered: found.recovered,
        })
    }

    /// Writes the vote and the log's start to disk again, which also repairs a damaged copy.
    fn resave_slots(found: &mut ExistingLog) -> Result<(), Failure> {
        let Recovered { vote, lost, .. } = &found.recovered;
        found
            .vote_slots
            .save_and_sync_both(vote.as_deref().unwrap_or_default())?;
        found.start_slots.save_and_sync_both(&found.start.encode(*lost))
    }

    /// Returns the file of the commit position, and creates it if necessary.
    fn committed_slots(&self, found: &mut ExistingLog) -> Result<Slots, Failure> {
        if let Some(slots) = found.committed_slots.take() {
            return Ok(slots);
        }
        let hint = found
            .recovered
            .committed
            .map(|(term, index)| Committed::new(term, index, found.scanned.end_index).encode());
        let payload = hint.as_ref().map_or(&[][..], |hint| hint);
        let slots = Slots::create(
            self.disk,
            self.dir,
            SlotKind::Committed,
            self.options.stamp,
            payload,
        )?;
        with_context("fsync", self.dir, self.disk.sync_dir(self.dir))?;
        Ok(slots)
    }

    fn resume_tail(&self, found: &ExistingLog) -> Result<Tail, Failure> {
        let segment = (found.segments.last()).expect("recovery refuses a log without segments");
        let header = &segment.header;
        let path = segment_path(self.dir, header.base_index);
        let file = with_context("open", &path, self.disk.open(&path))?;
        let (len_bytes, (_, from)) = (
            segment.len_bytes,
            segment.nearest_indexed_frame(found.scanned.flushed_end),
        );
        // Truncate only if there are incomplete frames. Zeros after the last frame stay, because truncating the file
        // would also release its reserved disk space.
        if found.recovered.cut_bytes > 0 {
            with_context("truncate", &path, file.set_len(len_bytes))?;
        }
        // The previous process may have failed to sync the header, so it is written again.
        rewrite(&path, &*file, 0, SEGMENT_HEADER_BYTES as u64)?;
        rewrite(&path, &*file, from, len_bytes)?;
        with_context("fsync", &path, file.sync_all())?;
        let end = LogEnd {
            index: found.scanned.end_index,
            last_term: found.scanned.last_term,
            prefix_hash: found.scanned.prefix_hash,
            chain_from: header.chain_from,
        };
        Tail::resume(self.disk, path, file, segment, end)
    }
}

/// Writes the bytes `from..to` of a file again, unchanged, so that the next sync includes them. After a failed sync,
/// the kernel can mark unsaved pages as clean, and later syncs would skip those pages.
fn rewrite(path: &Path, file: &dyn DiskFile, from: u64, to: u64) -> Result<(), Failure> {
    let mut buf = vec![0; REWRITE_CHUNK_BYTES];
    let mut position = from;
    while position < to {
        let left = usize::try_from(to - position).unwrap_or(REWRITE_CHUNK_BYTES);
        let part = &mut buf[..left.min(REWRITE_CHUNK_BYTES)];
        with_context("read", path, file.read_at(part, position))?;
        with_context("write", path, file.write_at(part, position))?;
        position += part.len() as u64;
    }
    Ok(())
}

fn unlink_all(files: &[PathBuf], dir: &Path, disk: &dyn Disk) -> Result<(), Failure> {
    for file in files {
        with_context("unlink", file, disk.unlink(file))?;
    }
    // Sync the folder even if nothing was unlinked, because the previous process may have created or renamed files
    // without syncing it.
    with_context("fsync", dir, disk.sync_dir(dir))
}
