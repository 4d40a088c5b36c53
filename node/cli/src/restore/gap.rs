//! Measures the *gap*: the time that has passed since the last log entry of a backup advanced the replicated clock.
//!
//! If the cluster was idle, that entry is much older than the backup itself. To convert the replicated clock to wall
//! time, the code uses the newest record that has a timestamp.

use chrono::Utc;
use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::{GroupId, LogId},
    record::Batch,
    upkeep::Upkeep,
};
use wiber_state::Snapshot;

use crate::backup::AnyBackup;

#[derive(Default)]
pub(super) struct Gap {
    /// `last` is the last entry read from the backup so far. `format` is the log format at that entry.
    pub last: Option<LogId>,
    pub format: u32,
    clock_ms: u64,
    /// How far the wall time is ahead of the replicated clock.
    lead_ms: Option<i64>,
    /// The latest term in which a node with a synchronised clock wrote a timestamp. Within that term, timestamps from
    /// unsynchronised clocks are ignored.
    sure_term: Option<u64>,
}

impl Gap {
    pub(super) fn from_backup(backup: &AnyBackup<'_>) -> anyhow::Result<Self> {
        let checkpoint = backup
            .cut
            .map(|_| Snapshot::checkpoint_of(&backup.snapshot))
            .transpose()?
            .unwrap_or_default();
        Ok(Self {
            last: backup.cut,
            format: checkpoint.log_format(),
            clock_ms: checkpoint.clock_ms,
            lead_ms: checkpoint.cluster_time_lead_ms(),
            sure_term: None,
        })
    }

    pub(super) fn observe_entry(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let (payload, term) = (entry.payload(), Some(entry.log_id.term));
        self.last = Some(entry.log_id);
        if entry.kind == EntryKind::Records {
            let batch = Batch::decode_some(payload, |ordinal| ordinal == 0)?;
            self.clock_ms = self.clock_ms.max(batch.clock_ms);
            if let Some(record) = batch
                .records
                .first()
                .filter(|of| !of.extras().is_copy() && of.corrected_us > 0)
                && (record.synchronised || self.sure_term != term)
            {
                self.lead_ms = Some((record.corrected_us / 1_000).saturating_sub_unsigned(self.clock_ms));
                self.sure_term = term.filter(|_| record.synchronised);
            }
        } else if entry.kind == EntryKind::Upkeep && !Upkeep::is_chunk(&payload) {
            self.format = self.format.max(Upkeep::log_format(&payload));
            // An earlier restore wrote this entry to make up for `ms` of downtime. Add that time to `lead_ms`, so that
            // this restore does not count it again.
            if let Upkeep::Gap(ms) = Upkeep::decode(payload)? {
                self.lead_ms = self.lead_ms.map(|lead_ms| lead_ms.saturating_add_unsigned(ms));
            }
        }
        Ok(())
    }

    pub(super) fn until_now_ms(&self) -> u64 {
        let date_ms = self.lead_ms.map(|ms| ms.saturating_add_unsigned(self.clock_ms));
        date_ms.map_or(0, |ms| {
            Utc::now()
                .timestamp_millis()
                .saturating_sub(ms)
                .max(0)
                .cast_unsigned()
        })
    }

    /// Returns the log entry that tells the restored cluster how much time has passed since the backup's clock stopped.
    /// Returns `None` if the log's format lacks that entry.
    pub(super) fn entry(&self) -> Option<Entry> {
        let payload = Upkeep::Gap(self.until_now_ms()).encode();
        let last = self.last.filter(|_| Upkeep::can_store_gap(self.format))?;
        let log_id = LogId {
            index: last.index + 1,
            ..last
        };
        Some(Entry::encode(
            GroupId(0),
            log_id,
            EntryKind::Upkeep,
            (0, false),
            &payload,
        ))
    }
}
