//! Tests opening a log whose files are incomplete or damaged. Opening must remove an incomplete last write. With any
//! other damage, opening must fail and leave all files unchanged.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use wiber_memory_disk::MemoryDisk;
use wiber_storage::{Disk as _, LogOptions, OpenError, Stamp};

use crate::support::{Acks, DIR, DrivenLog, STAMP, entries, entry, options};

pub(crate) type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The size of a frame with an entry of 100 bytes.
pub(crate) const FRAME_BYTES: usize = 152;
pub(crate) const HEADER_BYTES: usize = 128;

pub(crate) fn segment(base: u64) -> PathBuf {
    Path::new(DIR).join(format!("{base:020}.seg"))
}

pub(crate) fn disk_with(files: &Files) -> MemoryDisk {
    let disk = MemoryDisk::new();
    for (path, bytes) in files {
        disk.put(path, bytes.clone());
    }
    disk
}

/// Returns the files of a log with a vote and `count` entries of 100 bytes. Each entry was flushed before the next one
/// was written.
pub(crate) fn flushed_one_by_one(count: u64, segment_bytes: u64) -> Files {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(segment_bytes, 0)).unwrap();
    driven
        .log
        .save_vote(Bytes::from_static(b"n1 in 7"), Acks::default().done());
    for index in 0..count {
        driven.store(vec![entry(index, 1, 100, 0)]);
    }
    disk.contents()
}

pub(crate) fn open_error(files: &Files) -> OpenError {
    let disk = disk_with(files);
    let Err(error) = DrivenLog::open(&disk, options(1 << 20, 0)) else {
        panic!("opened")
    };
    assert_eq!(disk.contents(), *files, "a refused log is unchanged");
    error
}

fn damaged_file(files: &Files) -> (PathBuf, u64) {
    match open_error(files) {
        OpenError::Damaged { file, position, .. } => (file, position),
        other => panic!("{other}"),
    }
}

#[test]
fn a_tail_torn_at_any_byte_is_truncated_to_complete_frames() {
    let files = flushed_one_by_one(5, 1 << 20);
    let whole = &files[&segment(0)];
    for len in HEADER_BYTES + 3 * FRAME_BYTES..=whole.len() {
        let mut torn = files.clone();
        torn.insert(segment(0), whole[..len].to_vec());
        let disk = disk_with(&torn);
        let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
        let frames = (len - HEADER_BYTES) / FRAME_BYTES;
        assert_eq!(driven.recovered.last, Some((1, frames as u64 - 1)), "{len} bytes");
        assert_eq!(
            driven.recovered.cut_bytes,
            ((len - HEADER_BYTES) % FRAME_BYTES) as u64
        );
        assert_eq!(
            disk.contents()[&segment(0)].len(),
            HEADER_BYTES + frames * FRAME_BYTES
        );
        assert_eq!(driven.recovered.vote.as_deref(), Some(&b"n1 in 7"[..]));
        driven.store(vec![entry(frames as u64, 2, 33, 0)]);
        assert_eq!(
            DrivenLog::open(&disk, options(1 << 20, 0))
                .unwrap()
                .recovered
                .last,
            Some((2, frames as u64))
        );
    }
}

#[test]
fn a_last_frame_with_any_byte_flipped_is_removed() {
    let files = flushed_one_by_one(3, 1 << 20);
    for at in HEADER_BYTES + 2 * FRAME_BYTES..HEADER_BYTES + 3 * FRAME_BYTES {
        let mut torn = files.clone();
        torn.get_mut(&segment(0)).unwrap()[at] ^= 0x10;
        let driven = DrivenLog::open(&disk_with(&torn), options(1 << 20, 0)).unwrap();
        assert_eq!(
            (driven.recovered.last, driven.recovered.cut_bytes),
            (Some((1, 1)), FRAME_BYTES as u64),
            "byte {at}"
        );
    }
}

#[test]
fn any_byte_flipped_in_a_frame_known_to_be_flushed_is_refused() {
    let files = flushed_one_by_one(4, 1 << 20);
    for at in 0..HEADER_BYTES + 3 * FRAME_BYTES {
        // The first three frames were flushed before the fourth was written. So a wrong byte in them is damage, not an
        // incomplete last write.
        let mut flipped = files.clone();
        flipped.get_mut(&segment(0)).unwrap()[at] ^= 0x10;
        let (file, position) = damaged_file(&flipped);
        let frame = at
            .checked_sub(HEADER_BYTES)
            .map_or(0, |at| HEADER_BYTES + at / FRAME_BYTES * FRAME_BYTES);
        assert_eq!((file, position), (segment(0), frame as u64), "byte {at}");
    }
}

