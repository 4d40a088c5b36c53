//! Tests marks, the hashes that nodes use to compare their logs.

use wiber_memory_disk::MemoryDisk;
use wiber_storage::{Log, Mark};

use crate::support::{Acks, DrivenLog, entries, entry, options};

fn mark(log: &Log, index: u64) -> Mark {
    log.mark(index).unwrap().unwrap()
}

#[test]
fn logs_have_the_same_mark_exactly_up_to_their_first_difference() {
    let mut one = DrivenLog::open(&MemoryDisk::new(), options(2_000, 0)).unwrap();
    let mut other = DrivenLog::open(&MemoryDisk::new(), options(100_000, 0)).unwrap();
    one.store(entries(0..60, 1, 100));
    other.store(entries(0..40, 1, 100));
    // In the other log, entry 40 has the same term and index but different bytes. All later entries are equal again.
    other.store(vec![entry(40, 1, 100, 9)]);
    other.store(entries(41..60, 1, 100));
    assert!(one.log.stats().segments > 3);
    for index in 0..60 {
        let (own, theirs) = (mark(&one.log, index), mark(&other.log, index));
        assert_eq!(own == theirs, index < 40, "entry {index}");
        assert_eq!(own.entry_crc == theirs.entry_crc, index != 40, "entry {index}");
        assert_eq!((own.index, own.term, own.from), (index, 1, 0));
    }
    assert_eq!(one.log.mark(60).unwrap(), None);
}

#[test]
fn marks_follow_truncations_and_survive_a_restart_and_a_purge() {
    let disk = MemoryDisk::new();
    let mut driven = DrivenLog::open(&disk, options(2_000, 0)).unwrap();
    driven.store(entries(0..60, 1, 100));
    let before = mark(&driven.log, 30);
    let acks = Acks::default();
    driven.log.truncate_after(Some(30), acks.done());
    assert_eq!(
        driven.log.mark(31).unwrap(),
        None,
        "a truncated entry has no mark"
    );
    driven
        .log
        .append(vec![entry(31, 2, 100, 0)], acks.done())
        .unwrap();
    assert_eq!(
        driven.log.mark(31).unwrap(),
        None,
        "an unflushed entry has no mark"
    );
    driven.run_writer();
    assert_eq!(mark(&driven.log, 30), before);
    assert_eq!(mark(&driven.log, 31).term, 2);
    driven.log.purge(1, 30, acks.done());
    driven.run_writer();
    assert_eq!(driven.log.mark(29).unwrap(), None, "a purged entry has no mark");
    let at_cut = mark(&driven.log, 30);
    assert_eq!((at_cut.from, at_cut.hash), (before.from, before.hash));
    let newest = mark(&driven.log, 31);
    let driven = DrivenLog::open(&disk, options(2_000, 0)).unwrap();
    assert_eq!(mark(&driven.log, 31), newest);
}

#[test]
fn an_emptied_log_continues_the_chain_of_the_log_that_it_copies() {
    let mut leader = DrivenLog::open(&MemoryDisk::new(), options(2_000, 0)).unwrap();
    leader.store(entries(0..60, 1, 100));
    for continues in [true, false] {
        let disk = MemoryDisk::new();
        let mut copy = DrivenLog::open(&disk, options(2_000, 0)).unwrap();
        copy.store(entries(0..5, 1, 100));
        if continues {
            copy.log.continue_chain(mark(&leader.log, 30));
        }
        let acks = Acks::default();
        copy.log.purge(1, 30, acks.done());
        copy.run_writer();
        assert_eq!(copy.log.mark(30).unwrap().is_some(), continues);
        copy.store(entries(31..50, 1, 100));
        let copy = DrivenLog::open(&disk, options(2_000, 0)).unwrap();
        let (own, theirs) = (mark(&copy.log, 45), mark(&leader.log, 45));
        assert_eq!(own == theirs, continues);
        assert_eq!(own.entry_crc, theirs.entry_crc);
        assert_eq!(own.from, if continues { 0 } else { 31 });
    }
}
