//! Tests preallocation: a small flush also writes zeros after its data. Later flushes overwrite these zeros, so the
//! file keeps its size.

use std::path::{Path, PathBuf};

use wiber_memory_disk::MemoryDisk;
use wiber_storage::LogOptions;

use crate::support::{DIR, DrivenLog, entries, options};

const RESERVE_BYTES: u64 = 100_000;
const FILL_BYTES: u64 = 10_000;

fn preallocating_options() -> LogOptions {
    LogOptions {
        reserve_bytes: RESERVE_BYTES,
        fill_bytes: FILL_BYTES,
        ..options(1 << 20, 0)
    }
}

fn first_segment() -> PathBuf {
    Path::new(DIR).join("00000000000000000000.seg")
}

fn first_segment_len(disk: &MemoryDisk) -> usize {
    disk.contents()[&first_segment()].len()
}

#[test]
fn most_small_flushes_do_not_change_the_file_size() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, preallocating_options()).unwrap();
    let mut sizes = Vec::new();
    for index in 0..100 {
        driven.store(entries(index..index + 1, 1, 400));
        sizes.push(first_segment_len(&disk));
    }
    sizes.dedup();
    assert!((3..=6).contains(&sizes.len()), "{sizes:?}");
    assert_eq!(driven.read_all().len(), 100);
    drop(driven);

    // The file ends with preallocated zeros. Recovery must not mistake them for a half-written entry.
    let mut driven = DrivenLog::open(&disk, preallocating_options()).unwrap();
    assert_eq!(
        (driven.recovered.last, driven.recovered.cut_bytes),
        (Some((1, 99)), 0)
    );
    driven.store(entries(100..101, 1, 400));
    assert_eq!(driven.read_all().len(), 101);
}

/// Recovery must keep the preallocated zeros. Truncating the file would also release its reserved space, and another
/// process could then use up that space.
#[test]
fn a_restart_does_not_truncate_a_segment_that_ends_with_zeros() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, preallocating_options()).unwrap();
    driven.store(entries(0..1, 1, 400));
    drop(driven);
    let before = first_segment_len(&disk);
    let _driven = DrivenLog::open(&disk, preallocating_options()).unwrap();
    assert_eq!(first_segment_len(&disk), before);
}

#[test]
fn a_large_flush_writes_no_zeros_ahead() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, preallocating_options()).unwrap();
    let before = first_segment_len(&disk);
    driven.store(entries(0..50, 1, 1_000));
    assert!(first_segment_len(&disk) < before + 50 * 1_100);
}

#[test]
fn no_zeros_are_written_beyond_the_reserved_space_of_a_full_disk() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, preallocating_options()).unwrap();
    disk.set_free_bytes(Some(250_000));
    let mut next = 0;
    // Fill the disk. The append after the loop must still succeed, because it uses the log's reserved space.
    while driven.log.has_disk_space() {
        driven.store(entries(next..next + 10, 1, 500));
        next += 10;
    }
    driven.store(entries(next..next + 170, 1, 500));
    assert_eq!(driven.log.failed(), None);
    assert_eq!(driven.read_all().len() as u64, next + 170);
}

#[test]
fn a_closed_segment_contains_no_preallocated_zeros() {
    let disk = MemoryDisk::new();
    let options = LogOptions {
        segment_bytes: 5_000,
        ..preallocating_options()
    };
    let mut driven = DrivenLog::open(&disk, options).unwrap();
    for index in 0..40 {
        driven.store(entries(index..index + 1, 1, 400));
    }
    assert!(driven.log.stats().segments > 2);
    assert!(first_segment_len(&disk) <= 5_000, "{}", first_segment_len(&disk));
}
