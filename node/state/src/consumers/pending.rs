//! A pending record: one that a consumer has delivered or must deliver again, and that has not ended.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use wiber_protocol::jobs::JobState;

use super::{Failure, lanes::LaneId};

/// Sums over the pending records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    states: [u64; 7],
    /// The running jobs that have a holder.
    pub held: u64,
    /// The jobs that a worker may be processing, including cancelled ones.
    pub at_workers: u64,
    pub error_bytes: u64,
}

impl Tally {
    pub(super) fn of(&self, state: JobState) -> u64 {
        self.states[state as usize]
    }

    pub(super) fn count(&mut self, pending: &Pending, adds: bool) {
        const BYTES_PER_TEXT: u64 = 80;
        let change = |sum: &mut u64, by: u64| *sum = if adds { *sum + by } else { *sum - by };
        let state = pending.state();
        change(&mut self.states[state as usize], 1);
        change(
            &mut self.held,
            (state == JobState::Running && pending.place == Place::Held).into(),
        );
        change(&mut self.at_workers, pending.is_at_worker().into());
        let error = pending.error.as_ref();
        change(
            &mut self.error_bytes,
            error.map_or(0, |text| text.len() as u64 + BYTES_PER_TEXT),
        );
    }
}

/// Why a job that a worker has will not be delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// By a request to the group. No answer changes that.
    Cancelled,
    /// Its record is deleted. It can still be done.
    Purged,
    Lost,
}

impl Fate {
    pub(super) fn state(self) -> JobState {
        if self == Self::Lost {
            JobState::Lost
        } else {
            JobState::Cancelled
        }
    }
}

/// Where a pending record is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Place {
    /// In one of the schedules. A NATS consumer has no holders, so its delivered messages wait, too.
    #[default]
    Waiting,
    /// With a holder, which has its deadline.
    Held,
    /// Behind another pending record of its key.
    Queued,
    /// It has become a dead letter, and keeps its key locked.
    Parked,
    /// Its time has come, and it waits in its lane.
    Due,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pending {
    pub attempts: u64,
    /// The [`Grant::sequence`] of the first attempt.
    pub sequence: u64,
    /// When a waiting record is delivered again or becomes a dead letter.
    pub due_ms: u64,
    pub place: Place,
    /// The number of the delivery whose receipt is current, or 0.
    pub delivery: u64,
    /// The number of the last holder, or 0.
    pub holder: u64,
    /// Why the last delivery failed.
    pub failure: Option<Failure>,
    /// The number of members that were lost with the record.
    pub losses: u8,
    pub fate: Option<Fate>,
    /// 0 in a consumer without lanes.
    pub lane: LaneId,
    /// See [`Rare`]. It is `None` while a pending record has none of these fields.
    pub rare: Option<Box<Rare>>,
}

/// The fields that most pending records lack. There can be millions of them, so these take no place until one is set.
/// A [`Pending`] dereferences to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rare {
    /// The key, if the record has its lock or waits for it.
    pub key: Option<Arc<str>>,
    /// The last error that a worker has reported.
    pub error: Option<Arc<str>>,
    /// The offset of the dead letter of a redriven or parked record.
    pub copy: Option<u64>,
}

const NONE: &Rare = &Rare {
    key: None,
    error: None,
    copy: None,
};

impl Rare {
    pub(super) fn boxed(self) -> Option<Box<Self>> {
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
    pub(super) fn drop_empty_fields(&mut self) {
        self.rare.take_if(|rare| **rare == *NONE);
    }

    /// Returns whether a worker may be processing the record, also after the loss of its node.
    pub(super) fn is_at_worker(&self) -> bool {
        self.place == Place::Held
            || (self.place == Place::Waiting && self.delivery > 0 && self.failure.is_none())
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.fate == Some(Fate::Cancelled)
    }

    pub(super) fn state(&self) -> JobState {
        match (self.place, self.fate) {
            (Place::Parked, _) => JobState::Dead,
            (_, Some(fate)) if self.is_cancelled() || !self.is_at_worker() => fate.state(),
            _ if self.is_at_worker() => JobState::Running,
            (Place::Waiting | Place::Due, _) if self.attempts > 0 || self.failure.is_some() => {
                JobState::Retrying
            }
            _ => JobState::Waiting,
        }
    }
}
