//! Keeps the locators (`index/locators.rs`) complete and few, on every node.
//!
//! One task scans the entries that have no locator, and saves the results. Another task merges files, which can take
//! minutes. While the disk lacks room, new locators stay in memory, and files are not merged.

mod plan;
mod scan;

use std::{io, ops::Range, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};
use wiber_folder::atomic_file::is_disk_full;

use self::plan::{Candidate, Planner};
pub(crate) use self::scan::locate;
use crate::{
    index::{Destination, Locator, LocatorSet, Merge},
    platform::runtime,
    replica::Replica,
};

const PERIOD: Duration = Duration::from_secs(1);
/// Somebody who waits for locators asks for them this often.
const ASK_PERIOD: Duration = Duration::from_millis(100);
/// An entry that cannot be read, or a file that cannot be written, is tried again after this long.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Unless somebody waits for them, the newest entries are scanned when they have 1/`MIN_SCAN_SHARE` of a full index
/// segment's size. One scan reads about 1/`MAX_SCAN_SHARE` of that size at most.
const MIN_SCAN_SHARE: u64 = 128;
const MAX_SCAN_SHARE: u64 = 8;
/// While the disk has no room for them, locators take at most this much memory. The scans then pause, and reads of
/// records without a locator fail.
const MAX_MEMORY_BYTES: u64 = 512 << 20;

impl Replica {
    /// Waits until `entries` have locators, or until the deadline. Returns false at the deadline.
    pub(crate) async fn await_locators(&self, entries: Range<u64>, deadline: Instant) -> bool {
        let mut changes = self.index.locators.watch();
        loop {
            let first_index = self.state.read().index.first_index().max(entries.start);
            if changes
                .borrow_and_update()
                .gaps(first_index..entries.end)
                .is_empty()
            {
                return true;
            } else if Instant::now() >= deadline {
                return false;
            }
            self.index.locators.wanted.notify_one();
            // The entries may not be flushed yet, so ask again soon.
            drop(timeout_at(deadline.min(Instant::now() + ASK_PERIOD), changes.changed()).await);
        }
    }

    /// Has the missing locators made, and waits until the node has others than `known`. Returns false at the deadline.
    pub(crate) async fn await_other_locators(&self, known: Arc<LocatorSet>, deadline: Instant) -> bool {
        let mut changes = self.index.locators.watch();
        let is_known = Arc::ptr_eq(&known, &changes.borrow_and_update());
        drop(known);
        self.index.locators.wanted.notify_one();
        if is_known {
            // The entries may not be flushed yet, so the caller should ask again soon.
            drop(timeout(ASK_PERIOD, changes.changed()).await);
        }
        Instant::now() < deadline
    }

    /// Returns whether all sealed index segments have locators.
    pub(crate) fn are_segments_located(&self) -> bool {
        let state = self.state.read();
        let sealed = state.index.first_index()..state.index.sealed_end();
        self.index.locators.current().gaps(sealed).is_empty()
    }
}

/// Remembers a task's last failure, to pause the task's attempts and to log a lasting failure only once.
#[derive(Default)]
struct Failures {
    last: Option<Instant>,
}

impl Failures {
    fn is_recent(&self) -> bool {
        self.last.is_some_and(|at| at.elapsed() < RETRY_PAUSE)
    }

    fn note(&mut self, error: &io::Error) {
        let is_repeated = self.last.is_some_and(|at| at.elapsed() < 3 * RETRY_PAUSE);
        if !is_repeated && !is_disk_full(error) {
            tracing::warn!(target: "storage", "cannot update the locators; the node tries again in a few seconds: {error}");
        }
        self.last = Some(Instant::now());
    }
}

/// Makes the missing locators. Runs forever.
pub(crate) async fn run_scans(replica: Arc<Replica>) {
    // The entries that could not be read. They wait, so that they do not block the others.
    let mut unreadable: Vec<Range<u64>> = Vec::new();
    let mut read_failures = Failures::default();
    let mut write_failures = Failures::default();
    let mut is_wanted = false;
    loop {
        if !read_failures.is_recent() {
            unreadable.clear();
        }
        while let Some(entries) = next_entries(&replica, &unreadable, is_wanted) {
            let first = entries.start;
            is_wanted &= entries.end < replica.state.read().index.sealed_end();
            if let Err(error) = scan(&replica, entries).await
                && first >= replica.state.read().index.first_index()
            {
                // The leader's snapshot replaces the index files before it replaces the state.
                if first >= replica.index.locators.current().first_index {
                    read_failures.note(&error);
                }
                match unreadable.last_mut().filter(|last| last.end == first) {
                    Some(last) => last.end += 1,
                    None => unreadable.push(first..first + 1),
                }
            }
            tidy_memory(&replica, &mut write_failures).await;
            tokio::task::yield_now().await;
        }
        tidy_memory(&replica, &mut write_failures).await;
        is_wanted = tokio::select! {
            biased;
            () = replica.index.locators.wanted.notified() => true,
            () = replica.index.locators.grown.notified() => false,
            () = replica.await_period(PERIOD) => false,
        };
    }
}

