//! Judges the health of a group by its progress, because a busy group and a stuck group can have the same job counts.
//!
//! The node samples its groups in rounds. `GroupSample` is one sample. `RatesAndTimers` accumulates the earlier
//! samples: the rates of done and failed jobs, and when the group began to stall or fail. From these two, the node
//! derives the group's *harms*: problems such as a hung job or a missing worker.

#![expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates and estimates"
)]

use tokio::time::Instant;
use wiber_protocol::{
    jobs::JobCounts,
    lanes::LaneWait,
    progress::{Harm, Progress},
};
use wiber_state::{AttemptTotals, ProgressFigures};

use super::problems::Diagnosis;

/// A group must fail or stall for this long before the problem is reported. So a deployment, or a short outage of the
/// workers' database, causes no report.
const GRACE_PERIOD_MS: u64 = 30_000;
/// A group counts as behind only if a job has waited at least this long. A job counts as hung only if it has run at
/// least this long.
const MIN_OVERDUE_MS: u64 = 60_000;
/// A job counts as hung after running this long, while the group's usual run time is unknown and no other job waits.
const FIRST_RUN_LIMIT_MS: u64 = 300_000;
/// Raises the time limit for groups with slow jobs. A job is overdue after waiting or running for `HUNG_FACTOR` × the
/// usual run time, or for `MIN_OVERDUE_MS` if that is longer.
const HUNG_FACTOR: u64 = 5;
/// Two thresholds share this value. A group needs at least this many failures in a row to count as failing. A single
/// job needs at least this many failures to count as a poison job.
const MANY_FAILURES: u64 = 3;
/// If this many jobs are retrying and none has succeeded recently, consecutive failures are blamed on the whole group
/// rather than on single jobs.
const MANY_RETRYING: u64 = 10;
/// A group is unreliable if this share of its recent attempts has failed, in at least `MIN_UNRELIABLE_JOBS` different jobs.
const UNRELIABLE_SHARE: f64 = 0.2;
const MIN_UNRELIABLE_JOBS: f64 = 5.0;
/// After this many successes in a row, earlier failures no longer count. A group that still fails at the rate
/// `UNRELIABLE_SHARE` has only a 1 % chance of such a streak.
const SUCCESSES_TO_RECOVER: u64 = 20;
/// A group stops counting as unreliable once its failed jobs have all ended and nothing has failed for
/// `MIN_FAILURE_FREE_MS`. If failures are rare, the required time is longer: `FAILURE_FREE_GAP_FACTOR` times the usual
/// gap between failures.
const MIN_FAILURE_FREE_MS: u64 = 3_000;
const FAILURE_FREE_GAP_FACTOR: u64 = 4;
/// The time constants of the exponentially decaying counts of attempts, in seconds. `SHORT_DECAY_S` is used for the current
/// rates, and `LONG_DECAY_S` for the share of failed attempts.
const SHORT_DECAY_S: f64 = 5.0;
const LONG_DECAY_S: f64 = 120.0;

/// One sample of a group's state.
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupSample {
    /// The group's job counts. Three kinds of jobs are excluded and counted separately: jobs in paused lanes
    /// (`in_paused_lanes`), sleeping jobs (`sleeping`), and jobs that wait behind a sleeping job (`behind_sleepers`).
    pub counts: JobCounts,
    pub in_paused_lanes: u64,
    /// The waiting jobs in lanes that a worker has deferred. `counts` includes them.
    pub in_deferred_lanes: u64,
    pub sleeping: u64,
    pub behind_sleepers: u64,
    pub signs: ProgressFigures,
    pub parked_keys: u64,
    /// The progress that the longest-running job ([`ProgressFigures::oldest_delivery`]) has reported, as the bits of an `f64`.
    pub fraction: Option<u64>,
    /// The date of the newest dead letter. `None` if the group's recent events include no dead letter.
    pub last_dead_ms: Option<i64>,
    pub is_paused: bool,
    /// Whether the node currently knows of no leader. No group can make progress without a leader, so this time does
    /// not count as a stall.
    pub is_out: bool,
    /// Whether the group has a worker. `None` for a NATS consumer, because each node knows only its own NATS clients.
    pub has_worker: Option<bool>,
    /// Whether jobs with steps wait because no worker supports steps. See [`Progress::lacks_worker_for_steps`].
    pub lacks_worker_for_steps: bool,
    /// Whether a NATS consumer has reached its `max_ack_pending`.
    pub is_full: bool,
    pub held_by: Option<LaneWait>,
    pub next_attempt_in_ms: Option<u64>,
    pub dismissed: Vec<Harm>,
    /// The number of lost jobs whose warning no user has dismissed yet.
    pub undismissed_lost: u64,
    /// The offset of the oldest open job.
    pub oldest: u64,
    /// The age of the oldest open job. The next field, `waited_ms`, is how long the job that started last had to wait.
    /// Each is `None` if that job's record was not read in this round.
    pub oldest_ms: Option<u64>,
    pub waited_ms: Option<u64>,
}

