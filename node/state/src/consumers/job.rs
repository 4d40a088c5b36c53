//! A *pending* job: one that a consumer has delivered or must deliver again, and that has not ended.
//!
//! The other jobs need no memory of their own. Those before their first delivery are the records of the backlog, and those
//! that have ended are only counted. `transition.rs` has the ways in which a pending job changes.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use wiber_protocol::jobs::JobState;

use crate::DeliveryTerms;

/// A job is isolated after this many members were lost while they held it.
pub(crate) const LOSSES_TO_ISOLATE: u8 = 2;

/// The number of a lane. A new lane gets the lowest free one. The lane of the jobs without a key has 0, and always exists.
pub(crate) type LaneId = u32;

/// Why a delivery failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Timeout,
    Nacked,
    MemberLeft,
    Rejected,
    Deferred,
    /// The job has gone to sleep. It is `Woken` from the end of its sleep until its next delivery.
    Sleeping,
    Woken,
}

impl Failure {
    /// Returns the header `dead-reason`. The cause is unknown if the node of the last member was lost.
    pub fn reason(failure: Option<Self>) -> &'static str {
        match failure {
            Some(Self::Timeout) => "ack_timeout",
            Some(Self::Nacked) => "nack",
            Some(Self::MemberLeft) => "member_left",
            Some(Self::Rejected) => "reject",
            Some(Self::Deferred | Self::Sleeping | Self::Woken) | None => "not_acknowledged",
        }
    }
}

/// Why a job that a worker has will not be delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// A request has cancelled the job. The worker's answer cannot change that.
    Cancelled,
    /// The job's record is deleted, but the worker can still complete the job.
    Purged,
    Lost,
}

impl Fate {
    pub(crate) fn state(self) -> JobState {
        if self == Self::Lost {
            JobState::Lost
        } else {
            JobState::Cancelled
        }
    }
}

/// Whether a job has stored steps. A worker that does not know steps would run them again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Steps {
    #[default]
    None,
    Stored,
    /// The job's turn came while no worker that knows steps had room, so it waits apart from the other jobs.
    SetAside,
}

/// Where a pending record is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Place {
    /// In one of the schedules. A NATS consumer has no holders, so its delivered messages wait, too.
    #[default]
    Waiting,
    /// With a holder, which has its deadline.
    Held,
    /// Behind another pending record of its key.
    Queued,
    /// It has become a dead letter, and keeps its key locked.
    Parked,
    /// Due for redelivery, and waiting for its lane's turn.
    Due,
    /// Running without a holder while other jobs wait for the attempt to end. The consumer therefore wakes at the job's
    /// deadline.
    Watched,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pending {
    pub attempts: u64,
    /// The number of the delivery of the first attempt.
    pub sequence: u64,
    /// When a waiting record is delivered again or becomes a dead letter.
    pub due_ms: u64,
    pub place: Place,
    /// The number of the delivery whose receipt is current, or 0.
    pub delivery: u64,
    /// The number of the last holder. It is 0 before the first delivery, and always in a NATS consumer.
    pub holder: u64,
    /// Why the last delivery failed.
    pub failure: Option<Failure>,
    /// The number of members that were lost with the record.
    pub losses: u8,
    pub fate: Option<Fate>,
    pub steps: Steps,
    /// 0 in a consumer without lanes.
    pub lane: LaneId,
    /// See [`Rare`]. It is `None` while a pending record has none of these fields.
    pub rare: Option<Box<Rare>>,
}

/// The fields that most pending records lack. There can be millions of pending records, so these fields are allocated only
/// when one is set. A [`Pending`] dereferences to this struct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rare {
    /// The key, if the record has its lock or waits for it.
    pub key: Option<Arc<str>>,
    /// The last error that a worker has reported.
    pub error: Option<Arc<str>>,
    /// The offset of the dead letter of a redriven or parked record.
    pub copy: Option<u64>,
    pub terms: DeliveryTerms,
}

const NONE: &Rare = &Rare {
    key: None,
    error: None,
    copy: None,
    terms: DeliveryTerms::NONE,
};

impl Rare {
    pub(crate) fn boxed(self) -> Option<Box<Self>> {
        (self != *NONE).then(|| Box::new(self))
    }
}

impl Deref for Pending {
    type Target = Rare;

    fn deref(&self) -> &Rare {
        self.rare.as_deref().unwrap_or(NONE)
    }
}

impl DerefMut for Pending {
    fn deref_mut(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }
}

impl Pending {
    pub(crate) fn drop_empty_fields(&mut self) {
        self.rare.take_if(|rare| **rare == *NONE);
    }

    /// Returns whether a worker may be processing the record, also after the loss of its node.
    pub(crate) fn is_at_worker(&self) -> bool {
        matches!(self.place, Place::Held | Place::Watched)
            || (self.place == Place::Waiting && self.delivery > 0 && self.failure.is_none())
    }

    /// Returns whether a worker can answer for the record. A late acknowledgement by offset must not undo a rejection, free
    /// a parked key or cancel a redrive.
    pub(crate) fn is_open(&self) -> bool {
        let is_unseen = self.copy.is_some() && self.attempts == 0;
        self.place != Place::Parked && self.failure != Some(Failure::Rejected) && !is_unseen
    }

    /// Returns whether the job has crashed so many workers that it must go alone.
    pub(crate) fn is_isolated(&self) -> bool {
        self.losses >= LOSSES_TO_ISOLATE
    }

    /// Returns whether deleting the job's record would affect the job. That is not so if the job has a copy or already has a
    /// fate.
    pub(crate) fn minds_deletion(&self) -> bool {
        self.copy.is_none() && self.fate.is_none()
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.failure == Some(Failure::Sleeping) && self.place == Place::Waiting && self.fate.is_none()
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.fate == Some(Fate::Cancelled)
    }

    pub(crate) fn state(&self) -> JobState {
        match (self.place, self.fate) {
            (Place::Parked, _) => JobState::Dead,
            (_, Some(fate)) if self.is_cancelled() || !self.is_at_worker() => fate.state(),
            _ if self.is_at_worker() => JobState::Running,
            _ if self.failure == Some(Failure::Woken) => JobState::Waiting,
            (Place::Waiting | Place::Due, _) if self.attempts > 0 || self.failure.is_some() => {
                JobState::Retrying
            }
            _ => JobState::Waiting,
        }
    }
}
