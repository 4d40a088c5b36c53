//! A job's life, as a state machine. Each change of a pending job is one [`Transition`].
//!
//! ```text
//!                            Acknowledged ─────────────────────────────► done
//!            Delivered     ┌─┴───────┐  Nacked, Deferred, TimedOut, Crashed
//!  waiting ──────────────► │ running │ ───────────────────────────────► retrying
//!     ▲                    └─┬───────┘ ◄─────────────────────────────── │
//!     │        Unsent        │                   Delivered              │ Dead, after the last
//!     ├──────────────────────┘                                          ▼ attempt or Rejected
//!     └─────────────────────────────── a redrive ────────────────────── dead
//!
//!  Ended: from any of these to cancelled or lost. A running job is first Doomed or Deleted, and ends with its attempt.
//!  Slept: from running to retrying, where the job stays until it is Woken. It is then waiting.
//!  A job without a holder, such as a message of a NATS consumer, is never TimedOut: it is Overdue, or simply Delivered again.
//! ```
//!
//! This file says what a transition does to the job itself. The files in `rules/` decide which one happens and compute its
//! times. `consumer/life.rs` carries it out, and tells each part of the consumer.

use wiber_protocol::jobs::JobState;

use super::job::{Failure, Fate, LOSSES_TO_ISOLATE, LaneId, Pending, Place, Steps};
use crate::mutant::{self, Mutant};

/// Something that happens to a pending job. Each `due_ms` is the time of the replicated clock from which the job can be delivered
/// again, or becomes a dead letter if it has had its last attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transition<'a> {
    /// An attempt begins. A NATS consumer has no `holder`, so its job waits for the deadline `due_ms` like for a retry.
    Delivered {
        delivery: u64,
        holder: u64,
        due_ms: u64,
    },

    // A worker answers.
    Acknowledged,
    /// The job has failed, and may be tried again.
    Nacked {
        due_ms: u64,
    },
    /// The job must become a dead letter without further attempts.
    Rejected {
        due_ms: u64,
    },
    /// The same in a NATS consumer without dead letters. The job counts as cancelled.
    Terminated,
    /// The job must wait, and gets its attempt back.
    Deferred {
        due_ms: u64,
    },
    /// Like `Deferred`, but the job sleeps until it is `Woken`, at the latest at `due_ms`.
    Slept {
        due_ms: u64,
    },
    /// The worker of a job without a holder needs more time. A holder keeps the deadlines of its jobs itself.
    Extended {
        due_ms: u64,
    },
    /// The worker of a cancelled job has stopped.
    Stopped,
    /// The worker has reported an error. `None` removes the last one.
    Reported(Option<&'a str>),

    // A job leaves its holder without an answer.
    /// The deadline has passed. The job has its next attempt alone if it `is_isolated`, and is otherwise no longer isolated.
    TimedOut {
        due_ms: u64,
        is_isolated: bool,
    },
    /// The worker's connection has ended. The job may be the cause.
    Crashed {
        due_ms: u64,
    },
    /// The delivery has reached no worker, so the attempt does not count.
    Unsent,
    /// The cluster has ended the membership. The worker may run on, so the job counts as running and its receipt stays current.
    Orphaned {
        due_ms: u64,
    },
    /// Like `Orphaned`, and the attempt does not count, because the worker could not answer on a full disk.
    Excused {
        due_ms: u64,
    },
    /// The deadline of a job without a holder has passed. The job stops counting as running.
    Overdue,

    // A job waits elsewhere, or for another time.
    Rescheduled {
        due_ms: u64,
    },
    Woken {
        due_ms: u64,
    },
    /// The job has got its first step.
    Stepped,
    /// See [`Steps::SetAside`]. `Recalled` puts the job back among the others.
    SetAside,
    Recalled,
    /// The job no longer has to go alone.
    Cleared,
    /// Another job has the lock of its key.
    Queued,
    /// The job gets the lock of its key.
    Unqueued {
        due_ms: u64,
    },
    /// The job is due, and waits for the turn of its lane.
    Ready,
    /// The job leaves its lane's turn or its holder, and is otherwise unchanged.
    Returned,
    /// The consumer has other lanes now.
    Sorted(LaneId),

    // A job will not be delivered again.
    /// The job is cancelled or purged. If a worker has it, it keeps its key and its place until the attempt ends.
    Doomed(Fate),
    /// Like `Doomed`, because the job's record is deleted. The job's error is removed, too.
    Deleted(Fate),
    /// The time of a job with a fate is over, so no answer counts any more.
    Lapsed,

    // A job ends.
    /// Its dead letter is stored at the offset `letter`. A job that `parks` stays pending, and keeps its key locked.
    Dead {
        letter: u64,
        parks: bool,
    },
    /// A parked job frees its key. It stays dead.
    Unparked,
    /// A message has had its last attempt in a NATS consumer without dead letters.
    GivenUp,
    /// The job ends without an answer of its own.
    Ended(JobState),
}

