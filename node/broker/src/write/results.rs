//! Lets a job end although a full disk has no room for its result.
//!
//! A result can be larger than its job. It is either a note after the acknowledgement, or a message to `results.<queue>` in a
//! finish. If there is no room for it, the leader stores a tombstone instead, with the cause in a header. An empty value
//! would not do, because older clients would mistake it for the result.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    job_op::HEADER_ERROR_KIND,
    jobs::{HEADER_JOB_GROUP, HEADER_JOB_OFFSET, HEADER_RESULT_ERROR, RESULTS_PREFIX},
    record::Record,
    work_op::Verdict,
};
use wiber_state::{
    Command, State, Topic,
    mutant::{self, Mutant},
};

use super::disk_space::{DiskSpace, Purpose, RECORD_BYTES};

/// A result with up to this many bytes of body and headers takes hardly more space than its tombstone.
const SMALL_BYTES: usize = 256;
/// How long results are refused while cleaning may still free space. After that, tombstones replace them.
const PATIENCE: Duration = Duration::from_secs(5);
/// If no large result arrives for this long, the `PATIENCE` timer starts again with the next one.
const LONGEST_PAUSE: Duration = Duration::from_mins(5);
/// Results that were not stored are logged at most this often.
const WARNING_PERIOD: Duration = Duration::from_mins(1);
const CAUSE: &str = "the disk was full";

/// Returns whether `first` is the acknowledgement that begins a finish.
pub(super) fn is_finish(first: &Record) -> bool {
    matches!(Command::of(first), Command::Work(op) if matches!(op.answer(), Some((_, Verdict::Ack))))
}

/// Returns whether `message` is the result in the finish of a job of `queue`.
pub(super) fn is_result(queue: &str, message: &Record) -> bool {
    message.topic.strip_prefix(RESULTS_PREFIX) == Some(queue) && message.extras().key.is_some()
}

pub(super) fn is_small(result: &Record) -> bool {
    let headers = result
        .headers
        .iter()
        .map(|(name, value)| name.len() + value.len());
    result.body.len() + headers.sum::<usize>() <= SMALL_BYTES
}

fn replace_by_tombstone(result: &mut Record) {
    let names_job = |name: &str| [HEADER_JOB_GROUP, HEADER_JOB_OFFSET].contains(&name);
    result.headers.retain(|(name, _)| names_job(name));
    result
        .headers
        .push((HEADER_RESULT_ERROR.to_owned(), CAUSE.to_owned()));
    result.body = Bytes::new();
    let extras = result.extras.get_or_insert_default();
    extras.ends_key = extras.key.is_some();
}

/// Truncates the error text in `note`, so that its size cannot make a full disk refuse the worker's answer.
fn shorten_error(note: &mut Record) {
    let error = String::from_utf8_lossy(&note.body);
    let end = &error[error.ceil_char_boundary(error.len().saturating_sub(SMALL_BYTES - 96))..];
    note.body = format!("[… cut, because {CAUSE} …]\n{end}").into();
    note.headers
        .retain(|(name, kind)| name.len() + kind.len() + note.body.len() <= SMALL_BYTES);
}

/// Returns whether storing `result` would leave the disk full, even after all jobs of `queue` are done and cleaning has
/// freed their space.
fn would_keep_disk_full(state: &State, space: &DiskSpace, queue: &str, result: &Record) -> bool {
    let (bytes_of, bytes) = (
        |topic| state.topics.get(topic).map_or(0, Topic::bytes),
        result.size_bytes() as u64,
    );
    // Keep the result if its whole topic is too small to be worth cleaning.
    if bytes_of(&result.topic) + bytes < space.least_gain() {
        return false;
    }
    let staying = state.usage().live_bytes.saturating_sub(bytes_of(queue)) + bytes;
    // Add a margin: cleaning starts only when part of the log is dead, and later steps may need more space than now.
    staying + staying / 50 + space.smallest_step() + 2 * space.least_gain() > space.capacity_bytes()
}

/// The timers with which the leader handles large results on a full disk: when to drop them, and when to warn.
#[derive(Default)]
pub(super) struct Results {
    /// While results do not fit into the reserve: `(time of the first refusal, time of the latest)`.
    waiting: Option<(Instant, Instant)>,
    warned_at: Option<Instant>,
}

impl Results {
    /// Replaces each result in `records` with a tombstone if the disk has no room for it. `ahead_bytes` is the disk
    /// space that the earlier records of the same batch will take.
    pub(super) fn fit(&mut self, state: &State, space: &DiskSpace, records: &mut [Record], ahead_bytes: u64) {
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
                let bytes = record.size_bytes() as u64 + RECORD_BYTES;
                if (is_note || is_result(queue, record))
                    && !is_small(record)
                    && !mutant::is_broken(Mutant::ResultWaitsForRoom)
                    && (would_keep_disk_full(state, space, queue, record)
                        || self
                            .has_waited_in_vain(space.budget(Purpose::LargeResult) >= needed_bytes + bytes))
                {
                    replace_by_tombstone(record);
                    self.warn(queue);
                }
                needed_bytes += record.size_bytes() as u64 + RECORD_BYTES;
            }
        }
    }

    /// Notes whether a result `fits` into the reserve. Returns whether no result has fitted for `PATIENCE`.
    fn has_waited_in_vain(&mut self, fits: bool) -> bool {
        let now = Instant::now();
        let earlier = self.waiting.filter(|(_, seen)| now - *seen < LONGEST_PAUSE);
        let since = earlier.map_or(now, |(since, _)| since);
        self.waiting = (!fits).then_some((since, now));
        !fits && now - since >= PATIENCE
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
