//! Defines the events that a queue's group reports about its jobs. The state uses these events to update each job's
//! card (`crate::jobs`). The cards are stored outside the group, because there can be millions of them and a consumer
//! is always saved as a whole.

use std::sync::Arc;

use wiber_protocol::{
    job::{AttemptOutcome, WorkerInfo},
    jobs::JobState,
};

use super::holders::Holders;
use crate::consumers::{
    job::{EndReason, PendingJob},
    transition::Transition,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CardReport {
    /// The group was created, or the log has switched to format 5. From now on, the queue's jobs get cards.
    Opened,
    Closed,
    /// The group's position or filter has changed. This can change the state of any job.
    Moved,
    /// Something has happened to the job at this offset.
    Job(u64, JobEvent),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JobEvent {
    /// An attempt has begun. `address` identifies the worker if it has no name, and is `None` for a pull.
    Started {
        attempt: u64,
        worker: Option<Arc<WorkerInfo>>,
        address: Option<Arc<str>>,
        due: DueSince,
        /// When the member joined, by the replicated clock. `None` for a pull.
        joined_ms: Option<u64>,
    },
    /// The job's latest delivery was never sent to a worker.
    Unsent,
    AttemptEnded(AttemptOutcome),
    /// The job was cancelled while a worker is running it. The job ends only when that attempt ends.
    Doomed,
    Dead {
        letter: u64,
    },
    /// The job is done, cancelled or lost.
    Ended(JobState),
    Redriven,
    /// A request has ended the backoff of a retrying job.
    Retried,
    Dropped,
    /// A dead job has released its key. If its dead letter is deleted, the job now counts as lost or cancelled.
    Unparked,
}

/// The moment at which a job became ready to run. Its waiting time is measured from then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DueSince {
    /// The job has been ready since it was stored in the topic and got its offset.
    Stored,
    /// When the job's backoff, deferral or sleep ended, by the replicated clock.
    ClockMs(u64),
    /// The time is not known, because the job was redriven or its last delivery reached no worker.
    Unknown,
}

impl JobEvent {
    /// Returns the event that `transition` causes on the job's card, if any. `job` is `None` before the first delivery.
    pub(crate) fn from_transition(
        transition: Transition<'_>,
        job: Option<&PendingJob>,
        holders: &Holders,
    ) -> Option<Self> {
        Some(match transition {
            Transition::Delivered { holder, .. } => {
                let holder = holders.get(holder)?;
                Self::Started {
                    attempt: job.map_or(0, |job| job.attempts) + 1,
                    worker: holder.worker.clone(),
                    address: holder.address.as_ref().or(holder.node.as_ref()).cloned(),
                    due: match job.map(|job| job.due_ms) {
                        None => DueSince::Stored,
                        Some(0) => DueSince::Unknown,
                        Some(due_ms) => DueSince::ClockMs(due_ms),
                    },
                    joined_ms: holder.node.is_some().then_some(holder.joined_ms),
                }
            }
            Transition::Unsent => Self::Unsent,
            Transition::Nacked { .. } => Self::AttemptEnded(AttemptOutcome::Failed),
            Transition::Rejected { .. } => Self::AttemptEnded(AttemptOutcome::Rejected),
            Transition::Deferred { .. } => Self::AttemptEnded(AttemptOutcome::Deferred),
            Transition::Slept { .. } => Self::AttemptEnded(AttemptOutcome::Slept),
            Transition::TimedOut { .. } => Self::AttemptEnded(AttemptOutcome::TimedOut),
            Transition::Crashed { .. } | Transition::Overdue => {
                Self::AttemptEnded(AttemptOutcome::WorkerLost)
            }
            Transition::Doomed(EndReason::Cancelled) => Self::Doomed,
            Transition::Dead { letter, .. } => Self::Dead { letter },
            Transition::Unparked => Self::Unparked,
            // No event is made here when a job is done, cancelled or lost. The ledger reports those ends, because it
            // also sees the jobs that end without ever being pending.
            _ => return None,
        })
    }
}
