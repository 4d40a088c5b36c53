//! Raises the version of a log's files, so that programs that cannot read its new entries refuse the whole folder.
//!
//! The file `start` decides the version. Segments alone could not: a truncation deletes the newest ones, and a full disk
//! has no space for a new one.

use super::Log;
use crate::{
    api::Done,
    failure::Failure,
    format::{NEWEST_VERSION, SEGMENT_HEADER_BYTES},
    shared::Task,
    writer::Writer,
};

impl Log {
    /// Gives the log version 2 for ever. The version is on disk before any later append, and before `done` gets `Ok`.
    pub fn raise_version(&self, done: Done) {
        self.command(done, |state, done| {
            state.version = NEWEST_VERSION;
            Task::RaiseVersion { done }
        });
    }

    /// Returns 1, or 2 from the call of [`Log::raise_version`] on.
    pub fn version(&self) -> u32 {
        self.inner.shared.lock().state.version
    }
}

impl Writer {
    pub(crate) fn raise_version(&mut self) -> Result<(), Failure> {
        let before = std::mem::replace(&mut self.start_slots.version, NEWEST_VERSION);
        // Both slots, so that damage to one does not bring the old version back.
        self.save_start(self.start)?;
        self.save_start(self.start)?;
        // The successor of an empty segment would have the same file name.
        if before < NEWEST_VERSION && self.tail.len_bytes() > SEGMENT_HEADER_BYTES as u64 {
            self.roll()?;
        }
        Ok(())
    }
}
