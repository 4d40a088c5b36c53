//! Tests that the log announces to the disk exactly the bytes that it will read.

use std::{
    ops::Range,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use wiber_storage::{Log, NoObserver};

use crate::support::{DIR, HookedDisk, entries, options};

const PART: Range<usize> = 10..30;

/// Stores 20 entries in several segments, and prefetches `PART` of each. Returns the bytes that the disk was asked for.
fn prefetched(is_cold: bool, hot_tail_bytes: usize) -> Vec<Vec<u8>> {
    let disk = HookedDisk::default();
    let cache = Arc::clone(&disk.cache);
    let options = options(900, hot_tail_bytes);
    let (log, mut writer, _) =
        Log::open_driven(Path::new(DIR), options, Arc::new(disk), Arc::new(NoObserver)).unwrap();
    let stored = entries(0..20, 1, 100);
    log.append(stored.clone(), Box::new(|result| result.unwrap()))
        .unwrap();
    while writer.run_queued_commands() {}
    cache.is_cold.store(is_cold, Ordering::SeqCst);
    let places = log.places_of(&stored).unwrap();
    log.prefetch(places.into_iter().map(|place| (place, PART)));
    cache.prefetched.lock().unwrap().clone()
}

#[test]
fn the_parts_of_cold_files_are_prefetched() {
    let stored = entries(0..20, 1, 100);
    let parts: Vec<_> = stored.iter().map(|entry| entry.bytes[PART].to_vec()).collect();
    assert_eq!(prefetched(true, 0), parts);
}

#[test]
fn nothing_is_prefetched_that_is_in_memory() {
    assert!(prefetched(false, 0).is_empty());
    assert!(prefetched(true, 1 << 20).is_empty());
}
