//! A recording stores the feed of the cluster view, so that a page can replay any frame.
//!
//! A [`Recorder`] writes the frames into *blocks*. Each block begins with a snapshot and is compressed separately. So a
//! [`Cursor`] decodes only one block for a jump, however long the recording is. A recording file is untrusted input.
//! `file.rs` defines its layout, and `validation.rs` checks its contents.

mod block;
mod cursor;
mod file;
mod lesson;
mod limits;
mod moments;
mod reading;
mod recorder;
mod ring;
#[cfg(test)]
mod tests;
mod validation;

use serde::{Deserialize, Serialize};

use crate::election::{ElectionStory, ElectionTrace};

pub use self::{
    cursor::{Cursor, Frame},
    file::SavedRecording,
    lesson::*,
    moments::{Moment, MomentKind},
    recorder::Recorder,
};

/// The version of the file format. Increase it for any change that an older page would display incorrectly.
pub const VERSION: u32 = 1;
/// The end of a file's name, without the dot.
pub const EXTENSION: &str = "wiber";
/// Maximum size of a file. A larger file is refused.
pub const MAX_FILE_BYTES: usize = 32_000_000;
/// Maximum number of elections in a file. The newest are saved.
pub const MAX_ELECTIONS: usize = 64;
/// How much history a recorder keeps.
pub const KEPT_MS: i64 = 600_000;

/// Why a file cannot be shown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    #[error("This file is not a Wiber recording. Choose a .wiber file that a dashboard has saved.")]
    NotARecording,
    #[error(
        "This recording has version {0}, and this page reads only version {VERSION}. Open it in a newer Wiber."
    )]
    Newer(u32),
    #[error("This file is too large: a recording has at most 32 MB. Save a shorter stretch.")]
    TooLarge,
    #[error(
        "This recording has more than {} nodes, which the player cannot show.",
        limits::MAX_NODES
    )]
    TooManyNodes,
    #[error("This recording is damaged: {0}. Copy or save it again.")]
    Damaged(&'static str),
}

/// What a file holds besides its frames.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecordingMetadata {
    /// Empty if the recording has no title.
    pub title: String,
    /// The elections, oldest first.
    pub elections: Vec<ElectionStory>,
    pub lesson: Option<Lesson>,
}

/// A period that was recorded incompletely: some data of the live feed is missing. Its times use the same clock as
/// [`Recording::times_ms`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompletePeriod {
    pub kind: MarkKind,
    pub from_ms: i64,
    pub to_ms: i64,
}

/// The kind of data that is missing in a marked period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MarkKind {
    /// The start of the recording was dropped to save memory. The period ends at the first remaining frame.
    Shortened,
    /// A part of the trace events is missing.
    Thinned,
    /// Frames are missing.
    Gap,
}

impl MarkKind {
    pub fn description(self) -> &'static str {
        match self {
            Self::Shortened => {
                "Load has shortened this recording: its oldest part was dropped to save memory."
            }
            Self::Thinned => {
                "Load has thinned this stretch: roles and log positions are complete, but the timeline has only a sample."
            }
            Self::Gap => "Nothing was recorded here: the gateway was suspended or too busy.",
        }
    }
}

/// An opened file. It has at least one frame. Frames are numbered from 0.
#[derive(Debug)]
pub struct Recording {
    head: file::Head,
    bytes: Vec<u8>,
    /// The position of the first block in `bytes`.
    blocks_at: usize,
}

impl Recording {
    /// Returns the whole file.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn metadata(&self) -> &RecordingMetadata {
        &self.head.about
    }

    /// Returns the time of each frame by the gateway's clock, in milliseconds since the Unix epoch. Times never decrease.
    pub fn times_ms(&self) -> &[i64] {
        &self.head.times_ms
    }

    pub fn last_frame(&self) -> usize {
        self.head.times_ms.len() - 1
    }

    /// Returns the frame that was current at `at_ms`, or the first frame for an earlier time.
    pub fn frame_at(&self, at_ms: i64) -> usize {
        (self.times_ms().partition_point(|time| *time <= at_ms)).saturating_sub(1)
    }

    /// Returns the important events, such as elections and faults, in order. A frame has at most one.
    pub fn moments(&self) -> &[Moment] {
        &self.head.moments
    }

    pub fn marks(&self) -> &[IncompletePeriod] {
        &self.head.marks
    }

    /// Returns the same document as `GET /api/trace/election`: the election of `term`, or the newest election if `term`
    /// is `None`.
    pub fn election(&self, term: Option<u64>) -> ElectionTrace {
        let stories = || self.metadata().elections.iter().rev();
        ElectionTrace {
            story: stories()
                .find(|story| term.is_none_or(|term| story.result.term == term))
                .cloned(),
            elections: stories().map(|story| story.result.clone()).collect(),
        }
    }
}
