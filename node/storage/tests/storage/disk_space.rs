//! Tests a log on a disk that becomes full. The log reports the full disk before a write fails, and can still store
//! entries in its reserved space. Once the disk has free space again, the log continues by itself.

use std::sync::Arc;

use wiber_memory_disk::MemoryDisk;
use wiber_storage::{Disk, LogOptions, RealDisk};

use crate::support::{Acks, DrivenLog, RecordingObserver, entries, options};

const RESERVE_BYTES: u64 = 10_000;

fn options_with_reserve(segment_bytes: u64) -> LogOptions {
    LogOptions {
        reserve_bytes: RESERVE_BYTES,
        ..options(segment_bytes, 1 << 20)
    }
}

/// Appends entries until the log reports a full disk. Returns the next index.
fn append_until_full(driven: &mut DrivenLog, from: u64) -> u64 {
    let mut next = from;
    while driven.log.has_disk_space() {
        driven.store(entries(next..next + 1, 1, 500));
        next += 1;
        assert!(next < from + 1_000, "the disk never becomes full");
    }
    next
}

#[test]
fn a_full_disk_is_reported_before_a_write_fails_and_the_reserved_space_is_usable() {
    let disk = MemoryDisk::new();
    let observer = Arc::new(RecordingObserver::default());
    let mut driven = DrivenLog::observed(&disk, options_with_reserve(1 << 20), observer.clone()).unwrap();
    disk.set_free_bytes(Some(30_000));
    let next = append_until_full(&mut driven, 0);
    assert_eq!(*observer.disk_space.lock().unwrap(), [false]);
    // These 15 entries fit into the 10,000 bytes that the log has reserved.
    driven.store(entries(next..next + 15, 1, 500));
    assert!(!driven.log.has_disk_space());
    assert_eq!(driven.log.failed(), None);

    disk.set_free_bytes(Some(100_000));
    driven.run_writer();
    driven.writer.run_command_batch(Vec::new());
    assert!(driven.log.has_disk_space());
    assert_eq!(*observer.disk_space.lock().unwrap(), [false, true]);
    driven.store(entries(next + 15..next + 16, 1, 500));
    assert_eq!(driven.read_all().len() as u64, next + 16);
}

#[test]
fn the_extra_reserve_survives_a_full_disk_and_moves_into_new_segments() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(20_000)).unwrap();
    driven.log.reserve_extra(100_000);
    driven.store(entries(0..1, 1, 500));
    disk.set_free_bytes(Some(0));
    let next = append_until_full(&mut driven, 1);
    assert!(driven.log.spare_bytes() > 100_000);
    for index in next..next + 150 {
        driven.store(entries(index..index + 1, 1, 500));
    }
    assert!(driven.log.stats().segments >= 4, "old segments can be deleted");
    drop(driven);
    disk.crash(3);
    let driven = DrivenLog::open(&disk, options_with_reserve(20_000)).unwrap();
    assert_eq!(driven.read_all(), entries(0..next + 150, 1, 500));
}

/// A node that restarts on a full disk reserves 0 bytes. Linux rejects a reservation of 0 bytes, but `reserve(0)` must
/// still succeed.
#[test]
fn a_file_can_reserve_no_space() {
    let dir = tempfile::tempdir().unwrap();
    let disks: [Arc<dyn Disk>; 2] = [Arc::new(RealDisk::new()), Arc::new(MemoryDisk::new())];
    for disk in disks {
        let file = disk.create(&dir.path().join("file")).unwrap();
        file.reserve(0).unwrap();
        file.reserve(10).unwrap();
    }
}

#[test]
fn a_full_segment_is_used_on_while_there_is_no_space_for_a_new_one() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(4_000)).unwrap();
    driven.store(entries(0..5, 1, 500));
    assert_eq!(driven.log.stats().segments, 1);
    disk.set_free_bytes(Some(0));
    // The first segment is full, but the disk has no space for a second one. So these entries are added to the first
    // segment.
    driven.store(entries(5..12, 1, 500));
    assert!(!driven.log.has_disk_space());
    assert_eq!(driven.log.stats().segments, 1);
    driven.store(entries(12..13, 1, 500));

    disk.set_free_bytes(None);
    driven.writer.run_command_batch(Vec::new());
    driven.store(entries(13..14, 1, 500));
    assert_eq!(driven.log.stats().segments, 2);
    drop(driven);
    disk.crash(3);
    let driven = DrivenLog::open(&disk, options_with_reserve(4_000)).unwrap();
    assert_eq!(driven.read_all(), entries(0..14, 1, 500));
}

