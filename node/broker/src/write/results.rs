//! Lets a job end even if the disk is too full to store its result.
//!
//! A worker sends the result with its acknowledgement, as a record for a hidden topic or for `results.<queue>`. If the
//! result does not fit, the leader stores a tombstone instead, with the cause in a header. An empty value would not do,
//! because older clients would mistake it for the result.
//!
//! A result that a parent job waits for is dropped only as a last resort. It is allowed to stay in the disk's reserve
//! space, and other results are dropped first. If it still does not fit, the leader refuses it until ended jobs have
//! been removed, and the worker must retry.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    job_op::{HEADER_ERROR_KIND, HEADER_FAILED_JOIN},
    jobs::{HEADER_JOB_GROUP, HEADER_JOB_OFFSET, HEADER_RESULT_ERROR, RESULTS_PREFIX},
    record::Record,
    work_op::Verdict,
};
use wiber_state::{
    Command, State, Topic,
    mutant::{self, Mutant},
};

use super::disk_space::{DiskSpace, RECORD_OVERHEAD_BYTES, WritePurpose};

/// The size up to which a result counts as small, in bytes of body and headers. Replacing such a result with a
/// tombstone would save hardly any space.
const SMALL_BYTES: usize = 256;
/// How long a node with a full disk refuses job results while it waits for cleaning to free space. After this time, the
/// node stores a tombstone in place of each result.
const MAX_WAIT_FOR_SPACE: Duration = Duration::from_secs(5);
/// Like `MAX_WAIT_FOR_SPACE`, but for a result that a parent job waits for. The wait is longer, because log cleaning
/// cannot free the space of ended jobs for ten seconds, even on a full disk.
const AWAITED_RESULT_MAX_WAIT: Duration = Duration::from_secs(20);
/// A disk space shortage begins when a result that a parent job waits for does not fit. It ends once that has not
/// happened for this long.
const SHORTAGE_RESET_TIME: Duration = Duration::from_secs(30);
/// If no large result arrives for this long, the next large result restarts the `MAX_WAIT_FOR_SPACE` timer.
const LONGEST_PAUSE: Duration = Duration::from_mins(5);
/// The minimum time between two warnings about job results that were not stored.
const WARNING_PERIOD: Duration = Duration::from_mins(1);
const DISK_FULL_CAUSE: &str = "the disk was full";

/// Returns whether `first` begins a request to finish a job: an acknowledgement, followed by messages to store in the
/// same commit.
pub(super) fn is_finish(first: &Record) -> bool {
    matches!(Command::classify(first), Command::Work(op) if matches!(op.answer(), Some((_, Verdict::Ack))))
}

/// Returns whether `message`, one of those that a worker sends to finish a job, is the job's result. A result has a
/// key, and its topic is `results.<queue>`.
pub(super) fn is_result(queue: &str, message: &Record) -> bool {
    message.topic.strip_prefix(RESULTS_PREFIX) == Some(queue) && message.extras().key.is_some()
}

pub(super) fn is_small(result: &Record) -> bool {
    let headers = result
        .headers
        .iter()
        .filter(|(name, _)| name != HEADER_FAILED_JOIN)
        .map(|(name, value)| name.len() + value.len());
    result.body.len() + headers.sum::<usize>() <= SMALL_BYTES
}

fn replace_by_tombstone(result: &mut Record) {
    let names_job = |name: &str| [HEADER_JOB_GROUP, HEADER_JOB_OFFSET].contains(&name);
    result.headers.retain(|(name, _)| names_job(name));
    result
        .headers
        .push((HEADER_RESULT_ERROR.to_owned(), DISK_FULL_CAUSE.to_owned()));
    result.body = Bytes::new();
    let extras = result.extras.get_or_insert_default();
    extras.ends_key = extras.key.is_some();
}

/// Shortens the error text in the record `note`, which a worker sends when its job fails. With a long text, a node with
/// a full disk could refuse that report.
fn shorten_error(note: &mut Record) {
    let error = String::from_utf8_lossy(&note.body);
    let end = &error[error.ceil_char_boundary(error.len().saturating_sub(SMALL_BYTES - 96))..];
    note.body = format!("[… cut, because {DISK_FULL_CAUSE} …]\n{end}").into();
    note.headers.retain(|(name, kind)| {
        name == HEADER_FAILED_JOIN || name.len() + kind.len() + note.body.len() <= SMALL_BYTES
    });
}

/// Returns whether storing `result` would leave the disk full, even after all jobs of `queue` are done and cleaning has
/// freed their space.
fn would_keep_disk_full(state: &State, space: &DiskSpace, queue: &str, result: &Record) -> bool {
    let (bytes_of, bytes) = (
        |topic| state.topics.get(topic).map_or(0, Topic::bytes),
        result.size_bytes() as u64,
    );
    // Return false if the result's whole topic is too small to be worth cleaning. Dropping the result would gain too
    // little.
    if bytes_of(&result.topic) + bytes < space.min_cleaning_gain_bytes() {
        return false;
    }
    let staying = state.usage().live_bytes.saturating_sub(bytes_of(queue)) + bytes;
    // Add a margin, for two reasons. Cleaning starts only once deleted records make up enough of the log. And later
    // cleaning steps can need more space than the current step.
    staying + staying / 50 + space.min_cleaning_step_bytes() + 2 * space.min_cleaning_gain_bytes()
        > space.capacity_bytes()
}

