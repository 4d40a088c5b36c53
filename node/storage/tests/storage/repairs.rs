//! Tests that damaged segments can be repaired with entries from another copy of the log. Also tests that a log keeps
//! reporting the entries that it has lost from its end.

use std::{path::Path, sync::Arc};

use wiber_memory_disk::MemoryDisk;
use wiber_storage::{Damage, Disk as _, Gap, LostTail, OpenError, Patch, is_damage, read_closed};

use crate::{
    recovery::{
        FRAME_BYTES, Files, HEADER_BYTES, disk_with, flushed_one_by_one, open_error, segment, three_segments,
    },
    support::{Acks, DIR, DrivenLog, STAMP, entries, entry, options},
};

fn open(disk: &MemoryDisk) -> Result<DrivenLog, OpenError> {
    DrivenLog::open(disk, options(1 << 20, 0))
}

fn damage_of(error: OpenError) -> Damage {
    match error {
        OpenError::Damaged {
            damage: Some(damage), ..
        } => *damage,
        other => panic!("{other}"),
    }
}

fn patch_for(gap: &Gap) -> Patch {
    gap.patch(&entries(gap.entries(), 1, 100))
        .expect("the original entries")
}

fn with_flipped_bit(files: &Files, base: u64, at: usize) -> Files {
    let mut files = files.clone();
    files.get_mut(&segment(base)).unwrap()[at] ^= 0x10;
    files
}

/// Takes a damaged copy of the files from [`three_segments`], and patches its gaps until the log opens. Then checks all
/// entries.
fn repair_closed(files: &Files) {
    let disk = disk_with(files);
    for _ in 0..5 {
        match open(&disk) {
            Ok(driven) => {
                assert_eq!(driven.recovered.lost, None);
                return assert_eq!(driven.read_all(), entries(0..9, 1, 100));
            }
            Err(error) => patch_for(&damage_of(error).gap.unwrap())
                .write_closed(&disk)
                .unwrap(),
        }
    }
    panic!("the repairs do not end");
}

/// Checks the whole log for damage, and patches each damaged range. Returns the number of patches.
fn repair_open(driven: &mut DrivenLog) -> usize {
    let (mut next, mut patches) = (Some(0), 0);
    while let Some(from) = next {
        next = driven.log.scrub(from, 200).next;
    }
    while driven.log.damage().is_some() {
        for gap in driven.log.find_gaps().unwrap() {
            driven
                .log
                .patch(patch_for(&gap), Arc::default(), Acks::default().done());
            driven.run_writer();
            patches += 1;
        }
        assert!(patches < 10, "the repairs do not end");
    }
    patches
}

#[test]
fn any_flipped_byte_of_a_closed_log_is_repaired_in_place() {
    let files = three_segments();
    for (base, frames) in [(0, 3), (3, 3), (6, 2)] {
        for at in 0..HEADER_BYTES + frames * FRAME_BYTES {
            repair_closed(&with_flipped_bit(&files, base, at));
        }
    }
}

#[test]
fn missing_shortened_and_zeroed_segments_are_repaired() {
    for base in [0, 3] {
        let mut files = three_segments();
        files.get_mut(&segment(base)).unwrap()[..HEADER_BYTES + FRAME_BYTES + 70].fill(0);
        repair_closed(&files);
        files.get_mut(&segment(base)).unwrap().truncate(10);
        repair_closed(&files);
        files.remove(&segment(base));
        repair_closed(&files);
    }
}

#[test]
fn other_entries_than_the_original_ones_fill_no_gap() {
    for at in [HEADER_BYTES + FRAME_BYTES + 8, HEADER_BYTES + FRAME_BYTES + 60] {
        let gap = damage_of(open_error(&with_flipped_bit(&three_segments(), 3, at)))
            .gap
            .unwrap();
        assert_eq!(gap.entries(), 4..5);
        for wrong in [
            vec![],
            vec![entry(4, 2, 100, 0)],
            vec![entry(4, 1, 100, 1)],
            entries(4..6, 1, 100),
        ] {
            assert!(gap.patch(&wrong).is_none());
        }
    }
}

