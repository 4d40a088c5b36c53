//! The queue of jobs that write and delete index files. An index segment stays in memory until its file is written.

use std::sync::Arc;

use wiber_protocol::ids::LogId;

use super::{Index, SealedSegment};

/// A change to the index files. The node's index writer does the jobs in order, while the node continues to
/// apply log entries.
#[derive(Clone, Debug)]
pub enum IndexFileJob {
    /// Write the file of a sealed segment.
    Save(Arc<SealedSegment>),
    /// Write a snapshot of the state as it was after the log entry `at`. Then delete the log and the index up to that
    /// entry. This deletion is called a *cut*.
    ///
    /// A `Cut` goes to the front of the queue, because it frees disk space. It replaces any `Cut` that is still
    /// waiting.
    Cut {
        at: LogId,
        /// The index of the log entry that ordered this deletion (the cut). See [`crate::UpkeepState::cut_entry`].
        cut_entry: Option<u64>,
        /// The segments that retention deleted before their files were written, oldest first. The snapshot needs their
        /// contents.
        unsaved: Vec<Arc<SealedSegment>>,
    },
}

impl IndexFileJob {
    fn is_same_job(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Save(a), Self::Save(b)) => Arc::ptr_eq(a, b),
            (Self::Cut { at: a, .. }, Self::Cut { at: b, .. }) => a == b,
            _ => false,
        }
    }

    /// Returns the index of the log entry that must be on disk before this job begins.
    ///
    /// Waiting for it protects against a power failure. A `Save` could otherwise refer to entries that the log has
    /// lost. A `Cut` could delete old records before the copies that replace them have reached the disk.
    pub fn needed_entry(&self) -> Option<u64> {
        match self {
            Self::Cut {
                cut_entry: Some(entry),
                ..
            } => Some(*entry),
            _ => self.segments().last().map(|segment| segment.meta.last.index),
        }
    }

    /// Returns the segments that stay in memory until this job is done, oldest first.
    pub fn segments(&self) -> &[Arc<SealedSegment>] {
        match self {
            Self::Save(segment) => std::slice::from_ref(segment),
            Self::Cut { unsaved, .. } => unsaved,
        }
    }
}

impl Index {
    /// Returns the number of waiting jobs, and the first waiting job.
    pub fn jobs(&self) -> (usize, Option<&IndexFileJob>) {
        (self.jobs.len(), self.jobs.front())
    }

    /// Returns the index segments that stay in memory because a waiting job of the index writer needs them.
    pub fn unsaved_segments(&self) -> impl Iterator<Item = &SealedSegment> {
        self.jobs
            .iter()
            .flat_map(IndexFileJob::segments)
            .map(|segment| &**segment)
    }

    /// Removes a finished job from the queue, which frees the segments that the job kept in memory.
    pub fn job_done(&mut self, job: &IndexFileJob) {
        if let Some(at) = self.jobs.iter().position(|waiting| waiting.is_same_job(job)) {
            self.jobs.remove(at);
        }
    }

    /// Returns the sealed segments that have no file yet.
    pub(super) fn segments_to_save(&self) -> impl Iterator<Item = &Arc<SealedSegment>> {
        let saves = self
            .jobs
            .iter()
            .filter(|job| matches!(job, IndexFileJob::Save(_)));
        saves.flat_map(IndexFileJob::segments)
    }

    /// Puts `job` at the front of the queue. A starting node uses this to repeat its last deletion of old index files
    /// (a cut), which might have been interrupted.
    pub fn push_job_front(&mut self, job: IndexFileJob) {
        self.jobs.push_front(job);
    }
}
