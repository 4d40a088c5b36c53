//! Finds the jobs that have become slow, and any deploy that happened at the same time.
//!
//! For each job name, `levels.rs` divides the last day into *levels*: periods with a steady running time. A name counts
//! as slow if its jobs now take at least twice as long as they used to.

mod levels;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use wiber_protocol::job::{Figures, NameFigures, VersionMark};

use self::levels::{Level, MIN_ATTEMPTS, Period, Sample};
use crate::words::as_float;

const MIN_FACTOR: f64 = 2.0;
const MIN_INCREASE_MS: f64 = 100.0;
/// Without a deploy, the running time must increase by at least this much to count as a slowdown. A busy machine or a
/// slow disk can add this much to any job.
const BUSY_MACHINE_MS: f64 = 250.0;
/// A slowdown must last at least this long, so that a spike does not count. The normal speed before it must also have
/// lasted this long, so that one burst of jobs is not taken as normal. After a deploy, `MIN_LASTING_AFTER_DEPLOY_MS`
/// applies instead.
const MIN_LASTING_MS: i64 = 120_000;
const MIN_LASTING_AFTER_DEPLOY_MS: i64 = 30_000;
/// A deploy can be blamed for a slowdown that begins up to this long after the new version's first worker joined.
const DEPLOY_LEAD_MS: f64 = 120_000.0;
/// A deploy can be blamed for a slowdown even if it came up to this long after the estimated start. The estimate can be
/// too early, because no job might end for a while during a deploy.
const DEPLOY_GAP_MS: i64 = 120_000;
/// Jobs can become slower in several stages, for example during a rolling deploy. Stages shorter than this count as one
/// slowdown.
const MAX_RAMP_MS: i64 = 900_000;
/// A period with a steady running time becomes the new normal once it has this many attempts and has lasted for
/// `SETTLED_MS`. Earlier periods are then ignored.
const SETTLED_ATTEMPTS: u64 = 30;
const SETTLED_MS: i64 = 3_600_000;
/// The slowdown of a job name is over when this many of its newest attempts are fast on average.
const RECOVERY_ATTEMPTS: u64 = 10;
/// Maximum number of slow names that are listed. Further slow names are only counted.
const MAX_SLOW_NAMES: usize = 20;
const MAX_LONGEST_NAMES: usize = 3;

/// The slow jobs of all queues. Dates are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Slowdowns {
    pub at_ms: i64,
    /// Whether the node could not confirm that it is current.
    pub stale: bool,
    /// Whether queues may be missing, because the cluster has reached its limit for job statistics.
    pub full: bool,
    /// The number of job names whose jobs have become slow.
    pub slower_count: u64,
    /// Up to 20 of the job names whose jobs have become slow, starting with the one that slowed down by the largest
    /// factor.
    pub slower: Vec<RunningTime>,
    /// The three job names with the longest running times, among those that have not become slower.
    pub longest: Vec<RunningTime>,
}

/// How long the jobs of one name take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RunningTime {
    pub queue: String,
    /// The jobs' name. `null` for the jobs without a name, and if `others` is true.
    pub name: Option<String>,
    /// Whether this entry sums up all job names that have no statistics of their own.
    pub others: bool,
    /// The mean running time of the attempts, counted since the last time that the jobs became slower or faster.
    pub mean_ms: u64,
    pub slowdown: Option<Slowdown>,
}

/// An ongoing increase in the time that jobs take to run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Slowdown {
    /// The mean running time before the rise.
    pub before_ms: u64,
    /// When the slowdown began: the time of the deploy that coincided with it, or an estimate if there was no deploy.
    pub since_ms: i64,
    /// The version that was deployed at the time of the rise, if any.
    pub version: Option<String>,
}

