//! Handles a log that does not open because a segment is damaged. The caller has three options: read the intact entries
//! to repair another copy of the log, fill a [`Gap`], or cut the log at the damage.

use std::{io, ops::Range, path::Path};

use crate::{
    api::LogOptions,
    disk::Disk,
    entry::{Stamp, StoredEntry},
    error::{Damage, OpenError},
    failure::with_context,
    format::{FrameSeed, SEGMENT_HEADER_BYTES},
    gap::Patch,
    lost_tail::LostTail,
    recovery::segment_bases,
    scan::BufferedFile,
    segment::{SegmentId, segment_path},
    tail::{LogEnd, Tail},
    vote::{SlotKind, Slots, Start},
};

impl Damage {
    /// Declares the intact entry `from` of a closed log damaged, so that [`Self::cut`] can delete it and all later
    /// entries, even committed ones. `last` is `(term, index)` of the log's last entry.
    pub fn declare_entry_damaged(
        dir: &Path,
        stamp: Stamp,
        disk: &dyn Disk,
        from: u64,
        last: (u64, u64),
    ) -> io::Result<Self> {
        let missing = || io::Error::other(format!("{} has no log entry {from}", dir.display()));
        let base = segment_bases(dir, disk)?.into_iter().rfind(|base| *base <= from);
        let base = base.ok_or_else(missing)?;
        let mut window = BufferedFile::open(disk, &segment_path(dir, base))?;
        let (seed, mut position) = (FrameSeed::new(stamp, base), SEGMENT_HEADER_BYTES as u64);
        while let Some((at, frame)) = window.next_header(seed, position)? {
            if frame.index == from {
                return Ok(Self {
                    gap: None,
                    committed: None,
                    lost: LostTail { from, last },
                    kept: Some((base, position)),
                });
            }
            position = at + frame.frame_bytes() as u64;
        }
        Err(missing())
    }

    /// Deletes the damaged entry and all later ones. The log then opens with a [`LostTail`]. If a crash interrupts the cut,
    /// the log reports damage again.
    pub fn cut(&self, dir: &Path, options: &LogOptions, disk: &dyn Disk) -> Result<(), OpenError> {
        let (mut slots, saved) = Slots::open(disk, dir, SlotKind::Start, options.stamp)?;
        let (mut start, earlier) = Start::read(&slots, &saved)?;
        let kept = self.kept.filter(|_| self.lost.from > start.first_index);
        start.log_end = start.log_end.min(self.lost.from).max(start.first_index);
        slots.save_and_sync_both(&start.encode(Some(self.lost.merged_with(earlier))))?;
        // Delete the file with the saved commit position, because that position may lie in the deleted part of the log.
        let committed = dir.join(SlotKind::Committed.file_name());
        match disk.unlink(&committed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            unlinked => with_context("unlink", &committed, unlinked)?,
        }
        with_context("fsync", dir, disk.sync_dir(dir))?;
        let bases = with_context("list", dir, segment_bases(dir, disk))?;
        let deleted = bases.into_iter().rev();
        for base in deleted.filter(|base| kept.is_none_or(|(kept, _)| *base > kept)) {
            let path = segment_path(dir, base);
            with_context("unlink", &path, disk.unlink(&path))?;
            with_context("fsync", dir, disk.sync_dir(dir))?;
        }
        if let Some((base, len_bytes)) = kept {
            let path = segment_path(dir, base);
            let file = with_context("open", &path, disk.open(&path))?;
            with_context("truncate", &path, file.set_len(len_bytes))?;
            with_context("fsync", &path, file.sync_all())?;
        } else {
            let end = LogEnd::of_emptied_log(start);
            Tail::create(disk, dir, options.stamp, slots.version, SegmentId(0), end, 0)?;
        }
        Ok(())
    }
}

/// Reads the `wanted` entries in order from a log that is not open. Stops early at damage, at the end of a segment, or after
/// `max_bytes`. The result may include entries that recovery would remove.
pub fn read_closed(
    dir: &Path,
    stamp: Stamp,
    disk: &dyn Disk,
    wanted: Range<u64>,
    max_bytes: usize,
) -> io::Result<Vec<StoredEntry>> {
    let bases = segment_bases(dir, disk)?;
    let Some(base) = bases.into_iter().rfind(|base| *base <= wanted.start) else {
        return Ok(Vec::new());
    };
    let mut window = BufferedFile::open(disk, &segment_path(dir, base))?;
    let (seed, mut position) = (FrameSeed::new(stamp, base), SEGMENT_HEADER_BYTES as u64);
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while bytes < max_bytes
        && let Some((at, frame)) = window.next_header(seed, position)?
    {
        position = at + frame.frame_bytes() as u64;
        if frame.index < wanted.start {
            continue;
        }
        let is_next = frame.index == wanted.start + entries.len() as u64 && frame.index < wanted.end;
        let Some(entry) = window.entry(at, &frame)?.filter(|_| is_next) else {
            break;
        };
        bytes += entry.bytes.len();
        entries.push(entry);
    }
    Ok(entries)
}

impl Patch {
    /// Writes the patch into the files of a log that is not open. For an open log, use [`crate::Log::patch`].
    pub fn write_closed(&self, disk: &dyn Disk) -> Result<(), OpenError> {
        Ok(self.write(disk)?)
    }
}
