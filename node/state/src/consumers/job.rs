//! A *pending* job: one that a consumer has delivered or must deliver again, and that has not ended.
//!
//! Only pending jobs have their own entry in a consumer. An undelivered job is just a record in the topic, and an ended
//! job is only counted. `transition.rs` lists the ways in which a pending job can change.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use wiber_protocol::jobs::JobState;

use crate::DeliveryTerms;

/// After this many workers have crashed or disconnected while running a job, the job is isolated: it goes only to a
/// worker that has no other job.
pub(crate) const LOSSES_TO_ISOLATE: u8 = 2;

/// The id of a lane, which is a sub-queue chosen by a job's key. A new lane gets the lowest unused id. Lane 0 always
/// exists, and has the jobs without a key.
pub(crate) type LaneId = u32;

/// Why a delivery failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Timeout,
    Nacked,
    MemberLeft,
    Rejected,
    Deferred,
    /// The job is asleep. When the sleep ends, the value changes to `Woken` and stays so until the job's next delivery.
    Sleeping,
    Woken,
}

impl Failure {
    /// Returns the value of the header `dead-reason`. `failure` is `None` if the job's last attempt ended because the
    /// worker's node was lost.
    pub fn dead_reason_header(failure: Option<Self>) -> &'static str {
        match failure {
            Some(Self::Timeout) => "ack_timeout",
            Some(Self::Nacked) => "nack",
            Some(Self::MemberLeft) => "member_left",
            Some(Self::Rejected) => "reject",
            Some(Self::Deferred | Self::Sleeping | Self::Woken) | None => "not_acknowledged",
        }
    }
}

/// The reason why a running job will end after its current attempt, instead of being delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndReason {
    /// A request has cancelled the job. The worker's answer cannot change that.
    Cancelled,
    /// The job's record is deleted, but the worker can still complete the job.
    Purged,
    Lost,
}

impl EndReason {
    pub(crate) fn state(self) -> JobState {
        if self == Self::Lost {
            JobState::Lost
        } else {
            JobState::Cancelled
        }
    }
}

/// Whether a job has stored steps. A job with stored steps needs a worker that supports steps, because any other worker
/// would run those steps again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StepUse {
    #[default]
    None,
    Stored,
    /// The job has steps and is due, but no worker that supports steps was available. The job waits in a separate list
    /// of due jobs.
    SetAside,
}

/// What a pending job is currently doing or waiting for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PendingPlace {
    /// The job waits until its `due_ms`. A NATS consumer does not track which client has a message, so its delivered
    /// but unacknowledged messages are also in this state.
    #[default]
    Waiting,
    /// The job is delivered to a holder (a group member or a pull). The job's deadline is stored with that holder.
    Held,
    /// The job waits for the lock of its key, behind another pending job.
    Queued,
    /// The job has failed for good. It keeps its key locked until it is requeued or dropped from the dead letters.
    Parked,
    /// The job is due for redelivery, and waits for the turn of its lane (sub-queue).
    Due,
    /// Contact with the job's worker is lost, but the job might still be running. Other jobs are waiting for it to end,
    /// so the consumer must wake up at its deadline.
    Watched,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingJob {
    pub attempts: u64,
    /// The delivery number of the job's first attempt. A consumer numbers all its deliveries from 1.
    pub sequence: u64,
    /// When a waiting record is delivered again or becomes a dead letter.
    pub due_ms: u64,
    pub place: PendingPlace,
    /// The delivery number that a receipt must carry to be accepted, or 0 if no receipt is valid.
    pub delivery: u64,
    /// Identifies the worker that the job was last delivered to. 0 before the first delivery, and always 0 in a NATS
    /// consumer.
    pub holder: u64,
    /// Why the last delivery failed.
    pub failure: Option<Failure>,
    /// How many members have crashed or disconnected while they held the job. See `LOSSES_TO_ISOLATE`.
    pub losses: u8,
    pub fate: Option<EndReason>,
    pub steps: StepUse,
    /// The job's lane, or 0 in a consumer without lanes.
    pub lane: LaneId,
    /// The optional fields, see [`RareFields`]. `None` while none of them is set.
    pub rare: Option<Box<RareFields>>,
}

