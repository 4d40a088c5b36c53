//! The in-memory description of a segment file: its name, its readable length, and a sparse index.

use std::path::{Path, PathBuf};

use crate::format::{SEGMENT_HEADER_BYTES, SegmentHeader};

/// The minimum distance between two frames in the sparse index, in bytes.
pub(crate) const SPARSE_INDEX_SPACING_BYTES: u64 = 64 << 10;
const SUFFIX: &str = ".seg";
const FILE_NAME_DIGITS: usize = 20;

/// Identifies a segment file within this process. A later file with the same name gets another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentId(pub(crate) u64);

/// A segment file. Its first `len_bytes` bytes are flushed and can be read.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    pub(crate) base_index: u64,
    pub(crate) header: SegmentHeader,
    pub(crate) len_bytes: u64,
    /// The index after the last flushed entry, and the hash of the log up to there.
    pub(crate) end_index: u64,
    pub(crate) end_hash: u64,
    /// The error of a failed read, which marks the segment as possibly damaged. It is cleared when a scan finds the
    /// segment intact.
    pub(crate) suspicion: Option<String>,
    /// Whether the summary file is known to be missing, because it was deleted on purpose or could not be written. If
    /// so, scrubbing does not report the missing file as damage.
    pub(crate) lacks_summary: bool,
    sparse_index: Vec<IndexPoint>,
}

/// The position of one frame in the sparse index.
#[derive(Clone, Copy, Debug)]
struct IndexPoint {
    index_from_base: u32,
    position: u32,
}

impl Segment {
    pub(crate) fn new(id: SegmentId, header: SegmentHeader) -> Self {
        Self {
            id,
            base_index: header.base_index,
            header,
            end_index: header.base_index,
            end_hash: header.prefix_hash,
            suspicion: None,
            lacks_summary: false,
            len_bytes: SEGMENT_HEADER_BYTES as u64,
            sparse_index: Vec::new(),
        }
    }

    /// Adds a frame to the sparse index, unless it is too close to the last indexed frame or to the start of the file.
    pub(crate) fn add_index_point(&mut self, index: u64, position: u64) {
        let last = self
            .sparse_index
            .last()
            .map_or(0, |point| u64::from(point.position));
        if position.saturating_sub(last) >= SPARSE_INDEX_SPACING_BYTES {
            self.push_index_point(index, position);
        }
    }

    /// Adds a frame to the sparse index. The frame must come after all indexed frames.
    pub(crate) fn push_index_point(&mut self, index: u64, position: u64) {
        // These conversions always succeed: both values fit into 32 bits, because the segment size is limited.
        if let (Ok(index_from_base), Ok(position)) =
            (u32::try_from(index - self.base_index), u32::try_from(position))
        {
            self.sparse_index.push(IndexPoint {
                index_from_base,
                position,
            });
        }
    }

    /// Merges the sparse index of `scanned`, a new scan of the same file, into this segment's sparse index.
    pub(crate) fn add_points_of(&mut self, scanned: &Self) {
        self.sparse_index.extend(&scanned.sparse_index);
        self.sparse_index.sort_unstable_by_key(|point| point.position);
        self.sparse_index.dedup_by_key(|point| point.position);
    }

    /// Returns the index and position of the nearest indexed frame at or before the entry at `index`. If there is none,
    /// returns those of the segment's first frame.
    pub(crate) fn nearest_indexed_frame(&self, index: u64) -> (u64, u64) {
        let after = self
            .sparse_index
            .partition_point(|point| self.base_index + u64::from(point.index_from_base) <= index);
        match after.checked_sub(1).map(|at| self.sparse_index[at]) {
            Some(point) => (
                self.base_index + u64::from(point.index_from_base),
                u64::from(point.position),
            ),
            None => (self.base_index, SEGMENT_HEADER_BYTES as u64),
        }
    }

    /// Estimates the file position of the entry at `index`, which must be in this segment. Interpolates between two
    /// frames of the sparse index, assuming that the entries between them have equal sizes.
    pub(crate) fn estimate_position(&self, index: u64) -> u64 {
        let (first, start) = self.nearest_indexed_frame(index);
        let next = self.index_points().find(|(at, _)| *at > index);
        let (next, end) = next.unwrap_or((self.end_index, self.len_bytes));
        start + end.saturating_sub(start).min(SPARSE_INDEX_SPACING_BYTES) * (index - first) / (next - first)
    }

    /// Returns a file position at or after the end of all entries below `end_index`. Uses the nearest such position in
    /// the sparse index, or else the segment's end.
    pub(crate) fn known_position_after(&self, end_index: u64) -> u64 {
        let after = self
            .sparse_index
            .partition_point(|point| self.base_index + u64::from(point.index_from_base) < end_index);
        self.sparse_index
            .get(after)
            .map_or(self.len_bytes, |point| point.position.into())
    }

    /// Returns the index and the position of each frame in the sparse index.
    pub(crate) fn index_points(&self) -> impl Iterator<Item = (u64, u64)> {
        self.sparse_index.iter().map(|point| {
            (
                self.base_index + u64::from(point.index_from_base),
                point.position.into(),
            )
        })
    }

    /// Shortens the segment to `len_bytes`, and removes all later frames from the sparse index.
    pub(crate) fn truncate(&mut self, len_bytes: u64) {
        self.len_bytes = len_bytes;
        self.sparse_index
            .retain(|point| u64::from(point.position) < len_bytes);
    }
}

/// Returns `<dir>/<base index in 20 digits>.seg`. The names sort in index order.
pub(crate) fn segment_path(dir: &Path, base_index: u64) -> PathBuf {
    dir.join(format!("{base_index:0FILE_NAME_DIGITS$}{SUFFIX}"))
}

/// Returns the base index from a segment's file name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    (digits.len() == FILE_NAME_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| digits.parse().ok())?
}

/// Finds the segment that contains `index`, and returns its position in `segments`. The segments must be sorted by base
/// index. Returns `None` if all of them start after `index`.
pub(crate) fn position_of(segments: &[Segment], index: u64) -> Option<usize> {
    segments
        .partition_point(|segment| segment.base_index <= index)
        .checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segment_names_are_parsed() {
        let path = segment_path(Path::new("d"), 42);
        assert_eq!(path, Path::new("d/00000000000000000042.seg"));
        assert_eq!(parse_name("00000000000000000042.seg"), Some(42));
        for other in [
            "42.seg",
            "00000000000000000042.tmp",
            "vote",
            "0000000000000000004x.seg",
            "99999999999999999999.seg",
        ] {
            assert_eq!(parse_name(other), None, "{other}");
        }
    }

    #[test]
    fn the_nearest_indexed_frame_is_never_after_the_entry() {
        let mut segment = Segment::new(
            SegmentId(1),
            SegmentHeader {
                base_index: 10,
                ..SegmentHeader::default()
            },
        );
        for (step, index) in (10..20).enumerate() {
            segment.add_index_point(index, 128 + step as u64 * 40_000);
        }
        assert_eq!(segment.nearest_indexed_frame(10), (10, 128));
        assert_eq!(segment.nearest_indexed_frame(11), (10, 128));
        assert_eq!(segment.nearest_indexed_frame(12), (12, 80_128));
        assert_eq!(segment.nearest_indexed_frame(13), (12, 80_128));
        segment.truncate(80_128);
        assert_eq!(segment.nearest_indexed_frame(19), (10, 128));
    }
}
