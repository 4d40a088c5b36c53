//! Finds the groups and NATS consumers that need an operator's attention, for the alerts and the dashboard.
//!
//! The node checks all groups in periodic *rounds*, and remembers when each problem (*trouble*) began.
//!
//! The metrics can name only a few of up to 100,000 groups, so they name those with the oldest problems. No alert is
//! missed, because alerts fire only on problems that have lasted a while.

use std::{cmp::Reverse, collections::BTreeMap};

use tokio::time::Instant;
use wiber_protocol::{
    group_report::{GroupSummary, MAX_REPORTED_GROUPS},
    line::GroupDetails,
    progress::{Harm, Progress},
};
use wiber_state::AttemptTotals;

use super::problems::{Comparison, PROBLEMS, Trigger};
use super::progress::{GroupSample, RatesAndTimers, open_job_count};

/// Maximum number of groups that are named for each kind of trouble. The others are only counted.
pub const MAX_NAMED: usize = 50;
/// The index of the problem "lost jobs" in [`PROBLEMS`].
const LOST_JOBS_ROW: usize = Harm::Lost as usize;

/// The groups with one kind of trouble.
#[derive(Debug)]
pub struct TroubledGroups {
    /// The value of the metrics' label `trouble`.
    pub label: &'static str,
    pub count: usize,
    /// Up to [`MAX_NAMED`] of the affected groups, each with the time at which its trouble began.
    pub named: Vec<(Instant, GroupDetails)>,
}

/// Numbers of lost jobs, by topic and group.
pub(crate) type Losses = BTreeMap<(String, String), u64>;

/// The result of one periodic check of all groups.
#[derive(Debug, Default)]
pub struct Findings {
    pub troubles: Vec<TroubledGroups>,
    /// The progress of the groups, keyed by `(topic, group)`. A group is included if it has jobs, recent attempts or a
    /// `Harm`, such as a hung job. `None` before the first round.
    progress: Option<BTreeMap<(String, String), Progress>>,
    /// Up to [`MAX_REPORTED_GROUPS`] groups from `progress`. The groups with the most severe `Harm` come first, and
    /// then the busiest groups.
    pub busiest: Vec<GroupSummary>,
    /// Whether some group has open jobs or recent attempts. If so, the findings can change even without a new log
    /// entry.
    pub(crate) is_moving: bool,
}

impl Findings {
    /// Returns a group's counts `[sleeping jobs, jobs that wait behind a sleeping job with the same key]`.
    pub fn sleeping_job_counts(&self, topic: &str, group: &str) -> [u64; 2] {
        let known = self
            .progress
            .as_ref()
            .and_then(|all| all.get(&(topic.to_owned(), group.to_owned())));
        known.map_or([0; 2], |of| [of.sleeping, of.behind_sleepers])
    }

    pub(crate) fn progress(&self, line: &GroupDetails) -> Option<Box<Progress>> {
        let known = self
            .progress
            .as_ref()?
            .get(&(line.topic.clone(), line.group.clone()));
        Some(known.cloned().unwrap_or_default().into())
    }
}

/// A group's counters at one moment. A group that has been idle since the node started need not be sampled.
#[derive(Clone)]
pub(crate) struct Sample {
    pub line: GroupDetails,
    /// The number of pending records, not counting those that are parked or sleeping.
    pub pending: u64,
    pub facts: GroupSample,
}

/// The values remembered from a group's previous sample, for comparison with the next one.
#[derive(Clone, Copy, Default)]
struct PreviousSample {
    dead_letters: u64,
    next_offset: u64,
    lag: u64,
    /// The number of successful attempts, or `None` if the queue has no sleeping jobs. Progress is judged by this
    /// number, because a job that sleeps for days makes the age of the oldest job meaningless.
    good_runs: Option<u64>,
    lost: u64,
    newly_lost: u64,
    /// When each trouble began, in the order of [`PROBLEMS`]. `None` if the group does not have that trouble.
    since: [Option<Instant>; PROBLEMS.len()],
}

/// Detects troubles by comparing each group's current sample with its sample from the previous round.
#[derive(Default)]
pub(crate) struct TroubleDetector {
    /// The previous round's observations, by topic and group. `None` before the first round.
    seen: Option<BTreeMap<(String, String), (PreviousSample, RatesAndTimers)>>,
    last_round: Option<Instant>,
    /// The jobs that were lost before the node started. The detector's first check does not report them as new losses.
    earlier: Losses,
    /// The cluster time at which the node started. The detector's first check ignores dead letters from before this
    /// time.
    began_ms: i64,
}

impl TroubleDetector {
    pub(crate) fn new(earlier: Losses, began_ms: i64) -> Self {
        Self {
            earlier,
            began_ms,
            ..Self::default()
        }
    }

    /// Returns which publish times the caller must read from the log, as two flags: `[the group's oldest unfinished
    /// job, its most recently started job]`.
    pub(crate) fn needed_publish_times(&self, sample: &Sample) -> [bool; 2] {
        let key = (sample.line.topic.clone(), sample.line.group.clone());
        let known = self.seen.as_ref().and_then(|all| all.get(&key));
        known.map_or([open_job_count(&sample.facts.counts) > 0, true], |(_, pace)| {
            pace.needed_publish_times(&sample.facts)
        })
    }

