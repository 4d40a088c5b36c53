//! What may be written to a log in an older format.

use wiber_protocol::{
    entry::{Cut, EntryKind},
    upkeep::Upkeep,
};

use super::{
    PendingBatch, PublishResult,
    batcher::{Batcher, LEASE_CHECK_INTERVAL},
    log_format::{Demand, LogFormat, NewTopics, Switch},
};
use crate::raft::Proposal;

impl PendingBatch {
    /// Takes out the records that need log format 2, including the last record of each atomic batch. Their outcome will
    /// be [`PublishOutcome::NeedsFormat2`]. If no record is left, answers the submitters and returns `None`.
    pub(super) fn without_format_2(mut self) -> Option<Self> {
        let (mut position, mut is_in_atomic_batch) = (0, false);
        self.records.retain(|record| {
            let is_refused = is_in_atomic_batch || record.extras.is_some();
            is_in_atomic_batch = record.extras().with_next;
            self.refused.extend(is_refused.then_some(position));
            position += 1;
            !is_refused
        });
        if self.records.is_empty() {
            self.finish_each(Vec::new(), PublishResult::Committed);
            return None;
        }
        Some(self)
    }
}

impl Batcher {
    /// Switches the log to a newer format if the batch has a use for that. Returns the part of the batch that the log can
    /// store, or `None` if all submitters are answered.
    pub(super) async fn fit_format(
        &self,
        term: u64,
        batch: PendingBatch,
        new_topics: &mut NewTopics,
    ) -> Option<PendingBatch> {
        let format = &self.log_format;
        let is_wanted = || self.raft.votes_in(term) && !batch.is_abandoned();
        while format.is_new() && !format.has_applied(term) && is_wanted() {
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        }
        let needs_sweep = || {
            let state = format.state.read();
            batch.records.iter().any(|record| state.needs_sweep(record))
        };
        let (wanted, is_required) = match format.current() {
            1 => {
                let demand = new_topics.demand(&batch.records, &format.state.read().topics);
                let for_batch = if demand == Demand::None { 1 } else { 2 };
                (
                    format.standing_demand().max(for_batch),
                    demand == Demand::Required,
                )
            }
            2 if needs_sweep() => (3, false),
            _ => return Some(batch),
        };
        if wanted == 1 || (!is_required && format.obstacle(wanted).is_some()) {
            return Some(batch);
        }
        while is_wanted() {
            match format.switch(term, wanted).await {
                Switch::Done => return Some(batch),
                Switch::Blocked if format.is_format_2() => return Some(batch),
                Switch::Blocked => return batch.without_format_2(),
                Switch::Undecided => tokio::time::sleep(LEASE_CHECK_INTERVAL).await,
            }
        }
        batch.finish(&PublishResult::NotLeader);
        None
    }
}

impl LogFormat {
    /// Returns the entry with which retention deletes the records up to `last_index`. In log format 1, it also cuts the
    /// log. In later ones, cleaning does this afterwards.
    pub(crate) fn expiry(&self, last_index: u64, clock_ms: u64) -> Proposal {
        if self.is_format_2() {
            return Upkeep::Expire { last_index }.into();
        }
        Proposal {
            kind: EntryKind::Cut,
            payload: Cut { last_index, clock_ms }.encode(),
            records: 0,
            trace: (0, false),
        }
    }
}
