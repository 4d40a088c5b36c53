//! Tests a running log, and an orderly restart.

#![allow(clippy::cast_possible_truncation, reason = "test values are small")]

use std::{
    path::Path,
    sync::{Arc, Barrier},
    thread,
};

use bytes::Bytes;
use wiber_memory_disk::MemoryDisk;
use wiber_storage::{Log, NoObserver, RealDisk, StoredEntry};

use crate::support::{Acks, DrivenLog, RecordingObserver, callback_and_waiter, entries, entry, options};

fn indexes(entries: &[StoredEntry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.index).collect()
}

#[test]
fn stored_entries_are_read_back_after_reopening_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("made").join("deep");
    let open = || {
        Log::open(
            &dir,
            options(20_000, 1 << 20),
            Arc::new(RealDisk::new()),
            Arc::new(NoObserver),
        )
        .unwrap()
    };
    let (log, recovered) = open();
    assert_eq!(recovered, wiber_storage::Recovered::default());
    assert_eq!(
        (log.last(), log.purged(), log.flushed_index()),
        (None, None, None)
    );
    let stored = entries(0..100, 4, 1000);
    let (done, wait) = callback_and_waiter();
    log.append(stored.clone(), done).unwrap();
    wait().unwrap();
    let (done, wait) = callback_and_waiter();
    log.save_vote(Bytes::from_static(b"for n2"), done);
    wait().unwrap();
    log.save_committed(4, 90);
    log.close();
    let (log, recovered) = open();
    assert_eq!(recovered.vote.as_deref(), Some(&b"for n2"[..]));
    assert_eq!(
        (recovered.committed, recovered.last, recovered.cut_bytes),
        (Some((4, 90)), Some((4, 99)), 0)
    );
    assert_eq!((log.last(), log.flushed_index()), (Some((4, 99)), Some(99)));
    assert!(log.stats().segments > 4);
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), stored);
    let more = entries(100..120, 5, 50);
    let (done, wait) = callback_and_waiter();
    log.append(more.clone(), done).unwrap();
    wait().unwrap();
    drop(log);
    let (log, recovered) = open();
    assert_eq!(recovered.last, Some((5, 119)));
    assert_eq!(log.read(100, 120, usize::MAX).unwrap(), more);
    assert_eq!(
        (log.term_of(99), log.term_of(100), log.term_of(120)),
        (Some(4), Some(5), None)
    );
}

#[test]
fn one_flush_covers_every_queued_append() {
    let disk = MemoryDisk::new();
    let observer = Arc::new(RecordingObserver::default());
    let mut driven = DrivenLog::observed(&disk, options(1 << 20, 1 << 20), observer.clone()).unwrap();
    let acks = Acks::default();
    let before = disk.counts();
    for index in 0..500 {
        driven
            .log
            .append(vec![entry(index, 1, 100, 0)], acks.done())
            .unwrap();
    }
    assert_eq!(
        (driven.log.last(), driven.log.flushed_index()),
        (Some((1, 499)), None)
    );
    assert_eq!(acks.called().len(), 0);
    driven.run_writer();
    assert_eq!(acks.assert_ok_and_count(), 500);
    assert_eq!(driven.log.flushed_index(), Some(499));
    let after = disk.counts();
    assert_eq!((after.syncs - before.syncs, after.writes - before.writes), (1, 1));
    assert_eq!(*observer.flushes.lock().unwrap(), [(Some(499), 500 * 152)]);
    assert_eq!(driven.log.stats().fsync_count, 1);
}