    pub(crate) fn evaluate_round(&mut self, samples: &[Sample], now: Instant) -> Findings {
        let (earlier, last_round) = (std::mem::take(&mut self.earlier), self.last_round.replace(now));
        let (mut busy, mut is_moving) = (Vec::new(), false);
        let (mut seen, mut found) = (BTreeMap::new(), PROBLEMS.map(|_| Vec::new()));
        for sample in samples {
            let key = (sample.line.topic.clone(), sample.line.group.clone());
            let (before, mut pace) = if let Some(all) = &self.seen {
                let new = || {
                    (
                        PreviousSample::default(),
                        RatesAndTimers::new(last_round.unwrap_or(now), AttemptTotals::default()),
                    )
                };
                all.get(&key).copied().unwrap_or_else(new)
            } else {
                let is_new = sample.facts.last_dead_ms >= Some(self.began_ms);
                let seen = PreviousSample {
                    dead_letters: sample.line.dead_letters.saturating_sub(is_new.into()),
                    lost: earlier.get(&key).copied().unwrap_or(0),
                    ..PreviousSample::default()
                };
                (seen, RatesAndTimers::new(now, sample.facts.signs.attempts))
            };
            let after = before.updated_with(sample, now);
            for (groups, since) in found.iter_mut().zip(after.since) {
                groups.extend(since.map(|since| (since, &sample.line)));
            }
            let progress = pace.add_sample(&sample.facts, after.newly_lost, now);
            is_moving |=
                open_job_count(&progress.awake()) > 0 || progress.done_per_s + progress.failed_per_s > 0.0;
            busy.extend((progress != Progress::default()).then_some((sample, progress)));
            seen.insert(key, (after, pace));
        }
        self.seen = Some(seen);
        let rank = |of: &Progress| {
            (
                of.rank().0,
                (of.done_per_s + of.failed_per_s).to_bits(),
                of.rank().1,
            )
        };
        busy.sort_by_key(|(_, progress)| Reverse(rank(progress)));
        let busiest = busy
            .iter()
            .take(MAX_REPORTED_GROUPS)
            .map(|(sample, progress)| GroupSummary {
                line: sample.line.clone(),
                paused: sample.facts.is_paused,
                progress: Some(progress.clone().into()),
            });
        let busiest = busiest.collect();
        let by_name = busy
            .into_iter()
            .map(|(of, progress)| ((of.line.topic.clone(), of.line.group.clone()), progress));
        let troubled = PROBLEMS.iter().zip(found).filter_map(|(problem, mut groups)| {
            let (label, trigger) = problem.alert?;
            if matches!(trigger, Trigger::After(..)) {
                groups.sort_by_key(|(since, _)| Reverse(*since));
            } else {
                groups.sort_by_key(|(since, _)| *since);
            }
            let named = groups.iter().take(MAX_NAMED);
            Some(TroubledGroups {
                label,
                count: groups.len(),
                named: named.map(|&(since, line)| (since, line.clone())).collect(),
            })
        });
        Findings {
            troubles: troubled.collect(),
            progress: Some(by_name.collect()),
            busiest,
            is_moving,
        }
    }
}

impl PreviousSample {
    fn updated_with(self, sample: &Sample, now: Instant) -> Self {
        let line = &sample.line;
        let GroupSample {
            sleeping,
            behind_sleepers,
            signs,
            ..
        } = &sample.facts;
        let lag = line.lag.saturating_sub(sleeping + behind_sleepers);
        let good_runs = (*sleeping > 0).then_some(signs.attempts.done + signs.attempts.slept);
        let has_no_member = (line.members == Some(0) || sample.facts.lacks_worker_for_steps) && lag > 0;
        let stands = (line.next_offset, good_runs) == (self.next_offset, self.good_runs)
            && lag >= self.lag
            && lag > sample.pending;
        // Compute the losses since the previous sample. A lower count means that the group was moved to another offset,
        // which resets the count. In that case the whole current count is new.
        let (more_lost, were_lost) = match sample.facts.counts.lost.checked_sub(self.lost) {
            Some(more) => (more, self.newly_lost),
            None => (sample.facts.counts.lost, 0),
        };
        let comparison = Comparison {
            new_losses: more_lost,
            new_dead_letters: line.dead_letters.saturating_sub(self.dead_letters),
            parked_keys: sample.facts.parked_keys,
            lag,
            is_paused: sample.facts.is_paused,
            has_no_member,
            stands_still: stands,
        };
        let mut since = self.since;
        since[LOST_JOBS_ROW].take_if(|_| were_lost == 0);
        for (problem, since) in PROBLEMS.iter().zip(&mut since) {
            *since = problem.alerting_since(&comparison, *since, now);
        }
        Self {
            dead_letters: line.dead_letters,
            next_offset: line.next_offset,
            lag,
            good_runs,
            lost: sample.facts.counts.lost,
            newly_lost: since[LOST_JOBS_ROW].map_or(0, |_| were_lost + more_lost),
            since,
        }
    }
}

#[cfg(test)]
mod tests;
