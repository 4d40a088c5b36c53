//! Computes the view at any frame, with the same code that applies the live feed.

use std::{collections::VecDeque, mem::take};

use super::{Recording, RecordingError, block::FrameLine, file::inflate, limits, validation};
use crate::{
    invariants::InvariantsReport,
    view::{ClusterView, LiveFrame, MAX_REPEATED_TRACE_EVENTS, MAX_TRACE_EVENTS, keep_newest},
};

const MISSING_FRAME: RecordingError = RecordingError::Damaged("a frame is missing");

/// What a page shows at one frame.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Frame {
    pub view: ClusterView,
    /// The answer of `GET /api/invariants` at that time, if it was recorded.
    pub checks: Option<InvariantsReport>,
}

/// A position in a recording. It keeps one decoded block, so a step costs less than a jump.
#[derive(Default)]
pub struct Cursor {
    /// The compressed block that is currently decoded in `lines`.
    packed: Vec<u8>,
    lines: Vec<FrameLine>,
    /// How many of `lines` have been applied to `frame`.
    applied: usize,
    frame: Frame,
}

impl Cursor {
    /// Returns the frame with this number, or the last frame if the number is too high. Fails if the frame is invalid,
    /// that is, if no gateway could have written it.
    pub fn seek(&mut self, recording: &Recording, frame: usize) -> Result<&Frame, RecordingError> {
        let (packed, place) = recording.locate(frame);
        if self.packed != packed {
            (self.lines, self.packed, self.applied) = (decode(packed)?, packed.to_vec(), 0);
        }
        // Reset `self.applied` to 0 until this call has succeeded. So after an error, the next call starts again from
        // the snapshot.
        let mut applied = take(&mut self.applied);
        if applied == 0 || applied > place + 1 {
            (applied, self.frame) = (0, Frame::default());
        }
        self.frame
            .apply(self.lines.get(applied..=place).ok_or(MISSING_FRAME)?)?;
        validation::check_frame(&self.frame.view, self.frame.checks.as_ref())?;
        self.applied = place + 1;
        Ok(&self.frame)
    }
}

impl Frame {
    fn apply(&mut self, lines: &[FrameLine]) -> Result<(), RecordingError> {
        // Work on references to the trace events instead of the events themselves. Each change trims the trace, which
        // moves all its elements, and references are much faster to move.
        let before = take(&mut self.view.trace);
        let mut trace: VecDeque<_> = before.iter().collect();
        for line in lines {
            validation::check_line(line, &self.view)?;
            trace.extend(&line.trace);
            match line.feed.clone().into_full_frame(&self.view) {
                LiveFrame::Snapshot { view } => self.view = view,
                LiveFrame::Change { seq, at_ms, change } => {
                    self.view.apply(seq, at_ms, change).map_err(|_| MISSING_FRAME)?;
                    keep_newest(&mut trace, MAX_TRACE_EVENTS, MAX_REPEATED_TRACE_EVENTS);
                }
            }
            self.checks = line.checks.clone().or(self.checks.take());
        }
        self.view.trace = trace.into_iter().cloned().collect();
        Ok(())
    }
}

fn decode(packed: &[u8]) -> Result<Vec<FrameLine>, RecordingError> {
    let mut lines = Vec::new();
    for json in inflate(packed)?.lines().take(limits::MAX_BLOCK_FRAMES) {
        let line: FrameLine =
            serde_json::from_str(json).map_err(|_| RecordingError::Damaged("a frame cannot be read"))?;
        if lines.is_empty() != matches!(line.feed.frame, LiveFrame::Snapshot { .. }) {
            return Err(MISSING_FRAME);
        }
        lines.push(line);
    }
    validation::check_lanes(&lines)?;
    Ok(lines)
}
