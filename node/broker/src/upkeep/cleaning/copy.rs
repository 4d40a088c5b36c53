//! Collects the live records at the start of the log into chunks. Blocks on the disk.

use std::io;

use wiber_protocol::upkeep::{Chunk, Copied};
use wiber_state::mutant::{self, Mutant};

use crate::read::live::LiveReader;

/// The target size of a chunk: a log entry of records copied from older entries. It is small, because publishes must
/// wait while a chunk is written. Records from the same old entry always go into the same chunk.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// Filling one chunk reads at most this many times the chunk's size from disk. So if most of the records read turn out
/// to be deleted, the chunk is written before it is full.
const READS_PER_CHUNK: usize = 16;

/// One round of log cleaning. It copies the records up to `last_index` that are still needed, so that their old entries
/// can be deleted. It first reads the copies that earlier rounds made, and then the original entries.
#[derive(Clone)]
pub(crate) struct CleaningRound {
    reader: LiveReader,
    last_index: u64,
    chunk_bytes: usize,
    /// The address of the next old chunk to copy. Old chunks are the chunks that earlier rounds wrote.
    next_address: u64,
}

impl CleaningRound {
    pub(crate) fn new(reader: LiveReader, last_index: u64) -> Self {
        let quarter_segment = usize::try_from(reader.state.read().limits.segment_bytes / 4);
        let chunk_bytes = quarter_segment.map_or(CHUNK_BYTES, |bytes| bytes.clamp(1, CHUNK_BYTES));
        Self {
            reader,
            last_index,
            chunk_bytes,
            next_address: 0,
        }
    }

    /// Returns the next chunk, or `None` at the end of the round. Call it only after the previous chunk has been
    /// applied.
    pub(crate) fn next_chunk(&mut self) -> io::Result<Option<Chunk>> {
        let mut chunk = match self.copy_chunks()? {
            None => self.copy_entries()?,
            some => some,
        };
        if let Some(chunk) = chunk
            .as_mut()
            .filter(|_| mutant::is_broken(Mutant::CleaningSkipsRecord))
        {
            chunk.records.pop();
        }
        Ok(chunk)
    }

    /// Copies the live records of the next old chunk into a new chunk. While the new chunk is less than half full, also
    /// adds the live records of the following old chunks.
    fn copy_chunks(&mut self) -> io::Result<Option<Chunk>> {
        let places: Vec<_> = {
            let state = self.reader.state.read();
            let chunks = &state.upkeep.chunks;
            let has_any = chunks.has_any_in(0..=self.last_index);
            let places = chunks.chunks_from(if has_any { self.next_address } else { u64::MAX });
            places
                .skip_while(|place| place.entry > self.last_index)
                .take(READS_PER_CHUNK)
                .collect()
        };
        let Some(first) = places.first() else {
            self.next_address = u64::MAX;
            return Ok(None);
        };
        let mut chunk = Chunk {
            first_index: first.first_index,
            ..Chunk::default()
        };
        for place in places {
            chunk.records.extend(self.reader.live_records_in_chunk(place)?);
            chunk.last_index = place.last_index;
            if size_bytes(&chunk.records) >= self.chunk_bytes / 2 {
                break;
            }
        }
        self.next_address = chunk.last_index + 1;
        Ok(Some(chunk))
    }

    fn copy_entries(&self) -> io::Result<Option<Chunk>> {
        let first_index = self.reader.state.read().upkeep.chunks.uncleaned;
        let (mut next, mut records, mut bytes, mut read_bytes) = (first_index, Vec::new(), 0, 0);
        while next <= self.last_index
            && bytes < self.chunk_bytes
            && read_bytes < READS_PER_CHUNK * self.chunk_bytes
        {
            for entry in self.reader.entries(next, self.last_index, self.chunk_bytes)? {
                let live = self.reader.live_records_in_entry(&entry)?;
                next += 1;
                read_bytes += entry.bytes().len();
                bytes += size_bytes(&live);
                records.extend(live);
                if bytes >= self.chunk_bytes {
                    break;
                }
            }
        }
        Ok((next > first_index).then(|| Chunk {
            first_index,
            last_index: next - 1,
            records,
        }))
    }
}

fn size_bytes(records: &[Copied]) -> usize {
    const RECORD_OVERHEAD_BYTES: usize = 32;
    records
        .iter()
        .map(|copied| copied.record.size_bytes() + RECORD_OVERHEAD_BYTES)
        .sum()
}
