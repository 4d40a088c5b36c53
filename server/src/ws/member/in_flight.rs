//! Tracks the records that were delivered over one WebSocket.

use std::{collections::BTreeMap, ops::RangeInclusive};

use tokio::time::Instant;

/// Maximum number of remembered deliveries: twice the number of records that a member can hold. Answered deliveries are
/// forgotten first.
const MAX_REMEMBERED: usize = 2_048;

#[derive(Debug)]
struct Delivered {
    receipt: Option<String>,
    at: Instant,
    is_open: bool,
}

/// The newest delivery of each offset. A delivery is kept for a while after the client has answered it, so that the
/// client can repeat an answer that names only the offset.
#[derive(Debug, Default)]
pub(super) struct InFlight(BTreeMap<u64, Delivered>);

impl InFlight {
    pub(super) fn record_delivery(&mut self, offset: u64, receipt: Option<String>) {
        self.0.insert(
            offset,
            Delivered {
                receipt,
                at: Instant::now(),
                is_open: true,
            },
        );
        if self.0.len() > MAX_REMEMBERED {
            let mut by_worth: Vec<_> = self
                .0
                .iter()
                .map(|(offset, of)| (of.is_open, of.at, *offset))
                .collect();
            by_worth.sort_unstable();
            for (.., offset) in &by_worth[..MAX_REMEMBERED / 4] {
                self.0.remove(offset);
            }
        }
    }

    /// Marks the records at `offsets` as answered, but only those delivered up to the time `sent`. A delivery after
    /// `sent` is a new attempt, and stays unanswered.
    pub(super) fn mark_answered(&mut self, offsets: RangeInclusive<u64>, sent: Instant) {
        if !offsets.is_empty() {
            for (_, delivered) in self.0.range_mut(offsets).filter(|(_, of)| of.at <= sent) {
                delivered.is_open = false;
            }
        }
    }

    /// Marks the record as answered. Returns whether it was unanswered before.
    pub(super) fn take_unanswered(&mut self, offset: u64) -> bool {
        self.0
            .get_mut(&offset)
            .is_some_and(|delivered| std::mem::take(&mut delivered.is_open))
    }

    pub(super) fn receipt(&self, offset: u64) -> Option<String> {
        self.0.get(&offset)?.receipt.clone()
    }

    /// Returns the highest unanswered offset among the records that were delivered up to the time `until`.
    pub(super) fn highest_open(&self, until: Instant) -> Option<u64> {
        let (offset, _) = self.0.iter().rfind(|(_, of)| of.is_open && of.at <= until)?;
        Some(*offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivered_offset_can_be_nacked_once_and_answered_ones_are_dropped_first() {
        let mut in_flight = InFlight::default();
        (1..=5).for_each(|offset| in_flight.record_delivery(offset, None));
        in_flight.mark_answered(2..=3, Instant::now());
        assert!(
            in_flight.take_unanswered(1)
                && !in_flight.take_unanswered(1)
                && !in_flight.take_unanswered(2)
                && in_flight.take_unanswered(4)
        );
        for offset in 10..10_000 {
            in_flight.record_delivery(offset, None);
            in_flight.take_unanswered(offset);
        }
        assert!(in_flight.0.len() <= MAX_REMEMBERED);
        assert_eq!(in_flight.highest_open(Instant::now()), Some(5));
    }
}
