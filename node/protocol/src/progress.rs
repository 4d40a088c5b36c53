//! How well a group is getting through its jobs, and the problems that need an operator (`docs/operate/monitoring.md`).

use serde::{Deserialize, Serialize};

use crate::{codec::Compact, jobs::JobCounts, lanes::LaneWait};

/// How long a dismissed warning ([`Harm`]) stays hidden. Warnings about lost or dead jobs have no time limit: they
/// reappear when more jobs are lost or die.
pub const DISMISSED_MS: u64 = 24 * 3_600_000;

/// A problem of a group that needs an operator's attention. Earlier variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Harm {
    /// Jobs were recently deleted before the group had finished them.
    Lost,
    /// Every attempt fails.
    Failing,
    /// Workers take jobs and do not answer.
    Hung,
    /// Jobs could start, but no worker asks for them.
    NoWorker,
    /// Dead jobs block the later jobs with the same keys.
    Parked,
    /// A large share of the attempts fails.
    Unreliable,
    /// A few individual jobs fail again and again.
    Poison,
    /// Jobs wait, and none gets done.
    Stalled,
    /// The queue has a backlog: jobs wait long, and will continue to do so for a while.
    Behind,
    Dead,
}

crate::wire! { Compact: enum Harm [Lost, Failing, Hung, NoWorker, Parked, Unreliable, Poison, Stalled, Behind, Dead] }

impl Harm {
    pub const ALL: [(&str, Self); 10] = [
        ("lost", Self::Lost),
        ("failing", Self::Failing),
        ("hung", Self::Hung),
        ("no_worker", Self::NoWorker),
        ("parked", Self::Parked),
        ("unreliable", Self::Unreliable),
        ("poison", Self::Poison),
        ("stalled", Self::Stalled),
        ("behind", Self::Behind),
        ("dead", Self::Dead),
    ];

    pub fn word(self) -> &'static str {
        Self::ALL[self as usize].0
    }

    pub fn named(word: &str) -> Option<Self> {
        Some(Self::ALL.iter().find(|(known, _)| *known == word)?.1)
    }
}

/// A group's progress, as one node has observed it since the node started. The data is at most a few seconds old.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Progress {
    /// The problems that need an operator's attention, the worst first.
    pub harms: Vec<Harm>,
    /// The problems whose warnings an operator has dismissed. They are not in `harms`.
    pub dismissed: Vec<Harm>,
    /// The job counts. `lost` returns to 0 after 24 hours without a loss, or when a user dismisses the warning. `done`
    /// and `cancelled` are always 0 here.
    pub counts: JobCounts,
    pub parked_keys: u64,
    /// The number of sleeping jobs. They are also counted as retrying.
    ///
    /// `behind_sleepers` counts the jobs that wait because a sleeping job holds their key. With many such keys, it is
    /// an estimate. Neither kind of job counts as a problem.
    pub sleeping: u64,
    pub behind_sleepers: u64,
    /// Whether jobs that have stored steps are held up because no worker of the group supports steps.
    pub lacks_worker_for_steps: bool,
    /// The jobs done per second. This rate and the rate of failures are measured over about five seconds. A failure is
    /// an attempt that was nacked or rejected, timed out or lost its worker.
    pub done_per_s: f64,
    pub failed_per_s: f64,
    /// The share of failures among the attempts of about the last two minutes, from 0 to 1. It is reset after 20
    /// successes in a row.
    pub failed_share: f64,
    /// How long the group has been stuck: it has unfinished jobs, but none has completed or gone to sleep.
    pub stalled_ms: u64,
    /// How long the group's attempts have all been failing. `timeouts` counts the attempts among them that timed out.
    pub failing_ms: u64,
    pub timeouts: u64,
    /// The age of the oldest job that is waiting, running or retrying, and does not sleep.
    pub oldest_ms: Option<u64>,
    /// How long a recent job has waited for its first attempt. `ran_ms` says how long recent attempts have taken.
    pub waited_ms: Option<u64>,
    pub ran_ms: Option<u64>,
    /// The offset of the job that has been running longest. `longest_ms` says for how many milliseconds.
    pub longest_job: Option<u64>,
    pub longest_ms: u64,
    /// The offset of the job that has failed most often. Only the oldest jobs are examined. `most_failures` is that
    /// job's number of failed attempts.
    pub most_failed_job: Option<u64>,
    pub most_failures: u64,
    /// In how many milliseconds the next retrying job is due.
    pub next_attempt_in_ms: Option<u64>,
    /// The reason why most of the waiting jobs cannot start. Set only if that reason is a limit or a deferral.
    pub held_by: Option<LaneWait>,
    /// How long the waiting jobs will take at the recent pace.
    pub left_ms: Option<u64>,
}

impl Progress {
    /// Returns the job counts, excluding sleeping jobs and the jobs that wait behind a sleeping job with the same key.
    pub fn awake(&self) -> JobCounts {
        JobCounts {
            waiting: self.counts.waiting.saturating_sub(self.behind_sleepers),
            retrying: self.counts.retrying.saturating_sub(self.sleeping),
            ..self.counts
        }
    }

    /// Returns a sort key: the severity of the group's worst problem, then the number of affected jobs. A less healthy
    /// group has a higher key.
    pub fn rank(&self) -> (usize, u64) {
        let JobCounts {
            waiting,
            running,
            retrying,
            dead,
            lost,
            ..
        } = self.awake();
        let Some(worst) = self.harms.first() else {
            return (0, waiting + running + retrying);
        };
        let jobs = match worst {
            Harm::Lost => lost,
            Harm::Dead => dead,
            _ => waiting + running + retrying + dead,
        };
        (Harm::ALL.len() - *worst as usize, jobs)
    }
}
