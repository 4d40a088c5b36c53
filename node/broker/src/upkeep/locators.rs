//! Writes the missing locators on every node. A locator is a file with the position of each record in a run of log
//! entries (`index/locators.rs`). The task uses only the time and the disk space that publishing does not need.
//!
//! An index segment ends early when thousands of topics have changed. In a large chat, each message of a conversation
//! therefore lies in another small segment. Such segments share a locator, so that one lookup finds many messages.

mod scan;

use std::{
    collections::BTreeSet,
    io,
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use wiber_state::State;

use self::scan::{DENSE_BYTES, Scan};
use crate::{platform::runtime, replica::Replica};

const PERIOD: Duration = Duration::from_secs(1);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(10);
/// Maximum number of files of record positions (locators) for the newest, unfinished index segment. Once the segment is
/// complete, a single file replaces them.
const MAX_LOCATORS_PER_SEGMENT: u64 = 128;
/// A node is busy while it applies more entries and records than this in a [`WINDOW`].
const BUSY_COUNT: u32 = 50;
const WINDOW: Duration = Duration::from_millis(100);
/// On a busy node, the task pauses after each step of its work. The pause is the step's duration multiplied by this
/// factor, or by `PAUSE_FACTOR_WHEN_NEEDED` if readers need a file that is not written yet.
const PAUSE_PER_WORK: u32 = 100;
const PAUSE_FACTOR_WHEN_NEEDED: u32 = 4;

/// Writes the missing locators, the files that give each record's position in the log. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let (mut released_bytes, mut is_reported) = (0, false);
    let mut pace = LoadMeter::new(&replica);
    // The locators (index files) that could not be written, each identified by its first and last log index. They
    // are retried only when no other locator is left to write.
    let mut failed = BTreeSet::new();
    loop {
        // Write new locator files only if there is ample room for twice `released_bytes`, the size of those deleted
        // earlier to free space. Otherwise the same files would be written and deleted again and again.
        let done = if !has_room(&replica, 2 * released_bytes) {
            replica.await_period(PERIOD).await;
            release_if_scarce(&replica)
                .await
                .map(|bytes| released_bytes += bytes)
        } else if let Some(entries) = next_entries(&replica, &failed) {
            released_bytes = 0;
            let range = (*entries.start(), *entries.end());
            let written = write(&replica, entries, &mut pace).await;
            failed.extend(written.is_err().then_some(range));
            written
        } else {
            is_reported &= !failed.is_empty();
            failed.clear();
            replica.await_period(PERIOD).await;
            Ok(())
        };
        if let Err(error) = done {
            if !std::mem::replace(&mut is_reported, true) {
                tracing::warn!(target: "storage", "cannot update the locators, so reading history is slower until a later attempt succeeds: {error}");
            }
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

/// Returns whether there would still be plenty of disk space after using another `bytes`.
fn has_room(replica: &Replica, bytes: u64) -> bool {
    let space = &replica.disk_space;
    space.log.has_disk_space() && !space.is_scarce(space.report().room_bytes().saturating_sub(bytes))
}

/// If disk space is scarce, deletes all locators (files of record positions, which can be rebuilt) to make room for
/// messages. Returns the freed bytes.
async fn release_if_scarce(replica: &Replica) -> io::Result<u64> {
    let (index, bytes) = (replica.index.clone(), replica.index.locators.file_bytes());
    if bytes == 0 || has_room(replica, 0) {
        return Ok(0);
    }
    tracing::info!(target: "storage", "disk space is scarce: deleting the locators, so reading history is slower until space is free");
    runtime::blocking(move || index.delete_locators(u64::MAX)).await??;
    Ok(bytes)
}

/// Returns the range of log entries that the next locator (a file of record positions) should cover.
///
/// Sealed index segments come first. If they need nothing, picks the entries of the growing segment that are not covered
/// yet.
fn next_entries(replica: &Replica, failed: &BTreeSet<(u64, u64)>) -> Option<RangeInclusive<u64>> {
    let (log, locators) = (replica.log.log(), &replica.index.locators);
    let (flushed, state) = (log.flushed_index()?, replica.state.read());
    let segment_bytes = state.limits.segment_bytes;
    // Write no index of record positions (locator) while the state is incomplete. Also skip it if the log has only a
    // few topics. It would be almost empty, because it omits every topic with more than `DENSE_BYTES` in a segment.
    if !state.is_readable() || (state.topics.len() as u64) < segment_bytes / DENSE_BYTES as u64 {
        return None;
    }
    let last = state.applied?.index.min(flushed);
    let lacking = next_segments(replica, &state, |range| {
        range.1 <= last && !failed.contains(&range)
    });
    let sealed = state.index.segments().last();
    let mut next = sealed.map_or(state.index.first_index(), |meta| meta.last.index + 1);
    drop(state);
    lacking.or_else(|| {
        while let Some(locator) = locators.covering(next) {
            next = locator.last.index + 1;
        }
        let bytes = log.bytes_before(last + 1).saturating_sub(log.bytes_before(next));
        let has_failed = failed.iter().any(|(first, _)| *first == next);
        (next <= last && !has_failed && bytes >= segment_bytes / MAX_LOCATORS_PER_SEGMENT)
            .then_some(next..=last)
    })
}

/// Returns the entries of the newest sealed segment without a locator, or of the newest run of small segments that
/// together have the size of a full one. `is_possible` gets the first and the last log index of each candidate.
fn next_segments(
    replica: &Replica,
    state: &State,
    is_possible: impl Fn((u64, u64)) -> bool,
) -> Option<RangeInclusive<u64>> {
    let full_bytes = state.limits.segment_bytes;
    // A cut deletes a shared locator with its first segment. So the oldest segments of a log that is being cut share none.
    // Otherwise, every cut would make the node scan them all again.
    let mut unshared_bytes = if state.upkeep.cut.is_some() { full_bytes } else { 0 };
    let (mut lacking, mut run, mut covered_end) = (None, None, 0);
    for meta in state.index.segments() {
        let (first, last) = (meta.first_index, meta.last.index);
        let may_share = unshared_bytes == 0 && meta.bytes < full_bytes / 2;
        unshared_bytes = unshared_bytes.saturating_sub(meta.bytes);
        if first < covered_end {
            continue;
        }
        let locator = replica.index.locators.covering(first);
        covered_end = locator.map_or(0, |locator| locator.last.index + 1);
        if covered_end <= last && is_possible((first, last)) {
            lacking = Some(first..=last);
        }
        let (run_first, run_bytes) = run.take().unwrap_or((first, 0));
        if !may_share || covered_end > last + 1 {
            continue;
        }
        if run_bytes + meta.bytes < full_bytes {
            run = Some((run_first, run_bytes + meta.bytes));
        } else if is_possible((run_first, last)) {
            lacking = Some(run_first..=last);
        }
    }
    lacking
}

async fn write(replica: &Replica, entries: RangeInclusive<u64>, pace: &mut LoadMeter) -> io::Result<()> {
    let (reader, first) = (replica.live_reader(), *entries.start());
    let mut next = runtime::blocking(move || Scan::new(reader, entries).map(Some)).await?;
    loop {
        let scan = match next {
            Ok(Some(scan)) if has_room(replica, 0) => scan,
            Err(error) if replica.state.read().index.first_index() <= first => return Err(error),
            _ => return Ok(()),
        };
        let began = Instant::now();
        next = runtime::blocking(move || scan.step()).await?;
        pace.pause(replica, began.elapsed()).await;
    }
}

/// Measures whether the node is busy.
struct LoadMeter {
    since: Instant,
    count: u64,
    is_busy: bool,
}

impl LoadMeter {
    fn new(replica: &Replica) -> Self {
        let state = replica.state.read();
        Self {
            since: Instant::now(),
            count: state.record_count + state.next_index(),
            is_busy: false,
        }
    }

    fn is_busy(&mut self, replica: &Replica) -> bool {
        let elapsed = self.since.elapsed();
        if elapsed >= WINDOW {
            let before = std::mem::replace(self, Self::new(replica)).count;
            let count = u32::try_from(self.count.saturating_sub(before)).unwrap_or(u32::MAX);
            self.is_busy = WINDOW * count > elapsed * BUSY_COUNT;
        }
        self.is_busy
    }

    /// Pauses in proportion to `work`, the duration of the last step. The pause ends early when the node is no longer
    /// busy.
    async fn pause(&mut self, replica: &Replica, work: Duration) {
        let is_missed = replica.index.locators.is_missed.swap(false, Relaxed);
        let until = Instant::now()
            + work
                * if is_missed {
                    PAUSE_FACTOR_WHEN_NEEDED
                } else {
                    PAUSE_PER_WORK
                };
        tokio::task::yield_now().await;
        while Instant::now() < until && self.is_busy(replica) {
            sleep(WINDOW.min(until - Instant::now())).await;
        }
    }
}
