//! Raises the format version of a log's files, so that an older release, which cannot read the new entries, refuses to
//! open the folder.
//!
//! The version is stored in the file `start`. Storing it only in segments would not work: a truncation can delete the
//! newest segments, and a full disk has no space for a new segment.

use super::Log;
use crate::{
    api::Done,
    failure::Failure,
    format::{NEWEST_VERSION, SEGMENT_HEADER_BYTES},
    shared::Task,
    writer::Writer,
};

impl Log {
    /// Permanently raises the log's version to at least `version`. The version is on disk before any later append, and
    /// before `done` gets `Ok`.
    ///
    /// # Panics
    /// If this program could not open a log of that version.
    pub fn raise_version(&self, version: u32, done: Done) {
        assert!(version <= NEWEST_VERSION, "unknown version {version}");
        self.queue_command(done, |state, done| {
            state.version = state.version.max(version);
            let version = state.version;
            Task::RaiseVersion { version, done }
        });
    }

    /// Returns 1, or the highest version that [`Log::raise_version`] was called with.
    pub fn version(&self) -> u32 {
        self.inner.shared.lock().state.version
    }
}

impl Writer {
    pub(crate) fn raise_version(&mut self, version: u32) -> Result<(), Failure> {
        let before = std::mem::replace(&mut self.start_slots.version, version);
        // The file `start` keeps two copies (slots). Save twice to update both, so that damage to one does not bring
        // the old version back.
        self.save_start(self.start)?;
        self.save_start(self.start)?;
        // Start a new segment, so that its header has the new version. Skip this if the current segment is empty,
        // because the new segment would have the same first index and therefore the same file name.
        if before < version && self.tail.len_bytes() > SEGMENT_HEADER_BYTES as u64 {
            self.roll()?;
        }
        Ok(())
    }
}
