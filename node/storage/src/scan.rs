//! Reads a whole segment, and checks all checksums, all indexes and the chain of hashes. The read buffer has a fixed
//! size, so a damaged length field cannot cause a large allocation.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    disk::{Disk, DiskFile},
    entry::StoredEntry,
    format::{
        ALIGN_BYTES, FRAME_HEADER_BYTES, FRAME_MAGIC, FrameHeader, FrameSeed, Mismatch, SEGMENT_HEADER_BYTES,
        chain_hash, check_padding, u32_at,
    },
    segment::Segment,
    terms::TermRuns,
};

const WINDOW_BYTES: usize = 1 << 20;

/// The result of scanning a segment up to its first invalid frame.
pub(crate) struct SegmentScan {
    /// The index after the last valid frame.
    pub(crate) end_index: u64,
    /// The position after the last valid frame.
    pub(crate) len_bytes: u64,
    pub(crate) last_term: u64,
    pub(crate) prefix_hash: u64,
    /// All entries below this index are known to have been flushed.
    pub(crate) flushed_end: u64,
    /// Why the next frame is invalid. `None` if the file ends with a complete frame.
    pub(crate) stop: Option<Mismatch>,
}

/// A file that is read through one buffer.
pub(crate) struct BufferedFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    size_bytes: u64,
    buf: Vec<u8>,
    start: u64,
}