/// Returns the next entries to scan, which lie in one index segment. The newest gap comes first, because its records are
/// read most.
fn next_entries(replica: &Replica, unreadable: &[Range<u64>], is_wanted: bool) -> Option<Range<u64>> {
    let log = replica.log.log();
    let flushed = log.flushed_index()?;
    let locators = replica.index.locators.current();
    let in_memory = locators.intact.iter().filter(|locator| locator.path.is_none());
    if in_memory.map(|locator| locator.size_bytes()).sum::<u64>() > MAX_MEMORY_BYTES {
        return None;
    }
    let state = replica.state.read();
    let end = state.applied?.index.min(flushed) + 1;
    let sealed_end = state.index.sealed_end();
    let first_of_segment = |index| {
        state
            .index
            .segment_at(index)
            .map_or(sealed_end, |meta| meta.first_index)
    };
    for mut gap in locators.gaps(state.index.first_index()..end).into_iter().rev() {
        while !gap.is_empty() {
            let mut entries = gap.start.max(first_of_segment(gap.end - 1))..gap.end;
            gap.end = entries.start;
            while let Some(skipped) = unreadable.iter().find(|skipped| skipped.contains(&entries.start)) {
                entries.start = skipped.end;
            }
            let bytes = log
                .bytes_before(entries.end)
                .saturating_sub(log.bytes_before(entries.start));
            let is_newest = entries.start >= sealed_end && entries.end == end;
            let is_due = !is_newest || is_wanted || bytes >= state.limits.segment_bytes / MIN_SCAN_SHARE;
            if is_due && !entries.is_empty() {
                return Some(entries);
            }
        }
    }
    None
}

async fn scan(replica: &Replica, entries: Range<u64>) -> io::Result<()> {
    let reader = replica.live_reader();
    let max_bytes = reader.state.read().limits.segment_bytes / MAX_SCAN_SHARE;
    runtime::blocking(move || {
        reader
            .index
            .replace_locators(&[], locate(&reader, entries, max_bytes)?)
    })
    .await?
}

/// Returns the intact locators, and a planner for them.
fn planner(replica: &Replica) -> (Vec<Arc<Locator>>, Planner) {
    let locators = replica.index.locators.current().intact.clone();
    let candidates = locators.iter().map(|locator| Candidate {
        entries: locator.entries(),
        log_bytes: locator.coverage.log_bytes,
        size_bytes: locator.size_bytes(),
        is_saved: locator.path.is_some(),
    });
    let first_index = replica.index.locators.current().first_index;
    let state = replica.state.read();
    let planner = Planner {
        locators: candidates.collect(),
        segment_bytes: state.limits.segment_bytes,
        first_index,
        erased_end: state.upkeep.unfinished_erase_index().map(|index| index + 1),
    };
    (locators, planner)
}

/// Returns whether the disk can take a file with the rows of `inputs`, and still has room for messages.
fn has_room(replica: &Replica, inputs: &[Arc<Locator>]) -> bool {
    replica
        .disk_space
        .has_room_for_file(inputs.iter().map(|input| input.size_bytes()).sum())
}

/// Saves or merges the locators that are in memory, as far as that is due.
async fn tidy_memory(replica: &Replica, failures: &mut Failures) {
    loop {
        let (locators, planner) = planner(replica);
        let to_save = planner.next_to_save().map(|inputs| &locators[inputs]);
        if to_save.is_some_and(|inputs| !has_room(replica, inputs)) {
            replica.index.locators.close_damaged();
        }
        let merged = match to_save.filter(|inputs| !failures.is_recent() && has_room(replica, inputs)) {
            Some(inputs) => merge(replica, inputs, Destination::Disk).await,
            None if let Some(inputs) = planner.next_to_merge(false) => {
                merge(replica, &locators[inputs], Destination::Memory).await
            }
            None => return,
        };
        if let Err(error) = merged {
            return failures.note(&error);
        }
    }
}

/// Merges the files of locators. Runs forever.
pub(crate) async fn run_merges(replica: Arc<Replica>) {
    let mut failures = Failures::default();
    let mut changes = replica.index.locators.watch();
    loop {
        let (locators, planner) = planner(&replica);
        let inputs = planner.next_to_merge(true).or_else(|| planner.next_to_shorten());
        let inputs = inputs.map(|inputs| locators[inputs].to_vec());
        // Do not keep the other locators, because an open file keeps its disk space.
        drop(locators);
        match inputs {
            Some(inputs) if has_room(&replica, &inputs) => {
                if let Err(error) = merge(&replica, &inputs, Destination::Disk).await {
                    failures.note(&error);
                    drop(inputs);
                    sleep(RETRY_PAUSE).await;
                }
            }
            Some(inputs) => {
                drop(inputs);
                drop(timeout(RETRY_PAUSE, changes.changed()).await);
            }
            None => drop(changes.changed().await),
        }
    }
}

async fn merge(replica: &Replica, inputs: &[Arc<Locator>], destination: Destination) -> io::Result<()> {
    let (index, inputs) = (replica.index.clone(), inputs.to_vec());
    let mut next = runtime::blocking(move || Merge::begin(index, inputs, destination)?.step()).await??;
    while let Some(merge) = next {
        tokio::task::yield_now().await;
        next = runtime::blocking(move || merge.step()).await??;
    }
    Ok(())
}
