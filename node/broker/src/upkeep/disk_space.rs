//! Reserves the disk space that log cleaning needs, so that it can always free a full disk.
//!
//! Before cleaning can delete a file, it must copy the records that are still needed. One such copy is called a *step*.
//! Each node reserves space for the largest possible step, in which every record is copied. A node that cannot reserve
//! this space refuses messages.
//!
//! On a small disk, the leader keeps steps small by writing *seals*: log entries that end the current log file and
//! index segment early.

pub(crate) mod forecast;
pub(crate) mod members;
pub(crate) mod warning;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use wiber_protocol::{job_op::NOTES_TOPIC, record::MAX_BODY_BYTES, upkeep::Upkeep};
use wiber_state::{
    Key, State, Topic,
    mutant::{self, Mutant},
};

pub(crate) use self::warning::{DiskMeasurement, warning_text};
use crate::{
    platform::runtime,
    replica::{Replica, leader::Leader},
    write::disk_space::{DiskSpace, PERIOD},
};

/// An upper bound for the size of the two log entries that deliver and acknowledge one message. The names of the stream
/// and the consumer are not included.
const DELIVER_AND_ACK_BYTES: u64 = 384;
/// The disk space that is reserved for delivering and acknowledging one job of a queue. It covers the log entries, a
/// small result or a tombstone, and the job's ids and key in the index.
const JOB_BYTES: u64 = 1_024;
/// Maximum number of topics whose delayed jobs count towards the disk reserve. In further topics, a job counts only
/// once it is due.
const MAX_COUNTED_DELAY_TOPICS: usize = 1_024;
/// The most disk space that is reserved for workers to drain the queues on a full disk. This amount is enough for any
/// backlog, because cleaning can free the space of done jobs long before the reserve runs out.
const MAX_DRAIN_RESERVE_BYTES: u64 = 1 << 30;
/// A record grows by about this many bytes when cleaning copies it.
const COPY_OVERHEAD_BYTES: u64 = 8;
/// How often the node adjusts its reserve of disk space, while space is scarce and the log is growing.
const SCARCE_PERIOD: Duration = Duration::from_millis(10);
const MEASURING_PERIOD: Duration = Duration::from_secs(2);

/// Returns the disk space needed to drain all work queues, assuming that each message is delivered and acknowledged
/// separately.
fn bytes_to_drain_queues(state: &State) -> u64 {
    let queues = state
        .streams
        .iter()
        .filter(|(_, stream)| stream.definition.deletes_consumed());
    let of_queues = queues.map(|(name, stream)| {
        let readers = if stream.definition.is_work_queue {
            1
        } else {
            state.consumers.nats_consumer_count(name).max(1) as u64
        };
        let consumers = state.consumers.of_topic(Key::nats(name.clone(), ""));
        let names = name.len() + consumers.map(|(key, _)| key.name.len()).max().unwrap_or(0);
        let messages = state.topics.get(name).map_or(0, Topic::records);
        readers * messages * (DELIVER_AND_ACK_BYTES + 2 * names as u64)
    });
    let delayed = state.delayed.counts().take(MAX_COUNTED_DELAY_TOPICS);
    let delayed = delayed.filter(|(name, _)| state.topics.get(name).is_some_and(Topic::deletes_done));
    let jobs = state.topics.totals().open_jobs + delayed.map(|(_, count)| count).sum::<u64>();
    of_queues.sum::<u64>() + jobs * JOB_BYTES
}

/// Returns the peak extra disk space that is needed to copy the whole log, segment by segment. `segments` yields `(last
/// index, size)` of each index segment. `files` lists `(first index, size)` of each log file.
fn peak_cleaning_bytes(segments: impl Iterator<Item = (u64, u64)>, files: &[(u64, u64)]) -> u64 {
    let mut sealed_files = files.windows(2).map(|pair| (pair[1].0, pair[0].1)).peekable();
    let (mut copied, mut freed, mut largest) = (0_u64, 0, 0);
    for (last_index, bytes) in segments {
        copied += bytes;
        largest = copied.saturating_sub(freed).max(largest);
        while let Some((_, file_bytes)) = sealed_files.next_if(|(end, _)| end - 1 <= last_index) {
            freed += file_bytes;
        }
    }
    largest
}

