//! Sorts records by the time of their publication. Each record is held back for a while, because an earlier one may
//! still arrive.
//!
//! This is done in the client, because a node would lose the held-back records when the connection breaks.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{
    line::RecordDetails,
    reorder::{Origin, Released, Reorder, ReorderLimits},
};

use crate::meter::{HeldMemory, Holding, Meter, record_bytes};

/// Maximum number of held-back records. If there are more, the earliest ones are delivered at once.
const MAX_HELD_RECORDS: usize = 65_536;
const MAX_HELD_BYTES: usize = 64 << 20;

type HeldRecord = (Box<RecordDetails>, Option<HeldMemory>);

/// The buffer of records that are held back until they can be delivered in order.
pub(super) struct ReorderBuffer {
    buffer: Reorder<HeldRecord>,
    meter: Option<Arc<dyn Meter>>,
    /// When the buffer was created. Hold times are measured in microseconds since then.
    begun: Instant,
    hold: Duration,
}

impl ReorderBuffer {
    pub(super) fn new(hold: Duration, meter: Option<Arc<dyn Meter>>) -> Self {
        Self {
            buffer: Reorder::new(ReorderLimits {
                hold_us: duration_to_us(hold),
                records: MAX_HELD_RECORDS,
                bytes: MAX_HELD_BYTES,
            }),
            begun: Instant::now(),
            hold,
            meter,
        }
    }

    /// Returns a new, empty buffer with the same hold time, which remembers none of the earlier records.
    pub(super) fn empty_copy(&self) -> Self {
        Self::new(self.hold, self.meter.clone())
    }

    pub(super) fn push(&mut self, record: Box<RecordDetails>) {
        let origin = Origin {
            corrected_us: record.corrected_us,
            lamport: record.logical_time,
            node: record.node.as_str().into(),
        };
        let bytes = record_bytes(&record);
        let held =
            (self.meter.as_ref()).map(|meter| HeldMemory::for_record(meter, Holding::HeldBack, &record));
        self.buffer.push(self.now_us(), origin, bytes, (record, held));
    }

    /// Removes and returns the next record that is due, if there is one. While the memory budget is scarce, every
    /// record counts as due.
    pub(super) fn pop_due(&mut self) -> Option<Box<RecordDetails>> {
        if (self.meter.as_ref()).is_some_and(|meter| meter.is_scarce(Holding::HeldBack)) {
            return self.pop_any();
        }
        self.buffer.pop(self.now_us()).map(set_late_flag)
    }

    /// Removes and returns the next record, whether it is due or not.
    pub(super) fn pop_any(&mut self) -> Option<Box<RecordDetails>> {
        self.buffer.pop_any().map(set_late_flag)
    }

    /// Returns when to deliver the next held-back record. A record that arrives later may be due earlier.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let due_us = self.buffer.next_due_us()?;
        Some(self.begun + Duration::from_micros(due_us))
    }

    fn now_us(&self) -> u64 {
        duration_to_us(self.begun.elapsed())
    }
}

fn set_late_flag(released: Released<HeldRecord>) -> Box<RecordDetails> {
    let (mut record, _) = released.item;
    record.late = released.late;
    record
}

fn duration_to_us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
