//! Gathers the steps that a node does together.

use bytes::BytesMut;
use wiber_protocol::{
    chat::import::{MAX_FILLERS, MAX_STEPS, Step, StepKind},
    put,
};

/// An entry is full at this size, so that it holds up the users' messages only briefly.
const FULL_BYTES: usize = 128 << 10;
/// Each long gap takes a commit, and a request must end before its time is over.
const MAX_LONG_GAPS: usize = 32;

#[derive(Default)]
pub struct Entry {
    steps: Vec<Step>,
    /// Shows the size of `steps`.
    encoded: BytesMut,
    long_gaps: usize,
    /// The newest offset that a step of the current chat has.
    chat_end: u64,
}

impl Entry {
    pub fn push(&mut self, step: Step) {
        put!(&mut self.encoded, step);
        let chat_end = match &step.kind {
            StepKind::Begin { .. } => 0,
            StepKind::Record(record) => record.offset,
            StepKind::Gap { last } => *last,
            _ => self.chat_end,
        };
        self.long_gaps += usize::from(chat_end > self.chat_end + MAX_FILLERS);
        self.chat_end = chat_end;
        self.steps.push(step);
    }

    pub fn is_full(&self) -> bool {
        self.steps.len() == MAX_STEPS || self.encoded.len() >= FULL_BYTES || self.long_gaps == MAX_LONG_GAPS
    }

    /// Returns about how many commits the steps take.
    pub fn commits(&self) -> usize {
        usize::from(!self.steps.is_empty()) + self.long_gaps
    }

    /// Returns the steps, and begins the next entry.
    pub fn take(&mut self) -> Vec<Step> {
        self.encoded.clear();
        self.long_gaps = 0;
        std::mem::take(&mut self.steps)
    }
}
