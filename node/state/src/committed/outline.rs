//! Reads single records from a large log entry without loading the whole entry each time.
//!
//! An entry has only one checksum, so the first reader must load the whole entry to verify it. That reader can divide
//! the entry into [`Pieces`], and compute a checksum for each piece. Later readers then load and verify only the piece
//! that they need.

use std::ops::Range;

use bytes::Bytes;
use wiber_protocol::{
    codec::DecodeError,
    entry::Entry,
    ids::LogId,
    record::{Head, Skimmed},
};

use crate::{Committed, EntryNote, Position, next_lamport};

/// Maximum size of a piece, a part of a log entry that can be read separately. A larger record gets a piece of its own.
const PIECE_BYTES: usize = 4 << 10;

/// The accepted records of one topic in a log entry, or in a piece of it. Each is decoded only when it is needed.
pub struct Outline {
    batch: Skimmed,
    log_id: LogId,
    base_offset: u64,
    found: FoundRecords,
}

#[derive(Default)]
struct FoundRecords {
    /// `(position in the batch, Lamport time)` for each record of the topic.
    records: Vec<(usize, u64)>,
    /// The separately readable parts of the entry. Their checksums are not computed yet.
    pieces: Vec<Piece>,
}

/// A run of consecutive records in a log entry that can be read on its own. Its first and last records are accepted
/// records of the same topic. Those in between need not be.
#[derive(Clone, Default)]
pub struct Piece {
    /// The piece's byte range within the entry's payload.
    pub bytes: Range<usize>,
    pub base_offset: u64,
    lamport_before: u64,
    ordinal: u32,
    checksum: u32,
}

/// The list of an entry's pieces for one topic. It lets a reader load one record without reading the whole entry.
pub struct Pieces {
    head: Head,
    log_id: LogId,
    end_offset: u64,
    all: Vec<Piece>,
}

impl FoundRecords {
    /// Returns a callback that collects the topic's records in `self`, and groups them into separately readable pieces.
    ///
    /// Call it once for each record of the batch, starting with the first record of `first`. Its arguments are the
    /// record's Lamport stamp and its byte range. The range is `None` for a record of another topic.
    fn visitor(&mut self, first: &Piece, note: &EntryNote) -> impl FnMut(u64, Option<Range<usize>>) {
        let (mut lamport, mut ordinal) = (first.lamport_before, first.ordinal);
        move |received, place| {
            if note.rejected.binary_search(&ordinal).is_err() {
                let lamport_before = lamport;
                lamport = next_lamport(lamport, received);
                if let Some(bytes) = place {
                    let base_offset = first.base_offset + self.records.len() as u64;
                    self.records.push((bytes.start, lamport));
                    match self.pieces.last_mut() {
                        Some(last) if bytes.end - last.bytes.start <= PIECE_BYTES => {
                            last.bytes.end = bytes.end;
                        }
                        _ => self.pieces.push(Piece {
                            bytes,
                            base_offset,
                            lamport_before,
                            ordinal,
                            checksum: 0,
                        }),
                    }
                }
            }
            ordinal += 1;
        }
    }
}

impl Outline {
    pub fn from_entry(entry: &Entry, position: &Position, topic: &str) -> Result<Self, DecodeError> {
        let mut found = FoundRecords::default();
        let first = Piece {
            base_offset: position.base_offset,
            lamport_before: position.note.lamport_before,
            ..Piece::default()
        };
        let batch = Skimmed::new(entry.payload(), topic, found.visitor(&first, &position.note))?;
        Ok(Self {
            batch,
            log_id: entry.log_id,
            base_offset: first.base_offset,
            found,
        })
    }

    pub fn count(&self) -> usize {
        self.found.records.len()
    }

    /// Decodes the record at `offset`. Returns `None` if the outline has no such record.
    pub fn record(&self, offset: u64) -> Option<Result<Committed, DecodeError>> {
        let at = usize::try_from(offset.checked_sub(self.base_offset)?).ok()?;
        let &(position, lamport) = self.found.records.get(at)?;
        Some(self.batch.record(position).map(|record| Committed {
            record,
            offset,
            lamport,
            log_id: self.log_id,
        }))
    }

    /// Splits the outline of a whole entry into pieces. Returns `None` if the entry is too small to be worth splitting.
    pub fn pieces(&self) -> Option<Pieces> {
        let payload = self.batch.bytes();
        let checked = |piece: &Piece| Piece {
            checksum: crc32c::crc32c(&payload[piece.bytes.clone()]),
            ..piece.clone()
        };
        (payload.len() > 2 * PIECE_BYTES).then(|| Pieces {
            head: self.batch.head().clone(),
            log_id: self.log_id,
            end_offset: self.base_offset + self.count() as u64,
            all: self.found.pieces.iter().map(checked).collect(),
        })
    }

    /// Copies the batch out of the larger buffer that contains it, so that the larger buffer can be freed. Returns the
    /// outline's size in memory, in bytes.
    pub fn detach_buffer(&mut self) -> usize {
        self.batch.detach()
            + self.found.records.capacity() * size_of::<(usize, u64)>()
            + self.found.pieces.capacity() * size_of::<Piece>()
    }
}

impl Pieces {
    /// Returns the piece that contains the record at `offset`, or `None` if the entry has no such record.
    pub fn find(&self, offset: u64) -> Option<&Piece> {
        let behind = self.all.partition_point(|piece| piece.base_offset <= offset);
        self.all[..behind].last().filter(|_| offset < self.end_offset)
    }

    /// Skims `bytes`, the stored form of `piece`, and returns an outline of its records. Returns `None` if the bytes do
    /// not match the piece's checksum.
    pub fn outline(&self, piece: &Piece, bytes: Bytes, note: &EntryNote) -> Option<Outline> {
        if crc32c::crc32c(&bytes) != piece.checksum {
            return None;
        }
        let mut found = FoundRecords::default();
        let batch = self.head.skim(bytes, found.visitor(piece, note)).ok()?;
        Some(Outline {
            batch,
            log_id: self.log_id,
            base_offset: piece.base_offset,
            found,
        })
    }

    pub fn size_bytes(&self) -> usize {
        self.head.size_bytes() + size_of_val(&self.all[..])
    }
}
