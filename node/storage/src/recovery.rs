//! Reads a log folder and plans its repair, without changing a file.
//!
//! A crash can leave incomplete frames at the end of the log, and [`crate::repair`] removes them. But if an invalid
//! frame had already been flushed, the log is damaged and does not open.
//!
//! To distinguish the two cases, each frame and each segment header stores how much of the log was flushed when it was
//! written.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::{
    api::{Recovered, Stamp},
    disk::Disk,
    error::OpenError,
    format::{FrameSeed, HeaderError, Mismatch, NEWEST_VERSION, SEGMENT_HEADER_BYTES, SegmentHeader},
    scan::{Scanned, Stop, Window, flushed_end_after, is_zero_from, scan_frames},
    segment::{Segment, SegmentId, parse_name, segment_path},
    terms::TermRuns,
    vote::{Committed, SlotKind, Slots, Start},
};

/// The files of a log folder.
struct Listing {
    /// The base indexes of all segments, sorted.
    segments: Vec<u64>,
    temps: Vec<PathBuf>,
    has_vote: bool,
    has_start: bool,
    has_committed: bool,
}

/// The result of recovery: the contents of the folder, and the changes that repair must make.
pub(crate) enum Plan {
    /// The folder contains no complete log. The files of an interrupted first opening are deleted.
    Blank { leftovers: Vec<PathBuf> },
    /// The folder contains a log.
    Resume(Box<Resume>),
}

pub(crate) struct Resume {
    pub(crate) recovered: Recovered,
    pub(crate) start: Start,
    pub(crate) vote_slots: Slots,
    pub(crate) start_slots: Slots,
    /// The saved commit position. `None` if its file is missing or unreadable. Then repair creates the file again.
    pub(crate) committed_slots: Option<Slots>,
    /// The segments to keep. The last one is truncated to its valid length.
    pub(crate) segments: Vec<Segment>,
    pub(crate) terms: TermRuns,
    pub(crate) last_header: SegmentHeader,
    pub(crate) scanned: Scanned,
    /// Whether a crash interrupted the emptying of the log, so that repair must create the log's new, empty segment.
    pub(crate) restart: bool,
    /// Files to delete: purged segments, an incomplete new segment and temporary files.
    pub(crate) leftovers: Vec<PathBuf>,
}

fn io(op: &'static str, file: &Path) -> impl FnOnce(std::io::Error) -> OpenError {
    let file = file.to_owned();
    move |source| OpenError::Io { op, file, source }
}

fn damaged(file: &Path, position: u64, mismatch: Mismatch) -> OpenError {
    OpenError::Damaged {
        file: file.to_owned(),
        position,
        expected: mismatch.expected,
        found: mismatch.found,
    }
}

/// Examines the log in `dir`. A missing folder counts as an empty one.
pub(crate) fn examine(dir: &Path, stamp: Stamp, disk: &dyn Disk) -> Result<Plan, OpenError> {
    let listing = list(dir, disk)?;
    if !listing.has_vote {
        return examine_blank(dir, listing, disk);
    }
    if !listing.has_start {
        let file = dir.join(SlotKind::Start.file_name());
        return Err(damaged(
            &file,
            0,
            Mismatch::new("the log's start, because a vote exists", "no file"),
        ));
    }
    let (vote_slots, vote) = Slots::open(disk, dir, SlotKind::Vote, stamp)?;
    let (start_slots, start) = Slots::open(disk, dir, SlotKind::Start, stamp)?;
    let start = Start::decode(&start).ok_or_else(|| {
        damaged(
            start_slots.path(),
            0,
            Mismatch::new("the log's start", format!("{start:02x?}")),
        )
    })?;
    let (committed_slots, committed) = examine_committed(dir, &listing, stamp, disk)?;

    let mut leftovers = listing.temps;
    let mut bases = listing.segments;
    let torn = find_torn(dir, &bases, stamp, disk)?;
    if torn.is_some() {
        bases.pop();
    }
    leftovers.extend(torn.map(|base| segment_path(dir, base)));
    // Segments that end before the log's start are deleted, even if they are damaged.
    let kept_from = bases
        .partition_point(|base| *base <= start.first_index)
        .saturating_sub(1);
    leftovers.extend(bases.drain(..kept_from).map(|base| segment_path(dir, base)));

    let examined = examine_segments(dir, &bases, torn, &start, stamp, disk)?;
    let Examined {
        segments,
        terms,
        last_header,
        scanned,
        cut_bytes,
    } = examined;
    let restart = scanned.end_index < start.first_index;
    let last = if scanned.end_index > start.first_index {
        Some((scanned.last_term, scanned.end_index - 1))
    } else {
        start.purged()
    };
    let is_missed = |committed: &Committed| committed.durable_end > scanned.end_index.max(start.first_index);
    if let Some(Committed { durable_end, .. }) = committed.filter(is_missed) {
        let (file, position) = match bases.last() {
            Some(base) => (
                segment_path(dir, *base),
                segments.last().map_or(0, |last| last.len_bytes),
            ),
            None => (dir.to_owned(), 0),
        };
        let mismatch = Mismatch::new(
            format!("entries below {durable_end}, which were durable"),
            format!("only entries below {}", scanned.end_index),
        );
        return Err(damaged(&file, position, mismatch));
    }
    let committed = committed.and_then(|Committed { term, index, .. }| match last {
        Some((last_term, last_index)) if index > last_index => Some((last_term, last_index)),
        Some(_) => Some((term, index)),
        None => None,
    });
    let vote = Some(vote).filter(|vote: &Bytes| !vote.is_empty());
    Ok(Plan::Resume(Box::new(Resume {
        recovered: Recovered {
            vote,
            committed,
            purged: start.purged(),
            last,
            cut_bytes,
        },
        start,
        vote_slots,
        start_slots,
        committed_slots,
        segments,
        terms,
        last_header,
        scanned,
        restart,
        leftovers,
    })))
}