#[test]
fn blocks_of_one_flush_written_out_of_order_are_a_torn_tail() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    driven.store(entries(0..4, 1, 100));
    // A crash during this flush can lose any of the entries 4 to 9, but no earlier one.
    driven.store(entries(4..10, 1, 100));
    let mut files = disk.contents();
    let bytes = files.get_mut(&segment(0)).unwrap();
    bytes[HEADER_BYTES + 5 * FRAME_BYTES..HEADER_BYTES + 7 * FRAME_BYTES].fill(0);
    let driven = DrivenLog::open(&disk_with(&files), options(1 << 20, 0)).unwrap();
    assert_eq!(
        (driven.recovered.last, driven.recovered.cut_bytes),
        (Some((1, 4)), 5 * FRAME_BYTES as u64)
    );
    files.get_mut(&segment(0)).unwrap()[HEADER_BYTES + 3 * FRAME_BYTES] ^= 1;
    assert_eq!(
        damaged_file(&files),
        (segment(0), (HEADER_BYTES + 3 * FRAME_BYTES) as u64)
    );
}

#[test]
fn an_entry_that_contains_frames_is_not_taken_for_frames() {
    let inner = flushed_one_by_one(6, 1 << 20)[&segment(0)].clone();
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    driven.store(entries(0..1, 1, 100));
    let carrier = wiber_storage::StoredEntry {
        index: 1,
        term: 1,
        bytes: inner.into(),
    };
    driven.store(vec![carrier]);
    let mut files = disk.contents();
    files.get_mut(&segment(0)).unwrap()[HEADER_BYTES + FRAME_BYTES + 8] ^= 1;
    let driven = DrivenLog::open(&disk_with(&files), options(1 << 20, 0)).unwrap();
    assert_eq!(driven.recovered.last, Some((1, 0)));
}

#[test]
fn zeros_after_the_last_frame_are_removed() {
    let mut files = flushed_one_by_one(3, 1 << 20);
    files.get_mut(&segment(0)).unwrap().extend([0; 5000]);
    let driven = DrivenLog::open(&disk_with(&files), options(1 << 20, 0)).unwrap();
    assert_eq!(
        (driven.recovered.last, driven.recovered.cut_bytes),
        (Some((1, 2)), 0)
    );
}

/// Returns the files of a log with three segments of three entries each.
pub(crate) fn three_segments() -> Files {
    let files = flushed_one_by_one(9, (HEADER_BYTES + 3 * FRAME_BYTES) as u64);
    let segments: Vec<_> = files
        .keys()
        .filter(|path| path.extension().is_some())
        .cloned()
        .collect();
    assert_eq!(segments, [segment(0), segment(3), segment(6)]);
    files
}

#[test]
fn a_gap_between_segments_is_damage() {
    let mut files = three_segments();
    files.remove(&segment(3));
    assert_eq!(damaged_file(&files).0, segment(0));
    let mut files = three_segments();
    files.remove(&segment(0));
    assert_eq!(damaged_file(&files).0, segment(3));
    let mut files = three_segments();
    files
        .get_mut(&segment(3))
        .unwrap()
        .truncate(HEADER_BYTES + 2 * FRAME_BYTES);
    assert_eq!(
        damaged_file(&files),
        (segment(3), (HEADER_BYTES + 2 * FRAME_BYTES) as u64)
    );
    let mut files = three_segments();
    files
        .get_mut(&segment(3))
        .unwrap()
        .truncate(HEADER_BYTES + 2 * FRAME_BYTES + 50);
    assert_eq!(
        damaged_file(&files),
        (segment(3), (HEADER_BYTES + 2 * FRAME_BYTES) as u64)
    );
    let mut files = three_segments();
    files.retain(|path, _| path.extension().is_none());
    assert_eq!(damaged_file(&files).0, segment(0));
}

