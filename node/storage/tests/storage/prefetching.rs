//! Tests that the log announces to the disk the bytes that it will read.

use std::{
    ops::Range,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use wiber_storage::{Log, NoObserver, StoredEntry};

use crate::support::{DIR, HookedDisk, entries, options};

const PART: Range<usize> = 10..30;
const SEGMENT_BYTES: u64 = 100_000;

fn large_entries() -> Vec<StoredEntry> {
    entries(0..20, 1, 20_000)
}

/// Stores the entries, and prefetches `PART` of each. Returns the bytes that the disk was asked for.
fn prefetched(stored: &[StoredEntry], is_cold: bool, hot_tail_bytes: usize) -> Vec<Vec<u8>> {
    let disk = HookedDisk::default();
    let cache = Arc::clone(&disk.cache);
    let options = options(SEGMENT_BYTES, hot_tail_bytes);
    let (log, mut writer, _) =
        Log::open_driven(Path::new(DIR), options, Arc::new(disk), Arc::new(NoObserver)).unwrap();
    log.append(stored.to_vec(), Box::new(|result| result.unwrap()))
        .unwrap();
    while writer.run_queued_commands() {}
    cache.is_cold.store(is_cold, Ordering::SeqCst);
    let places = log.places_of(stored).unwrap();
    log.prefetch(places.into_iter().map(|place| (place, PART)));
    cache.prefetched.lock().unwrap().clone()
}

#[test]
fn the_parts_of_cold_files_are_prefetched() {
    let stored = large_entries();
    let parts: Vec<_> = stored.iter().map(|entry| entry.bytes[PART].to_vec()).collect();
    assert_eq!(prefetched(&stored, true, 0), parts);
}

#[test]
fn near_parts_are_one_request() {
    let stored = entries(0..20, 1, 2_000);
    let requests = prefetched(&stored, true, 0);
    assert_eq!(requests.len(), 1);
    assert!(requests[0].starts_with(&stored[0].bytes[PART]));
    assert!(requests[0].ends_with(&stored[19].bytes[PART]));
}

#[test]
fn nothing_is_prefetched_that_is_in_memory() {
    assert!(prefetched(&large_entries(), false, 0).is_empty());
    assert!(prefetched(&large_entries(), true, 1 << 20).is_empty());
}
