//! Scans the segments of a log that is being opened, and distinguishes an incomplete last write from damage.

use std::path::Path;

use super::io_error_mapper;
use crate::{
    disk::Disk,
    entry::Stamp,
    error::{Damage, OpenError, damaged},
    format::{FrameSeed, Mismatch, SEGMENT_HEADER_BYTES, SegmentHeader},
    gap::Gap,
    lost_tail::{LostTail, last_frame},
    scan::{BufferedFile, SegmentScan, flushed_end_after, is_zero_from, scan_frames},
    segment::{Segment, SegmentId, segment_path},
    summary,
    terms::TermRuns,
    vote::{Committed, Start},
};

/// Checks a log's segments against what its other files say: the log's start, the commit position and the vote.
pub(super) struct Examiner<'a> {
    pub(super) dir: &'a Path,
    pub(super) disk: &'a dyn Disk,
    pub(super) stamp: Stamp,
    pub(super) start: Start,
    pub(super) version: u32,
    pub(super) committed: Option<Committed>,
    pub(super) voted_term: u64,
    pub(super) unchecked_below: u64,
}

/// A last segment without a valid header and without valid frames.
#[derive(Clone, Copy)]
pub(super) struct TornSegment {
    pub(super) base: u64,
    /// Whether the file is longer than a header. Frames are written only after the header is flushed, so in a longer
    /// file the header must have been valid once.
    had_frames: bool,
}

pub(super) struct ExaminedSegments {
    pub(super) segments: Vec<Segment>,
    pub(super) terms: TermRuns,
    /// The scan of the last segment.
    pub(super) scanned: SegmentScan,
    /// The size of the incomplete frames after the last valid frame, in bytes. 0 if only preallocated zeros follow.
    pub(super) cut_bytes: u64,
    pub(super) lost: Option<LostTail>,
    /// The sealed segments that had to be scanned because they have no usable summary. Each is an index into the list
    /// of segments.
    pub(super) unsummarised: Vec<usize>,
}