/// Exponentially decaying sums of elapsed time and attempts, in which older events count less.
#[derive(Clone, Copy, Default)]
struct DecayingSums {
    seconds: f64,
    done: f64,
    /// The number of successful attempts, with older attempts weighted less. An attempt is successful if it leaves the
    /// job done or sleeping.
    good: f64,
    failed: f64,
    first_failed: f64,
}

impl DecayingSums {
    fn add(&mut self, seconds: f64, new: &AttemptTotals, constant_s: f64) {
        let kept = (-seconds / constant_s).exp();
        self.seconds = self.seconds * kept + seconds;
        for (sum, more) in [
            (&mut self.done, new.done),
            (&mut self.good, new.done + new.slept),
            (&mut self.failed, new.failed),
            (&mut self.first_failed, new.first_failed),
        ] {
            *sum = *sum * kept + more as f64;
            if *sum < 0.01 {
                *sum = 0.0;
            }
        }
    }

    fn failed_share(self) -> f64 {
        self.failed / (self.good + self.failed).max(1.0)
    }

    fn per_s(self, sum: f64) -> f64 {
        sum / self.seconds.max(1.0)
    }
}

/// A group's rates and timers, accumulated over all sampling rounds so far.
#[derive(Clone, Copy)]
pub(crate) struct RatesAndTimers {
    at: Instant,
    attempts: AttemptTotals,
    short: DecayingSums,
    long: DecayingSums,
    /// The same decaying counts of attempts as in `long`, except that these are reset when the group has recovered.
    judged: DecayingSums,
    /// Tracks how often a job fails that had not failed before: `(time of the last sample with such a failure, moving
    /// average of the milliseconds between such samples)`.
    new_failures: Option<(Instant, u64)>,
    /// The start times of three periods. Since `stalled_since`, jobs have been open but none has succeeded. Since
    /// `waiting_since`, jobs have been waiting. Since `idle_since`, jobs could have started but none has.
    stalled_since: Instant,
    waiting_since: Instant,
    idle_since: Instant,
    /// Set during a streak of failures: `(time of the first failure, attempt counters before the streak)`.
    failing: Option<(Instant, AttemptTotals)>,
    last_failure: Option<Instant>,
    /// The number of successful attempts since the last round that had a failure.
    good_in_a_row: u64,
    /// `(number of the oldest running delivery, time at which it was first seen)`.
    running: Option<(u64, Instant)>,
    /// `(progress that the longest-running job has reported, time of its last change)`. See [`GroupSample::fraction`].
    fraction: (Option<u64>, Instant),
    /// The usual run time of an attempt. If a sample's mean run time is higher, this value jumps to it. Otherwise it
    /// falls by at most 1/64 per sample.
    usual_ms: Option<u64>,
    /// The oldest open job: `(offset, age in milliseconds, whether the age was read from its record)`.
    oldest: Option<(u64, u64, bool)>,
    waited_ms: Option<u64>,
    ran_ms: Option<u64>,
    /// When a rate limit last held jobs back. This is remembered because a single sample can miss the limit, which
    /// lifts briefly each time it admits a job.
    rate_limited_at: Option<Instant>,
    /// How many jobs were waiting at the time `waiting_since + MIN_OVERDUE_MS`. Later counts are compared with this to
    /// detect a growing backlog.
    initial_backlog: u64,
}

fn attempts_between(before: &AttemptTotals, now: &AttemptTotals) -> AttemptTotals {
    // Subtract with saturation, because the counters start at 0 again when a snapshot is installed.
    let more = |read: fn(&AttemptTotals) -> u64| read(now).saturating_sub(read(before));
    AttemptTotals {
        started: more(|of| of.started),
        done: more(|of| of.done),
        slept: more(|of| of.slept),
        failed: more(|of| of.failed),
        first_failed: more(|of| of.first_failed),
        timed_out: more(|of| of.timed_out),
        timed: more(|of| of.timed),
        timed_ms: more(|of| of.timed_ms),
    }
}