impl Transition<'_> {
    /// Returns whether the transition shows that the job's worker is alive.
    pub(crate) fn is_answer(self) -> bool {
        matches!(
            self,
            Self::Acknowledged
                | Self::Nacked { .. }
                | Self::Rejected { .. }
                | Self::Terminated
                | Self::Deferred { .. }
                | Self::Slept { .. }
                | Self::Extended { .. }
                | Self::Stopped
        )
    }

    /// Returns whether the job stays with its holder, or in its lane's turn. Every other transition takes it from there.
    pub(crate) fn keeps_place(self) -> bool {
        matches!(
            self,
            Self::Reported(_)
                | Self::Overdue
                | Self::Ready
                | Self::Sorted(_)
                | Self::Stepped
                | Self::Doomed(_)
                | Self::Deleted(_)
                | Self::Lapsed
        )
    }

    /// Returns the final state that the job is counted in from now on.
    pub(crate) fn final_state(self) -> Option<JobState> {
        match self {
            Self::Acknowledged => Some(JobState::Done),
            Self::Terminated => Some(JobState::Cancelled),
            Self::Dead { .. } => Some(JobState::Dead),
            Self::Ended(state) => Some(state),
            _ => None,
        }
    }

    /// Changes a job. Returns whether it is still pending.
    pub(crate) fn change(self, job: &mut Pending) -> bool {
        match self {
            Self::Delivered {
                delivery,
                holder,
                due_ms,
            } => {
                (job.attempts, job.failure, job.delivery) = (job.attempts + 1, None, delivery);
                if holder > 0 {
                    (job.place, job.holder) = (Place::Held, holder);
                } else {
                    job.due_ms = due_ms;
                }
            }
            // A worker that answers has not crashed, so these three reset `losses`.
            Self::Nacked { due_ms } => job.fail(Failure::Nacked, due_ms, 0),
            Self::Rejected { due_ms } => job.fail(Failure::Rejected, due_ms, 0),
            Self::Deferred { due_ms } => {
                job.fail(Failure::Deferred, due_ms, 0);
                job.delivery = 0;
                if !mutant::is_broken(Mutant::DeferCostsAttempt) {
                    job.return_attempt();
                }
            }
            Self::Slept { due_ms } => {
                job.fail(Failure::Sleeping, due_ms, 0);
                job.return_attempt();
                (job.delivery, job.steps) = (0, Steps::Stored);
                if job.error.is_some() {
                    job.error = None;
                }
            }
            Self::Stopped => job.failure = Some(Failure::Nacked),
            Self::Reported(error) => job.error = error.map(Into::into),

            Self::TimedOut { due_ms, is_isolated } => {
                job.fail(
                    Failure::Timeout,
                    due_ms,
                    if is_isolated { LOSSES_TO_ISOLATE } else { 0 },
                );
            }
            Self::Crashed { due_ms } => job.fail(Failure::MemberLeft, due_ms, job.losses.saturating_add(1)),
            Self::Unsent => {
                job.return_attempt();
                (job.delivery, job.due_ms) = (0, 0);
            }
            Self::Excused { due_ms } => {
                job.return_attempt();
                job.due_ms = due_ms;
            }
            Self::Overdue if job.holder > 0 => job.failure = Some(Failure::MemberLeft),
            Self::Overdue => job.failure = Some(Failure::Timeout),

            Self::Extended { due_ms } | Self::Orphaned { due_ms } | Self::Rescheduled { due_ms } => {
                job.due_ms = due_ms;
            }
            Self::Woken { due_ms } => job.fail(Failure::Woken, due_ms, 0),
            Self::Stepped | Self::Recalled => job.steps = Steps::Stored,
            Self::SetAside => job.steps = Steps::SetAside,
            Self::Cleared => job.losses = 0,
            Self::Queued => job.place = Place::Queued,
            Self::Unqueued { due_ms } => (job.place, job.due_ms) = (Place::Waiting, due_ms),
            Self::Ready => job.place = Place::Due,
            Self::Returned => {}
            Self::Sorted(lane) => job.lane = lane,

            Self::Doomed(fate) => job.fate = Some(fate),
            Self::Deleted(fate) => (job.fate, job.error) = (Some(fate), None),
            Self::Lapsed => job.delivery = 0,

            Self::Dead { letter, parks: true } => (job.place, job.copy) = (Place::Parked, Some(letter)),
            Self::Acknowledged
            | Self::Terminated
            | Self::Dead { parks: false, .. }
            | Self::Unparked
            | Self::GivenUp
            | Self::Ended(_) => return false,
        }
        true
    }
}

impl Pending {
    fn fail(&mut self, failure: Failure, due_ms: u64, losses: u8) {
        (self.failure, self.due_ms, self.losses) = (Some(failure), due_ms, losses);
    }

    fn return_attempt(&mut self) {
        self.attempts = self.attempts.saturating_sub(1);
    }
}