impl Examiner<'_> {
    /// Returns the last segment if it is torn, as after a crash during its creation. A torn segment has neither a valid
    /// header nor a valid frame.
    ///
    /// The log's first segment is always complete, so a log with only one segment gives `None`.
    pub(super) fn find_torn(&self, bases: &[u64]) -> Result<Option<TornSegment>, OpenError> {
        let Some((&base, [_, ..])) = bases.split_last() else {
            return Ok(None);
        };
        let (Err(_), mut window) = self.open(base)? else {
            return Ok(None);
        };
        let frame = window.next_header(FrameSeed::new(self.stamp, base), 0);
        let frame = frame.map_err(io_error_mapper("read", window.path()))?;
        let had_frames = window.size_bytes() > SEGMENT_HEADER_BYTES as u64;
        Ok(frame.is_none().then_some(TornSegment { base, had_frames }))
    }

    /// Scans the segments in `bases`, and checks that no entry is missing. `torn` is the incomplete segment after them, if
    /// any.
    pub(super) fn examine(
        &self,
        bases: &[u64],
        torn: Option<TornSegment>,
    ) -> Result<ExaminedSegments, OpenError> {
        let (mut segments, mut terms) = (Vec::<Segment>::new(), TermRuns::default());
        let mut unsummarised = Vec::new();
        let mut newest: Option<(BufferedFile, SegmentScan)> = None;
        for (at, &base) in bases.iter().enumerate() {
            let before = segments.last().zip(newest.as_ref().map(|(_, scanned)| scanned));
            let (header, mut window) = self.open_continuing_segment(base, before)?;
            let mut segment = Segment::new(SegmentId(at as u64), header);
            if let Some(&next) = bases.get(at + 1) {
                if next <= self.unchecked_below
                    && let (Ok(next), _) = self.open(next)?
                    && let Some(scanned) = summary::read(
                        self.disk,
                        self.dir,
                        &mut segment,
                        window.size_bytes(),
                        &next,
                        &mut terms,
                    )
                {
                    segments.push(segment);
                    newest = Some((window, scanned));
                    continue;
                }
                unsummarised.push(at);
            }
            let scanned = scan_frames(&mut window, &mut segment, &mut terms, self.start.first_index);
            let scanned = scanned.map_err(io_error_mapper("read", window.path()))?;
            // This segment must reach the start of the next one, even if a crash left the next one incomplete. A
            // segment is always flushed before its successor is created.
            //
            // Exception: if the incomplete segment begins at the log's start, the crash happened while the log was
            // being emptied. The old entries are then not needed.
            let torn = torn
                .map(|torn| torn.base)
                .filter(|base| *base != self.start.first_index);
            self.check_end(
                &segment,
                &scanned,
                &mut window,
                bases.get(at + 1).copied().or(torn),
            )?;
            segments.push(segment);
            newest = Some((window, scanned));
        }
        let Some(((mut window, scanned), segment)) = newest.zip(segments.last()) else {
            let path = segment_path(self.dir, self.start.first_index);
            return Err(self.damage_error(&path, 0, Mismatch::new("a segment", "no file"), None, None));
        };
        self.check_durable(segment, &scanned, &mut window)?;
        let path = window.path().to_owned();
        let is_clean =
            is_zero_from(&mut window, scanned.len_bytes).map_err(io_error_mapper("read", &path))?;
        let cut_bytes = if is_clean {
            0
        } else {
            window.size_bytes() - scanned.len_bytes
        };
        let any = LostTail::open_ended(scanned.end_index, self.voted_term);
        let lost = if torn.is_some_and(|torn| torn.had_frames) {
            Some(any)
        } else if is_clean {
            None
        } else {
            let frame = last_frame(&mut window, segment.header.seed(), scanned.len_bytes);
            let frame = frame.map_err(io_error_mapper("read", &path))?;
            Some(frame.map_or(any, |last| LostTail { last, ..any }))
        };
        Ok(ExaminedSegments {
            segments,
            terms,
            scanned,
            cut_bytes,
            lost,
            unsummarised,
        })
    }

    /// Opens a segment and reads its header. The inner result is an error if the header is invalid.
    fn open(&self, base: u64) -> Result<(Result<SegmentHeader, Mismatch>, BufferedFile), OpenError> {
        let file = segment_path(self.dir, base);
        let window = BufferedFile::open(self.disk, &file).map_err(io_error_mapper("open", &file))?;
        let Some(bytes) = window.segment_header().map_err(io_error_mapper("read", &file))? else {
            let found = format!("a file of {} bytes", window.size_bytes());
            return Ok((Err(Mismatch::new("a segment header", found)), window));
        };
        match SegmentHeader::decode(&bytes, self.stamp) {
            Ok(header) => Ok((Ok(header), window)),
            Err(error) => Ok((Err(error.into_torn(&file, self.stamp)?), window)),
        }
    }

    /// Opens a segment, and checks that its header is valid and continues the segment `before` it.
    fn open_continuing_segment(
        &self,
        base: u64,
        before: Option<(&Segment, &SegmentScan)>,
    ) -> Result<(SegmentHeader, BufferedFile), OpenError> {
        let (header, window) = self.open(base)?;
        let path = window.path().to_owned();
        let header_of = |base_index| SegmentHeader {
            version: self.version,
            stamp: self.stamp,
            base_index,
            base_term: before.map_or(0, |(_, scanned)| scanned.last_term),
            prefix_hash: before.map_or(0, |(segment, _)| segment.end_hash),
            chain_from: before.map_or(0, |(segment, _)| segment.header.chain_from),
            flushed_end: base_index,
        };
        let (mismatch, gap) = match header {
            Ok(header) => {
                match check_continues_previous(&header, base, before.map(|(_, scanned)| scanned), &self.start)
                {
                    Ok(()) => return Ok((header, window)),
                    Err(mismatch) => {
                        let lacks_first = before.is_none() && self.start.first_index == 0 && base > 0;
                        let first = segment_path(self.dir, 0);
                        (
                            mismatch,
                            lacks_first.then(|| Gap::for_missing_header(&first, header_of(0))),
                        )
                    }
                }
            }
            Err(mismatch) => {
                let bytes = window.segment_header().map_err(io_error_mapper("read", &path))?;
                let corrected =
                    bytes.and_then(|bytes| SegmentHeader::decode_with_bit_flip(&bytes, self.stamp));
                let derived = (before.is_some() || base == 0).then(|| header_of(base));
                (
                    mismatch,
                    corrected
                        .or(derived)
                        .map(|header| Gap::for_missing_header(&path, header)),
                )
            }
        };
        Err(self.damage_error(&path, 0, mismatch, before.map(|(segment, _)| segment), gap))
    }

    /// Checks that no flushed entry is missing from a segment.
    ///
    /// An entry must have been flushed if its index is below either of these: the `flushed_end` of a later frame, or
    /// `next`, the first index of the next segment.
    fn check_end(
        &self,
        segment: &Segment,
        scanned: &SegmentScan,
        window: &mut BufferedFile,
        next: Option<u64>,
    ) -> Result<(), OpenError> {
        let mut mismatch = next.filter(|next| *next != scanned.end_index).map(|next| {
            let expected = format!("entries up to {next}, where the next segment starts");
            Mismatch::new(expected, format!("only entries below {}", scanned.end_index))
        });
        if let Some(stop) = &scanned.stop {
            let marked = flushed_end_after(window, segment.header.seed(), scanned.len_bytes);
            let marked = marked.map_err(io_error_mapper("read", window.path()))?;
            if marked.max(next).unwrap_or(0) > scanned.end_index {
                mismatch = Some(stop.clone());
            }
        }
        let Some(mismatch) = mismatch else { return Ok(()) };
        let next = next.map(|base| self.open(base)).transpose()?;
        let end = next.and_then(|(header, _)| header.ok());
        let end = end.map(|header| (header.base_index, header.prefix_hash));
        Err(self.missing_entries_error(segment, scanned, window, mismatch, end))
    }

    /// Checks that no flushed entry is missing from the last segment. The files `start` and `committed` say which
    /// entries were flushed.
    fn check_durable(
        &self,
        segment: &Segment,
        scanned: &SegmentScan,
        window: &mut BufferedFile,
    ) -> Result<(), OpenError> {
        let (first_index, end_index) = (self.start.first_index, scanned.end_index);
        let durable_end = self.committed.map_or(0, |committed| committed.durable_end);
        let expected = if self.start.log_end > first_index && end_index < first_index {
            format!("entries up to {first_index}")
        } else if durable_end > end_index.max(first_index) {
            format!("entries below {durable_end}, which were durable")
        } else {
            return Ok(());
        };
        let mismatch = Mismatch::new(expected, format!("only entries below {end_index}"));
        Err(self.missing_entries_error(segment, scanned, window, mismatch, None))
    }

    /// Returns the error for entries that are missing after the valid frames of `segment`.
    fn missing_entries_error(
        &self,
        segment: &Segment,
        scanned: &SegmentScan,
        window: &mut BufferedFile,
        mismatch: Mismatch,
        end: Option<(u64, u64)>,
    ) -> OpenError {
        match Gap::after_valid_frames(scanned, window, segment.header, end) {
            Ok(gap) => self.damage_error(window.path(), scanned.len_bytes, mismatch, Some(segment), gap),
            Err(error) => io_error_mapper("read", window.path())(error),
        }
    }

    /// Returns the error for damage after the valid frames of the segment `kept`.
    fn damage_error(
        &self,
        file: &Path,
        position: u64,
        mismatch: Mismatch,
        kept: Option<&Segment>,
        gap: Option<Gap>,
    ) -> OpenError {
        let from = kept
            .map_or(0, |segment| segment.end_index)
            .max(self.start.first_index);
        let mut error = damaged(file, position, mismatch);
        if let OpenError::Damaged { damage, .. } = &mut error {
            *damage = Some(Box::new(Damage {
                gap,
                committed: self.committed.map(|committed| (committed.term, committed.index)),
                lost: LostTail::open_ended(from, self.voted_term),
                kept: kept.map(|segment| (segment.base_index, segment.len_bytes)),
            }));
        }
        error
    }
}

/// Checks that a segment's header matches its file name and continues the previous segment.
fn check_continues_previous(
    header: &SegmentHeader,
    base: u64,
    before: Option<&SegmentScan>,
    start: &Start,
) -> Result<(), Mismatch> {
    if header.base_index != base {
        return Err(Mismatch::new(
            format!("base index {base}, as in the file name"),
            header.base_index.to_string(),
        ));
    }
    let Some(before) = before else {
        if base <= start.first_index {
            return Ok(());
        }
        return Err(Mismatch::new(
            format!("a segment with entry {}", start.first_index),
            format!("a segment that starts at {base}"),
        ));
    };
    let joins = [
        ("entry", before.end_index, base),
        ("last term", before.last_term, header.base_term),
        ("prefix hash", before.prefix_hash, header.prefix_hash),
    ];
    match joins.into_iter().find(|(_, expected, found)| expected != found) {
        Some((what, expected, found)) => Err(Mismatch::new(format!("{what} {expected}"), found.to_string())),
        None => Ok(()),
    }
}
