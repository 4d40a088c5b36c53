//! The replies to worker commands that [`super::Reply`] does not cover.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Reply, push_fmt};
use crate::{
    jobs::{JobList, Queue, Whereabouts},
    lanes::LaneList,
    settings::LaneConfig,
    work::{DelayedRecord, GroupConfig, LastAnswer, Settled},
};

/// A line `OK <word> <JSON>`. The word is the name of the variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WorkReply {
    GroupSet(GroupConfig),
    /// The end of the reply to a pull, with the number of `RECORD` lines that preceded it.
    Pulled(u64),
    /// The reply to a drain: whether the connection has a member of that group.
    Draining(bool),
    /// The reply to `STOP`: whether the connection had a member of that group.
    Stopped(bool),
    /// The time until the new deadline, in milliseconds.
    Extended(u64),
    /// The offset of the rejected record.
    Rejected(u64),
    Redriven(Settled),
    Dropped(Settled),
    DelayedRecords(Vec<DelayedRecord>),
    Receipt(LastAnswer),
    /// The offset of the deferred record.
    Deferred(u64),
    Queue(Box<Queue>),
    Queues(Vec<Queue>),
    /// Whether the group is paused now.
    Paused(bool),
    /// The number of retrying jobs that are due now.
    JobsDue(u64),
    /// The number of jobs that this request has cancelled.
    JobsCancelled(u64),
    Jobs(JobList),
    /// The number of the group's warnings that are dismissed now.
    Dismissed(u64),
    Lanes(LaneList),
    Lane(LaneConfig),
    Found(Whereabouts),
    /// The reply to `HOLD` or `TAKEN`: whether the connection has a member of that group.
    Holding(bool),
    /// Whether the connection has accepted the requested name. A connection that already has a name keeps its old name.
    Named(bool),
    /// Whether the connections are revoked. Always false before log format 5.
    Revoked(bool),
}

impl WorkReply {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        for (word, document) in serde_json::json!(self).as_object().into_iter().flatten() {
            push_fmt(out, format_args!("OK {word} {document}\n"));
        }
    }

    /// Parses a reply of the form `OK <word> <JSON>`. Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let (word, document) = line.strip_prefix("OK ")?.split_once(' ')?;
        serde_json::from_str(&format!(r#"{{"{word}":{document}}}"#)).ok()
    }
}

/// The word that follows `ERR` in a refusal of a worker's command. A sentence with the cause follows the word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkRefusal {
    ReceiptExpired,
    /// A message that was sent together with a job's acknowledgement is a duplicate. In the reply, the message's id
    /// follows `already_stored`.
    AlreadyStored,
    /// The settings of a group contradict each other.
    BadSettings,
    /// The request names an offset where there is no usable dead letter.
    NoDeadLetter,
    TooManyMarks,
    /// A member of the cluster does not accept the log format that the request needs.
    NeedsUpgrade,
    /// The job was cancelled. The refused command still unlocks the job's key, unless it was a request to extend the
    /// deadline.
    Cancelled,
    /// The group's backlog contains too many cancelled jobs that the group has not reached yet.
    TooManyCancelled,
    /// The queue has too many pending jobs. Further jobs can be retried or cancelled only after its workers have caught
    /// up.
    TooManyPending,
    /// The request breaks a rule or a limit for a job's steps, or for its waits for signals or child jobs. The worker's
    /// receipt for the job stays valid.
    StepRefused,
    /// The handler ran again, and started different child jobs than it did before at the same step. The job is now
    /// dead.
    OtherChildren,
    /// The signal was refused, and was not stored for the job.
    SignalRefused,
}

const REFUSAL_WORDS: [(WorkRefusal, &str); 12] = [
    (WorkRefusal::ReceiptExpired, "receipt_expired"),
    (WorkRefusal::AlreadyStored, "already_stored"),
    (WorkRefusal::BadSettings, "bad_settings"),
    (WorkRefusal::NoDeadLetter, "no_dead_letter"),
    (WorkRefusal::TooManyMarks, "too_many_marks"),
    (WorkRefusal::NeedsUpgrade, "needs_upgrade"),
    (WorkRefusal::Cancelled, "cancelled"),
    (WorkRefusal::TooManyCancelled, "too_many_cancelled"),
    (WorkRefusal::TooManyPending, "too_many_pending"),
    (WorkRefusal::StepRefused, "step_refused"),
    (WorkRefusal::OtherChildren, "other_children"),
    (WorkRefusal::SignalRefused, "signal_refused"),
];

impl WorkRefusal {
    pub fn word(self) -> &'static str {
        REFUSAL_WORDS[self as usize].1
    }

    /// Appends the line, with its line end.
    pub fn write(self, cause: impl fmt::Display, out: &mut Vec<u8>) {
        let text = &format!("{} {cause}", self.word());
        Reply::Refused { text }.write(out);
    }

    /// Parses a line `ERR <word> <cause>` into the refusal and its cause. Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<(Self, &str)> {
        let (word, cause) = line.strip_prefix("ERR ")?.split_once(' ')?;
        let (refusal, _) = REFUSAL_WORDS.iter().find(|(_, known)| *known == word)?;
        Some((*refusal, cause))
    }
}
