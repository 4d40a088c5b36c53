//! A sealed index segment in memory, until its file is written.

use super::SegmentContents;
use crate::{Checkpoint, Delta, RememberedId, SegmentMeta, consumers};

/// A complete sealed segment, with everything that its file contains.
#[derive(Clone, Debug)]
pub struct SealedSegment {
    pub meta: SegmentMeta,
    pub delta: Delta,
    pub contents: SegmentContents,
    /// The message ids that this segment added and that are still in the dedup window at the segment's end, oldest
    /// first. They are saved so that a restarted node still detects duplicates.
    pub ids: Vec<RememberedId>,
    /// [`Self::snapshot_bytes`] without the checkpoint.
    pub bytes_after_checkpoint: u64,
    /// The state after the segment's last entry.
    pub after: Checkpoint,
}

impl SealedSegment {
    /// Returns the disk space to reserve for a snapshot at the end of the segment.
    pub fn snapshot_bytes(&self) -> u64 {
        self.after.encode().len() as u64 + self.bytes_after_checkpoint
    }

    /// Returns the segment's memory use in bytes.
    pub fn size_bytes(&self) -> usize {
        size_of_val(&*self.ids)
            + self.contents.size_bytes()
            + self.delta.size_bytes()
            + self.after.groups.size_bytes()
            + self.after.streams.size_bytes()
            + consumers::size_bytes(&self.after.consumers)
            + self.after.producers.size_bytes()
    }
}
