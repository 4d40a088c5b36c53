//! Searches the jobs of a queue in steps, newest first.
//!
//! A search merges two lists by time: the jobs with offsets, and the delayed jobs, which have no offsets yet. Between
//! two steps, a delayed job can become due and receive the newest offset. The search has already passed that offset,
//! and would miss the job. So each step first checks the new offsets for formerly delayed jobs.

mod candidates;

use wiber_protocol::{
    job::{JobFilter, JobStatus},
    lanes::lane_of,
};

pub use self::candidates::SearchCandidate;
use super::JobView;
use crate::{
    State,
    consumers::Key,
    jobs::{Card, Register, Slot, hash_in_register},
    topic::Topic,
};

/// One step of a search visits at most this many jobs, and so holds the state's lock for about a millisecond.
const MAX_VISITS_PER_STEP: usize = 1_024;
/// Cluster time can jump backwards, so the jobs' times are not strictly in order. A search, which runs from newest to
/// oldest, therefore continues this far past the filter's `since_ms`.
const CLOCK_SLACK_MS: u64 = 60_000;

/// Where a search continues, as `[offset, delayed, new]`. The search runs from newest to oldest.
///
/// - `offset`: jobs below this offset are not visited yet.
/// - `delayed`: delayed jobs numbered below this are not visited yet.
/// - `new`: from this offset on, the search must look for delayed jobs that became due while it ran.
pub type SearchPosition = [u64; 3];
/// The result of one search step: `(jobs, next)`. Each job is paired with the position that resumes the search after
/// that job. `next` is the start of the next step, or `None` if the search is complete.
pub type SearchStep<T> = (Vec<(T, SearchPosition)>, Option<SearchPosition>);

/// Returns when the job's delay ended, or else when the job was enqueued. Returns 0 if the time is unknown.
fn arrival_ms(card: &Card) -> u64 {
    if card.id.is_empty() {
        0
    } else {
        card.enqueued_ms + card.release.map_or(0, |(_, ms)| ms)
    }
}

impl State {
    /// Returns `(starting position of a search, estimated number of jobs to visit)`.
    pub fn start_of_search(&self, queue: &str) -> (SearchPosition, u64) {
        let Some(number) = self.jobs.register_number(queue) else {
            return ([0; 3], 0);
        };
        let end = self.topics.next_offset(queue);
        // Estimate the number of jobs from the topic's records or from the stored job states (`cards`), whichever are
        // more. The states alone miss the jobs that were enqueued before the queue began to store states.
        let records = self.topics.get(queue).map_or(0, Topic::records);
        (
            [end, self.jobs.register(number).next_delayed, end],
            self.jobs.cards.count(number).max(records),
        )
    }