#[test]
fn an_invalid_segment_header_is_damage() {
    for base in [0, 3, 6] {
        let mut files = three_segments();
        files.get_mut(&segment(base)).unwrap()[40] ^= 1;
        assert_eq!(damaged_file(&files), (segment(base), 0));
    }
}

#[test]
fn a_segment_whose_creation_was_interrupted_is_deleted() {
    let whole = flushed_one_by_one(3, (HEADER_BYTES + 3 * FRAME_BYTES) as u64);
    for torn in [
        vec![],
        vec![0; HEADER_BYTES],
        vec![0; 60],
        three_segments()[&segment(3)][..100].to_vec(),
    ] {
        let mut files = whole.clone();
        files.insert(segment(3), torn);
        let disk = disk_with(&files);
        let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
        assert_eq!(
            (driven.recovered.last, driven.recovered.cut_bytes),
            (Some((1, 2)), 0)
        );
        assert!(!disk.contents().contains_key(&segment(3)));
        driven.store(vec![entry(3, 1, 10, 0)]);
    }
    // A new segment is created only when all earlier entries are durable. So if earlier entries are missing, the log is
    // damaged.
    let mut files = whole.clone();
    files.insert(segment(3), vec![]);
    files
        .get_mut(&segment(0))
        .unwrap()
        .truncate(HEADER_BYTES + 2 * FRAME_BYTES + 9);
    assert_eq!(
        damaged_file(&files),
        (segment(0), (HEADER_BYTES + 2 * FRAME_BYTES) as u64)
    );
}

#[test]
fn a_vote_survives_one_damaged_slot_but_not_two() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    for vote in [&b"first"[..], b"second"] {
        driven
            .log
            .save_vote(Bytes::from_static(vote), Acks::default().done());
        driven.run_writer();
    }
    let files = disk.contents();
    let vote_file = Path::new(DIR).join("vote");
    let mut votes = Vec::new();
    for slot in [0, 4096] {
        let mut torn = files.clone();
        torn.get_mut(&vote_file).unwrap()[slot + 50] ^= 1;
        let disk = disk_with(&torn);
        let driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
        votes.push(driven.recovered.vote.clone().unwrap());
        let again = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
        assert_eq!(
            again.recovered.vote, driven.recovered.vote,
            "opening repairs the torn slot"
        );
    }
    assert_eq!(votes, [&b"second"[..], b"second"], "the node could vote twice");
    let mut torn = files.clone();
    torn.get_mut(&vote_file).unwrap()[50] ^= 1;
    torn.get_mut(&vote_file).unwrap()[4096 + 50] ^= 1;
    assert_eq!(damaged_file(&torn), (vote_file.clone(), 0));
    let mut gone = three_segments();
    gone.remove(&vote_file);
    assert_eq!(damaged_file(&gone), (vote_file, 0));
    let mut gone = files;
    gone.remove(&Path::new(DIR).join("start"));
    assert_eq!(damaged_file(&gone).0, Path::new(DIR).join("start"));
}

#[test]
fn a_missing_log_is_not_replaced_by_a_new_one() {
    let must_exist = || LogOptions {
        must_exist: true,
        ..options(1 << 20, 0)
    };
    let header_only = three_segments()[&segment(0)][..HEADER_BYTES].to_vec();
    let leftovers = [
        Files::new(),
        Files::from([(segment(0), header_only)]),
        Files::from([(Path::new(DIR).join("start.tmp"), vec![1, 2, 3])]),
    ];
    for files in leftovers {
        let disk = disk_with(&files);
        let Err(OpenError::Missing { dir }) = DrivenLog::open(&disk, must_exist()) else {
            panic!("opened or refused for another reason")
        };
        assert_eq!(dir, Path::new(DIR));
        assert_eq!(disk.contents(), files, "a refused log is unchanged");
    }
    let disk = disk_with(&three_segments());
    assert!(DrivenLog::open(&disk, must_exist()).is_ok());
}

#[test]
fn another_clusters_log_is_refused() {
    let files = three_segments();
    let disk = disk_with(&files);
    for stamp in [Stamp { cluster: 1, ..STAMP }, Stamp { group: 4, ..STAMP }] {
        let Err(OpenError::WrongStamp { expected, found, .. }) = DrivenLog::open(
            &disk,
            LogOptions {
                stamp,
                ..options(1 << 20, 0)
            },
        ) else {
            panic!("opened or refused for another reason")
        };
        assert_eq!((expected, found), (stamp.to_string(), STAMP.to_string()));
    }
    assert_eq!(disk.contents(), files);
}