fn reserve_for_cleaning(replica: &Replica) {
    let (space, files) = (&replica.disk_space, replica.disk_space.log.segments());
    let (step, records) = {
        let state = replica.state.read();
        let sealed = state.index.segments().map(|meta| (meta.last.index, meta.bytes));
        let segments = sealed.chain([(u64::MAX, state.index.unsealed_bytes())]);
        let notes = state.topics.get(NOTES_TOPIC).map_or(0, Topic::records);
        let records = state.topics.totals().records + notes + state.delayed.count();
        (peak_cleaning_bytes(segments, &files), records)
    };
    // Reserve space for the overhead that cleaning adds to each copied record. While the disk has plenty of free space,
    // cap that amount: the reserved space is moved to each new log file, and moving a large reserve is slow.
    let (room_bytes, mut overhead) = (space.report().room_bytes(), records * COPY_OVERHEAD_BYTES);
    if !space.is_scarce(room_bytes.saturating_sub(overhead)) {
        overhead = overhead.min(4 * space.log.reserve_bytes());
    }
    if !mutant::is_broken(Mutant::NoRoomToClean) {
        space
            .log
            .reserve_for_copies(step + step / 16 + overhead, space.is_scarce(room_bytes));
    }
}

/// Reserves disk space so that workers can drain the queues on a full disk. The reserve includes space for the next
/// snapshot. Returns the expected size of that snapshot, or 0 if no work needs a reserve.
fn reserve_for_work(replica: &Replica) -> u64 {
    let (space, log) = (&replica.disk_space, &replica.disk_space.log);
    let consuming_bytes = space.extra_bytes.load(Relaxed);
    let (snapshot_bytes, may_get_work) = {
        let state = replica.state.read();
        let may_get_work = !state.consumers.is_empty() || state.delayed.count() > 0;
        (replica.index.request_snapshot_space(&state), may_get_work)
    };
    // Reserve space for a large snapshot even before the first job arrives, because the disk could be full by then. A
    // small snapshot needs no extra space, because it fits into the log's fixed reserve.
    let has_work = consuming_bytes > 0 || (may_get_work && snapshot_bytes > log.reserve_bytes() / 32);
    // On a full disk, a follower refuses any append larger than a quarter of its reserved space. The largest message
    // must still fit. So for each byte by which the message size limit exceeds the default, reserve five more bytes.
    let for_appends = 5 * (replica.agreement().max_message_bytes()).saturating_sub(MAX_BODY_BYTES) as u64;
    if !has_work || mutant::is_broken(Mutant::NoRoomToConsume) {
        log.reserve_extra(for_appends + consuming_bytes);
        return 0;
    }
    let (for_next, for_later) = replica.index.lacking_bytes(snapshot_bytes);
    let for_snapshot = snapshot_bytes.max(for_next + for_later);
    log.reserve_extra(for_appends + consuming_bytes + for_snapshot);
    snapshot_bytes
}

impl DiskSpace {
    /// Returns whether disk space is scarce: `room_bytes` is below 1 GiB, which is 64 times the log's fixed reserve.
    /// Log files must then be small, so that cleaning has the space to copy a whole file.
    pub(super) fn is_scarce(&self, room_bytes: u64) -> bool {
        room_bytes < 64 * self.log.reserve_bytes()
    }

    /// Returns whether the disk can take an optional file of this size, and then still has as much room for messages.
    pub(super) fn has_room_for_file(&self, bytes: u64) -> bool {
        self.log.has_disk_space() && self.report().room_bytes() >= 2 * bytes + self.log.reserve_bytes()
    }

    /// Returns the maximum size of a log file while some member's disk space is scarce. Returns `None` if every member
    /// has plenty of space.
    fn log_file_size_limit(&self) -> Option<u64> {
        let (own, others) = (self.report(), self.of_members.lock());
        let reports = others.iter().map(|(_, report)| report).chain([&own]);
        let scarce = reports.filter(|report| self.is_scarce(report.room_bytes()));
        let capacity_bytes = scarce.map(|report| report.capacity_bytes).min()?;
        // Keep the file size limit at 1/256 of the log's size or more. Otherwise a single member with a tiny disk could
        // split a large log into countless files.
        let step = (capacity_bytes / 32).max(own.log_bytes / 256);
        Some(step.clamp(self.min_cleaning_step_bytes(), 2 * self.log.reserve_bytes()))
    }

