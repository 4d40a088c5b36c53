//! Changes to consumer groups, from log format 3 on. Each change is a record in the group's topic.
//!
//! A *holder* receives a group's records. It is either a group member or a single pull. The holder's node identifies
//! the holder by a random *token*.

mod form;

use crate::{
    jobs::{Declarer, DeferScope, QueueChanges},
    settings::LaneChanges,
    work::GroupChanges,
};

/// A change to a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkOp {
    /// The name of the group or NATS consumer, as it appears in listings.
    pub group: String,
    pub action: WorkAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkAction {
    /// Changes the settings. With `start`, first creates the group at that offset if it does not exist.
    Define {
        start: Option<u64>,
        changes: GroupChanges,
    },
    /// Adds a member. The member is connected to the node that created this record.
    Join(Joiner),
    /// Delivers up to `max` records to a pull request. The pull then holds these records, as a group member would.
    Pull {
        token: u64,
        max: u64,
    },
    /// Stops delivering new records to a member.
    Drain {
        token: u64,
    },
    Leave {
        token: u64,
        parting: Parting,
    },
    /// A worker's answer to a delivery. To acknowledge a job and publish messages in one step, this record comes first
    /// in an atomic batch, followed by the messages. Such a batch is called a *finish*.
    Answer {
        receipt: Receipt,
        verdict: Verdict,
    },
    /// Gives up on a record that has used up its attempts but was deleted before its dead letter could be written.
    Abandon {
        offset: u64,
    },
    /// Marks dead letters as handled. With `redrives`, also delivers their records again.
    Settle {
        redrives: bool,
        /// The log index at which the dead-letter topic's offsets last restarted. The offsets in `letters` are valid
        /// only until they restart again.
        scope: u64,
        letters: Vec<Letter>,
    },
    /// Creates a queue's topic and its group if they are missing, and changes the named settings.
    Declare(QueueChanges),
    /// Like `Declare`, for settings that a program declares in its source code.
    DeclareBy(Declarer, QueueChanges),
    /// Lets a worker claim the queue's next crashed job, that is, a job that died without a worker's answer. The
    /// outcome is the offset of the job's dead letter, or 0 if there is no such job.
    ClaimCrash,
    /// A worker has told its application about a crashed job. `letter` identifies the job's dead letter.
    CrashReported {
        letter: u64,
    },
    /// Lets jobs that are waiting for a retry run now. If `resumes` is true, also ends a `defer` of the whole group.
    Run {
        offsets: Vec<u64>,
        resumes: bool,
    },
    /// Cancels jobs for this group.
    Cancel {
        offsets: Vec<u64>,
    },
    /// Changes the settings of one lane.
    SetLane {
        lane: String,
        changes: LaneChanges,
    },
    /// Replaces the list of dismissed warnings (*harms*).
    Dismiss {
        harms: Vec<crate::progress::Harm>,
    },
}

/// A new member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joiner {
    pub token: u64,
    /// Maximum number of records that the member holds at once.
    pub max_in_flight: u64,
    /// Maximum number of records that the member receives in total.
    pub limit: u64,
    /// Whether the member keeps extending the deadlines of the records it works on. If it does, a missed deadline means
    /// that the member has stopped running, and not just that a job is slow.
    pub extends: bool,
    pub address: Option<String>,
}

/// Why a holder (a group member or a pull) leaves its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parting {
    /// The client has left. `sent` is the number of the last delivery that its node had sent to it.
    Left { sent: u64 },
    /// Like `Left`, but the node failed or removed the member. The worker is not at fault, so none of its jobs is
    /// suspected of having crashed it.
    Dismissed { sent: u64 },
    /// The connection ends, but the worker keeps running. It keeps its jobs up to the delivery number `sent`, as if it
    /// had pulled them.
    Detached { sent: u64 },
    /// The worker cannot answer because a disk is full. Its current deliveries do not count as attempts, and it can
    /// still answer them later.
    Excused,
}

/// Identifies one delivery of a record to a consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The id of the group. For a NATS consumer, the id modulo [`NATS_ID_MODULUS`].
    pub consumer: u64,
    pub offset: u64,
    /// The sequence number of this delivery within the group.
    pub delivery: u64,
}

/// A consumer's id is stored modulo this number in the reply subject of a NATS delivery. The subject has no field for
/// the id, so the id goes into the nanosecond digits of the timestamp. The number is small, so that clients that round
/// the timestamp to a float still get the right microsecond.
pub const NATS_ID_MODULUS: u64 = 251;

