//! Merges the searches of many queues, newest match first, without I/O. A job is returned only when no queue can have a
//! newer match.
//!
//! A queue's *front* is the time of its next match, or, if it has found none yet, the time that its search has reached.
//! Only the queue with the newest front advances: it adds its match to the answer, or searches further.

use std::collections::{BTreeMap, VecDeque};

use wiber_api::search::{FoundJob, JobSearch, Unsearched};
use wiber_protocol::job::{JobFilter, JobPage, JobRecord, ScanPlace};

/// How many jobs a search examines in its first step through a queue. The number is small, so that recent jobs are
/// found quickly even among many queues. Later steps examine more, but at most `MAX_VISITS`, because a step delays the
/// gateway's other reads.
const FIRST_STEP_VISITS: u64 = 64;
const MAX_VISITS: u64 = 4_096;
/// A step ends after this many matches. The matches stay in memory until they are added to the answer, or until the request
/// ends.
const MAX_MATCHES_PER_STEP: u64 = 16;
const MAX_LISTED_UNSEARCHED: usize = 20;
/// A queue that has not been searched yet is assumed to have a match at this time. The search goes from newest to
/// oldest, so the maximum puts such queues first.
const UNSTARTED_FRONT: i64 = i64::MAX;

#[derive(Clone, Default)]
pub(super) struct MergedSearch {
    pub(super) filter: JobFilter,
    /// The queues that can still yield matches, keyed by `(time of the newest possible match, queue name)`.
    open: BTreeMap<(i64, String), QueueSearch>,
    /// The totals of the queues that are no longer in `open`.
    closed: JobSearch,
}

#[derive(Clone, Default)]
struct QueueSearch {
    /// The cursor for the queue's next step. `None` before the first step and after the last step.
    next: Option<String>,
    /// The matches that have not been returned yet. In each `ScanPlace`, `looked` counts the jobs examined in the whole
    /// search of this queue, not just in one step.
    matches: VecDeque<(ScanPlace, JobRecord)>,
    reached_ms: i64,
    looked: u64,
    stored: u64,
    /// The serial number of the job whose id equals the search text. That job was already returned, so it is left out
    /// of `matches`.
    exact: Option<u64>,
}

impl MergedSearch {
    pub(super) fn new(filter: JobFilter, queues: impl Iterator<Item = String>) -> Self {
        let open: BTreeMap<_, _> = queues
            .map(|name| ((UNSTARTED_FRONT, name), QueueSearch::default()))
            .collect();
        let closed = JobSearch {
            queues: open.len() as u64,
            ..JobSearch::default()
        };
        Self { filter, open, closed }
    }

    pub(super) fn open_queues(&self) -> usize {
        self.open.len()
    }

    /// Returns the queue, the filter and the limit of the search's next step, or `None` if the answer is ready.
    ///
    /// The first step in each queue looks for a job whose id equals the search text. If one is found, the search ends
    /// once every queue has had its first step.
    pub(super) fn next_step(&self, answer: &JobSearch, limit: u64) -> Option<(String, JobFilter, u64)> {
        let ((front_ms, queue), source) = self.open.last_key_value()?;
        let has_begun = *front_ms != UNSTARTED_FRONT;
        if is_full(answer, limit) || (has_begun && !answer.exact.is_empty()) {
            return None;
        }
        let mut filter = self.filter.clone();
        filter.next.clone_from(&source.next);
        filter.visits = Some((16 * source.looked).clamp(FIRST_STEP_VISITS, MAX_VISITS));
        Some((
            queue.clone(),
            filter,
            if has_begun { MAX_MATCHES_PER_STEP } else { 1 },
        ))
    }

