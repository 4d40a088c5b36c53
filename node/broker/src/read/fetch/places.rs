//! Finding positions in the log by Lamport time. Index segments that are not in memory are read on the blocking pool.

use std::io;

use wiber_state::{EntryLookup, EntryNote, EntryNoteLookup, SegmentTables};

use crate::{index::Index, platform::runtime, replica::Replica};

impl Replica {
    /// Waits until this node has applied a record with the Lamport time `lamport` or a later one.
    pub(crate) async fn await_lamport(&self, lamport: u64) {
        let mut applied = self.watermarks.watch_applied();
        // The wait cannot fail, because the sender lives as long as the replica.
        drop(applied.wait_for(|_| self.state.read().lamport >= lamport).await);
    }

    /// Returns the Lamport time of the last record before the start of the log.
    pub(super) async fn lamport_of_cut(&self) -> io::Result<u64> {
        self.lamport_before(0).await
    }

    /// Returns the Lamport time of the last record before the log entry `log_index`. If retention deleted this entry,
    /// the oldest remaining entry is used instead.
    pub(crate) async fn lamport_before(&self, log_index: u64) -> io::Result<u64> {
        match self.entry_note(log_index).await? {
            Ok(note) => Ok(note.lamport_before),
            Err(lamport) => Ok(lamport),
        }
    }

    /// Returns the [`EntryNote`] of the log entry `log_index`. If retention deleted that entry, returns the note of the
    /// oldest remaining entry. If the entry does not exist yet, returns `Ok(Err(lamport))` with the newest record's
    /// Lamport time.
    pub(super) async fn entry_note(&self, log_index: u64) -> io::Result<Result<EntryNote, u64>> {
        loop {
            let (found, first) = {
                let state = self.state.read();
                (state.entry_note(log_index), state.index.first_index())
            };
            let tables = match found {
                EntryNoteLookup::Here(note) => return Ok(Ok(note)),
                EntryNoteLookup::Beyond { lamport } => return Ok(Err(lamport)),
                EntryNoteLookup::IndexSegment(tables) => tables,
            };
            let index = self.index.clone();
            let note = runtime::blocking(move || {
                let tables = index.tables_of(tables)?;
                tables
                    .entry_note(log_index.max(first))
                    .ok_or_else(entry_not_covered_error)
            });
            match note.await? {
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && self.first_retained_index() > first => {}
                note => return note.map(Ok),
            }
        }
    }

    /// Returns the index of the log entry that contains the first record after the Lamport time `lamport`. If there is
    /// no such record yet, returns the index of the last entry.
    pub(super) async fn entry_after(&self, lamport: u64) -> io::Result<u64> {
        loop {
            let (found, first) = {
                let state = self.state.read();
                (state.index.entry_after(lamport), state.index.first_index())
            };
            let segments = match found {
                EntryLookup::Here(index) => return Ok(index),
                EntryLookup::Segments(segments) => segments,
            };
            let index = self.index.clone();
            match runtime::blocking(move || find_entry_after_lamport(segments, &index, lamport)).await? {
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && self.first_retained_index() > first => {}
                found => return found,
            }
        }
    }

    /// Returns the index of the first log entry at or after `from` that contains records, or of the last entry if there
    /// is no such entry.
    pub(super) async fn entry_with_records(&self, from: u64) -> io::Result<u64> {
        let lamport = self.lamport_before(from).await?;
        let found = self.state.read().entry_note(from);
        if let EntryNoteLookup::IndexSegment(tables) = found {
            let index = self.index.clone();
            let within = move || {
                let tables = index.tables_of(tables)?;
                let entry = tables.entry_after(lamport);
                // Do not trust the result if it is the segment's last entry, because `entry_after` also returns that
                // entry when it finds nothing. With `None`, the code below searches all segments.
                Ok::<_, io::Error>(tables.entry_note(entry + 1).map(|_| entry))
            };
            if let Ok(Some(entry)) = runtime::blocking(within).await? {
                return Ok(entry);
            }
        }
        self.entry_after(lamport).await
    }

    pub(super) fn first_retained_index(&self) -> u64 {
        self.state.read().index.first_index()
    }
}

/// Finds the log entry with the first record after the Lamport time `lamport`, by a binary search in `segments`.
/// Blocks: each step may read the tables of one segment from its file.
fn find_entry_after_lamport(
    mut segments: Vec<SegmentTables>,
    index: &Index,
    lamport: u64,
) -> io::Result<u64> {
    let (mut first, mut beyond) = (0, segments.len());
    while first + 1 < beyond {
        let middle = first.midpoint(beyond);
        let tables = index.tables_of(segments[middle].clone())?;
        if tables.lamport_before(0) <= Some(lamport) {
            first = middle;
        } else {
            beyond = middle;
        }
    }
    let tables = index.tables_of(segments.swap_remove(first))?;
    Ok(tables.entry_after(lamport))
}

fn entry_not_covered_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the index segment does not cover the requested log entry",
    )
}
