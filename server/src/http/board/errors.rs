//! Counts the errors of all retrying and dead jobs of a group. Counting reads each of these jobs, so it runs in a
//! background task, and all requests share the result.

use std::{
    cmp::Reverse,
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};
use wiber_api::{
    bidi::isolate_bidi,
    board::{ErrorKind, Errors, cause, kind, pieces},
};
use wiber_client::{Group, JobState, ListedJob, WorkError};

use super::query_of;

/// Maximum number of groups whose error counts are cached.
const MAX_GROUPS: usize = 64;
/// Maximum number of pages that are read at the same time.
const MAX_CONCURRENT_READS: usize = 2;
/// Maximum number of error kinds that a count distinguishes. The result lists only the `MAX_LISTED_KINDS` most common ones.
const MAX_KINDS: usize = 10_000;
const MAX_LISTED_KINDS: usize = 50;
/// How long a result is cached, as a multiple of the time that counting the errors took.
const REUSE_FACTOR: u32 = 10;
/// A request waits this long for a new count to finish. After that, it returns the previous count. If there is none, it
/// returns the partial result so far.
const COUNT_WAIT_TIMEOUT: Duration = Duration::from_millis(700);

#[derive(Clone, Default)]
struct Tally {
    errors: Errors,
    failure: Option<WorkError>,
    /// `None` while a count runs.
    fresh_until: Option<Instant>,
}

/// A topic and a group.
type TopicAndGroup = (String, String);

pub(super) struct Tallies {
    all: Mutex<VecDeque<(TopicAndGroup, watch::Sender<Tally>)>>,
    turns: Semaphore,
}

impl Default for Tallies {
    fn default() -> Self {
        Self {
            all: Mutex::default(),
            turns: Semaphore::new(MAX_CONCURRENT_READS),
        }
    }
}

impl Tallies {
    pub(super) async fn errors_of(
        self: Arc<Self>,
        names: TopicAndGroup,
        group: Group,
    ) -> Result<Errors, WorkError> {
        let tally = self.tally_of(names);
        let is_due = |tally: &mut Tally| {
            tally
                .fresh_until
                .take_if(|until| *until <= Instant::now())
                .is_some()
        };
        if tally.send_if_modified(is_due) {
            tokio::spawn(self.count(group, tally.clone()));
        }
        let mut news = tally.subscribe();
        // Wait for the errors to be counted. If that takes too long, answer with the result known so far.
        drop(
            timeout(
                COUNT_WAIT_TIMEOUT,
                news.wait_for(|tally| tally.fresh_until.is_some()),
            )
            .await,
        );
        let Tally { errors, failure, .. } = tally.borrow().clone();
        failure.map_or(Ok(errors), Err)
    }

    fn tally_of(&self, names: TopicAndGroup) -> watch::Sender<Tally> {
        let mut all = self.all.lock();
        let known = all
            .iter()
            .position(|(known, _)| *known == names)
            .and_then(|at| all.remove(at));
        let due = || {
            watch::Sender::new(Tally {
                fresh_until: Some(Instant::now()),
                ..Tally::default()
            })
        };
        let entry = known.unwrap_or_else(|| (names, due()));
        all.push_front(entry.clone());
        all.truncate(MAX_GROUPS);
        entry.1
    }

    async fn count(self: Arc<Self>, group: Group, tally: watch::Sender<Tally>) {
        let (began, mut kinds) = (Instant::now(), ErrorKindCounter::default());
        let counting = async {
            for state in [JobState::Retrying, JobState::Dead] {
                let mut next = Some(0);
                // Stop if the tally was evicted from the cache. After an eviction, this task holds the only sender, so
                // `sender_count` is 1.
                while let Some(after) = next.filter(|_| tally.sender_count() > 1) {
                    let _turn = self.turns.acquire().await;
                    let list = group.jobs(query_of(state, after)).await?;
                    list.jobs
                        .iter()
                        .filter(|job| !job.sleeping)
                        .for_each(|job| kinds.add(job));
                    next = list.next_after;
                    if !tally.borrow().errors.is_complete {
                        tally.send_modify(|tally| tally.errors = kinds.errors(false));
                    }
                }
            }
            Ok(())
        };
        let failure = counting.await.err();
        let reuse = if failure.is_some() {
            Duration::ZERO
        } else {
            began.elapsed() * REUSE_FACTOR
        };
        tally.send_replace(Tally {
            errors: kinds.errors(failure.is_none()),
            failure,
            fresh_until: Some(Instant::now() + reuse),
        });
    }
}

#[derive(Default)]
struct ErrorKindCounter {
    /// The error kinds by name. Each also has its error text, split by `pieces`.
    by_name: HashMap<String, (ErrorKind, Vec<String>)>,
    counted: u64,
}

impl ErrorKindCounter {
    /// Counts the error of `job`. The caller must pass the jobs of each state in the order in which the node listed
    /// them.
    fn add(&mut self, job: &ListedJob) {
        let (name, line) = (kind(job), cause(job));
        self.counted += 1;
        if self.by_name.len() == MAX_KINDS && !self.by_name.contains_key(&name) {
            // Drop the rarer half of the kinds. Otherwise many unique errors could leave no room for a common error that
            // appears later.
            let mut all: Vec<_> = self.by_name.drain().collect();
            all.sort_unstable_by_key(|(_, (of, _))| Reverse(of.retrying + of.dead));
            self.by_name.extend(all.into_iter().take(MAX_KINDS / 2));
        }
        let (of, text) = self.by_name.entry(name).or_insert_with_key(|name| {
            let text = pieces(&line).map(|(piece, _)| piece.to_owned()).collect();
            (
                ErrorKind {
                    kind: name.clone(),
                    ..ErrorKind::default()
                },
                text,
            )
        });
        for (known, (piece, folded)) in text.iter_mut().zip(pieces(&line)) {
            if known != piece {
                *known = folded;
            }
        }
        let (count, after) = match job.state {
            JobState::Dead => (&mut of.dead, &mut of.after_letter),
            _ => (&mut of.retrying, &mut of.after),
        };
        if *count == 0 {
            *after = job.dead_offset.unwrap_or(job.offset).saturating_sub(1);
        }
        *count += 1;
    }

    fn errors(&self, is_complete: bool) -> Errors {
        let mut kinds: Vec<_> = self.by_name.values().collect();
        kinds.sort_unstable_by_key(|(of, text)| (Reverse(of.retrying + of.dead), text));
        Errors {
            kinds: kinds
                .into_iter()
                .take(MAX_LISTED_KINDS)
                .map(|(of, text)| ErrorKind {
                    text: isolate_bidi(&text.concat()),
                    ..of.clone()
                })
                .collect(),
            counted: self.counted,
            is_complete,
        }
    }
}