fn ms_between(from: Instant, to: Instant) -> u64 {
    (to - from).as_millis().try_into().unwrap_or(u64::MAX)
}

impl RatesAndTimers {
    /// Starts tracking a group that was idle at the time `at`. `attempts` are its counters at that time.
    pub(crate) fn new(at: Instant, attempts: AttemptTotals) -> Self {
        Self {
            at,
            attempts,
            short: DecayingSums::default(),
            long: DecayingSums::default(),
            judged: DecayingSums::default(),
            new_failures: None,
            stalled_since: at,
            waiting_since: at,
            idle_since: at,
            failing: None,
            last_failure: None,
            good_in_a_row: 0,
            running: None,
            fraction: (None, at),
            usual_ms: None,
            oldest: None,
            waited_ms: None,
            ran_ms: None,
            rate_limited_at: None,
            initial_backlog: 0,
        }
    }

    /// Returns which publish times must be read from the log for this sample: `[that of the oldest open job, that of
    /// the job that started last]`.
    pub(crate) fn needed_publish_times(&self, facts: &GroupSample) -> [bool; 2] {
        [
            open_job_count(&facts.counts) > 0
                && self.oldest.is_none_or(|of| (of.0, of.2) != (facts.oldest, true)),
            facts.signs.attempts.started != self.attempts.started,
        ]
    }

    /// Adds the group's sample of this round, and returns the group's progress. `newly_lost` counts the jobs that the
    /// group has lost recently.
    pub(crate) fn add_sample(&mut self, facts: &GroupSample, newly_lost: u64, now: Instant) -> Progress {
        self.advance(facts, now);
        let counts = JobCounts {
            lost: match facts.undismissed_lost {
                0 => newly_lost,
                more => more.min(newly_lost),
            },
            done: 0,
            cancelled: 0,
            ..facts.counts
        };
        let good_per_s = self.long.per_s(self.long.good);
        let most_failed = facts.signs.most_failed.filter(|(_, failures)| *failures > 0);
        let mut progress = Progress {
            counts,
            parked_keys: facts.parked_keys,
            sleeping: facts.sleeping,
            behind_sleepers: facts.behind_sleepers,
            lacks_worker_for_steps: facts.lacks_worker_for_steps,
            done_per_s: self.short.per_s(self.short.done),
            failed_per_s: self.short.per_s(self.short.failed),
            failed_share: self.judged.failed_share(),
            stalled_ms: ms_between(self.stalled_since, now),
            failing_ms: self.failing.map_or(0, |(first, _)| ms_between(first, now)),
            timeouts: self.failure_streak().timed_out,
            oldest_ms: self.oldest.map(|(_, age_ms, _)| age_ms),
            waited_ms: self.waited_ms,
            ran_ms: self.ran_ms,
            longest_job: facts.signs.oldest_delivery.map(|(_, offset)| offset),
            longest_ms: self.running.map_or(0, |(_, seen)| ms_between(seen, now)),
            most_failed_job: most_failed.map(|(offset, _)| offset),
            most_failures: most_failed.map_or(0, |(_, failures)| failures),
            next_attempt_in_ms: facts.next_attempt_in_ms.filter(|_| counts.retrying > 0),
            held_by: facts.held_by,
            left_ms: (counts.waiting > 0 && good_per_s > 0.0)
                .then(|| (1_000.0 * counts.waiting as f64 / good_per_s) as u64),
            ..Progress::default()
        };
        let diagnosis = self.diagnose(facts, &progress, now);
        let harms = diagnosis.harms(facts.is_paused);
        (progress.dismissed, progress.harms) = harms.partition(|harm| facts.dismissed.contains(harm));
        if facts.in_paused_lanes > 0 {
            progress.held_by = progress
                .held_by
                .or((counts.waiting == 0).then_some(LaneWait::LanePaused));
            progress.counts.waiting += facts.in_paused_lanes;
        }
        progress.counts.waiting += facts.behind_sleepers;
        progress.counts.retrying += facts.sleeping;
        progress
    }

