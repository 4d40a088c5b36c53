//! The summary file of a sealed (completed) segment caches the result of scanning the segment's frames. With a summary,
//! opening the log need not read the frames.
//!
//! Because a summary is only a cache, it is not synced. It is trusted only if its `end_index` and `end_hash` match the
//! next segment's header. The hash in that header covers every earlier entry. If they do not match, the segment is
//! scanned, and the summary is written again.
//!
//! ```text
//! the segment's header · pairs of u64 · crc32c u32 of all before
//! pairs = (end_index, end_hash) · (len_bytes, count of terms) · { (first index, term) }* · { (index, position) }*
//! ```

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    disk::Disk,
    format::{SegmentHeader, u64_at},
    scan::SegmentScan,
    segment::{Segment, parse_name, segment_path},
    terms::TermRuns,
};

/// Maximum size of a summary file. A larger file is ignored.
const MAX_BYTES: u64 = 16 << 20;

pub(crate) fn path(dir: &Path, base_index: u64) -> PathBuf {
    segment_path(dir, base_index).with_extension("sum")
}

/// Returns the base index from a summary's file name.
pub(crate) fn parse_base_index(name: &str) -> Option<u64> {
    parse_name(&format!("{}.seg", name.strip_suffix(".sum")?))
}

/// Deletes the summary of the segment file `segment`, if it has one.
pub(crate) fn remove(disk: &dyn Disk, segment: &Path) -> io::Result<()> {
    match disk.unlink(&segment.with_extension("sum")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Writes the summary file of `segment`. Returns whether the write succeeded.
pub(crate) fn write(disk: &dyn Disk, dir: &Path, segment: &Segment, terms: &TermRuns) -> bool {
    let terms = terms.runs_within(segment.base_index, segment.end_index);
    let ends = [
        (segment.end_index, segment.end_hash),
        (segment.len_bytes, terms.len() as u64),
    ];
    let pairs = ends.into_iter().chain(terms).chain(segment.index_points());
    let mut bytes = segment.header.encode().to_vec();
    bytes.extend(pairs.flat_map(<[u64; 2]>::from).flat_map(u64::to_le_bytes));
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    let path = path(dir, segment.base_index);
    if let Err(error) = remove(disk, &path).and_then(|()| disk.create(&path)?.write_at(&bytes, 0)) {
        tracing::warn!(target: "storage", "cannot write {}, so the next start reads its segment: {error}", path.display());
        return false;
    }
    true
}

/// Returns what follows the header in the summary of `segment`, or `None` if the summary is missing or damaged.
pub(crate) fn read_summary_body(disk: &dyn Disk, dir: &Path, segment: &Segment) -> Option<Vec<u8>> {
    let file = disk.open(&path(dir, segment.base_index)).ok()?;
    let bytes = (file.size_bytes().ok()? <= MAX_BYTES).then(|| file.read_all().ok())??;
    let (bytes, _) = bytes
        .split_last_chunk()
        .filter(|(bytes, crc)| crc32c::crc32c(bytes).to_le_bytes() == **crc)?;
    Some(bytes.strip_prefix(&segment.header.encode())?.to_vec())
}

/// Like [`crate::scan::scan_frames`], but reads the segment's summary instead of its frames. `file_bytes` is the size of the
/// segment's file. Returns `None`, and changes nothing, if the summary is unreadable or does not match the segment.
pub(crate) fn read(
    disk: &dyn Disk,
    dir: &Path,
    segment: &mut Segment,
    file_bytes: u64,
    next: &SegmentHeader,
    terms: &mut TermRuns,
) -> Option<SegmentScan> {
    let bytes = read_summary_body(disk, dir, segment)?;
    let mut pairs = bytes
        .as_chunks::<16>()
        .0
        .iter()
        .map(|pair| (u64_at(pair, 0), u64_at(pair, 8)));
    let (end, (len_bytes, count)) = (pairs.next()?, pairs.next()?);
    if end != (next.base_index, next.prefix_hash) || len_bytes > file_bytes {
        return None;
    }
    for (at, (index, value)) in (0..).zip(pairs) {
        if at < count {
            terms.push(index, value);
        } else {
            segment.push_index_point(index, value);
        }
    }
    (segment.len_bytes, (segment.end_index, segment.end_hash)) = (len_bytes, end);
    Some(SegmentScan {
        end_index: next.base_index,
        len_bytes,
        last_term: next.base_term,
        prefix_hash: next.prefix_hash,
        flushed_end: next.base_index,
        stop: None,
    })
}
