//! Rebuilding a missing or damaged index segment from the log.

use std::io;

use wiber_protocol::entry::Entry;
use wiber_state::{Change, IndexFileJob, Packer, SealedSegment, State, SumPurpose};
use wiber_storage::Log;

use super::{Index, invalid_data_error, not_found, segment_file_name};

/// Maximum size of one read from the log, in bytes.
const READ_BYTES: usize = 4 << 20;

impl Index {
    /// Rebuilds the index segment that starts at the log entry `first`. If earlier segments are missing or damaged,
    /// rebuilds them first. Blocks the thread. The caller must hold the lock `writing`.
    pub(super) fn rebuild(&self, first: u64, damage: &io::Error) -> io::Result<()> {
        tracing::warn!(target: "storage", "rebuilding an index segment: {damage}");
        let (saved, ids) = self.state_before(first, &[], SumPurpose::State)?;
        let before = saved
            .into_state(self.limits, ids, Vec::new())
            .map_err(invalid_data_error)?;
        self.write(&replay(before, first, &self.log)?, &mut Packer::default())?;
        self.record_repair(self.dir.join(segment_file_name(first)), "the log");
        Ok(())
    }
}

/// Applies log entries from `first` on until they fill an index segment, and returns this segment.
fn replay(mut state: State, first: u64, log: &Log) -> io::Result<SealedSegment> {
    let mut next = first;
    loop {
        let entries = log.read(next, u64::MAX, READ_BYTES)?;
        if entries.first().is_none_or(|entry| entry.index != next) {
            let text = format!("cannot rebuild an index segment: its entry {next} is not in the log");
            return Err(not_found(text));
        }
        for stored in entries {
            next = stored.index + 1;
            let entry = Entry::decode(stored.bytes).map_err(invalid_data_error)?;
            let change = Change::decode(&entry).map_err(invalid_data_error)?;
            state.apply(entry.log_id, entry.bytes().len() as u64, &change);
            if let (_, Some(IndexFileJob::Save(segment))) = state.index.jobs() {
                return Ok(SealedSegment::clone(segment));
            }
        }
    }
}
