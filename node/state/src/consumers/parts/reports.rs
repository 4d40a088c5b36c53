//! Defines the events that a queue's consumer group reports about its jobs. These events update each job's stored state
//! (`crate::jobs`). That state is kept outside the group, because there can be millions of jobs and a group is always
//! saved as a whole.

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
    /// From now on, the queue stores a state for each of its jobs. Reported when the group is created, or when the log
    /// switches to format 5.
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
    /// The job was cancelled while it was running. It ends only when that attempt ends.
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
    /// A dead job has stopped blocking the other jobs with its key. If its dead letter is deleted, the job now counts
    /// as lost or cancelled.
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
    /// Returns the event, if any, with which `transition` updates the job's stored state. `job` is `None` before the
    /// first delivery.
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
            // The group's ledger of ended jobs reports jobs that are done, cancelled or lost. An event here would miss
            // the jobs that end before their first delivery.
            _ => return None,
        })
    }
}
