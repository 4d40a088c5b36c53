//! Shortens times to live and delays by the *gap*, the time between a backup and its restore. The restored node does
//! this in one log entry, before it serves clients.
//!
//! Advancing the replicated clock by the gap would be simpler. But with an old backup, retention would then delete the
//! very records that the operator wanted back.

use std::sync::Arc;

use crate::{State, jobs::Slot, shift::TimeShift};

impl State {
    pub(crate) fn apply_restore_gap(&mut self, gap_ms: u64, trimmed: &mut Vec<Arc<str>>) {
        let shift = TimeShift {
            from_ms: gap_ms,
            to_ms: 0,
        };
        // Shortening a time to live always leaves at least 1 ms. So advance the clock by 1 ms: records that ran out
        // between the backup and the restore then expire in this entry.
        self.advance_clock(self.clock_ms + 1);
        self.streams.time.add_restore_downtime(gap_ms);
        self.delayed.shorten_delays(gap_ms, self.clock_ms);
        self.consumers
            .shift_delays(shift, self.now().into_env(&self.topics));
        self.delete_or_mark_ended();

        let mut next = (0, Slot::Offset(0));
        while let Some(key @ (number, first)) = self.jobs.cards.page_from(next) {
            for (slot, card) in self.jobs.cards.cards_of_page(key) {
                if card.claim.is_some() || !card.steps.is_empty() {
                    self.jobs
                        .cards
                        .edit(number, slot, |card| card.shift_deadlines(shift));
                }
            }
            next = (number, first.next_page());
        }

        let expiring = self.topics.iter().filter(|(_, topic)| {
            !topic.ages_by_cluster_time() && topic.table().is_some_and(|table| table.next_expiry().is_some())
        });
        for name in expiring.map(|(name, _)| name.into()).collect::<Vec<_>>() {
            self.topics.edit(&name, 0, |topic| {
                topic.table_mut().map(|table| table.shorten_ttls(gap_ms))
            });
        }
        loop {
            let before = trimmed.len();
            self.expire_records(trimmed);
            if trimmed.len() == before {
                return;
            }
            trimmed.sort_unstable();
            trimmed.dedup();
        }
    }
}