/// After a restart on a full disk, a node must still accept the first entry of a new leader. Otherwise strong reads
/// would fail.
#[test]
fn a_log_finds_its_reserved_space_again_after_a_restart_on_a_full_disk() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    disk.set_free_bytes(Some(30_000));
    let next = append_until_full(&mut driven, 0);
    driven.store(entries(next..next + 1, 1, 500));
    let spare_bytes = driven.log.spare_bytes();
    drop(driven);
    disk.end_process();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    assert!(!driven.log.has_disk_space());
    assert!(driven.log.spare_bytes() > spare_bytes - RESERVE_BYTES / 8);
    driven.store(entries(next + 1..next + 11, 1, 500));
    assert_eq!(driven.log.failed(), None);
}

/// A node with a full disk must be able to install a snapshot that is newer than its log.
#[test]
fn a_log_that_is_emptied_on_a_full_disk_continues_without_reserved_space() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    driven.store(entries(0..5, 1, 500));
    disk.set_free_bytes(Some(0));
    let acks = Acks::default();
    driven.log.purge(2, 99, acks.done());
    driven.run_writer();
    assert_eq!(acks.assert_ok_and_count(), 1);
    disk.set_free_bytes(None);
    driven.writer.run_command_batch(Vec::new());
    assert!(driven.log.has_disk_space());
    driven.store(entries(100..102, 2, 500));
    assert_eq!(driven.read_all(), entries(100..102, 2, 500));
}

/// Purging beyond the log's end starts a new segment; this happens when a snapshot is installed. Here the writer is
/// already waiting to start a segment, because the last segment and the disk are full. It must not create the same
/// segment twice.
#[test]
fn emptying_a_log_also_replaces_a_full_segment() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(2_000)).unwrap();
    driven.store(entries(0..3, 1, 500));
    disk.set_free_bytes(Some(0));
    driven.store(entries(3..5, 1, 500));
    assert!(!driven.log.has_disk_space());
    driven.log.purge(2, 99, Acks::default().done());
    driven.run_writer();
    disk.set_free_bytes(None);
    driven.writer.run_command_batch(Vec::new());
    assert_eq!(driven.log.failed(), None);
    driven.store(entries(100..102, 2, 500));
    assert_eq!(driven.read_all(), entries(100..102, 2, 500));
}

#[test]
fn unflushed_bytes_are_reported() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    assert_eq!(driven.log.unflushed_bytes(), 0);
    driven
        .log
        .append(entries(0..4, 1, 500), Acks::default().done())
        .unwrap();
    let unflushed = driven.log.unflushed_bytes();
    assert!((2_000..2_500).contains(&unflushed), "{unflushed}");
    driven.run_writer();
    assert_eq!(driven.log.unflushed_bytes(), 0);
}

#[test]
fn closed_segments_release_their_reserved_space() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(2_000)).unwrap();
    disk.set_free_bytes(Some(70_000));
    // Each entry gets a segment of its own, and each segment reserves up to 20,000 bytes. So the ten segments fit on
    // the disk only if closed segments release their reserved space.
    for index in 0..10 {
        driven.store(entries(index..index + 1, 1, 1_500));
    }
    assert!(driven.log.has_disk_space());
    assert_eq!(driven.log.stats().segments, 10);
}

#[test]
fn entries_beyond_the_reserved_space_wait_for_free_space() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    disk.set_free_bytes(Some(0));
    let next = append_until_full(&mut driven, 0);
    let acks = Acks::default();
    driven
        .log
        .append(entries(next..next + 60, 1, 500), acks.done())
        .unwrap();
    driven.run_writer();
    assert_eq!((acks.called(), driven.log.failed()), (vec![], None));
    disk.set_free_bytes(None);
    driven.writer.run_command_batch(Vec::new());
    assert_eq!(acks.assert_ok_and_count(), 1);
}

/// Returns a log with one entry on a copy-on-write disk that is full.
fn full_copy_on_write_disk(observer: Arc<RecordingObserver>) -> (MemoryDisk, DrivenLog) {
    let disk = MemoryDisk::new();
    let options = LogOptions {
        fill_bytes: 5_000,
        ..options_with_reserve(1 << 20)
    };
    let mut driven = DrivenLog::observed(&disk, options, observer).unwrap();
    driven.store(entries(0..1, 1, 500));
    disk.set_copy_on_write(true);
    disk.set_free_bytes(Some(0));
    (disk, driven)
}