#[test]
fn a_later_format_version_is_refused() {
    let mut files = three_segments();
    let header = files.get_mut(&segment(6)).unwrap();
    header[8] = 99;
    let crc = crc32c::crc32c(&header[..124]);
    header[124..128].copy_from_slice(&crc.to_le_bytes());
    assert!(matches!(
        open_error(&files),
        OpenError::UnknownVersion { found: 99, .. }
    ));
}

#[test]
fn the_recovered_commit_position_is_never_beyond_the_log() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    driven.store(entries(0..3, 1, 100));
    // Save a commit position beyond the log's end. This simulates a node that lags: the other nodes have committed
    // entries that it has not written yet.
    driven.log.save_committed(2, 5);
    driven.run_writer();
    let recovered = |files| {
        DrivenLog::open(&disk_with(&files), options(1 << 20, 0))
            .unwrap()
            .recovered
    };
    assert_eq!(recovered(disk.contents()).committed, Some((1, 2)));
    driven.store(entries(3..6, 2, 100));
    let mut files = disk.contents();
    assert_eq!(recovered(files.clone()).committed, Some((2, 5)));
    let hint = Path::new(DIR).join("committed");
    files.get_mut(&hint).unwrap().fill(9);
    let disk = disk_with(&files);
    assert_eq!(
        DrivenLog::open(&disk, options(1 << 20, 0))
            .unwrap()
            .recovered
            .committed,
        None
    );
    files.remove(&hint);
    assert!(DrivenLog::open(&disk_with(&files), options(1 << 20, 0)).is_ok());
}

#[test]
fn files_of_an_interrupted_opening_are_deleted() {
    let mut files = three_segments();
    let temp = Path::new(DIR).join("committed.tmp");
    let foreign = Path::new(DIR).join("LOCK");
    files.insert(temp.clone(), vec![1, 2, 3]);
    files.insert(foreign.clone(), vec![1]);
    let disk = disk_with(&files);
    DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    assert!(!disk.contents().contains_key(&temp));
    assert!(disk.contents().contains_key(&foreign));
}

#[test]
fn purged_segments_are_ignored_whatever_they_contain() {
    let disk = disk_with(&three_segments());
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    driven.log.purge(1, 4, Acks::default().done());
    driven.run_writer();
    let mut files = disk.contents();
    assert!(!files.contains_key(&segment(0)));
    files.insert(segment(0), vec![7; 300]);
    let disk = disk_with(&files);
    let driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    assert_eq!(
        (driven.recovered.purged, driven.recovered.last),
        (Some((1, 4)), Some((1, 8)))
    );
    assert!(!disk.contents().contains_key(&segment(0)));
    // Only the entries up to 4 were purged. So if later entries are missing, the log is damaged.
    files.remove(&segment(0));
    files.remove(&segment(6));
    files
        .get_mut(&segment(3))
        .unwrap()
        .truncate(HEADER_BYTES + FRAME_BYTES);
    assert_eq!(damaged_file(&files).0, segment(3));
}

#[test]
fn losing_committed_entries_is_damage() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    driven.store(entries(0..10, 1, 100));
    driven.log.save_committed(1, 7);
    driven.run_writer();
    drop(driven);
    let segment = Path::new(DIR).join("00000000000000000000.seg");
    let open = disk.open(&segment).unwrap();
    let size = open.size_bytes().unwrap();
    // Entries 8 and 9 were not known to be committed, so their loss is not damage.
    open.set_len(size - 300).unwrap();
    open.sync_all().unwrap();
    let driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    assert_eq!(driven.recovered.last, Some((1, 7)));
    drop(driven);
    let open = disk.open(&segment).unwrap();
    let size = open.size_bytes().unwrap();
    open.set_len(size - 100).unwrap();
    open.sync_all().unwrap();
    let Err(OpenError::Damaged { expected, found, .. }) = DrivenLog::open(&disk, options(1 << 20, 0)) else {
        panic!("opened or refused for another reason")
    };
    assert_eq!(expected, "entries below 8, which were durable");
    assert_eq!(found, "only entries below 7");
}
