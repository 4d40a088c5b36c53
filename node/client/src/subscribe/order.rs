//! Sorts records by the time of their publication. Each record is held back for a while, because an earlier one may
//! still arrive.
//!
//! This is done in the client, because a node would lose the held-back records when the connection breaks.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::{
    line::RecordDetails,
    reorder::{Origin, Released, Reorder, ReorderLimits},
};

/// Maximum number of held-back records. If there are more, the earliest ones are delivered at once.
const MAX_HELD_RECORDS: usize = 65_536;
const MAX_HELD_BYTES: usize = 64 << 20;
/// The approximate size in bytes of a record without its text and data.
const RECORD_BYTES: usize = 256;

/// The buffer of records that are held back until they can be delivered in order.
pub(super) struct Order {
    buffer: Reorder<Box<RecordDetails>>,
    /// When the buffer was created. Hold times are measured in microseconds since then.
    begun: Instant,
    hold: Duration,
}

impl Order {
    pub(super) fn new(hold: Duration) -> Self {
        Self {
            buffer: Reorder::new(ReorderLimits {
                hold_us: micros(hold),
                records: MAX_HELD_RECORDS,
                bytes: MAX_HELD_BYTES,
            }),
            begun: Instant::now(),
            hold,
        }
    }

    /// Returns an empty buffer with the same hold time, which knows no earlier records.
    pub(super) fn renewed(&self) -> Self {
        Self::new(self.hold)
    }

    pub(super) fn push(&mut self, record: Box<RecordDetails>) {
        let origin = Origin {
            corrected_us: record.corrected_us,
            lamport: record.logical_time,
            node: record.node.as_str().into(),
        };
        let bytes = RECORD_BYTES + record.text.len() + record.data.as_ref().map_or(0, String::len);
        self.buffer.push(self.now_us(), origin, bytes, record);
    }

    /// Removes and returns the next record that is due, if there is one.
    pub(super) fn pop(&mut self) -> Option<Box<RecordDetails>> {
        self.buffer.pop(self.now_us()).map(marked)
    }

    /// Removes and returns the next record, whether it is due or not.
    pub(super) fn pop_any(&mut self) -> Option<Box<RecordDetails>> {
        self.buffer.pop_any().map(marked)
    }

    /// Returns when to deliver the next held-back record. A record that arrives later may be due earlier.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let due_us = self.buffer.next_due_us()?;
        Some(self.begun + Duration::from_micros(due_us))
    }

    fn now_us(&self) -> u64 {
        micros(self.begun.elapsed())
    }
}

fn marked(mut released: Released<Box<RecordDetails>>) -> Box<RecordDetails> {
    released.item.line.late = released.late;
    released.item
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