impl Slowdowns {
    pub fn from_figures(figures: &Figures) -> Self {
        let times = figures.queues.iter().flat_map(|of| {
            let names = of.names.iter();
            names.filter_map(|name| RunningTime::from_figures(&of.queue, name, &of.marks, figures.at_ms))
        });
        let (mut slower, mut longest): (Vec<_>, Vec<_>) = times.partition(|time| time.slowdown.is_some());
        let slower_count = slower.len() as u64;
        slower.sort_by(|a, b| b.factor().total_cmp(&a.factor()));
        slower.truncate(MAX_SLOW_NAMES);
        longest.sort_by_key(|time| Reverse(time.mean_ms));
        longest.truncate(MAX_LONGEST_NAMES);
        Self {
            at_ms: figures.at_ms,
            stale: figures.stale,
            full: figures.full,
            slower_count,
            slower,
            longest,
        }
    }
}

impl RunningTime {
    /// Returns `None` if no attempt has ended.
    pub fn from_figures(queue: &str, name: &NameFigures, marks: &[VersionMark], now_ms: i64) -> Option<Self> {
        let periods = levels::periods(name, now_ms);
        let levels = levels::divide_into_levels(&periods);
        // A short spike can hide an earlier slowdown. So if no slowdown is found, drop the newest rise in running time
        // and search again. Repeat this for each rise.
        let rises = levels
            .windows(2)
            .rev()
            .take_while(|pair| pair[0].mean() < pair[1].mean());
        let slowdown =
            (0..=rises.count()).find_map(|spikes| find_slowdown(&levels[..levels.len() - spikes], marks));
        Some(Self {
            queue: queue.to_owned(),
            name: name.name.clone(),
            others: name.others,
            mean_ms: levels.last()?.sample_without_outliers().ran.mean_ms()?,
            slowdown: slowdown.filter(|found| !has_recovered(&periods, found)),
        })
    }

    /// Returns the ratio of the current running time to the running time before the rise.
    pub fn factor(&self) -> f64 {
        let before_ms = self.slowdown.as_ref().map_or(self.mean_ms, |of| of.before_ms);
        as_float(self.mean_ms) / as_float(before_ms.max(1))
    }
}

/// Finds the rise in running time that led to the last of `levels`.
fn find_slowdown(levels: &[Level], marks: &[VersionMark]) -> Option<Slowdown> {
    let now = levels.last()?;
    let rise_after = |at: usize| Rise::between(&levels[at], &levels[at + 1..]);
    let mut at = (0..levels.len() - 1).rfind(|at| ends_with_baseline(&levels[..=*at], now))?;
    while at > 0 && levels[at - 1].mean() < levels[at].mean() && ends_with_baseline(&levels[..at], now) {
        let is_ramp = levels[at].lasted_ms() < MAX_RAMP_MS && rise_after(at).matching_deploy(marks).is_none();
        if !levels[at].is_one_period() && !is_ramp {
            break;
        }
        at -= 1;
    }
    let (rise, slow) = (rise_after(at), &levels[at + 1..]);
    let deploy = rise.matching_deploy(marks);
    let lasted_ms = now.last.start_ms - slow[0].first.start_ms;
    let is_clear = if deploy.is_some() {
        lasted_ms >= MIN_LASTING_AFTER_DEPLOY_MS
    } else {
        let known_ms = levels[at].last.start_ms - levels[0].first.start_ms;
        lasted_ms.min(known_ms) >= MIN_LASTING_MS && now.mean() >= levels[at].mean() + BUSY_MACHINE_MS
    };
    (is_clear && pooled_sample(slow).ran.count >= MIN_ATTEMPTS).then(|| Slowdown {
        before_ms: levels[at]
            .sample_without_outliers()
            .ran
            .mean_ms()
            .unwrap_or_default(),
        since_ms: deploy.map_or(rise.likely_ms, |mark| mark.at_ms),
        version: deploy.map(|mark| mark.version.clone()),
    })
}

fn pooled_sample(levels: &[Level]) -> Sample {
    levels.iter().map(|level| level.all).sum()
}

