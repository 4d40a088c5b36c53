//! The table of all problems that a group can have (`docs/operate/monitoring.md`).
//!
//! A problem can be reported in two ways: to people as a [`Harm`], and to alerting systems as a metrics label. The two
//! deliberately have different conditions. A harm appears only after the problem has lasted for a while, and can be
//! dismissed. A label is set at once, because each alert rule applies its own delay.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::progress::Harm;

/// The threshold of the alert `WiberGroupLag`.
pub(super) const HIGH_LAG: u64 = 10_000;
/// How long a new dead letter is reported.
const DEAD_LETTER_ALERT_DURATION: Duration = Duration::from_mins(10);
/// How long a lost job is reported, so that a loss in the night is still shown in the morning.
const LOSS_ALERT_DURATION: Duration = Duration::from_hours(24);

/// One kind of problem that a group can have, and the conditions for reporting it. [`PROBLEMS`] lists them all.
pub(super) struct Problem {
    harm: Option<(Harm, Condition<Diagnosis>)>,
    /// The value of the metrics label `trouble` for this problem, and the trigger that sets the label on a group.
    pub alert: Option<(&'static str, Trigger)>,
    /// Whether a paused group can have this problem.
    applies_in_pause: bool,
}

type Condition<T> = fn(&T) -> bool;

#[derive(Clone, Copy)]
pub(super) enum Trigger {
    /// The problem is reported while the condition is true. It is dated from the first sample in which the condition
    /// was true.
    While(Condition<Comparison>),
    /// The problem is reported until the condition has been false for the given period. Its date is that of the last
    /// sample in which the condition was true.
    After(Duration, Condition<Comparison>),
}

/// The problems of a group, as diagnosed from its rates and timers over many sampling rounds.
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(super) struct Diagnosis {
    pub lost: u64,
    pub dead: u64,
    pub parked_keys: u64,
    pub is_failing: bool,
    pub hangs: bool,
    pub has_no_worker: bool,
    pub is_unreliable: bool,
    pub is_poisoned: bool,
    pub is_stalled: bool,
    pub is_behind: bool,
}

/// The result of comparing a group's current sample with its sample from the previous round.
pub(super) struct Comparison {
    pub new_losses: u64,
    pub new_dead_letters: u64,
    pub parked_keys: u64,
    /// The number of open jobs, excluding sleeping jobs and jobs that wait for their keys.
    pub lag: u64,
    pub is_paused: bool,
    /// Whether the group has open jobs but no member that could receive them.
    pub has_no_member: bool,
    /// Whether the group is stuck: it has a backlog, its oldest open job is the same as in the previous sample, and its
    /// lag has not fallen.
    pub stands_still: bool,
}

/// All problems, the worst first.
pub(super) const PROBLEMS: [Problem; 11] = [
    Problem {
        harm: Some((Harm::Lost, |of| of.lost > 0)),
        alert: Some((
            "lost_jobs",
            Trigger::After(LOSS_ALERT_DURATION, |of| of.new_losses > 0),
        )),
        applies_in_pause: true,
    },
    Problem {
        harm: Some((Harm::Failing, |of| of.is_failing)),
        alert: None,
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::Hung, |of| of.hangs)),
        alert: None,
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::NoWorker, |of| of.has_no_worker)),
        alert: Some(("no_member", Trigger::While(|of| of.has_no_member))),
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::Parked, |of| of.parked_keys > 0)),
        alert: Some(("parked_keys", Trigger::While(|of| of.parked_keys > 0))),
        applies_in_pause: true,
    },
    Problem {
        harm: Some((Harm::Unreliable, |of| of.is_unreliable)),
        alert: None,
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::Poison, |of| of.is_poisoned)),
        alert: None,
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::Stalled, |of| of.is_stalled)),
        alert: Some((
            "stuck",
            Trigger::While(|of| of.stands_still && !of.has_no_member && of.parked_keys == 0),
        )),
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::Behind, |of| of.is_behind)),
        alert: Some(("lag", Trigger::While(|of| of.lag > HIGH_LAG))),
        applies_in_pause: false,
    },
    Problem {
        harm: Some((Harm::Dead, |of| of.dead > of.parked_keys)),
        alert: Some((
            "dead_letters",
            Trigger::After(DEAD_LETTER_ALERT_DURATION, |of| of.new_dead_letters > 0),
        )),
        applies_in_pause: true,
    },
    Problem {
        harm: None,
        alert: Some(("paused", Trigger::While(|of| of.is_paused && of.lag > 0))),
        applies_in_pause: true,
    },
];

impl Diagnosis {
    /// Returns the group's harms (the problems that are shown to people), the worst first.
    pub(super) fn harms(&self, is_paused: bool) -> impl Iterator<Item = Harm> {
        let rows = PROBLEMS
            .iter()
            .filter(move |row| row.applies_in_pause || !is_paused);
        rows.filter_map(|row| row.harm)
            .filter_map(|(harm, holds)| holds(self).then_some(harm))
    }
}

impl Problem {
    /// Returns the start time of this problem's alert, or `None` if the alert is not active. `before` is the value that
    /// this function returned in the previous round.
    pub(super) fn alerting_since(
        &self,
        group: &Comparison,
        before: Option<Instant>,
        now: Instant,
    ) -> Option<Instant> {
        match self.alert?.1 {
            _ if group.is_paused && !self.applies_in_pause => None,
            Trigger::While(holds) => holds(group).then(|| before.unwrap_or(now)),
            Trigger::After(_, holds) if holds(group) => Some(now),
            Trigger::After(period, _) => before.filter(|last| now - *last < period),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_harm_at_its_rank_and_the_released_labels() {
        for (_, harm) in Harm::ALL {
            assert_eq!(PROBLEMS[harm as usize].harm.unwrap().0, harm);
        }
        let labels: Vec<_> = PROBLEMS.iter().filter_map(|row| Some(row.alert?.0)).collect();
        assert_eq!(
            labels.join(" "),
            "lost_jobs no_member parked_keys stuck lag dead_letters paused"
        );
    }
}