    fn advance(&mut self, facts: &GroupSample, now: Instant) {
        let (before, elapsed_ms) = (self.attempts, ms_between(self.at, now));
        let (new, is_open) = (
            attempts_between(&before, &facts.signs.attempts),
            open_job_count(&facts.counts) > 0,
        );
        (self.at, self.attempts) = (now, facts.signs.attempts);
        self.short.add(elapsed_ms as f64 / 1_000.0, &new, SHORT_DECAY_S);
        self.long.add(elapsed_ms as f64 / 1_000.0, &new, LONG_DECAY_S);
        self.judged.add(elapsed_ms as f64 / 1_000.0, &new, LONG_DECAY_S);
        // Restart all three timers if no progress can be expected: the group is paused, no leader is known, or no job
        // is open. Also restart them if no job was open at the previous sample (`oldest` is `None`), because the jobs
        // might have only just arrived.
        let rests = facts.is_paused || facts.is_out || !is_open || self.oldest.is_none();
        for (since, ends) in [
            (&mut self.stalled_since, rests || new.done + new.slept > 0),
            (&mut self.waiting_since, rests || facts.counts.waiting == 0),
            (
                &mut self.idle_since,
                rests || new.started + new.done > 0 || !can_start(facts),
            ),
        ] {
            *since = if ends { now } else { *since };
        }
        if matches!(facts.held_by, Some(LaneWait::Rate | LaneWait::LaneRate)) {
            self.rate_limited_at = Some(now);
        }
        if ms_between(self.waiting_since, now) <= MIN_OVERDUE_MS {
            self.initial_backlog = facts.counts.waiting;
        }
        self.last_failure = (new.failed > 0).then_some(now).or(self.last_failure);
        self.good_in_a_row = if new.failed > 0 {
            0
        } else {
            self.good_in_a_row + new.done + new.slept
        };
        if self.good_in_a_row >= SUCCESSES_TO_RECOVER && self.judged.failed_share() >= UNRELIABLE_SHARE {
            self.judged = DecayingSums {
                good: self.good_in_a_row as f64,
                ..DecayingSums::default()
            };
        }
        if new.first_failed > 0 {
            let earlier = self
                .new_failures
                .filter(|(last, _)| ms_between(*last, now) < MIN_OVERDUE_MS);
            self.new_failures = Some((
                now,
                earlier.map_or(0, |(last, gap_ms)| (3 * gap_ms + ms_between(last, now)) / 4),
            ));
        }
        // The streak of failures continues while a failed job is unfinished, or the last failure is recent.
        //
        // Jobs that die at their first attempt would slip through that test. So in a group with dead jobs, it also
        // continues while jobs are running or failing.
        let goes_on = has_failed_job(facts)
            || self.has_failed_within(self.required_failure_free_ms(), now)
            || (facts.counts.dead > 0
                && (facts.counts.running > 0 || self.has_failed_within(MIN_OVERDUE_MS, now)));
        if new.done + new.slept > 0 || !goes_on {
            self.failing = None;
        } else if new.failed > 0 {
            self.failing.get_or_insert((now, before));
        }
        self.running = facts.signs.oldest_delivery.map(|(delivery, _)| {
            self.running
                .filter(|(seen, _)| *seen == delivery && !facts.is_out)
                .unwrap_or((delivery, now))
        });
        if facts.fraction != self.fraction.0 {
            self.fraction = (facts.fraction, now);
        }
        let ran_ms = new.timed_ms.checked_div(new.timed);
        if let Some(ran_ms) = ran_ms {
            self.usual_ms = Some(ran_ms.max(self.usual_ms.map_or(0, |usual_ms| usual_ms - usual_ms / 64)));
        }
        let is_busy = self.short.good + self.short.failed > 0.0;
        self.ran_ms = ran_ms.or(self.ran_ms.filter(|_| is_busy));
        self.waited_ms = facts.waited_ms.or(self.waited_ms.filter(|_| is_busy));
        self.oldest = is_open.then(|| match (facts.oldest_ms, self.oldest) {
            (Some(age_ms), _) => (facts.oldest, age_ms, true),
            (None, Some((offset, age_ms, is_read))) if offset == facts.oldest => {
                (offset, age_ms + elapsed_ms, is_read)
            }
            // Another job is now the oldest. Until its record is read, keep the age of the previous oldest job.
            (None, earlier) => (facts.oldest, earlier.map_or(0, |(_, age_ms, _)| age_ms), false),
        });
    }

    fn required_failure_free_ms(&self) -> u64 {
        (FAILURE_FREE_GAP_FACTOR * self.new_failures.map_or(0, |(_, gap_ms)| gap_ms))
            .clamp(MIN_FAILURE_FREE_MS, MIN_OVERDUE_MS)
    }

    fn has_failed_within(&self, period_ms: u64, now: Instant) -> bool {
        self.last_failure
            .is_some_and(|last| ms_between(last, now) < period_ms)
    }