/// The fields that most pending jobs do not use. There can be millions of pending jobs, so this struct is allocated
/// only when one of its fields is set. A [`PendingJob`] dereferences to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RareFields {
    /// The job's key. Set only while the job holds the key's lock or waits for that lock.
    pub key: Option<Arc<str>>,
    /// The last error that a worker has reported.
    pub error: Option<Arc<str>>,
    /// The offset of the job's copy in the dead-letter topic. Set in two cases: the job was requeued from that topic,
    /// or it has used up its attempts but is still pending.
    pub copy: Option<u64>,
    pub terms: DeliveryTerms,
}

const NO_RARE_FIELDS: &RareFields = &RareFields {
    key: None,
    error: None,
    copy: None,
    terms: DeliveryTerms::NONE,
};

impl RareFields {
    pub(crate) fn boxed_if_set(self) -> Option<Box<Self>> {
        (self != *NO_RARE_FIELDS).then(|| Box::new(self))
    }
}

impl Deref for PendingJob {
    type Target = RareFields;

    fn deref(&self) -> &RareFields {
        self.rare.as_deref().unwrap_or(NO_RARE_FIELDS)
    }
}

impl DerefMut for PendingJob {
    fn deref_mut(&mut self) -> &mut RareFields {
        self.rare.get_or_insert_default()
    }
}

impl PendingJob {
    pub(crate) fn drop_empty_fields(&mut self) {
        self.rare.take_if(|rare| **rare == *NO_RARE_FIELDS);
    }

    /// Returns whether a worker could still be processing the job. That includes the case where the worker's node was
    /// lost.
    pub(crate) fn is_at_worker(&self) -> bool {
        matches!(self.place, PendingPlace::Held | PendingPlace::Watched)
            || (self.place == PendingPlace::Waiting && self.delivery > 0 && self.failure.is_none())
    }

    /// Returns whether a worker's answer can still change this job.
    ///
    /// A late acknowledgement by offset must not undo a decision. So this returns false for a job that:
    ///
    /// - was rejected;
    /// - has used up its attempts (it is *parked*);
    /// - was requeued from the dead letters, and has not been delivered since.
    ///
    /// The last case is recognised by 0 attempts. But a delivered job also has 0 attempts if its attempt was not
    /// counted. So with `trusts_receipt`, a job with a valid receipt counts as delivered.
    pub(crate) fn accepts_answer(&self, trusts_receipt: bool) -> bool {
        let is_unseen = self.copy.is_some() && self.attempts == 0 && !(trusts_receipt && self.delivery > 0);
        self.place != PendingPlace::Parked && self.failure != Some(Failure::Rejected) && !is_unseen
    }

    /// Returns whether the job has crashed so many workers that it must run alone on a worker.
    pub(crate) fn is_isolated(&self) -> bool {
        self.losses >= LOSSES_TO_ISOLATE
    }

    /// Returns whether deleting the job's record would affect the job. False if a dead letter holds a copy, or if the
    /// job is already marked as cancelled, purged or lost.
    pub(crate) fn is_affected_by_deletion(&self) -> bool {
        self.copy.is_none() && self.fate.is_none()
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.failure == Some(Failure::Sleeping) && self.place == PendingPlace::Waiting && self.fate.is_none()
    }

    /// Returns whether the job is asleep while it holds, or waits for, the lock on its key.
    pub(crate) fn sleeps_with_key(&self) -> bool {
        self.failure == Some(Failure::Sleeping) && self.key.is_some()
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.fate == Some(EndReason::Cancelled)
    }

    pub(crate) fn state(&self) -> JobState {
        match (self.place, self.fate) {
            (PendingPlace::Parked, _) => JobState::Dead,
            (_, Some(fate)) if self.is_cancelled() || !self.is_at_worker() => fate.state(),
            _ if self.is_at_worker() => JobState::Running,
            _ if self.failure == Some(Failure::Woken) => JobState::Waiting,
            (PendingPlace::Waiting | PendingPlace::Due, _) if self.attempts > 0 || self.failure.is_some() => {
                JobState::Retrying
            }
            _ => JobState::Waiting,
        }
    }
}