    /// Adds `page`, the result of the [next step](Self::next_step), to the search of its queue. A job whose id equals
    /// the search text goes straight into `answer`.
    pub(super) fn add(&mut self, page: JobPage, answer: &mut JobSearch) {
        let Some(((front_ms, queue), mut source)) = self.open.pop_last() else {
            return;
        };
        let scan = page.scan.unwrap_or_default();
        if front_ms == UNSTARTED_FRONT {
            source.stored = scan.stored;
        }
        if let Some((at_ms, job)) = scan.exact.map(|exact| *exact) {
            source.exact = job.serial;
            let found = FoundJob {
                queue: queue.clone(),
                at_ms,
                job,
                matched: None,
            };
            answer
                .exact
                .insert(answer.exact.partition_point(|other| other.at_ms > at_ms), found);
        }
        for (mut place, job) in scan.places.into_iter().zip(page.jobs) {
            place.looked += source.looked;
            if source.exact.is_none() || source.exact != job.serial {
                source.matches.push_back((place, job));
            }
        }
        source.looked += scan.looked;
        (source.next, source.reached_ms) = (
            page.next,
            scan.reached_ms.unwrap_or(front_ms.min(UNSTARTED_FRONT - 1)),
        );
        self.put_back(queue, source);
    }

    /// Stops searching the queue that `next_step` has chosen. If `reason` is given, the answers list the queue as not
    /// searched.
    pub(super) fn skip(&mut self, reason: Option<&str>) {
        let Some(((_, queue), source)) = self.open.pop_last() else {
            return;
        };
        self.closed.looked += source.looked;
        self.closed.stored += source.looked;
        if let Some(reason) = reason.map(str::to_owned) {
            self.closed.stored += source.stored.saturating_sub(source.looked);
            self.closed.unsearched_count += 1;
            self.closed.unsearched.push(Unsearched { queue, reason });
            self.closed
                .unsearched
                .sort_by(|one, other| one.queue.cmp(&other.queue));
            self.closed.unsearched.truncate(MAX_LISTED_UNSEARCHED);
        }
    }

    /// Moves matches to the answer, as long as no queue can have a newer match.
    pub(super) fn take_newest(&mut self, answer: &mut JobSearch, limit: u64) {
        while !is_full(answer, limit)
            && let Some(mut newest) = self.open.last_entry()
            && let Some((ScanPlace { at_ms, matched, .. }, job)) = newest.get_mut().matches.pop_front()
        {
            let ((_, queue), source) = newest.remove_entry();
            self.put_back(queue.clone(), source);
            answer.jobs.push(FoundJob {
                queue,
                at_ms,
                job,
                matched,
            });
        }
    }

    /// Completes the answer to this request. Matches that did not fit are dropped, so that the next request finds them
    /// again with their current states.
    pub(super) fn pause(&mut self, answer: &mut JobSearch) {
        *answer = JobSearch {
            exact: std::mem::take(&mut answer.exact),
            jobs: std::mem::take(&mut answer.jobs),
            ..self.closed.clone()
        };
        for ((front_ms, _), source) in &mut self.open {
            if let Some((place, _)) = std::mem::take(&mut source.matches).pop_front() {
                (source.next, source.looked) = (Some(place.from), place.looked);
            }
            answer.looked += source.looked;
            answer.stored += source.stored.max(source.looked);
            answer.back_to_ms = Some(*front_ms);
        }
        answer.back_to_ms.take_if(|ms| *ms >= UNSTARTED_FRONT - 1);
    }

    fn put_back(&mut self, queue: String, source: QueueSearch) {
        let of_match = source.matches.front().map(|(place, _)| place.at_ms);
        if let Some(front_ms) = of_match.or(source.next.as_ref().map(|_| source.reached_ms)) {
            self.open.insert((front_ms, queue), source);
        } else {
            self.closed.looked += source.looked;
            self.closed.stored += source.looked;
            self.closed.back_to_ms = Some(
                self.closed
                    .back_to_ms
                    .unwrap_or(UNSTARTED_FRONT)
                    .min(source.reached_ms),
            );
        }
    }
}

fn is_full(answer: &JobSearch, limit: u64) -> bool {
    (answer.exact.len() + answer.jobs.len()) as u64 >= limit
}
