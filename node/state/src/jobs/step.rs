//! The stored state of a job's steps, signals, progress and parent. A step takes only a few bytes here, because step
//! values and signal data are stored as separate records (called *notes*).

use wiber_protocol::{
    codec::Compact,
    job::{StepKind, StepState},
    wire,
};

use super::labels::Label;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredStep {
    pub name: Label,
    pub stage: StepStage,
    /// The start of the step, in milliseconds since the job's enqueue. `end_ms` uses the same scale.
    pub start_ms: u64,
    pub end_ms: Option<u64>,
    /// `(offset, size in bytes)` of the separate record that stores the step's value or the signal's data.
    pub note: Option<(u64, u64)>,
    /// Whether this step is the one that most recently put the job to sleep.
    pub sleeps: bool,
}

/// The kind and state of a step. `print` is a fingerprint (a hash) of a signal's data. It shows whether a second signal
/// is a resent copy of the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepStage {
    Value,
    /// A signal that arrived before the job began to wait for it.
    Early {
        print: u32,
    },
    /// The job waits for a signal, at most until `deadline_ms` of the replicated clock.
    Waiting {
        deadline_ms: Option<u64>,
    },
    Signalled {
        print: u32,
    },
    TimedOut,
    Join {
        id: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedProgress {
    pub millionths: u32,
    pub text: Label,
    /// When the worker reported this progress, by the replicated clock.
    pub clock_ms: u64,
}

/// Links a child job to the `join` in which its parent waits for it. Also holds its position among the children of that
/// `join`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ParentLink {
    pub join: u64,
    pub position: u64,
    /// The child's nesting depth: 1 if its parent is not itself a child.
    pub level: u8,
    /// Whether the child job's stored state must be kept, because the parent can still ask for the child's result.
    pub is_kept: bool,
}

wire! { Compact:
    struct StoredStep { name, stage, start_ms, end_ms, note, sleeps }
    enum StepStage { 0 => Value, 1 => Early { print }, 2 => Waiting { deadline_ms }, 3 => Signalled { print }, 4 => TimedOut, 5 => Join { id } }
    struct ReportedProgress { millionths, text, clock_ms }
    struct ParentLink { join, position, level, is_kept }
}

impl StoredStep {
    pub(crate) fn kind(&self) -> StepKind {
        match self.stage {
            StepStage::Value => StepKind::Step,
            StepStage::Join { .. } => StepKind::Join,
            _ => StepKind::Wait,
        }
    }

    pub(crate) fn state(&self) -> StepState {
        match (self.stage, self.end_ms) {
            (StepStage::Early { .. }, _) => StepState::Early,
            (StepStage::TimedOut, _) => StepState::TimedOut,
            (_, Some(_)) => StepState::Done,
            (_, None) => StepState::Open,
        }
    }

    pub(crate) fn join(&self) -> Option<u64> {
        match self.stage {
            StepStage::Join { id } => Some(id),
            _ => None,
        }
    }
}
