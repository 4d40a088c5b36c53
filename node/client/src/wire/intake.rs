//! Decides how many bytes a connection reads at a time, within the memory budget of a [`Meter`].
//!
//! An idle connection has a small buffer. A long line or answer is read only after memory is reserved for all of it, so
//! that half-received lines cannot use up the memory.

use std::sync::Arc;

use bytes::BytesMut;

use super::READ_CHUNK_BYTES;
use crate::meter::{HeldMemory, Holding, Meter, Need, Room};

/// The read size in bytes when no partial line is buffered. The meter does not count the buffer for this read.
const IDLE_READ_BYTES: usize = 1 << 10;
/// While memory is scarce, a line of at least this size needs a reservation.
const RESERVATION_THRESHOLD_BYTES: usize = 4 << 10;
/// How many bytes to read at a time for a long line while memory is scarce. It is small because memory is reserved only
/// for that line, and a read can go past the line's end.
const SCARCE_READ_BYTES: usize = 16 << 10;

pub(crate) struct InputMeter {
    meter: Arc<dyn Meter>,
    buffer: HeldMemory,
    /// The memory of the lines that have already arrived for a multi-line answer. `None` if each line is independent.
    answer: Option<HeldMemory>,
    room: Option<Room>,
}

impl InputMeter {
    /// Creates a meter for a subscription or a group member, where each line is independent.
    pub(crate) fn for_records(meter: &Arc<dyn Meter>) -> Self {
        Self {
            meter: meter.clone(),
            buffer: HeldMemory::new(meter, Holding::Receiving),
            answer: None,
            room: None,
        }
    }

    /// Creates a meter that counts all lines of one answer together.
    pub(crate) fn for_answer(meter: &Arc<dyn Meter>) -> Self {
        Self {
            answer: Some(HeldMemory::new(meter, Holding::Receiving)),
            ..Self::for_records(meter)
        }
    }

    /// Returns the memory meter if the connection needs its permission to take the next line from `buffer`. No
    /// permission is needed if memory is already reserved for the line, if the line is part of a multi-line answer, or
    /// if `buffer` is empty.
    pub(super) fn pacing_meter(&self, buffer: &BytesMut) -> Option<Arc<dyn Meter>> {
        (!buffer.is_empty() && self.room.is_none() && self.answer.is_none()).then(|| self.meter.clone())
    }

    /// Returns how much of an unfinished line or answer has arrived.
    pub(super) fn unfinished_bytes(&self, buffer: &BytesMut) -> usize {
        buffer.len() + self.answer.as_ref().map_or(0, HeldMemory::bytes)
    }

    /// Updates the counts after a line was removed from `buffer`.
    pub(super) fn on_line_taken(&mut self, line_bytes: usize, buffer: &mut BytesMut) {
        match &mut self.answer {
            Some(answer) => answer.set(answer.bytes() + line_bytes),
            None => self.room = None,
        }
        if self.buffer.bytes() > 0 && (line_bytes > READ_CHUNK_BYTES || buffer.len() <= IDLE_READ_BYTES) {
            self.compact(buffer);
        }
    }

    /// Waits until there is enough memory for a read, and returns the maximum number of bytes to read. Call it only
    /// when `buffer` contains no complete line. Cancel safe.
    pub(super) async fn next_read_bytes(&mut self, buffer: &mut BytesMut) -> usize {
        let unfinished = self.unfinished_bytes(buffer);
        if unfinished == 0 {
            return IDLE_READ_BYTES;
        }
        let is_scarce = self.meter.is_scarce(Holding::Receiving);
        if self.room.is_none()
            && unfinished
                >= if is_scarce {
                    RESERVATION_THRESHOLD_BYTES
                } else {
                    READ_CHUNK_BYTES
                }
        {
            self.compact(buffer);
            let need = self.answer.as_ref().map_or(Need::Record, |_| Need::Jobs);
            self.room = Some(self.meter.room(need).await);
        }
        let bytes = match (is_scarce, &self.room) {
            (false, _) => READ_CHUNK_BYTES,
            (true, Some(_)) => SCARCE_READ_BYTES,
            (true, None) => return IDLE_READ_BYTES,
        };
        self.buffer.set(self.buffer.bytes().max(buffer.len() + bytes));
        bytes
    }

    /// Frees the memory that `buffer` shares with earlier lines.
    fn compact(&mut self, buffer: &mut BytesMut) {
        *buffer = BytesMut::from(&buffer[..]);
        self.buffer
            .set(buffer.len().saturating_sub(RESERVATION_THRESHOLD_BYTES));
    }
}