/// Returns whether a slowdown can be measured against the last of `levels` (periods with a steady running time). That
/// period must be much faster than `now`. It must also have been normal: not a short dip, not fast by chance, and not
/// made up mostly of failed attempts.
fn ends_with_baseline(levels: &[Level], now: &Level) -> bool {
    let is_fast =
        |level: &Level| now.mean() >= (level.mean() * MIN_FACTOR).max(level.mean() + MIN_INCREASE_MS);
    levels.last().is_some_and(|level| {
        let attempts = level.all.ran.count;
        let lead = levels.iter().map(|of| {
            if is_fast(of) {
                of.lasted_ms()
            } else {
                -of.lasted_ms()
            }
        });
        let is_usual = if attempts >= SETTLED_ATTEMPTS {
            level.lasted_ms() >= SETTLED_MS || lead.sum::<i64>() > 0
        } else {
            lead.sum::<i64>() > 0 && attempts >= MIN_ATTEMPTS && pooled_sample(levels).differs_from(now.all)
        };
        is_fast(level)
            && is_usual
            && level.all.failed * 2 <= attempts
            && level
                .sample_without_outliers()
                .differs_from(now.sample_without_outliers())
    })
}

/// Returns whether the newest attempts are fast again. This detects the end of a slowdown early, before there are
/// enough attempts to establish a new steady running time.
fn has_recovered(periods: &[Period], slowdown: &Slowdown) -> bool {
    let mut newest = Sample::default();
    for period in periods.iter().rev() {
        newest = newest + period.sample;
        if newest.ran.count >= RECOVERY_ATTEMPTS {
            break;
        }
    }
    newest.mean() < as_float(slowdown.before_ms) * levels::MIN_LEVEL_RATIO
}

/// When the running time rose.
#[expect(clippy::struct_field_names, reason = "names end in their unit")]
struct Rise {
    earliest_ms: i64,
    likely_ms: i64,
    latest_ms: i64,
}

impl Rise {
    /// Estimates when the rise happened. One period contains the rise, and so has both fast and slow attempts. The
    /// closer its mean is to the slow running time, the earlier in that period the rise happened.
    #[expect(clippy::cast_possible_truncation, reason = "durations, rounded")]
    fn between(before: &Level, after: &[Level]) -> Self {
        let fast_ms = before.mean();
        let risen = after.iter().take(1 + usize::from(after[0].is_one_period()));
        let slow_ms = risen.map(Level::mean).fold(fast_ms + 1.0, f64::max);
        let slow_share = |of: Period| ((of.sample.mean() - fast_ms) / (slow_ms - fast_ms)).clamp(0.0, 1.0);
        let doubt = |of: Period| 0.25 + 1.0 / as_float(of.sample.ran.count);
        let part_ms =
            |of: Period, share: f64| (as_float(of.end_ms - of.start_ms) * share.clamp(0.0, 1.0)) as i64;
        let (fast, slow) = (before.last, after[0].first);
        Self {
            // Also subtract the running time (`slow_ms`), because the statistics date each attempt by its end. The
            // first slow attempt began that much earlier.
            earliest_ms: fast.end_ms + part_ms(slow, 1.0 - slow_share(slow) - doubt(slow))
                - part_ms(fast, slow_share(fast) + doubt(fast))
                - (DEPLOY_LEAD_MS + slow_ms) as i64,
            likely_ms: slow.end_ms - part_ms(slow, slow_share(slow)) - part_ms(fast, slow_share(fast)),
            latest_ms: slow.end_ms - (part_ms(slow, slow_share(slow) - doubt(slow)) - DEPLOY_GAP_MS).max(0),
        }
    }

    fn matching_deploy<'a>(&self, marks: &'a [VersionMark]) -> Option<&'a VersionMark> {
        marks
            .iter()
            .filter(|mark| {
                mark.previous.is_some() && (self.earliest_ms..=self.latest_ms).contains(&mark.at_ms)
            })
            .min_by_key(|mark| mark.at_ms.abs_diff(self.likely_ms))
    }
}
