//! Reads a log folder and plans its repair, without changing a file.
//!
//! A crash can leave incomplete frames at the end of the log, and [`crate::repair`] removes them. But if an invalid
//! frame had already been flushed, the log is damaged and does not open.
//!
//! To distinguish the two cases, each frame and each segment header stores how much of the log was flushed when it was
//! written.

mod segments;

use std::path::{Path, PathBuf};

use bytes::Bytes;

use self::segments::{ExaminedSegments, Examiner};
use crate::{
    api::{LogOptions, Recovered},
    disk::Disk,
    entry::Stamp,
    error::{OpenError, damaged},
    format::{Mismatch, SEGMENT_HEADER_BYTES},
    scan::SegmentScan,
    segment::{Segment, parse_name, segment_path},
    summary,
    terms::TermRuns,
    vote::{Committed, SlotKind, Slots, Start},
};

/// The files of a log folder.
struct Listing {
    /// The base indexes of all segments, sorted.
    segments: Vec<u64>,
    summaries: Vec<u64>,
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
    Resume(Box<ExistingLog>),
}

pub(crate) struct ExistingLog {
    pub(crate) recovered: Recovered,
    pub(crate) start: Start,
    pub(crate) vote_slots: Slots,
    pub(crate) start_slots: Slots,
    /// The saved commit position. `None` if its file is missing or unreadable, in which case the repair recreates the
    /// file.
    pub(crate) committed_slots: Option<Slots>,
    /// The segments to keep. The last one is truncated to its valid length.
    pub(crate) segments: Vec<Segment>,
    pub(crate) terms: TermRuns,
    pub(crate) scanned: SegmentScan,
    /// Whether a crash happened while the log was being emptied. If so, repair must create the log's new, empty
    /// segment.
    pub(crate) restart: bool,
    /// Files to delete: purged segments, an incomplete new segment and temporary files.
    pub(crate) leftovers: Vec<PathBuf>,
    /// The positions in `segments` of the sealed segments that have no usable summary. Recovery had to scan these
    /// segments.
    pub(crate) unsummarised: Vec<usize>,
}

fn io_error_mapper(op: &'static str, file: &Path) -> impl FnOnce(std::io::Error) -> OpenError {
    let file = file.to_owned();
    move |source| OpenError::Io { op, file, source }
}

/// Examines the log in `dir`. A missing folder counts as an empty one.
pub(crate) fn examine(dir: &Path, options: &LogOptions, disk: &dyn Disk) -> Result<Plan, OpenError> {
    let stamp = options.stamp;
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
    let (start, lost_earlier) = Start::read(&start_slots, &start)?;
    let (committed_slots, committed) = examine_committed(dir, &listing, stamp, disk)?;

    let mut leftovers = listing.temps;
    let mut bases = listing.segments;
    let examiner = Examiner {
        dir,
        disk,
        stamp,
        start,
        version: start_slots.version,
        committed,
        unchecked_below: options.unchecked_below.unwrap_or(0),
        voted_term: if vote.is_empty() {
            0
        } else {
            (options.term_of_vote)(&vote)
        },
    };
    let torn = examiner.find_torn(&bases)?;
    if torn.is_some() {
        bases.pop();
    }
    leftovers.extend(torn.map(|torn| segment_path(dir, torn.base)));
    // Segments that end before the log's start are deleted, even if they are damaged.
    let kept_from = bases
        .partition_point(|base| *base <= start.first_index)
        .saturating_sub(1);
    leftovers.extend(bases.drain(..kept_from).map(|base| segment_path(dir, base)));

    let orphans = listing
        .summaries
        .into_iter()
        .filter(|base| bases.binary_search(base).is_err());
    leftovers.extend(orphans.map(|base| summary::path(dir, base)));

    let ExaminedSegments {
        segments,
        terms,
        scanned,
        cut_bytes,
        lost: lost_now,
        unsummarised,
    } = examiner.examine(&bases, torn)?;
    let restart = scanned.end_index < start.first_index;
    let last = if scanned.end_index > start.first_index {
        Some((scanned.last_term, scanned.end_index - 1))
    } else {
        start.purged()
    };
    let committed = committed.and_then(|Committed { term, index, .. }| match last {
        Some((last_term, last_index)) if index > last_index => Some((last_term, last_index)),
        Some(_) => Some((term, index)),
        None => None,
    });
    let vote = Some(vote).filter(|vote: &Bytes| !vote.is_empty());
    Ok(Plan::Resume(Box::new(ExistingLog {
        recovered: Recovered {
            vote,
            committed,
            purged: start.purged(),
            last,
            cut_bytes,
            lost: lost_now
                .map(|lost| lost.merged_with(lost_earlier))
                .or(lost_earlier),
        },
        start,
        vote_slots,
        start_slots,
        committed_slots,
        segments,
        terms,
        scanned,
        restart,
        leftovers,
        unsummarised,
    })))
}

/// Returns the base indexes of all segments in `dir`, sorted.
pub(crate) fn segment_bases(dir: &Path, disk: &dyn Disk) -> std::io::Result<Vec<u64>> {
    disk.list(dir).map(|names| parse_base_indexes(&names))
}

fn parse_base_indexes(names: &[String]) -> Vec<u64> {
    let mut bases: Vec<u64> = names.iter().filter_map(|name| parse_name(name)).collect();
    bases.sort_unstable();
    bases
}

fn list(dir: &Path, disk: &dyn Disk) -> Result<Listing, OpenError> {
    let names = match disk.list(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(io_error_mapper("list", dir))?,
    };
    let has = |kind: SlotKind| names.iter().any(|name| name == kind.file_name());
    let is_temp = |name: &&String| {
        [SlotKind::Vote, SlotKind::Start, SlotKind::Committed]
            .iter()
            .any(|kind| name.strip_suffix(".tmp") == Some(kind.file_name()))
    };
    Ok(Listing {
        segments: parse_base_indexes(&names),
        summaries: names
            .iter()
            .filter_map(|name| summary::parse_base_index(name))
            .collect(),
        temps: names.iter().filter(is_temp).map(|name| dir.join(name)).collect(),
        has_vote: has(SlotKind::Vote),
        has_start: has(SlotKind::Start),
        has_committed: has(SlotKind::Committed),
    })
}

/// Examines a folder without a `vote` file. If a segment has entries, the vote was lost, so the log is damaged.
/// Otherwise a crash interrupted the creation of the log, and the files can be deleted.
fn examine_blank(dir: &Path, listing: Listing, disk: &dyn Disk) -> Result<Plan, OpenError> {
    let mut leftovers = listing.temps;
    for base in &listing.segments {
        let path = segment_path(dir, *base);
        let size = disk
            .open(&path)
            .and_then(|file| file.size_bytes())
            .map_err(io_error_mapper("open", &path))?;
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
type CommitHint = Option<Committed>;

/// Reads the commit position. An unreadable file is ignored instead of being reported as damage. The file is written
/// without a flush, so an ordinary power failure can corrupt it.
fn examine_committed(
    dir: &Path,
    listing: &Listing,
    stamp: Stamp,
    disk: &dyn Disk,
) -> Result<(Option<Slots>, CommitHint), OpenError> {
    if !listing.has_committed {
        return Ok((None, None));
    }
    match Slots::open(disk, dir, SlotKind::Committed, stamp) {
        Ok((slots, committed)) => Ok((Some(slots), Committed::decode(&committed))),
        Err(OpenError::Damaged { .. }) => Ok((None, None)),
        Err(error) => Err(error),
    }
}