fn list(dir: &Path, disk: &dyn Disk) -> Result<Listing, OpenError> {
    let names = match disk.list(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(io("list", dir))?,
    };
    let has = |kind: SlotKind| names.iter().any(|name| name == kind.file_name());
    let is_temp = |name: &&String| {
        [SlotKind::Vote, SlotKind::Start, SlotKind::Committed]
            .iter()
            .any(|kind| name.strip_suffix(".tmp") == Some(kind.file_name()))
    };
    let mut segments: Vec<u64> = names.iter().filter_map(|name| parse_name(name)).collect();
    segments.sort_unstable();
    Ok(Listing {
        segments,
        temps: names.iter().filter(is_temp).map(|name| dir.join(name)).collect(),
        has_vote: has(SlotKind::Vote),
        has_start: has(SlotKind::Start),
        has_committed: has(SlotKind::Committed),
    })
}

/// Examines a folder without a `vote` file. If a segment has entries, the log is damaged. Otherwise, a crash
/// interrupted the creation of the log, and the files can be deleted.
fn examine_blank(dir: &Path, listing: Listing, disk: &dyn Disk) -> Result<Plan, OpenError> {
    let mut leftovers = listing.temps;
    for base in &listing.segments {
        let path = segment_path(dir, *base);
        let size = disk
            .open(&path)
            .and_then(|file| file.size_bytes())
            .map_err(io("open", &path))?;
        if *base > 0 || size > SEGMENT_HEADER_BYTES as u64 {
            let file = dir.join(SlotKind::Vote.file_name());
            let mismatch = Mismatch::new(
                format!("a vote, because {} has entries", path.display()),
                "no file",
            );
            return Err(damaged(&file, 0, mismatch));
        }
        leftovers.push(path);
    }
    Ok(Plan::Blank { leftovers })
}

/// The last saved commit position.
type Hint = Option<Committed>;

/// Reads the commit position. Ignores an unreadable file, because a power failure can damage this file: it is written
/// without a flush.
fn examine_committed(
    dir: &Path,
    listing: &Listing,
    stamp: Stamp,
    disk: &dyn Disk,
) -> Result<(Option<Slots>, Hint), OpenError> {
    if !listing.has_committed {
        return Ok((None, None));
    }
    match Slots::open(disk, dir, SlotKind::Committed, stamp) {
        Ok((slots, committed)) => Ok((Some(slots), Committed::decode(&committed))),
        Err(OpenError::Damaged { .. }) => Ok((None, None)),
        Err(error) => Err(error),
    }
}

/// If a crash interrupted the creation of the last segment, returns the base index of that segment. The log's first
/// segment is always complete.
fn find_torn(dir: &Path, bases: &[u64], stamp: Stamp, disk: &dyn Disk) -> Result<Option<u64>, OpenError> {
    let Some((&base, [_, ..])) = bases.split_last() else {
        return Ok(None);
    };
    let path = segment_path(dir, base);
    let (header, mut window) = open_segment(&path, stamp, disk)?;
    let Err(mismatch) = header else { return Ok(None) };
    let flushed_end =
        flushed_end_after(&mut window, FrameSeed::new(stamp, base), 0).map_err(io("read", &path))?;
    match flushed_end {
        Some(_) => Err(damaged(&path, 0, mismatch)),
        None => Ok(Some(base)),
    }
}

