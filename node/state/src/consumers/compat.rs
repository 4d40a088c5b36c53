//! How consumers behave differently in older log formats.
//!
//! An entry must always be applied by the rules of its own log format, so that it always has the same result: when a
//! node replays it after a restart, and on nodes of older releases. The rest of the engine is written for the newest
//! format. Each difference is one method of [`FormatRules`].

use super::job::PendingJob;
use crate::{
    mutant::{self, Mutant},
    now::Format,
};

/// The log format whose rules a consumer follows. When the cluster switches to a newer format, all consumers switch
/// with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FormatRules {
    /// The rules of log format 2, which cover NATS consumers but not groups. Unreplicated consumers follow them in
    /// newer formats too.
    #[default]
    Format2,
    Format3,
    Format4,
    Format5,
    Format6,
}

impl FormatRules {
    pub(crate) fn for_format(format: Format) -> Self {
        match format.number {
            ..=2 => Self::Format2,
            3 => Self::Format3,
            4 => Self::Format4,
            5 => Self::Format5,
            _ => Self::Format6,
        }
    }

    /// Whether a consumer stores delivery numbers, causes of failures and the history of each job. If so, NATS
    /// consumers also match `nats-server` more closely in their delays, expiry and changes of filters.
    pub(crate) fn has_receipts(self) -> bool {
        self >= Self::Format3
    }

    /// Removes the fields that this format does not store.
    pub(crate) fn strip_unstored_fields(self, job: &mut PendingJob) {
        if !self.has_receipts() {
            (job.delivery, job.failure) = (0, None);
        }
    }

    /// Whether a consumer counts its jobs by state. This flag also covers two other changes of log format 4: consumers can
    /// have lanes, and a group's pending jobs end when their records are deleted.
    pub(crate) fn counts_jobs(self) -> bool {
        self >= Self::Format4
    }

    /// Whether the total size of the workers' error texts is limited. This flag also changes truncation: an overlong
    /// text keeps its end instead of its start.
    pub(crate) fn limits_error_bytes(self) -> bool {
        self >= Self::Format4
    }

    /// Whether a worker that has asked for no more jobs (is *draining*) really gets none, even if one of its jobs is
    /// returned unsent.
    pub(crate) fn has_permanent_drain(self) -> bool {
        self >= Self::Format4
    }

    /// Whether the dead letters of a deleted consumer or topic are ignored. If so, a new consumer of the same name does
    /// not inherit them, and those of a deleted topic are not retried.
    pub(crate) fn ignores_stale_dead_letters(self) -> bool {
        self >= Self::Format4
    }

    /// Whether a new `ack_wait` also applies to the messages that are already delivered.
    pub(crate) fn applies_ack_wait_retroactively(self) -> bool {
        self >= Self::Format4
    }

    /// Whether two more kinds of work count towards the limit on work per log entry: evaluating expensive filters, and
    /// searching for deleted messages even where none is found.
    pub(crate) fn charges_all_work(self) -> bool {
        self >= Self::Format4
    }

    /// Whether a timer frees the place of an *isolated* job (one that has crashed workers) after it loses its worker.
    /// The job then stops counting as running at its deadline.
    ///
    /// Before log format 5 there is no such timer, so the job can count against `max_running` for ever if another
    /// isolated job is due earlier.
    pub(crate) fn times_out_isolated_jobs(self) -> bool {
        self >= Self::Format5 && !mutant::is_broken(Mutant::OrphanKeepsPlace)
    }

    /// Whether turning on `order: key` leaves running jobs with their workers. If so, a job also keeps its retry delay
    /// while it waits for its key.
    pub(crate) fn order_keeps_running_jobs(self) -> bool {
        self >= Self::Format5 && !mutant::is_broken(Mutant::OrderTakesRunningJob)
    }

    /// Whether a worker (a group member or a pull request) keeps its other jobs when one of its jobs times out or is
    /// cancelled.
    pub(crate) fn holder_keeps_other_jobs(self) -> bool {
        self >= Self::Format5 && !mutant::is_broken(Mutant::TimeoutTakesNeighbours)
    }

    /// Whether new settings for the lane (sub-queue) `a` apply at once to a leftover lane such as `a.b`. Such lanes
    /// remain after the setting `lanes` is lowered from 2 to 1, for example. Before log format 5, they get the new
    /// settings only at a restart.
    pub(crate) fn updates_former_lanes(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a consumer moves on to later jobs as soon as its next jobs are deleted. Before log format 5, a consumer
    /// with limits but no `lanes` setting waits for the topic's next change instead.
    pub(crate) fn advances_past_deleted_jobs(self) -> bool {
        self >= Self::Format5
    }

    /// Whether the state stores each queue job's id, attempts and outcome (the job's *card*).
    pub(crate) fn keeps_cards(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a worker that has asked for no more jobs (is *drained*) gets jobs again if it rejoins with the same
    /// token.
    pub(crate) fn resumes_members(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a NATS message that has used up its deliveries stays pending until its dead letter is stored. Applies
    /// only to consumers that store dead letters. Before log format 5, an unrelated deadline could make the consumer
    /// give up the message first.
    pub(crate) fn waits_for_dead_letter(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a worker can extend the deadline of a cancelled job. The job then keeps its key and its unique name
    /// while it runs.
    pub(crate) fn extends_cancelled_jobs(self) -> bool {
        self >= Self::Format6 && !mutant::is_broken(Mutant::CancelledJobNotExtended)
    }

    /// Whether a job that has timed out counts as running again if its worker then extends the deadline.
    pub(crate) fn revives_late_jobs(self) -> bool {
        self >= Self::Format6 && !mutant::is_broken(Mutant::LateExtensionIgnored)
    }

    /// Whether a worker's answer is accepted for a delivered job whose attempt count is 0. This occurs if a dead job is
    /// retried, and a full disk keeps the new attempt from being counted. Without this rule, the job would look
    /// undelivered.
    pub(crate) fn keeps_uncounted_attempt_receipts(self) -> bool {
        self >= Self::Format6 && !mutant::is_broken(Mutant::ExcusedRetryExpires)
    }

    /// Whether a sleeping job unlocks its key once `order: key` is turned off.
    pub(crate) fn unlocks_sleepers(self) -> bool {
        self >= Self::Format6 && !mutant::is_broken(Mutant::SleeperKeepsKey)
    }

    /// Returns the grace period after a worker's node is lost. During this period, the worker can reconnect to another
    /// node and extend its jobs. The period should cover the up to four seconds that a worker needs to notice that its
    /// node is frozen.
    pub(crate) fn node_loss_grace_ms(self) -> u64 {
        if self >= Self::Format4 { 6_000 } else { 3_000 }
    }
}