#[test]
fn the_scrubber_finds_any_flipped_byte_of_an_open_log() {
    let files = three_segments();
    for base in [3, 6] {
        for at in 0..HEADER_BYTES + 3 * FRAME_BYTES {
            let disk = disk_with(&files);
            let mut driven = open(&disk).unwrap();
            disk.flip_byte(&segment(base), at);
            assert_eq!(repair_open(&mut driven), 1, "byte {at} of {base}");
            driven.store(entries(9..10, 1, 100));
            assert_eq!(open(&disk).unwrap().read_all(), entries(0..10, 1, 100));
        }
    }
}

#[test]
fn a_segment_that_is_deleted_under_an_open_log_is_written_again() {
    for base in [3, 6] {
        let disk = disk_with(&three_segments());
        let mut driven = open(&disk).unwrap();
        disk.unlink(&segment(base)).unwrap();
        assert_eq!(repair_open(&mut driven), 2);
        driven.store(entries(9..10, 1, 100));
        assert_eq!(open(&disk).unwrap().read_all(), entries(0..10, 1, 100));
    }
}

#[test]
fn a_patch_is_not_written_after_a_truncation() {
    let disk = disk_with(&three_segments());
    let mut driven = open(&disk).unwrap();
    disk.flip_byte(&segment(6), HEADER_BYTES + FRAME_BYTES + 60);
    assert!(is_damage(&driven.log.read(7, 8, 1_000).unwrap_err()));
    let gaps = driven.log.find_gaps().unwrap();
    driven.log.truncate_after(Some(6), Acks::default().done());
    driven.store(entries(7..9, 2, 40));
    driven
        .log
        .patch(patch_for(&gaps[0]), Arc::default(), Acks::default().done());
    driven.run_writer();
    assert_eq!(open(&disk).unwrap().read_all()[7..], entries(7..9, 2, 40));
}

#[test]
fn damage_in_a_purged_entry_needs_no_repair() {
    for at in HEADER_BYTES..HEADER_BYTES + 2 * FRAME_BYTES {
        let disk = disk_with(&three_segments());
        let mut driven = open(&disk).unwrap();
        driven.log.purge(1, 4, Acks::default().done());
        driven.run_writer();
        disk.flip_byte(&segment(3), at);
        assert_eq!(repair_open(&mut driven), 0, "byte {at}");
        assert_eq!(driven.read_all(), entries(5..9, 1, 100), "byte {at}");
        assert_eq!(
            open(&disk).unwrap().read_all(),
            entries(5..9, 1, 100),
            "byte {at}"
        );
    }
}

#[test]
fn a_lost_segment_that_begins_with_purged_entries_gets_the_kept_ones_back() {
    for purged in [3, 4] {
        let disk = disk_with(&three_segments());
        let mut driven = open(&disk).unwrap();
        driven.log.purge(1, purged, Acks::default().done());
        driven.run_writer();
        let hash = driven.log.mark(purged).unwrap().unwrap().hash;
        disk.unlink(&segment(3)).unwrap();
        driven.log.scrub(0, 200);
        for is_header in [true, false] {
            let mut gap = driven.log.find_gaps().unwrap().remove(0);
            if !is_header {
                assert_eq!(gap.needs_hash_at(), Some(purged));
                let kept = entries(gap.entries(), 1, 100);
                assert!(gap.clone().with_hash_before(hash ^ 1).patch(&kept).is_none());
                gap = gap.with_hash_before(hash);
            }
            driven
                .log
                .patch(patch_for(&gap), Arc::default(), Acks::default().done());
            driven.run_writer();
        }
        assert_eq!(repair_open(&mut driven), 0);
        let kept = entries(purged + 1..9, 1, 100);
        assert_eq!(driven.read_all(), kept);
        assert_eq!(open(&disk).unwrap().read_all(), kept);
    }
}

#[test]
fn a_lost_segment_that_is_purged_before_its_repair_stops_nothing() {
    let disk = disk_with(&three_segments());
    let mut driven = open(&disk).unwrap();
    disk.unlink(&segment(0)).unwrap();
    driven.log.purge(1, 4, Acks::default().done());
    driven.run_writer();
    driven.store(entries(9..10, 1, 100));
    assert!(driven.log.failed().is_none());
    assert_eq!(open(&disk).unwrap().read_all(), entries(5..10, 1, 100));
}

