//! What consumers did differently in older log formats.
//!
//! An entry keeps the rules of its format for good, because a node applies it again after a restart, and older releases apply
//! it in the same cluster. The rest of the engine is written for the newest format, and asks a consumer's [`Era`] for each
//! difference by name.

use super::job::Pending;
use crate::{
    mutant::{self, Mutant},
    now::Format,
};

/// The log format whose rules a consumer follows. A switch of the format moves all consumers to the next era.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Era {
    /// Only NATS consumers. A consumer that lives on one node, outside the log, stays in this era.
    #[default]
    Format2,
    Format3,
    Format4,
    Format5,
}

impl Era {
    pub(crate) fn of(format: Format) -> Self {
        match format.number {
            ..=2 => Self::Format2,
            3 => Self::Format3,
            4 => Self::Format4,
            _ => Self::Format5,
        }
    }

    /// Whether deliveries have numbers, failures have causes, and steps are remembered. NATS consumers then also follow
    /// `nats-server` more closely, in their delays, expiry and changes of filters.
    pub(crate) fn has_receipts(self) -> bool {
        self >= Self::Format3
    }

    /// Removes the fields that this era does not store.
    pub(crate) fn reduce(self, job: &mut Pending) {
        if !self.has_receipts() {
            (job.delivery, job.failure) = (0, None);
        }
    }

    /// Whether jobs are counted by their states. That also brings lanes, and makes groups follow the deletion of records.
    pub(crate) fn counts_jobs(self) -> bool {
        self >= Self::Format4
    }

    /// Whether the error texts of workers share a size limit, and a truncated text keeps its end instead of its start.
    pub(crate) fn limits_errors(self) -> bool {
        self >= Self::Format4
    }

    /// Whether a member that drains takes no further job even if it gives one back.
    pub(crate) fn drains_for_good(self) -> bool {
        self >= Self::Format4
    }

    /// Whether a new consumer ignores the dead letters of a deleted consumer with the same name, and a redrive ignores the
    /// dead letters of a deleted topic.
    pub(crate) fn knows_own_letters(self) -> bool {
        self >= Self::Format4
    }

    /// Whether a new `ack_wait` also applies to the messages that are already delivered.
    pub(crate) fn moves_timeouts(self) -> bool {
        self >= Self::Format4
    }

    /// Whether costly filters, and visits that find nothing, count towards the work of an entry.
    pub(crate) fn weighs_all_work(self) -> bool {
        self >= Self::Format4
    }

    /// Whether the attempt of an isolated job without a holder ends at its deadline. Before log format 5, such a job kept its place
    /// of `max_running` for ever if another isolated job was due earlier.
    pub(crate) fn watches_orphans(self) -> bool {
        self >= Self::Format5 && !mutant::is_broken(Mutant::OrphanKeepsPlace)
    }

    /// Whether the jobs of a key that run when the order is turned on stay with their workers, and a job that waits for its key
    /// keeps its delay.
    pub(crate) fn order_keeps_running_jobs(self) -> bool {
        self >= Self::Format5 && !mutant::is_broken(Mutant::OrderTakesRunningJob)
    }

    /// Whether a holder keeps its other jobs when one times out or is cancelled.
    pub(crate) fn spares_neighbours(self) -> bool {
        self >= Self::Format5 && !mutant::is_broken(Mutant::TimeoutTakesNeighbours)
    }

    /// Whether a lane's settings also apply to the lanes with longer names that remain from an earlier value of `lanes`.
    /// Before log format 5, those lanes got the settings only when a node restarted.
    pub(crate) fn updates_former_lanes(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a consumer with limits but no lanes goes on to later jobs when its next jobs are deleted. Before log format 5,
    /// the later jobs waited for another change of the topic.
    pub(crate) fn sorts_after_review(self) -> bool {
        self >= Self::Format5
    }

    /// Whether the jobs of a queue have records.
    pub(crate) fn records_jobs(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a member that joins again under its token takes jobs again after a drain.
    pub(crate) fn resumes_members(self) -> bool {
        self >= Self::Format5
    }

    /// Whether a NATS consumer with dead letters always waits for them. Before log format 5, it gave up the messages whose letters
    /// were due whenever it woke for another deadline.
    pub(crate) fn awaits_all_letters(self) -> bool {
        self >= Self::Format5
    }

    /// Returns how long a worker has to extend its jobs through another node after its own node is lost. A worker needs up to
    /// four seconds to notice that its node is frozen.
    pub(crate) fn grace_ms(self) -> u64 {
        if self >= Self::Format4 { 6_000 } else { 3_000 }
    }
}