/// The leader's timers for large results on a full disk. They decide when to drop a result and when to log a warning.
#[derive(Default)]
pub(super) struct LargeResultTimers {
    /// The first and the latest time at which a job result did not fit into the disk's reserve space. `None` while
    /// results fit.
    waiting: Option<(Instant, Instant)>,
    /// Like `waiting`, but for the results that parent jobs wait for. This one is not reset when a single result fits.
    /// Otherwise each bit of space that log cleaning frees would restart the timer, and stall the queue again.
    shortage: Option<(Instant, Instant)>,
    warned_at: Option<Instant>,
}

impl LargeResultTimers {
    /// Replaces each result in `records` with a tombstone if the disk has no room for it. `ahead_bytes` is the disk
    /// space that the earlier records of the same batch need.
    ///
    /// A result that a parent job waits for is not replaced until `AWAITED_RESULT_MAX_WAIT` has passed. Before that,
    /// the call returns false if such a result does not fit, and the caller must refuse `records`.
    pub(super) fn drop_results_without_space(
        &mut self,
        state: &State,
        space: &DiskSpace,
        records: &mut [Record],
        ahead_bytes: u64,
    ) -> bool {
        self.shortage
            .take_if(|(_, seen)| seen.elapsed() >= SHORTAGE_RESET_TIME);
        let (mut needed_bytes, mut acknowledged) = (ahead_bytes, None);
        for atomic in records.split_inclusive_mut(|record| !record.extras().with_next) {
            let is_note = atomic[0].extras().note().is_some();
            if !is_note {
                let first = &atomic[0];
                acknowledged =
                    (is_finish(first) && state.deletes_consumed(&first.topic)).then(|| first.topic.clone());
            }
            let Some(queue) = &acknowledged else {
                if is_note
                    && space.is_full()
                    && !is_small(&atomic[0])
                    && atomic[0]
                        .headers
                        .iter()
                        .any(|(name, _)| name == HEADER_ERROR_KIND)
                {
                    shorten_error(&mut atomic[0]);
                }
                continue;
            };
            for record in atomic {
                let bytes = record.size_bytes() as u64 + RECORD_OVERHEAD_BYTES;
                if (is_note || is_result(queue, record))
                    && !is_small(record)
                    && !mutant::is_broken(Mutant::ResultWaitsForRoom)
                {
                    let is_awaited = (record.extras().note())
                        .is_some_and(|(_, receipt)| state.is_awaited_child(queue, receipt.offset, None))
                        && !mutant::is_broken(Mutant::AwaitedResultGoesFirst);
                    let (stays, budget) = (
                        would_keep_disk_full(state, space, queue, record),
                        space.budget(WritePurpose::LargeResult),
                    );
                    let is_dropped = if is_awaited {
                        // If this result would keep the disk full even after log cleaning (`stays`), require some spare
                        // room as well. Parent jobs need that room for their steps and dead letters.
                        let lacks_room = budget
                            < needed_bytes + bytes + u64::from(stays) * space.min_cleaning_step_bytes();
                        if lacks_room && self.note_shortage() < AWAITED_RESULT_MAX_WAIT {
                            return false;
                        }
                        lacks_room
                    } else {
                        stays
                            || (self.shortage.is_some() && space.is_full())
                            || self.has_wait_expired(budget >= needed_bytes + bytes)
                    };
                    if is_dropped {
                        replace_by_tombstone(record);
                        self.warn(queue);
                    }
                }
                needed_bytes += record.size_bytes() as u64 + RECORD_OVERHEAD_BYTES;
            }
        }
        true
    }

    /// Notes that the disk has no room for a result that a parent job waits for. Returns how long this shortage has
    /// lasted.
    fn note_shortage(&mut self) -> Duration {
        let now = Instant::now();
        let since = self.shortage.map_or(now, |(since, _)| since);
        self.shortage = Some((since, now));
        now - since
    }

    /// Notes whether the disk has room for the current result (`fits`). Returns true once results have failed to fit
    /// for at least `MAX_WAIT_FOR_SPACE`.
    fn has_wait_expired(&mut self, fits: bool) -> bool {
        let now = Instant::now();
        let earlier = self.waiting.filter(|(_, seen)| now - *seen < LONGEST_PAUSE);
        let since = earlier.map_or(now, |(since, _)| since);
        self.waiting = (!fits).then_some((since, now));
        !fits && now - since >= MAX_WAIT_FOR_SPACE
    }

    fn warn(&mut self, queue: &str) {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_PERIOD) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                target: "publish",
                "jobs of {queue} are done without their results, because the disk has no room for these: add space, or purge {RESULTS_PREFIX}{queue}"
            );
        }
    }
}
