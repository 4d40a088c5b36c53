//! The log records for steps, signals and child jobs.
//!
//! They are stored in the hidden topic for data about jobs (the notes topic). A record's body is the step's value or
//! the signal's data. Messages that the step publishes, and child jobs that it starts, follow the record as an atomic
//! batch.

use std::sync::Arc;

use bytes::BytesMut;

use crate::{
    codec::{Compact, DecodeError, Reader, Variants, Wire},
    job::JobProgress,
    put, wire,
    work_op::Receipt,
};

const MILLION: f64 = 1e6;

/// A running handler's request to store a step. As a result, either the job's deadline is extended or the job goes to
/// sleep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOp {
    pub queue: Arc<str>,
    pub receipt: Receipt,
    /// Empty for [`StepAction::Progress`].
    pub name: String,
    pub action: StepAction,
    pub progress: Option<Reported>,
    /// Fingerprints of the first child jobs of a [`Piece`]. The cluster has already stored these children, so the log
    /// needs only their fingerprints.
    pub known: Vec<u32>,
    /// If true, the job stays with its worker for now, even if the step would put it to sleep. Applies only to a job
    /// that holds a unique name or a key. Needs log format 6.
    pub stays: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// Stores the return value of a step's function. The function ran for `ran_ms`.
    Value {
        ran_ms: u64,
    },
    /// Consumes the signal with the step's name, or puts the job to sleep until that signal arrives. If the job reaches
    /// this wait in several runs, the timeout from the first run applies.
    Wait {
        timeout_ms: Option<u64>,
    },
    Join(Piece),
    /// Stores only the job's progress. `is_last` marks the last report of a run, which is stored even if the previous
    /// report is very recent.
    Progress {
        is_last: bool,
    },
}

/// One part of a parent job's list of child jobs. A long list is sent in several parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// The position of this part's first child in the whole list.
    pub from: u64,
    pub has_more: bool,
    /// If true, the parent does not wait for its children, and the children continue after the parent has ended.
    pub is_detached: bool,
}

/// The stored form of a [`JobProgress`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reported {
    pub millionths: u32,
    pub text: Option<String>,
}

impl From<JobProgress> for Reported {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the fraction is checked"
    )]
    fn from(JobProgress { fraction, text }: JobProgress) -> Self {
        Self {
            millionths: (fraction * MILLION).round() as u32,
            text,
        }
    }
}

impl From<Reported> for JobProgress {
    fn from(Reported { millionths, text }: Reported) -> Self {
        Self {
            fraction: f64::from(millionths) / MILLION,
            text,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignalOp {
    pub queue: Arc<str>,
    pub serial: u64,
    /// The job's id. `serial` alone does not identify the job, because a recreated queue can give that number to
    /// another job.
    pub id: String,
    pub name: String,
}

/// Why a step or a signal was not stored. The first word of each text is its code on the line protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepRefusal {
    #[error("step_refused a job has at most 1000 steps: make them larger, or give the work to children")]
    TooManySteps,
    #[error(
        "step_refused the values and signals of a job have at most 64 MiB: store large data elsewhere, and keep only its address"
    )]
    TooLarge,
    #[error(
        "step_refused the open and dead jobs of the cluster have 20 million steps: let some end, or cancel them"
    )]
    TooManyOpenSteps,
    #[error("step_refused 2 million jobs of the cluster sleep already: let some end, or cancel them")]
    TooManySleepers,
    #[error("step_refused a join has at most a million children: give each child more work")]
    TooManyChildren,
    #[error(
        "step_refused the open and dead jobs of the cluster have 5 million children: let some parents end, or cancel them"
    )]
    TooManyOpenChildren,
    #[error("step_refused children can be nested eight levels deep, and this job is on the eighth")]
    TooDeep,
    #[error(
        "step_refused a child must be a job of a queue, and cannot be delayed or unique: let it begin with a wait, or enqueue it in a step"
    )]
    BadChild,
    #[error(
        "step_refused a child cannot have a key in a queue with the order key, because parents could wait for each other: leave out the key, or use another queue"
    )]
    ChildInOrder,
    #[error("step_refused another message has the id of one of these: use another id, or none")]
    IdTaken,
    #[error(
        "step_refused the join lacks the children before this piece: send the pieces in order, from position 0"
    )]
    Gap,
    #[error(
        "step_refused this job was pulled by a worker that has not said that it knows steps, and which would never get it again: say so before the pull"
    )]
    UnknowingWorker,
    #[error("other_children {OTHER_CHILDREN}")]
    OtherChildren,
    #[error("signal_refused the job has ended")]
    JobEnded,
    #[error("signal_refused the job's wait for this signal has timed out")]
    TimedOut,
    #[error(
        "signal_refused the job has a signal of this name with other data: a wait takes one signal, so use a name for each"
    )]
    OtherSignal,
    #[error(
        "signal_refused the job keeps 100 signals for which it has not waited yet: check their names, or send this one later"
    )]
    TooManySignals,
    #[error(
        "step_refused the children would delete their parent, because they have its key in a queue with keep_per_key: give them other keys"
    )]
    ChildReplacesParent,
}

/// Splits a step's refusal into its text and the number in a trailing ` (message <n>)`. `n` is the position of the
/// refused message, from 0.
pub fn split_message_number(line: &str) -> (&str, Option<usize>) {
    let split = || {
        let (refusal, number) = line.strip_suffix(')')?.rsplit_once(" (message ")?;
        Some((refusal, Some(number.parse().ok()?)))
    };
    split().unwrap_or((line, None))
}

/// The error text stored for a job that died because of [`StepRefusal::OtherChildren`].
pub const OTHER_CHILDREN: &str = "a join has listed other children than in an earlier run, so the job is dead: each run must list the same children in the same order, for example from the value of a step";

/// The bit in the action's tag byte that encodes [`StepOp::stays`].
const STAYS_FLAG: u8 = 128;

impl Wire for StepOp {
    fn put(&self, out: &mut BytesMut) {
        let tag = self.action.tag() + STAYS_FLAG * u8::from(self.stays);
        put!(out, self.queue, self.receipt, self.name, tag);
        self.action.put_fields(out);
        put!(out, self.progress, self.known);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (queue, receipt, name) = (reader.get(what)?, reader.get(what)?, reader.get(what)?);
        let tag = reader.u8(what)?;
        Ok(Self {
            queue,
            receipt,
            name,
            action: StepAction::read_fields(tag % STAYS_FLAG, reader)?,
            progress: reader.get(what)?,
            known: reader.get(what)?,
            stays: tag >= STAYS_FLAG,
        })
    }
}

wire! { Compact:
    enum StepAction { 0 => Value { ran_ms }, 1 => Wait { timeout_ms }, 2 => Join(piece), 3 => Progress { is_last } }
    struct Piece { from, has_more, is_detached }
    struct Reported { millionths, text }
    struct SignalOp { queue, serial, id, name }
    enum StepRefusal [
        TooManySteps, TooLarge, TooManyOpenSteps, TooManySleepers, TooManyChildren, TooManyOpenChildren, TooDeep, BadChild,
        ChildInOrder, IdTaken, Gap, UnknowingWorker, OtherChildren, JobEnded, TimedOut, OtherSignal, TooManySignals,
        ChildReplacesParent,
    ]
}