    /// Returns the attempt counters for the current streak of failures. All counters are 0 if there is no streak.
    fn failure_streak(&self) -> AttemptTotals {
        self.failing
            .map_or_default(|(_, before)| attempts_between(&before, &self.attempts))
    }

    /// Finds what is wrong with the group. Leaves out a problem that is only the consequence of another problem.
    fn diagnose(&self, facts: &GroupSample, progress: &Progress, now: Instant) -> Diagnosis {
        let (counts, streak) = (&progress.counts, self.failure_streak());
        let (is_parked, is_stalled) = (facts.parked_keys > 0, progress.stalled_ms >= GRACE_PERIOD_MS);
        let has_no_worker = can_start(facts)
            && match facts.has_worker {
                Some(has_worker) => !has_worker || facts.lacks_worker_for_steps,
                None => counts.running == 0 && ms_between(self.idle_since, now) >= GRACE_PERIOD_MS,
            };
        let long_ms = MIN_OVERDUE_MS.max(HUNG_FACTOR * self.usual_ms.unwrap_or(0));
        let most_ms = if self.usual_ms.is_none() && counts.waiting == 0 {
            FIRST_RUN_LIMIT_MS
        } else {
            long_ms
        };
        let times_out = 2 * streak.timed_out > streak.failed && is_stalled;
        let quiet_ms = progress.longest_ms.min(ms_between(self.fraction.1, now));
        let hangs = !has_no_worker && (times_out || quiet_ms >= most_ms);
        let fails = !times_out
            && streak.failed >= MANY_FAILURES
            && (streak.first_failed > 1 || (counts.retrying >= MANY_RETRYING && self.long.good < 0.5))
            && open_job_count(counts) + counts.dead > 0;
        let is_unreliable = !fails
            && self.long.good > 0.0
            && self.judged.first_failed >= MIN_UNRELIABLE_JOBS
            && progress.failed_share >= UNRELIABLE_SHARE
            && self.has_failed_within(
                if has_failed_job(facts) {
                    MIN_OVERDUE_MS
                } else {
                    self.required_failure_free_ms()
                },
                now,
            );
        let is_explained = has_no_worker || hangs || fails || is_parked;
        let stands = !is_explained
            && (counts.waiting > 0 && counts.running == 0 && facts.held_by.is_none())
            && is_stalled;
        let read_age_ms = self
            .oldest
            .and_then(|(_, age_ms, is_read)| is_read.then_some(age_ms));
        let is_deferred = matches!(facts.held_by, Some(LaneWait::Deferred | LaneWait::LaneDeferred));
        // Waiting jobs are expected under a rate limit. So a recently rate-limited group does not count as behind,
        // unless its backlog has grown by more than 10 %.
        let is_paced = self
            .rate_limited_at
            .is_some_and(|at| ms_between(at, now) < GRACE_PERIOD_MS)
            && counts.waiting <= self.initial_backlog + self.initial_backlog.div_ceil(10);
        let is_behind = !(is_explained || stands || is_deferred || is_paced)
            && ms_between(self.waiting_since, now).min(read_age_ms.unwrap_or(u64::MAX)) >= long_ms
            && progress.left_ms.is_none_or(|left_ms| left_ms >= MIN_OVERDUE_MS);
        let is_poisoned = !(fails || times_out || is_unreliable) && progress.most_failures >= MANY_FAILURES;
        Diagnosis {
            lost: counts.lost,
            dead: counts.dead,
            parked_keys: facts.parked_keys,
            is_failing: fails && progress.failing_ms >= GRACE_PERIOD_MS,
            hangs,
            has_no_worker,
            is_unreliable,
            is_poisoned,
            is_stalled: stands,
            is_behind,
        }
    }
}

pub(crate) fn open_job_count(counts: &JobCounts) -> u64 {
    counts.waiting + counts.running + counts.retrying
}

/// Returns whether a job that has failed is still open.
fn has_failed_job(facts: &GroupSample) -> bool {
    facts.counts.retrying > 0 || facts.signs.most_failed.is_some_and(|(_, failures)| failures > 0)
}

/// Returns whether a worker could start a job now, judging only by the sampled counts.
fn can_start(facts: &GroupSample) -> bool {
    let is_held = facts.held_by == Some(LaneWait::Deferred)
        || (facts.has_worker.is_none() && (facts.is_full || facts.held_by.is_some()));
    (facts.counts.waiting > facts.in_deferred_lanes && !is_held)
        || (facts.counts.retrying > 0 && facts.next_attempt_in_ms == Some(0))
}

#[cfg(test)]
mod tests;
