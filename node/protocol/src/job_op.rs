//! The operations on single jobs that log records can carry, from log format 5 on.

mod step;

use std::sync::Arc;

pub use self::step::{
    OTHER_CHILDREN, Piece, Reported, SignalOp, StepAction, StepOp, StepRefusal, split_message_number,
};
use crate::{
    codec::Compact,
    job::{FLOWS_FORMAT, JOBS_FORMAT, Steering, Stepped, WorkerInfo},
    wire, wire_with,
    work_op::Receipt,
};

/// The hidden topic that stores the results, errors, steps and signals of all jobs. Its records are called *notes*.
/// Clients cannot access it, because its name contains a space, which their commands do not allow.
pub const NOTES_TOPIC: &str = "job notes";
/// `HEADER_CONTENT_TYPE` is a header on a job's stored result, and `HEADER_ERROR_KIND` on its stored error. If a result
/// could not be stored, the record in its place has [`crate::jobs::HEADER_RESULT_ERROR`] instead.
pub const HEADER_CONTENT_TYPE: &str = "content-type";
pub const HEADER_ERROR_KIND: &str = "error-kind";
/// A header on a job's stored error. If child jobs caused the error, it names the step that waited for them.
pub const HEADER_FAILED_JOIN: &str = "failed-join";
/// The header of a cancellation that asks the jobs' workers to kill the handlers' processes. It takes effect from log
/// format 6 on.
pub const HEADER_KILL: &str = "kill";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOp {
    /// The message is a job with these options.
    Enqueue(Terms),
    /// The message is a job's result or error. It follows the worker's report on that job in the log, and is stored
    /// only if the report took effect.
    Note {
        queue: Arc<str>,
        receipt: Receipt,
    },
    /// The record is a worker's request to join a queue's consumer group, or to pull jobs from it. The value describes
    /// the worker.
    Worker(Arc<WorkerInfo>),
    /// The record is a command to retry or cancel jobs. `serials` are the numbers that identify these jobs.
    Steer {
        steering: Steering,
        serials: Vec<u64>,
    },
    Step(Arc<StepOp>),
    Signal(SignalOp),
    /// The record cancels a delayed message, but only if the message meets this condition.
    CancelIf(Cancellable),
}

impl JobOp {
    pub(crate) fn log_format(&self) -> u32 {
        match self {
            Self::Enqueue(terms) if terms.may_replace == Replaceable::Undelayed => FLOWS_FORMAT,
            Self::Step(op) if op.stays => FLOWS_FORMAT,
            Self::CancelIf(_) => FLOWS_FORMAT,
            _ => JOBS_FORMAT,
        }
    }
}

/// A condition that a delayed message must meet to be cancelled. It is checked when the cancellation is applied. The
/// earlier permission check is not enough, because another message with the same id can replace the checked one before
/// the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cancellable {
    /// Cancels the message only if it was written at this position of the log.
    At { log_index: u64, ordinal: u32 },
    /// Cancels a job only if this user enqueued it. A message that is not a job is always cancelled.
    Own(Option<Arc<str>>),
}

/// Specifies which jobs of other users a new job is allowed to replace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replaceable {
    #[default]
    None,
    All,
    Undelayed,
}

/// The options of a job that the state machine (`apply`) acts on. The other options are stored as headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    pub priority: i8,
    pub max_deliveries: Option<u64>,
    pub unique: Option<Unique>,
    /// The user who enqueues the job. `None` in a cluster without users.
    pub user: Option<Arc<str>>,
    pub may_replace: Replaceable,
    /// If true, a duplicate id fails the job's whole batch, and is reported as it would be for a plain message.
    pub is_sole: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unique {
    pub name: String,
    pub replaces: bool,
    pub max_delay_ms: Option<u64>,
}

/// The outcomes of a [`JobOp`] that the outcomes of plain messages cannot express.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    Delayed {
        serial: u64,
    },
    /// The job was not stored, because an existing job has the same id. `serial` identifies that existing job, or is 0
    /// if its details are deleted.
    Repeated {
        serial: u64,
    },
    /// The job was not stored, because an existing job has the same unique name. `serial` identifies that existing job.
    Kept {
        serial: u64,
    },
    /// The job would replace another user's job.
    NotOwner,
    /// The job has a priority, and its queue has `order: key`.
    PriorityInOrder,
    /// The result or the error was not stored.
    NoteDropped,
    /// The result of retrying or cancelling jobs. `is_full` means that the request stopped early, because the queue had
    /// no capacity for the remaining jobs.
    Steered {
        count: u32,
        skipped: u32,
        is_full: bool,
    },
    /// The outcome of a job step or a signal, if no value was stored. With a stored value, the outcome is `Published`
    /// instead.
    Stepped(Stepped),
    StepRefused(StepRefusal),
}

/// Returns the serial (the number that identifies a job in its queue) of a job that was stored at `offset` without a
/// delay. It is twice the offset, which leaves the odd numbers for delayed jobs.
pub fn serial_at(offset: u64) -> u64 {
    offset.wrapping_mul(2)
}

wire_with!(
    Compact,
    i8,
    |number, out| crate::put!(out, number.cast_unsigned()),
    |reader, what| reader.u8(what).map(u8::cast_signed)
);

wire! { Compact:
    enum JobOp {
        0 => Enqueue(terms),
        1 => Note { queue, receipt },
        2 => Worker(worker),
        3 => Steer { steering, serials },
        4 => Step(op),
        5 => Signal(op),
        6 => CancelIf(condition),
    }
    enum Cancellable { 0 => At { log_index, ordinal }, 1 => Own(user) }
    enum Replaceable [None, All, Undelayed]
    struct Terms { priority, max_deliveries, unique, user, may_replace, is_sole }
    struct Unique { name, replaces, max_delay_ms }
    struct WorkerInfo { name, version, host, schedules, knows_steps }
    enum Steering [Retry, Cancel]
    enum JobOutcome {
        0 => Delayed { serial },
        1 => Repeated { serial },
        2 => Kept { serial },
        3 => NotOwner,
        4 => PriorityInOrder,
        5 => NoteDropped,
        6 => Steered { count, skipped, is_full },
        7 => Stepped(answer),
        8 => StepRefused(refusal),
    }
}