#[test]
fn a_closed_log_gives_its_intact_entries_to_another_copy() {
    let disk = disk_with(&with_flipped_bit(
        &three_segments(),
        3,
        HEADER_BYTES + FRAME_BYTES + 8,
    ));
    let read = |wanted| read_closed(Path::new(DIR), STAMP, &disk, wanted, 1_000).unwrap();
    assert_eq!(read(1..2), entries(1..2, 1, 100));
    assert_eq!(read(3..9), entries(3..4, 1, 100));
    assert_eq!(read(4..9), []);
    assert_eq!(read(5..9), entries(5..6, 1, 100));
}

/// A flipped bit in the last entry looks like an interrupted write, so recovery removes the entry. The log must report
/// this removal, or an acknowledged message could be lost silently.
#[test]
fn a_removed_tail_is_reported_until_it_is_settled() {
    let files = flushed_one_by_one(3, 1 << 20);
    let mut cut_off = files.clone();
    cut_off
        .get_mut(&segment(0))
        .unwrap()
        .truncate(HEADER_BYTES + 2 * FRAME_BYTES + 60);
    let mut zeroed = files.clone();
    zeroed.get_mut(&segment(0)).unwrap()[HEADER_BYTES + 2 * FRAME_BYTES + 60..].fill(0);
    let unknown = (u64::MAX, u64::MAX);
    for (files, last) in [
        (
            with_flipped_bit(&files, 0, HEADER_BYTES + 2 * FRAME_BYTES + 60),
            (1, 2),
        ),
        (
            with_flipped_bit(&files, 0, HEADER_BYTES + 2 * FRAME_BYTES + 8),
            unknown,
        ),
        (cut_off, unknown),
        (zeroed, unknown),
    ] {
        let (disk, lost) = (disk_with(&files), Some(LostTail { from: 2, last }));
        assert_eq!(open(&disk).unwrap().recovered.lost, lost);
        disk.crash(1);
        let mut driven = open(&disk).unwrap();
        assert_eq!((driven.recovered.lost, driven.recovered.cut_bytes), (lost, 0));
        driven.log.settle_lost_tail(Acks::default().done());
        driven.run_writer();
        assert_eq!(open(&disk).unwrap().recovered.lost, None);
    }
}

#[test]
fn a_cut_at_the_damage_survives_a_power_failure_at_any_step() {
    let mut without_start = three_segments();
    without_start.remove(&segment(0));
    for (files, kept) in [
        (
            with_flipped_bit(&three_segments(), 3, HEADER_BYTES + FRAME_BYTES),
            4,
        ),
        (without_start, 0),
    ] {
        for steps in 0..20 {
            let disk = disk_with(&files);
            let cut = |error| damage_of(error).cut(Path::new(DIR), &options(1 << 20, 0), &disk);
            disk.cut_power_after(steps);
            let is_done = cut(open_error(&files)).is_ok();
            disk.crash(steps);
            if let Err(error) = open(&disk) {
                assert!(!is_done);
                cut(error).unwrap();
            }
            let driven = open(&disk).unwrap();
            assert_eq!(driven.read_all(), entries(0..kept, 1, 100), "after {steps} steps");
            assert_eq!(driven.recovered.lost.map(|lost| lost.from), Some(kept));
        }
    }
}

#[test]
fn any_intact_entry_can_be_given_up_through_a_power_failure_at_any_step() {
    let files = three_segments();
    let last = open(&disk_with(&files)).unwrap().recovered.last.unwrap();
    for (from, steps) in (0..=last.1).flat_map(|from| (0..20).map(move |steps| (from, steps))) {
        let (disk, dir) = (disk_with(&files), Path::new(DIR));
        let declared = || Damage::declare_entry_damaged(dir, STAMP, &disk, from, last).unwrap();
        let cut = |damage: Damage| damage.cut(dir, &options(1 << 20, 0), &disk);
        let damage = declared();
        disk.cut_power_after(steps);
        let is_done = cut(damage).is_ok();
        disk.crash(steps);
        let rest = match open(&disk).map(|driven| driven.recovered.last) {
            Ok(end) => end.filter(|(_, index)| *index >= from).map(|_| declared()),
            Err(error) => Some(damage_of(error)),
        };
        if let Some(rest) = rest {
            assert!(!is_done);
            cut(rest).unwrap();
        }
        let driven = open(&disk).unwrap();
        assert_eq!(driven.read_all(), entries(0..from, 1, 100), "after {steps} steps");
        assert_eq!(driven.recovered.lost.map(|lost| lost.from), Some(from));
    }
}