    /// Runs one step of a search, newest first, and returns up to `most` candidate jobs. The caller must still check
    /// the filter conditions that depend on the job's message.
    pub fn search_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        range: (SearchPosition, usize),
        now_ms: u64,
    ) -> SearchStep<JobView> {
        let Some(number) = self.jobs.register_number(queue) else {
            return (Vec::new(), None);
        };
        let register = self.jobs.register(number);
        let matching = |slot, card: Option<Card>| {
            self.may_match(register, slot, card.as_ref(), filter)
                .then_some(())?;
            let standing = self.job_status_and_listing(number, slot, card.as_ref(), now_ms)?;
            filter
                .state
                .is_none_or(|state| state == standing.0)
                .then(|| self.build_job_view(register, slot, card, standing))
        };
        self.visit_jobs(number, filter, range, matching)
    }

    /// Runs one step of a search, and calls `matching` for each job found. Of the conditions in `filter`, checks only
    /// the state, the time and the unique name.
    fn visit_jobs<T>(
        &self,
        number: u64,
        filter: &JobFilter,
        (mut position, most): (SearchPosition, usize),
        mut matching: impl FnMut(Slot, Option<Card>) -> Option<T>,
    ) -> SearchStep<T> {
        let mut found = Vec::new();
        match filter.state {
            Some(JobStatus::Delayed) => position[0] = 0,
            None | Some(JobStatus::Cancelled) => {}
            Some(_) => position[1] = 0,
        }
        let register = self.jobs.register(number);
        let end = self.topics.next_offset(&register.queue);
        position = [
            position[0].min(end),
            position[1].min(register.next_delayed),
            position[2].min(end),
        ];
        if position[1] > 0 && filter.state != Some(JobStatus::Delayed) {
            let newer = self
                .jobs
                .cards
                .cards_in_range(number, Slot::Offset(position[2])..Slot::Offset(end));
            for (visits, (slot, card)) in newer.enumerate() {
                position[2] = slot.number() + 1;
                if card.release.is_some_and(|(delayed, _)| delayed < position[1]) {
                    found.extend(matching(slot, Some(card)).map(|view| (view, position)));
                }
                if visits >= MAX_VISITS_PER_STEP || found.len() >= most {
                    return (found, Some(position));
                }
            }
        }
        position[2] = end;
        if let Some(name) = filter.held_name() {
            return self.search_unique_name_holders(number, name, (position, most), matching);
        }
        if let Some(state) = filter
            .state
            .filter(|state| (JobStatus::Waiting..=JobStatus::Dead).contains(state))
        {
            return self.search_candidates(number, state, (position, most), matching);
        }
        let below = |end: Slot| {
            self.jobs
                .cards
                .cards_in_range(number, end.with_number(0)..end)
                .rev()
                .peekable()
        };
        let (mut stored, mut delayed) = (
            below(Slot::Offset(position[0])),
            below(Slot::Delayed(position[1])),
        );
        for _ in 0..MAX_VISITS_PER_STEP {
            if delayed.peek().is_none() {
                position[1] = 0;
            }
            let next = stored
                .peek()
                .map(|(slot, card)| (slot.number(), arrival_ms(card)));
            let is_older = next.is_none_or(|(offset, _)| offset < register.first_offset);
            let older = is_older
                .then(|| self.older_job_below(register, position[0]))
                .flatten();
            let of_card = delayed.next_if(|(_, card)| next.is_none_or(|(_, ms)| ms <= card.enqueued_ms));
            let (slot, card) = match (
                of_card.or_else(|| stored.next_if(|(slot, _)| older <= slot.offset())),
                older,
            ) {
                (Some((slot, card)), _) => (slot, Some(card)),
                (None, Some(offset)) => (Slot::Offset(offset), None),
                (None, None) => return (found, None),
            };
            position[usize::from(slot.offset().is_none())] = slot.number();
            let known_ms = card.as_ref().map(arrival_ms).filter(|ms| *ms > 0);
            if known_ms.is_some_and(|ms| Some(ms + CLOCK_SLACK_MS) < filter.since_ms) {
                return (found, None);
            }
            found.extend(matching(slot, card).map(|view| (view, position)));
            if found.len() >= most {
                break;
            }
        }
        (found, Some(position))
    }

    /// Does one step of a search for the jobs with a given unique name. Visits only those few jobs, newest first. Jobs
    /// that are waiting for the name to become free come first, because they are stored as delayed jobs.
    fn search_unique_name_holders<T>(
        &self,
        number: u64,
        name: &str,
        (mut position, most): (SearchPosition, usize),
        mut matching: impl FnMut(Slot, Option<Card>) -> Option<T>,
    ) -> SearchStep<T> {
        let (cards, mut found) = (&self.jobs.cards, Vec::new());
        let mut slots: Vec<_> = cards
            .slots_with_unique_name(hash_in_register(number, name))
            .collect();
        slots.sort_unstable();
        for slot in slots.into_iter().rev() {
            let list = usize::from(slot.offset().is_none());
            if found.len() >= most {
                return (found, Some(position));
            }
            if slot.number() < position[list] {
                position[list] = slot.number();
                found.extend(matching(slot, cards.get(number, slot)).map(|view| (view, position)));
            }
        }
        (found, None)
    }

    /// Does one step of a search for open or dead jobs. Uses indexes to skip the done jobs, which can number millions.
    fn search_candidates<T>(
        &self,
        number: u64,
        state: JobStatus,
        (mut position, most): (SearchPosition, usize),
        mut matching: impl FnMut(Slot, Option<Card>) -> Option<T>,
    ) -> SearchStep<T> {
        let (key, cards) = (
            Key::queue(self.jobs.register(number).queue.clone()),
            &self.jobs.cards,
        );
        let (group, mut found) = (self.consumers.get(&key), Vec::new());
        for _ in 0..MAX_VISITS_PER_STEP {
            let of_group =
                group.and_then(|group| group.candidate_below(&key, &self.topics, state, position[0]));
            let of_card = cards
                .last_with_letter(number, position[0])
                .filter(|_| state == JobStatus::Dead);
            let Some(slot) = of_group.max(of_card).map(Slot::Offset) else {
                return (found, None);
            };
            position[0] = slot.number();
            found.extend(matching(slot, cards.get(number, slot)).map(|view| (view, position)));
            if found.len() >= most {
                break;
            }
        }
        (found, Some(position))
    }

    /// Returns false if the job's name, key or lane definitely does not match `filter`. Does not read the job's
    /// message, so a value that is stored only there is assumed to match.
    fn may_match(&self, register: &Register, slot: Slot, card: Option<&Card>, filter: &JobFilter) -> bool {
        let has_name = |name: &str| {
            // Compare the name only if the job's stored state (`card`) is sure to contain it. A state that was created
            // after the job's message can lack the name, which is in the message's headers.
            let complete =
                card.filter(|card| !card.id.is_empty() && (card.is_enqueued || slot.offset().is_some()));
            complete.is_none_or(|card| self.jobs.labels.text(card.name) == Some(name))
        };
        // Treat the key of a delayed job as unknown, because it is stored only in the job's message.
        let known_key = || Some(self.key_of_job(register, slot.offset()?, || card?.letter));
        let has_key = |wanted: &str| known_key().is_none_or(|key| key == Some(wanted));
        let is_in_lane =
            |lane: &str| known_key().is_none_or(|key| lane_of(key, self.lane_parts(&register.queue)) == lane);
        filter.name.as_deref().is_none_or(has_name)
            && filter.key.as_deref().is_none_or(has_key)
            && filter.lane.as_deref().is_none_or(is_in_lane)
    }

    /// Returns how many leading parts of a key form the name of its lane in this queue.
    pub fn lane_parts(&self, queue: &str) -> u64 {
        self.consumers
            .get(&Key::queue(queue))
            .map_or(0, |group| group.definition.settings.lanes)
    }
}