impl BufferedFile {
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path)?;
        Ok(Self {
            size_bytes: file.size_bytes()?,
            file,
            path: path.to_owned(),
            buf: Vec::new(),
            start: 0,
        })
    }

    /// Ignores everything after the first `size_bytes` of the file.
    pub(crate) fn limited_to(mut self, size_bytes: u64) -> Self {
        self.size_bytes = self.size_bytes.min(size_bytes);
        self
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the bytes of the segment's header, or `None` if the file is too short.
    pub(crate) fn segment_header(&self) -> io::Result<Option<[u8; SEGMENT_HEADER_BYTES]>> {
        let mut header = [0; SEGMENT_HEADER_BYTES];
        if self.size_bytes < SEGMENT_HEADER_BYTES as u64 {
            return Ok(None);
        }
        self.file.read_at(&mut header, 0).map(|()| Some(header))
    }

    /// Returns the first valid frame header at or after `position`, with its position.
    pub(crate) fn next_header(
        &mut self,
        seed: FrameSeed,
        position: u64,
    ) -> io::Result<Option<(u64, FrameHeader)>> {
        let mut at = position.next_multiple_of(ALIGN_BYTES as u64);
        // Start with a small read, because in most calls a header starts right at `position` and is already in the
        // buffer.
        let mut len = FRAME_HEADER_BYTES;
        while at + FRAME_HEADER_BYTES as u64 <= self.size_bytes {
            let bytes = self.get(at, len)?;
            let tries = (bytes.len() - FRAME_HEADER_BYTES) / ALIGN_BYTES + 1;
            for offset in (0..tries).map(|step| step * ALIGN_BYTES) {
                if u32_at(bytes, offset) == FRAME_MAGIC
                    && let Ok(frame) = FrameHeader::decode(&bytes[offset..], seed, at + offset as u64)
                {
                    return Ok(Some((at + offset as u64, frame)));
                }
            }
            at += (tries * ALIGN_BYTES) as u64;
            len = WINDOW_BYTES.min(len * 16);
        }
        Ok(None)
    }

    /// Returns the entry of the frame at `position`, or `None` if it is damaged.
    pub(crate) fn entry(&self, position: u64, frame: &FrameHeader) -> io::Result<Option<StoredEntry>> {
        if position + frame.frame_bytes() as u64 > self.size_bytes {
            return Ok(None);
        }
        let mut bytes = vec![0; frame.entry_len as usize];
        self.file
            .read_at(&mut bytes, position + FRAME_HEADER_BYTES as u64)?;
        Ok((crc32c::crc32c(&bytes) == frame.entry_crc).then(|| StoredEntry {
            index: frame.index,
            term: frame.term,
            bytes: bytes.into(),
        }))
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns `len` bytes from `position`, at most [`WINDOW_BYTES`]. Returns fewer only at the end of the file.
    fn get(&mut self, position: u64, len: usize) -> io::Result<&[u8]> {
        let end = (position + len.min(WINDOW_BYTES) as u64).min(self.size_bytes);
        if position < self.start || end > self.start + self.buf.len() as u64 {
            let fill = (position + WINDOW_BYTES as u64)
                .min(self.size_bytes)
                .saturating_sub(position);
            self.buf.resize(usize::try_from(fill).unwrap_or(WINDOW_BYTES), 0);
            self.start = position;
            self.file.read_at(&mut self.buf, position).map_err(|error| {
                let text = format!("read {} at byte {position}: {error}", self.path.display());
                io::Error::new(error.kind(), text)
            })?;
        }
        let at = |position: u64| usize::try_from(position.saturating_sub(self.start)).unwrap_or(usize::MAX);
        Ok(self.buf.get(at(position)..at(end)).unwrap_or_default())
    }

    fn entry_crc(&mut self, mut position: u64, mut len: usize) -> io::Result<u32> {
        let mut crc = 0;
        while len > 0 {
            let part = self.get(position, len)?;
            if part.is_empty() {
                break;
            }
            crc = crc32c::crc32c_append(crc, part);
            position += part.len() as u64;
            len -= part.len();
        }
        Ok(crc)
    }
}

/// Scans the frames of `segment`, which is still empty. Adds their positions to `segment` and their terms to `terms`.
/// Skips damage in the entries below `first_index`, because these are purged.
pub(crate) fn scan_frames(
    window: &mut BufferedFile,
    segment: &mut Segment,
    terms: &mut TermRuns,
    first_index: u64,
) -> io::Result<SegmentScan> {
    let (header, seed) = (segment.header, segment.header.seed());
    let mut scanned = SegmentScan {
        end_index: header.base_index,
        len_bytes: SEGMENT_HEADER_BYTES as u64,
        last_term: header.base_term,
        prefix_hash: header.prefix_hash,
        flushed_end: header.flushed_end,
        stop: None,
    };
    while scanned.len_bytes < window.size_bytes {
        let position = scanned.len_bytes;
        let frame = match scan_frame(window, seed, position, &scanned)? {
            Ok(frame) => frame,
            Err(mismatch) => match header_after_purged_damage(window, seed, &scanned, first_index)? {
                Some((at, frame)) if at == position => frame,
                Some((at, frame)) => {
                    segment.push_index_point(frame.index, at);
                    (scanned.end_index, scanned.len_bytes) = (frame.index, at);
                    scanned.prefix_hash = frame.hash_before();
                    continue;
                }
                None => {
                    scanned.stop = Some(mismatch);
                    break;
                }
            },
        };
        segment.add_index_point(frame.index, position);
        terms.push(frame.index, frame.term);
        scanned.len_bytes += frame.frame_bytes() as u64;
        scanned.end_index = frame.index + 1;
        scanned.last_term = frame.term;
        scanned.prefix_hash = frame.prefix_hash;
        scanned.flushed_end = scanned.flushed_end.max(frame.flushed_end);
    }
    (segment.len_bytes, segment.end_index) = (scanned.len_bytes, scanned.end_index);
    segment.end_hash = scanned.prefix_hash;
    Ok(scanned)
}

/// Lets a scan skip damage in an entry that is already purged. Returns the next valid frame header after `scanned`,
/// with its position. This can be the damaged entry's own header, if that is intact.
///
/// Returns `None` if:
///
/// - the damaged entry is not purged,
/// - no valid header follows,
/// - the header's frame is incomplete, or
/// - the header's index does not fit the scan.
fn header_after_purged_damage(
    window: &mut BufferedFile,
    seed: FrameSeed,
    scanned: &SegmentScan,
    first_index: u64,
) -> io::Result<Option<(u64, FrameHeader)>> {
    if scanned.end_index >= first_index {
        return Ok(None);
    }
    let next = window.next_header(seed, scanned.len_bytes)?;
    Ok(next.filter(|(at, frame)| {
        let is_whole = at + frame.frame_bytes() as u64 <= window.size_bytes;
        let follows = (*at == scanned.len_bytes) == (frame.index == scanned.end_index);
        is_whole && follows && (scanned.end_index..=first_index).contains(&frame.index)
    }))
}

/// Checks the frame at `position`. Returns `Err` if reading the file fails, and `Ok(Err(_))` if the frame is invalid.
fn scan_frame(
    window: &mut BufferedFile,
    seed: FrameSeed,
    position: u64,
    before: &SegmentScan,
) -> io::Result<Result<FrameHeader, Mismatch>> {
    let left = window.size_bytes - position;
    let header_bytes = window.get(position, FRAME_HEADER_BYTES)?;
    if header_bytes.len() < FRAME_HEADER_BYTES {
        return Ok(Err(Mismatch::new(
            "a frame header",
            format!("{left} bytes before the end of the file"),
        )));
    }
    let frame = match FrameHeader::decode(header_bytes, seed, position) {
        Ok(frame) => frame,
        Err(mismatch) => return Ok(Err(mismatch)),
    };
    if frame.frame_bytes() as u64 > left {
        let expected = format!("a frame of {} bytes", frame.frame_bytes());
        return Ok(Err(Mismatch::new(
            expected,
            format!("{left} bytes before the end of the file"),
        )));
    }
    let entry_at = position + FRAME_HEADER_BYTES as u64;
    let entry_crc = window.entry_crc(entry_at, frame.entry_len as usize)?;
    let entry_end = entry_at + u64::from(frame.entry_len);
    let padding_bytes = frame.frame_bytes() - FRAME_HEADER_BYTES - frame.entry_len as usize;
    let padding = check_padding(window.get(entry_end, padding_bytes)?);
    let hash = chain_hash(before.prefix_hash, frame.index, frame.term, frame.entry_crc);
    let chained = if hash == frame.prefix_hash {
        Ok(())
    } else {
        Err(Mismatch::new(
            format!("prefix hash {hash:016x}"),
            format!("{:016x}", frame.prefix_hash),
        ))
    };
    let checks = frame
        .check_index(before.end_index)
        .and(frame.check_entry(entry_crc))
        .and(padding)
        .and(chained);
    Ok(checks.map(|()| frame))
}

/// Returns the log index below which all entries are known to have been flushed, according to the valid frame headers
/// after `position`. An invalid entry below that index is damage, not an interrupted write.
pub(crate) fn flushed_end_after(
    window: &mut BufferedFile,
    seed: FrameSeed,
    position: u64,
) -> io::Result<Option<u64>> {
    let (mut highest, mut at) = (None, position + 1);
    while let Some((found, frame)) = window.next_header(seed, at)? {
        highest = highest.max(Some(frame.flushed_end));
        at = found + FRAME_HEADER_BYTES as u64;
    }
    Ok(highest)
}

/// Returns whether the file contains only zeros from `position` on.
pub(crate) fn is_zero_from(window: &mut BufferedFile, position: u64) -> io::Result<bool> {
    let mut at = position;
    while at < window.size_bytes {
        let bytes = window.get(at, WINDOW_BYTES)?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        at += bytes.len().max(1) as u64;
    }
    Ok(true)
}
