//! Tests that opening and reading a log do no unnecessary disk reads. Also tests that a stale summary is never used for
//! a segment that has changed.

use std::path::Path;

use wiber_memory_disk::MemoryDisk;
use wiber_storage::{LogOptions, is_damage};

use crate::support::{DrivenLog, entries, options};

const FIRST_SEGMENT_PATH: &str = "/log/00000000000000000000.seg";
const SEGMENT_BYTES: u64 = 200_000;

fn options_unchecked_below(below: u64) -> LogOptions {
    LogOptions {
        unchecked_below: Some(below),
        ..options(SEGMENT_BYTES, 0)
    }
}

/// Returns the log, and how many bytes opening has read.
fn open(disk: &MemoryDisk) -> (DrivenLog, u64) {
    let before = disk.counts().read_bytes;
    (
        DrivenLog::open(disk, options_unchecked_below(u64::MAX)).unwrap(),
        disk.counts().read_bytes - before,
    )
}

/// Writes 2,000 entries of 20 terms into 11 segments.
fn disk_with_filled_log() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let (mut driven, _) = open(&disk);
    for term in 0..20 {
        driven.store(entries(term * 100..term * 100 + 100, term, 1_000));
    }
    disk
}

fn assert_same_as_a_scan(disk: &MemoryDisk) {
    let (scanned, (summarised, _)) = (
        DrivenLog::open(&disk.copy(), options_unchecked_below(0)).unwrap(),
        open(disk),
    );
    assert_eq!(scanned.log.terms(0, u64::MAX), summarised.log.terms(0, u64::MAX));
    assert!(scanned.read_all() == summarised.read_all());
    assert!(open(disk).1 < 3 * SEGMENT_BYTES);
}

#[test]
fn a_lost_damaged_or_outdated_summary_is_written_again() {
    let (disk, summary) = (
        disk_with_filled_log(),
        Path::new(FIRST_SEGMENT_PATH).with_extension("sum"),
    );
    assert!(open(&disk).1 < 3 * SEGMENT_BYTES);
    let old = disk.contents()[&summary].clone();
    for position in (0..old.len()).step_by(24) {
        disk.flip_byte(&summary, position);
        assert_same_as_a_scan(&disk);
    }
    let (mut driven, _) = open(&disk);
    driven.log.truncate_after(Some(49), Box::new(drop));
    driven.store(entries(50..2_000, 30, 1_000));
    assert_same_as_a_scan(&disk);
    disk.put(&summary, old);
    assert_same_as_a_scan(&disk);
    disk.crash(1);
    assert_same_as_a_scan(&disk);
    let (mut driven, _) = open(&disk);
    driven.log.purge(30, 999, Box::new(drop));
    driven.run_writer();
    assert!(!disk.contents().contains_key(&summary));
}

#[test]
fn unchecked_damage_shows_in_a_read_and_to_the_scrubber() {
    let disk = disk_with_filled_log();
    disk.flip_byte(Path::new(FIRST_SEGMENT_PATH), 500);
    assert!(DrivenLog::open(&disk, options_unchecked_below(100)).is_err());
    assert!(is_damage(&open(&disk.copy()).0.log.read(0, 1, 1).unwrap_err()));
    let log = open(&disk).0.log;
    log.scrub(0, 1);
    assert_eq!(log.find_gaps().unwrap().len(), 1);
    assert!(
        DrivenLog::open(&disk, options_unchecked_below(u64::MAX)).is_err(),
        "a start must meet the damage that is known"
    );
}

#[test]
fn scattered_entries_share_their_reads_and_skip_what_lies_between() {
    let disk = disk_with_filled_log();
    let (driven, _) = open(&disk);
    for (step, most_bytes) in [(2, 2_200_000), (500, 4 * 135_000)] {
        let (indexes, before): (Vec<u64>, _) = ((0..2_000).step_by(step).collect(), disk.counts().read_bytes);
        let read = driven.log.read_listed(&indexes, usize::MAX).unwrap();
        assert!(disk.counts().read_bytes - before < most_bytes);
        assert!(read.into_iter().eq(driven.read_all().into_iter().step_by(step)));
    }
}

#[test]
fn a_large_entry_is_read_only_once() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(64 << 20, 0)).unwrap();
    let stored = entries(0..3, 1, 1_500_000);
    driven.store(stored.clone());
    drop(driven);
    let driven = DrivenLog::open(&disk, options(64 << 20, 0)).unwrap();
    let before = disk.counts().read_bytes;
    assert!(driven.log.read(1, 2, 1 << 20).unwrap() == stored[1..2]);
    assert!((1_500_000..1_510_000).contains(&(disk.counts().read_bytes - before)));
}