/// Opens a segment and reads its header. The inner result is an error if the header is invalid.
fn open_segment(
    path: &Path,
    stamp: Stamp,
    disk: &dyn Disk,
) -> Result<(Result<SegmentHeader, Mismatch>, Window), OpenError> {
    let file = disk.open(path).map_err(io("open", path))?;
    let size = file.size_bytes().map_err(io("size", path))?;
    let mut bytes = [0; SEGMENT_HEADER_BYTES];
    let header = if size < SEGMENT_HEADER_BYTES as u64 {
        Err(Mismatch::new(
            "a segment header",
            format!("a file of {size} bytes"),
        ))
    } else {
        file.read_at(&mut bytes, 0).map_err(io("read", path))?;
        match SegmentHeader::decode(&bytes, stamp) {
            Ok(header) => Ok(header),
            Err(HeaderError::Torn(mismatch)) => Err(mismatch),
            Err(HeaderError::Version(found)) => {
                return Err(OpenError::UnknownVersion {
                    file: path.to_owned(),
                    expected: NEWEST_VERSION,
                    found,
                });
            }
            Err(HeaderError::Stamp(found)) => {
                let (expected, found) = (stamp.to_string(), found.to_string());
                return Err(OpenError::WrongStamp {
                    file: path.to_owned(),
                    expected,
                    found,
                });
            }
        }
    };
    Ok((header, Window::new(file, path.to_owned(), size)))
}

struct Examined {
    segments: Vec<Segment>,
    terms: TermRuns,
    last_header: SegmentHeader,
    scanned: Scanned,
    /// The size of the incomplete frames after the last valid frame, in bytes. 0 if only preallocated zeros follow.
    cut_bytes: u64,
}

/// Scans the segments in `bases`, and checks that no entry is missing between them. `torn` is the base index of an
/// incomplete segment that a crash left after them.
fn examine_segments(
    dir: &Path,
    bases: &[u64],
    torn: Option<u64>,
    start: &Start,
    stamp: Stamp,
    disk: &dyn Disk,
) -> Result<Examined, OpenError> {
    let mut terms = TermRuns::default();
    let mut segments: Vec<Segment> = Vec::with_capacity(bases.len());
    let mut before: Option<(SegmentHeader, Scanned)> = None;
    let mut cut_bytes = 0;
    for (at, &base) in bases.iter().enumerate() {
        cut_bytes = 0;
        let path = segment_path(dir, base);
        let (header, mut window) = open_segment(&path, stamp, disk)?;
        let header = header.map_err(|mismatch| damaged(&path, 0, mismatch))?;
        check_joins(&header, base, before.as_ref().map(|(_, scanned)| scanned), start)
            .map_err(|mismatch| damaged(&path, 0, mismatch))?;
        let mut segment = Segment::new(SegmentId(at as u64), base);
        let scanned =
            scan_frames(&mut window, &header, &mut segment, &mut terms).map_err(io("read", &path))?;
        // This segment was flushed before the next one was created, so it must contain all entries below `next`. There
        // is no `next` if a crash interrupted the emptying of the log: the old entries are then no longer needed.
        let next = bases
            .get(at + 1)
            .copied()
            .or(torn.filter(|base| *base != start.first_index));
        if let Some(Stop { position, mismatch }) = &scanned.stop {
            let seed = FrameSeed::new(stamp, base);
            let marked = flushed_end_after(&mut window, seed, *position).map_err(io("read", &path))?;
            if marked.max(next).unwrap_or(0) > scanned.end_index {
                return Err(damaged(&path, *position, mismatch.clone()));
            }
            let is_zero_fill = is_zero_from(&mut window, *position).map_err(io("read", &path))?;
            cut_bytes = if is_zero_fill {
                0
            } else {
                window.size_bytes() - position
            };
        }
        if let Some(next) = next.filter(|next| *next != scanned.end_index) {
            let mismatch = Mismatch::new(format!("entries up to {next}, where the next segment starts"), {
                format!("only entries below {}", scanned.end_index)
            });
            return Err(damaged(&path, segment.len_bytes, mismatch));
        }
        segments.push(segment);
        before = Some((header, scanned));
    }
    let Some((last_header, scanned)) = before else {
        return Err(damaged(
            &segment_path(dir, start.first_index),
            0,
            Mismatch::new("a segment", "no file"),
        ));
    };
    if start.log_end > start.first_index && scanned.end_index < start.first_index {
        let path = segment_path(dir, last_header.base_index);
        let mismatch = Mismatch::new(format!("entries up to {}", start.first_index), {
            format!("only entries below {}", scanned.end_index)
        });
        return Err(damaged(
            &path,
            segments.last().map_or(0, |segment| segment.len_bytes),
            mismatch,
        ));
    }
    Ok(Examined {
        segments,
        terms,
        last_header,
        scanned,
        cut_bytes,
    })
}

/// Checks that a segment's header matches its file name and continues the previous segment.
fn check_joins(
    header: &SegmentHeader,
    base: u64,
    before: Option<&Scanned>,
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