    /// Returns the number of bytes written to the newest log file. If the node has already tried to end (seal) that
    /// file, counts only the bytes written since.
    pub(crate) fn unsealed_bytes(&self) -> u64 {
        let (first_index, bytes) = self.log.segments().pop().unwrap_or_default();
        match *self.sealed_at.lock() {
            (index, earlier_bytes) if index == first_index => bytes.saturating_sub(earlier_bytes),
            _ => bytes,
        }
    }

    /// Records an attempt to seal the newest log file, by saving that file's first index and current size.
    pub(crate) fn note_seal(&self) {
        *self.sealed_at.lock() = self.log.segments().pop().unwrap_or_default();
    }
}

/// Ends the log's newest file if it has reached `step_bytes`.
async fn seal_file_if_full(replica: &Replica, step_bytes: u64) {
    let space = &replica.disk_space;
    if space.unsealed_bytes() < step_bytes {
        return;
    }
    if let Leader::Own { term } = replica.leader()
        && replica.format_obstacle().is_none()
    {
        space.note_seal();
        // Propose an entry that ends the current log file. Do not wait for its commit, because this task must keep
        // adjusting the disk reserve. If the entry is lost, a later one ends the file.
        drop(replica.raft.propose(Upkeep::Seal.into(), term).await);
    }
}

/// Adjusts the reserves of the log and the index, and keeps track of the followers' space while this node leads. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let reserves = async {
        // Measure at once, because a small disk can fill up before the first period ends.
        measure(&replica).await;
        tokio::join!(biased; keep_measuring(&replica), keep_reserves(&replica));
    };
    tokio::join!(biased; reserves, members::poll_disk_reports(&replica));
}

async fn measure(replica: &Replica) {
    let log = replica.disk_space.log.clone();
    let usable = move || Ok(log.disk_size()?.free_bytes + log.file_bytes() + log.spare_bytes());
    match runtime::blocking(usable).await.flatten() {
        Ok(bytes) => replica.disk_space.usable_bytes.store(bytes, Relaxed),
        Err(error) => tracing::debug!(target: "storage", "cannot measure the free space: {error}"),
    }
}

async fn keep_measuring(replica: &Replica) {
    loop {
        replica.await_period(MEASURING_PERIOD).await;
        measure(replica).await;
    }
}

async fn keep_reserves(replica: &Replica) {
    let space = &replica.disk_space;
    let (mut flushed, mut counted_at, mut snapshot_bytes) = (space.flushed.clone(), None, 0);
    loop {
        let is_due = counted_at.is_none_or(|at: Instant| at.elapsed() >= PERIOD / 2);
        if is_due && !mutant::is_broken(Mutant::NoRoomToConsume) {
            counted_at = Some(Instant::now());
            let extra_bytes = bytes_to_drain_queues(&replica.state.read()).min(MAX_DRAIN_RESERVE_BYTES);
            space.extra_bytes.store(extra_bytes, Relaxed);
        }
        reserve_for_cleaning(replica);
        let present_bytes = reserve_for_work(replica);
        // While the disk is full, never lower the estimated snapshot size. Log cleaning frees space by writing a
        // snapshot of an earlier state, and that state can be larger, because the queues might have drained since.
        snapshot_bytes = present_bytes.max(if space.is_full() { snapshot_bytes } else { 0 });
        let (for_next, for_later) = replica.index.lacking_bytes(snapshot_bytes);
        space.promised_bytes.store(for_next, Relaxed);
        space.growth_bytes.store(for_later, Relaxed);
        let step_bytes = space.log_file_size_limit();
        if let Some(step_bytes) = step_bytes {
            seal_file_if_full(replica, step_bytes).await;
        }
        tokio::select! {
            biased;
            () = replica.await_period(PERIOD) => {}
            Ok(()) = flushed.changed(), if step_bytes.is_some() => sleep(SCARCE_PERIOD).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_reaches_to_the_first_cut_that_frees_a_file() {
        let step =
            |files: &[(u64, u64)]| peak_cleaning_bytes([(9, 100), (19, 100), (29, 60)].into_iter(), files);
        assert_eq!(step(&[(0, 100), (10, 100), (20, 60)]), 100);
        assert_eq!(step(&[(0, 110), (11, 100), (21, 50)]), 200);
        assert_eq!(step(&[(0, 260)]), 260);
        assert_eq!(step(&[(0, 50), (5, 210)]), 210);
    }
}
