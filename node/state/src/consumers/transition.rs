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

use super::job::{EndReason, Failure, LOSSES_TO_ISOLATE, LaneId, PendingJob, PendingPlace, StepUse};
use crate::mutant::{self, Mutant};

/// An event that changes a pending job. Each `due_ms` is a time of the replicated clock. From that time on, the job can
/// be delivered again. If the job has had its last attempt, it becomes a dead letter at that time instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transition<'a> {
    /// An attempt begins. `holder` is the group member or pull that gets the job. For a NATS consumer, `holder` is 0,
    /// and the job is scheduled for redelivery at the deadline `due_ms`.
    Delivered {
        delivery: u64,
        holder: u64,
        due_ms: u64,
    },

    // The following transitions are answers from a worker.
    Acknowledged,
    /// The worker reports a failure. The job is retried at `due_ms` if it has attempts left.
    Nacked {
        due_ms: u64,
    },
    /// The job must become a dead letter without further attempts.
    Rejected {
        due_ms: u64,
    },
    /// Like `Rejected`, in a NATS consumer without dead letters. The job counts as cancelled.
    Terminated,
    /// The worker postpones the job until `due_ms`. The attempt does not count.
    Deferred {
        due_ms: u64,
    },
    /// Like `Deferred`, but the job sleeps until a `Woken` transition. It is woken at `due_ms` at the latest.
    Slept {
        due_ms: u64,
    },
    /// The worker extends the job's deadline to `due_ms`. Used only for a job with its own deadline. A job that belongs
    /// to a holder (a group member or a pull) uses the holder's deadline instead.
    Extended {
        due_ms: u64,
    },
    /// Like `Extended`, but the extension arrives after the attempt has timed out or its member has left. The job
    /// counts as running again.
    Revived {
        due_ms: u64,
    },
    /// The worker of a cancelled job has stopped.
    Stopped,
    /// The worker has reported an error text. `None` removes the job's stored error.
    Reported(Option<&'a str>),

    // In the following transitions, a delivery ends without an answer from the worker.
    /// The deadline has passed. If `is_isolated` is set, the job's next attempt runs alone on its worker.
    TimedOut {
        due_ms: u64,
        is_isolated: bool,
    },
    /// The worker's connection has ended during the attempt. The job might have crashed the worker.
    Crashed {
        due_ms: u64,
    },
    /// The delivery has reached no worker, so the attempt does not count.
    Unsent,
    /// The member that held the job was removed from the group. The worker might still be processing the job, so the
    /// job counts as running and its receipt stays valid.
    Orphaned {
        due_ms: u64,
    },
    /// Like `Orphaned`, but the attempt does not count, because a full disk kept the worker from answering.
    Excused {
        due_ms: u64,
    },
    /// The deadline has passed for a job that no member or pull holds. The job stops counting as running.
    Overdue,

    // The following transitions change where a job waits, or until when.
    Rescheduled {
        due_ms: u64,
    },
    Woken {
        due_ms: u64,
    },
    /// The job has stored its first step.
    Stepped,
    /// The job is set aside, because it needs a worker that supports steps and no such worker has free capacity (see
    /// [`StepUse::SetAside`]). `Recalled` undoes this.
    SetAside,
    Recalled,
    /// The job is no longer isolated, so it can share a worker with other jobs again.
    Cleared,
    /// The job must wait, because another job holds the lock of the same key.
    Queued,
    /// The job gets the lock of its key.
    Unqueued {
        due_ms: u64,
    },
    /// A sleeping job releases its key's lock, or stops waiting for that lock.
    Unlocked,
    /// The job is due. It moves into its lane, and waits there for the lane's turn.
    Ready,
    /// The job is taken back from the member or pull that has it, or removed from its lane's list of due jobs. Nothing
    /// else about the job changes.
    Returned,
    /// The job moves to the given lane, because the consumer's lanes have changed.
    Sorted(LaneId),

    // The following transitions concern a job that will not be delivered again.
    /// The job is cancelled or purged. A running job keeps its key locked and counts for `max_running` until the
    /// attempt ends.
    Doomed(EndReason),
    /// The job's record is deleted while the job runs. As with `Doomed`, the job ends when its attempt ends. Its stored
    /// error is removed, too.
    Deleted(EndReason),
    /// The last attempt of a cancelled or deleted job is over, so its worker can no longer answer it.
    Lapsed,

    // The following transitions concern the end of a job.
    /// The job's dead letter is stored at the offset `letter`. If `parks` is set, the job stays pending and keeps its
    /// key locked.
    Dead {
        letter: u64,
        parks: bool,
    },
    /// A dead job that kept its key locked (a *parked* job) releases the key. The job stays dead.
    Unparked,
    /// A NATS consumer without dead letters stops redelivering the message, because its last attempt is over.
    GivenUp,
    /// The job ends in the given state without a worker's answer to it, for example because it is cancelled or deleted.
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
                | Self::Revived { .. }
                | Self::Stopped
        )
    }

    /// Returns whether the job stays in its current list after this transition. Each group member and each pull request
    /// has a list of the jobs that it holds, and each lane has a list of its due jobs.
    pub(crate) fn stays_listed(self) -> bool {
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

    /// Returns the state to record in the ledger of finished jobs, such as `Done` for `Acknowledged`. Returns `None` if
    /// this transition adds nothing to the ledger.
    pub(crate) fn final_state(self) -> Option<JobState> {
        match self {
            Self::Acknowledged => Some(JobState::Done),
            Self::Terminated => Some(JobState::Cancelled),
            Self::Dead { .. } => Some(JobState::Dead),
            Self::Ended(state) => Some(state),
            _ => None,
        }
    }

    /// Applies this transition to `job`. Returns whether the job is still pending.
    pub(crate) fn apply_to(self, job: &mut PendingJob) -> bool {
        match self {
            Self::Delivered {
                delivery,
                holder,
                due_ms,
            } => {
                (job.attempts, job.failure, job.delivery) = (job.attempts + 1, None, delivery);
                if holder > 0 {
                    (job.place, job.holder) = (PendingPlace::Held, holder);
                } else {
                    job.due_ms = due_ms;
                }
            }
            // `Nacked`, `Rejected` and `Deferred` are answers from the worker, so the worker has not crashed. They
            // reset the job's crash count (`losses`) to 0.
            Self::Nacked { due_ms } => job.fail(Failure::Nacked, due_ms, 0),
            Self::Rejected { due_ms } => job.fail(Failure::Rejected, due_ms, 0),
            Self::Deferred { due_ms } => {
                job.fail(Failure::Deferred, due_ms, 0);
                job.delivery = 0;
                if !mutant::is_broken(Mutant::DeferCostsAttempt) {
                    job.uncount_attempt();
                }
            }
            Self::Slept { due_ms } => {
                job.fail(Failure::Sleeping, due_ms, 0);
                job.uncount_attempt();
                (job.delivery, job.steps) = (0, StepUse::Stored);
                if job.error.is_some() {
                    job.error = None;
                }
            }
            Self::Revived { due_ms } => {
                (job.failure, job.due_ms) = (None, due_ms);
                if job.steps == StepUse::SetAside {
                    job.steps = StepUse::Stored;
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
                job.uncount_attempt();
                (job.delivery, job.due_ms) = (0, 0);
            }
            Self::Excused { due_ms } => {
                job.uncount_attempt();
                job.due_ms = due_ms;
            }
            Self::Overdue if job.holder > 0 => job.failure = Some(Failure::MemberLeft),
            Self::Overdue => job.failure = Some(Failure::Timeout),

            Self::Extended { due_ms } | Self::Orphaned { due_ms } | Self::Rescheduled { due_ms } => {
                job.due_ms = due_ms;
            }
            Self::Woken { due_ms } => job.fail(Failure::Woken, due_ms, 0),
            Self::Stepped | Self::Recalled => job.steps = StepUse::Stored,
            Self::SetAside => job.steps = StepUse::SetAside,
            Self::Cleared => job.losses = 0,
            Self::Queued => job.place = PendingPlace::Queued,
            Self::Unqueued { due_ms } => (job.place, job.due_ms) = (PendingPlace::Waiting, due_ms),
            Self::Unlocked => (job.place, job.key) = (PendingPlace::Waiting, None),
            Self::Ready => job.place = PendingPlace::Due,
            Self::Returned => {}
            Self::Sorted(lane) => job.lane = lane,

            Self::Doomed(fate) => job.fate = Some(fate),
            Self::Deleted(fate) => (job.fate, job.error) = (Some(fate), None),
            Self::Lapsed => job.delivery = 0,

            Self::Dead { letter, parks: true } => {
                (job.place, job.copy) = (PendingPlace::Parked, Some(letter));
            }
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

impl PendingJob {
    fn fail(&mut self, failure: Failure, due_ms: u64, losses: u8) {
        (self.failure, self.due_ms, self.losses) = (Some(failure), due_ms, losses);
    }

    fn uncount_attempt(&mut self) {
        self.attempts = self.attempts.saturating_sub(1);
    }
}
