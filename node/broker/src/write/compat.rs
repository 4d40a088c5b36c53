//! Handles batches that need a newer log format than the log has. Switches the log's format if possible. Otherwise
//! refuses the records that need the newer format.

use wiber_protocol::{
    entry::{Cut, EntryKind},
    record::Record,
    revocation::REVOCATIONS_FORMAT,
    upkeep::{NEWEST_LOG_FORMAT, Upkeep},
};

use super::{
    PendingBatch, PublishResult,
    batcher::{Batcher, LEASE_CHECK_INTERVAL},
    log_format::{FormatRequirement, LogFormat, NewTopics, Switch, SwitchCause},
};
use crate::raft::Proposal;

impl PendingBatch {
    /// Refuses and removes each record that needs a newer log format than `format`. The later records of the same
    /// atomic batch are refused too. If no record is left, answers the submitters and returns `None`.
    pub(super) fn refuse_above_format(mut self, format: u32) -> Option<Self> {
        let (mut kept, mut of_atomic_batch) = (0, None);
        self.records.retain(|record| {
            let refusal = of_atomic_batch.or(wiber_state::format_refusal(record, format));
            of_atomic_batch = refusal.filter(|_| record.extras().with_next);
            self.refused.extend(refusal.map(|outcome| (kept, outcome)));
            kept += usize::from(refusal.is_none());
            refusal.is_none()
        });
        if self.records.is_empty() {
            self.finish_each(Vec::new(), PublishResult::Committed);
            return None;
        }
        Some(self)
    }
}

fn delayed_in_atomic_batch(records: &[Record]) -> Option<&Record> {
    let batches = records.split_inclusive(|record| !record.extras().with_next);
    let mut parts = batches.filter(|batch| batch.len() > 1).flatten();
    parts.find(|record| record.extras().delay.is_some())
}

impl Batcher {
    /// Switches the log to a newer format if the batch requires or prefers that format. Returns the batch without the
    /// records that the log cannot store. Returns `None` if nothing is left to append; all submitters have then been
    /// answered.
    pub(super) async fn fit_format(
        &self,
        term: u64,
        mut batch: PendingBatch,
        new_topics: &mut NewTopics,
    ) -> Option<PendingBatch> {
        let format = &self.log_format;
        // A new leader must first apply the existing log, which might switch to a newer format. Encoding the records in
        // an outdated format would drop each record's `sender`, the name of its connection.
        let drops_senders = || {
            format.current() < REVOCATIONS_FORMAT
                && batch.records.iter().any(|record| record.sender.is_some())
        };
        while !format.has_applied_own_term(term)
            && (format.is_new() || drops_senders())
            && self.is_still_proposable(term, &batch)
        {
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        }
        // Switch to format 4 for an atomic batch with a delayed record, because `apply` refuses that in older formats.
        if let current @ ..4 = format.current()
            && let Some(cause) = delayed_in_atomic_batch(&batch.records).map(SwitchCause::from)
            && format.blocking_member(4).is_none()
        {
            batch = self
                .switch_format_for_batch(term, (4, cause), batch, current)
                .await?;
        }
        while let current @ ..NEWEST_LOG_FORMAT = format.current()
            && let Some(record) = batch
                .records
                .iter()
                .find(|record| record.log_format() > current.max(2))
        {
            let (wanted, cause) = (record.log_format(), record.into());
            batch = self
                .switch_format_for_batch(term, (wanted, cause), batch, wanted - 1)
                .await?;
        }
        let (wanted, is_required) = match format.current() {
            1 => {
                let demand = new_topics.format_requirement(&batch.records, &format.state.read().topics);
                match demand {
                    FormatRequirement::None => (format.minimum_required_format(), false),
                    FormatRequirement::Preferred(cause) => ((2, cause), false),
                    FormatRequirement::Required(cause) => ((2, cause), true),
                }
            }
            2 => {
                let state = format.state.read();
                match batch.records.iter().find(|record| state.needs_sweep(record)) {
                    Some(record) => ((3, record.into()), false),
                    None => return Some(batch),
                }
            }
            _ => return Some(batch),
        };
        if wanted.0 == 1 || (!is_required && format.blocking_member(wanted.0).is_some()) {
            return Some(batch);
        }
        self.switch_format_for_batch(term, wanted, batch, format.current())
            .await
    }

    pub(super) fn is_still_proposable(&self, term: u64, batch: &PendingBatch) -> bool {
        self.raft.is_latest_term(term) && !batch.is_abandoned()
    }

    /// Tries to switch the log to the format `wanted`, and returns the part of `batch` that can be appended.
    ///
    /// If a member blocks the switch, keeps only the records that fit the format `otherwise` or the current format, and
    /// refuses the rest.
    ///
    /// Returns `None` if nothing is left to append. All submitters have then been answered.
    async fn switch_format_for_batch(
        &self,
        term: u64,
        (wanted, cause): (u32, SwitchCause),
        batch: PendingBatch,
        otherwise: u32,
    ) -> Option<PendingBatch> {
        while self.is_still_proposable(term, &batch) {
            match self.log_format.switch(term, wanted, &cause).await {
                Switch::Done => return Some(batch),
                Switch::Blocked => {
                    return batch.refuse_above_format(otherwise.max(self.log_format.current()));
                }
                Switch::Undecided => tokio::time::sleep(LEASE_CHECK_INTERVAL).await,
            }
        }
        batch.finish(&PublishResult::NotLeader);
        None
    }
}

impl LogFormat {
    /// Returns the log entry that deletes expired records, up to the entry `last_index`. In log format 1, this also
    /// deletes the start of the log. In later formats, log cleaning does that afterwards.
    pub(crate) fn retention_proposal(&self, last_index: u64, clock_ms: u64) -> Proposal {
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