#[test]
fn appends_from_many_threads_are_all_stored() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = Log::open(
        dir.path(),
        options(1 << 16, 4096),
        Arc::new(RealDisk::new()),
        Arc::new(NoObserver),
    )
    .unwrap();
    let turn = Arc::new(parking_lot::Mutex::new(0));
    let barrier = Arc::new(Barrier::new(4));
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let (log, turn, barrier) = (log.clone(), Arc::clone(&turn), Arc::clone(&barrier));
            thread::spawn(move || {
                barrier.wait();
                for _ in 0..200 {
                    let (done, wait) = callback_and_waiter();
                    {
                        let mut next = turn.lock();
                        log.append(vec![entry(*next, 1, 500, 0)], done).unwrap();
                        *next += 1;
                    }
                    wait().unwrap();
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().unwrap();
    }
    assert_eq!(log.read(0, 800, usize::MAX).unwrap(), entries(0..800, 1, 500));
    assert!(log.stats().segments > 4);
}

#[test]
fn a_refused_append_changes_nothing() {
    let mut driven = DrivenLog::open(&MemoryDisk::new(), options(1 << 20, 1 << 20)).unwrap();
    driven.store(entries(0..3, 1, 10));
    let acks = Acks::default();
    for refused in [
        entries(4..6, 1, 10),
        entries(2..3, 1, 10),
        vec![entry(3, 1, 1, 0), entry(5, 1, 1, 0)],
    ] {
        assert!(driven.log.append(refused, acks.done()).is_err());
    }
    let large = StoredEntry {
        index: 3,
        term: 1,
        bytes: Bytes::from(vec![0; wiber_storage::MAX_ENTRY_BYTES + 1]),
    };
    assert!(driven.log.append(vec![large], acks.done()).is_err());
    driven.log.save_vote(Bytes::from(vec![1; 65]), acks.done());
    driven.run_writer();
    assert!(acks.called().iter().all(|(_, result)| result.is_err()));
    assert_eq!((acks.called().len(), driven.log.failed()), (5, None));
    driven.store(entries(3..4, 1, 10));
    assert_eq!(indexes(&driven.read_all()), [0, 1, 2, 3]);
}

#[test]
fn reads_from_files_and_from_memory_return_the_same() {
    let disk = MemoryDisk::new();
    let mut hot = DrivenLog::open(&disk, options(300_000, 64 << 20)).unwrap();
    let sizes = [0, 1, 7, 8, 4_000, 70_000, 200, 1_500_000, 90];
    let stored: Vec<_> = (0..90)
        .map(|index| entry(index, index / 20, sizes[index as usize % 9], 0))
        .collect();
    for part in stored.chunks(13) {
        hot.store(part.to_vec());
    }
    let cold = DrivenLog::open(&disk, options(300_000, 0)).unwrap();
    assert!(cold.log.read_hot(0, 90, 100).is_none());
    for (from, to) in [
        (0, 90),
        (3, 4),
        (6, 50),
        (35, 36),
        (44, 90),
        (89, 200),
        (90, 91),
        (5, 5),
    ] {
        for max_bytes in [0, 1, 5_000, 80_000, 2_000_000, usize::MAX] {
            let from_memory = hot.log.read(from, to, max_bytes).unwrap();
            let from_files = cold.log.read(from, to, max_bytes).unwrap();
            assert_eq!(from_memory, from_files, "{from}..{to} of {max_bytes} bytes");
            assert_eq!(
                hot.log.read_hot(from, to, max_bytes).unwrap_or_default(),
                from_memory
            );
            let start = from as usize;
            assert_eq!(from_memory, stored[start..start + from_memory.len()]);
            let bytes: usize = from_memory.iter().map(|entry| entry.bytes.len()).sum();
            assert!(from_memory.len() <= 1 || bytes <= max_bytes);
            assert_eq!(from_memory.is_empty(), from >= to.min(90));
        }
    }
}

#[test]
fn a_read_detects_a_flipped_byte_and_reports_its_position() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(1 << 20, 0)).unwrap();
    driven.store(entries(0..5, 1, 100));
    disk.flip_byte(
        &Path::new(crate::support::DIR).join("00000000000000000000.seg"),
        128 + 152 * 2 + 60,
    );
    assert_eq!(indexes(&driven.log.read(0, 2, usize::MAX).unwrap()), [0, 1]);
    assert_eq!(indexes(&driven.log.read(3, 5, usize::MAX).unwrap()), [3, 4]);
    let error = driven.log.read(2, 5, usize::MAX).unwrap_err().to_string();
    assert!(
        error.contains("00000000000000000000.seg is damaged at byte 432"),
        "{error}"
    );
}

/// On ext4 and XFS, the writer bypasses the page cache that the readers use. The readers must still see every flushed
/// entry.
#[test]
fn an_entry_is_readable_from_its_file_while_later_ones_are_written_to_the_same_block() {
    const ENTRIES: u64 = 600;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = wiber_storage::LogOptions {
        reserve_bytes: 1 << 20,
        fill_bytes: 32 << 10,
        ..options(1 << 20, 0)
    };
    let open = || {
        let disk = Arc::new(RealDisk::new());
        Log::open(dir.path(), options.clone(), disk, Arc::new(NoObserver))
    };
    let (log, _) = open().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            while log.flushed_index() < Some(ENTRIES - 1) && log.failed().is_none() {
                if let Some(last) = log.flushed_index() {
                    let read = log.read(last, last + 1, usize::MAX).unwrap();
                    assert_eq!(read, [entry(last, 1, 333, 0)]);
                }
            }
        });
        for index in 0..ENTRIES {
            let (done, wait) = callback_and_waiter();
            log.append(vec![entry(index, 1, 333, 0)], done).unwrap();
            wait().unwrap();
        }
    });
    log.close();
    let (log, recovered) = open().unwrap();
    assert_eq!((recovered.last, recovered.cut_bytes), (Some((1, ENTRIES - 1)), 0));
    assert_eq!(
        log.read(0, ENTRIES, usize::MAX).unwrap(),
        entries(0..ENTRIES, 1, 333)
    );
}

#[test]
fn reads_during_truncations_and_purges_see_one_history() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = Log::open(
        dir.path(),
        options(3_000, 1_000),
        Arc::new(RealDisk::new()),
        Arc::new(NoObserver),
    )
    .unwrap();
    let (done, wait) = callback_and_waiter();
    log.append(entries(0..50, 0, 100), done).unwrap();
    wait().unwrap();
    let reader = {
        let log = log.clone();
        thread::spawn(move || {
            let mut seen_term = 0;
            while log.last().is_some_and(|(term, _)| term < 40) {
                let read = log.read(0, u64::MAX, usize::MAX).unwrap();
                for pair in read.windows(2) {
                    assert_eq!(pair[0].index + 1, pair[1].index);
                    assert!(pair[0].term <= pair[1].term);
                }
                for entry in &read {
                    assert_eq!(*entry, crate::support::entry(entry.index, entry.term, 100, 0));
                }
                let term = read.last().unwrap().term;
                assert!(term >= seen_term, "a truncated entry was read again");
                seen_term = term;
            }
        })
    };
    for term in 1..=40 {
        log.truncate_after(Some(25 + term), Box::new(|result| result.unwrap()));
        if term % 5 == 0 {
            log.purge(
                log.term_of(term).unwrap(),
                term,
                Box::new(|result| result.unwrap()),
            );
        }
        let (done, wait) = callback_and_waiter();
        log.append(entries(26 + term..60 + term, term, 100), done)
            .unwrap();
        wait().unwrap();
    }
    reader.join().unwrap();
}