/// A worker's answer to a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Ack,
    /// Asks for another attempt. Without a delay, the group's backoff applies.
    Nack {
        delay_ms: Option<u64>,
        error: Option<String>,
    },
    Extend,
    Reject {
        error: Option<String>,
    },
    /// The node could not send the record, so the attempt does not count.
    Unsent,
    /// Delivers the record again after the delay. The attempt does not count.
    Defer {
        delay_ms: u64,
        scope: DeferScope,
    },
}

/// The offsets of a dead letter and of the record that it was copied from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Letter {
    /// The offset in the dead-letter topic. 0 means that the dead letter was deleted, but the dead job still blocks its
    /// key.
    pub dead_offset: u64,
    pub offset: u64,
}

impl Letter {
    /// Refers to a message that a NATS consumer gave up on without writing a dead letter. Needs log format 4.
    pub fn given_up(offset: u64) -> Self {
        Self {
            dead_offset: u64::MAX,
            offset,
        }
    }

    pub fn is_given_up(self) -> bool {
        self.dead_offset == u64::MAX
    }
}

/// The result of a [`WorkOp`]. All variants but the first four mean that the state has not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkOutcome {
    /// The change is in effect. The value is the number of records that were pulled, run or cancelled, or of dead
    /// letters that were marked as handled. For a deadline extension, it is the acknowledgement timeout instead.
    Done(u64),
    Created,
    /// A redrive of dead letters stopped early, because the group reached its limit of pending records. The value is
    /// the number of dead letters handled until then.
    Full(u64),
    /// The request is a repeat. An earlier request with this receipt has already acknowledged the job and stored the
    /// same messages.
    Repeated,
    Expired(Expiry),
    /// The settings are refused, because `on_exhausted: hold` needs `order: key`.
    HoldNeedsOrder,
    TooManyMembers,
    /// The group cannot mark more dead letters as handled, because the marks would use too much memory.
    TooManyMarks,
    /// Too many jobs that the group has not reached yet would be cancelled. The limit is
    /// [`crate::jobs::MAX_CANCELLED_AHEAD`].
    TooManyCancelled,
    /// The new settings would affect more retrying jobs than a single log entry is allowed to update.
    TooManyRetrying,
    /// The setting is about lanes, and the group has none.
    NeedsLanes,
    /// The lane's name has more dot-separated parts than the group's setting `lanes` allows, so no job can be in that
    /// lane.
    NoLane,
    /// More than [`crate::lanes::MAX_SPECIAL_LANES`] lanes would have settings of their own.
    TooManyLanes,
    /// The queue cannot switch to `order: key`, because parent jobs might still be waiting for child jobs that have
    /// keys.
    KeyedChildren,
    /// The queue's position cannot be moved, because jobs with unique names are running.
    UniqueJobsRun,
}

/// Why a receipt is no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Expiry {
    #[error("the job is done or dead, or its queue or group was moved")]
    Done,
    #[error("the job was delivered again, or was deferred or put to sleep")]
    Redelivered,
    #[error("the queue or group was deleted or created again")]
    Remade,
    #[error("this receipt is from another queue, group or cluster")]
    Foreign,
    /// The job was cancelled. The worker's answer has nevertheless unlocked the job's key, unless the answer was only a
    /// request to extend the deadline.
    #[error("the job was cancelled")]
    Cancelled,
}

impl WorkOp {
    /// Returns the oldest log format that can store the change.
    pub(crate) fn log_format(&self) -> u32 {
        match &self.action {
            WorkAction::Define { changes, .. } => changes.values().log_format().max(3),
            WorkAction::Settle { letters, .. } if letters.iter().any(|letter| letter.is_given_up()) => 4,
            WorkAction::Declare(_)
            | WorkAction::Dismiss { .. }
            | WorkAction::Run { .. }
            | WorkAction::Cancel { .. }
            | WorkAction::SetLane { .. }
            | WorkAction::Leave {
                parting: Parting::Detached { .. } | Parting::Excused,
                ..
            }
            | WorkAction::Answer {
                verdict: Verdict::Defer { .. },
                ..
            } => 4,
            WorkAction::DeclareBy(..) | WorkAction::ClaimCrash | WorkAction::CrashReported { .. } => 5,
            _ => 3,
        }
    }

    /// Returns the receipt and the verdict of an answer.
    pub fn answer(&self) -> Option<(Receipt, &Verdict)> {
        match &self.action {
            WorkAction::Answer { receipt, verdict } => Some((*receipt, verdict)),
            _ => None,
        }
    }
}