/// On a full btrfs disk, even a write into reserved space can fail. The log must then wait for free space instead of
/// failing.
#[test]
fn a_log_that_cannot_overwrite_waits_for_free_space() {
    let observer = Arc::new(RecordingObserver::default());
    let (disk, mut driven) = full_copy_on_write_disk(Arc::clone(&observer));
    let acks = Acks::default();
    driven.log.append(entries(1..3, 1, 500), acks.done()).unwrap();
    driven.log.save_vote("vote 1".into(), acks.done());
    driven.log.save_committed(1, 0);
    driven.log.append(entries(3..4, 1, 500), acks.done()).unwrap();
    driven.run_writer();
    driven.log.truncate_after(Some(2), acks.done());
    driven.log.append(entries(3..5, 2, 500), acks.done()).unwrap();
    driven.log.save_vote("vote 2".into(), acks.done());
    driven.run_writer();
    assert_eq!(acks.called(), []);
    assert!(!driven.log.has_disk_space());
    assert_eq!(driven.log.failed(), None);
    assert_eq!(driven.read_all().len(), 5);

    // Free a little more space before each retry, so that every command runs out of space partway at least once.
    for free_bytes in (0..20_000).step_by(50) {
        disk.set_free_bytes(Some(free_bytes));
        driven.writer.run_command_batch(Vec::new());
    }
    assert_eq!(acks.assert_ok_and_count(), 6);
    disk.set_free_bytes(None);
    driven.writer.run_command_batch(Vec::new());
    assert_eq!(*observer.disk_space.lock().unwrap(), [false, true]);
    drop(driven);
    disk.crash(0);
    let driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    let expected = [entries(0..3, 1, 500), entries(3..5, 2, 500)].concat();
    assert_eq!(driven.read_all(), expected);
    assert_eq!(driven.recovered.vote.as_deref(), Some(&b"vote 2"[..]));
}

#[test]
fn closing_a_log_that_waits_for_free_space_reports_the_lost_writes() {
    let (_disk, mut driven) = full_copy_on_write_disk(Arc::default());
    let acks = Acks::default();
    driven.log.append(entries(1..2, 1, 500), acks.done()).unwrap();
    driven.log.save_vote("vote".into(), acks.done());
    driven.run_writer();
    driven.log.close();
    assert!(driven.writer.is_done());
    driven.writer.finish();
    let called = acks.called();
    assert_eq!(called.len(), 2);
    let is_refused = |result: &Result<(), String>| {
        result
            .as_ref()
            .is_err_and(|error| error.contains("disk was full"))
    };
    assert!(called.iter().all(|(_, result)| is_refused(result)), "{called:?}");
}

#[test]
fn copies_use_their_reserve_without_filling_the_disk_and_deleted_files_return_it() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    driven.log.reserve_for_copies(30_000, true);
    driven.store(entries(0..50, 1, 500));
    disk.set_free_bytes(Some(5_000));
    for round in 1..=5 {
        let first = round * 50;
        driven.log.roll();
        driven.log.note_copy(50 * 552);
        driven.store(entries(first..first + 50, 1, 500));
        assert!(driven.log.has_disk_space() && driven.log.spare_bytes() < 20_000);
        driven.log.purge(1, first - 1, Acks::default().done());
        driven.run_writer();
        assert_eq!(driven.log.stats().segments, 1);
        assert!(driven.log.has_disk_space() && driven.log.spare_bytes() >= 40_000);
    }
}

#[test]
fn lent_space_stays_free_until_the_loan_ends() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options_with_reserve(1 << 20)).unwrap();
    disk.set_free_bytes(Some(0));
    driven.log.reserve_extra(RESERVE_BYTES);
    let loan = driven.log.lend_reserved_space(4_000, Acks::default().done());
    driven.run_writer();
    driven.writer.run_command_batch(Vec::new());
    assert_eq!(driven.log.disk_size().unwrap().free_bytes, 4_000);
    drop(loan);
    driven.writer.run_command_batch(Vec::new());
    assert_eq!(driven.log.spare_bytes(), 2 * RESERVE_BYTES);
}
