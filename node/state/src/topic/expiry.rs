//! Deletes the records of a topic by `max_age` and by their time to live.

use std::sync::Arc;

use wiber_protocol::{record::Record, stream_op::Life};

use super::Topic;
use crate::{DeliveryTerms, Row, RowTable};

impl Topic {
    /// Returns whether time without a leader counts towards the age of the topic's records.
    pub fn ages_by_cluster_time(&self) -> bool {
        self.uncounted_downtime_ms().is_some()
    }

    pub(crate) fn uncounted_downtime_ms(&self) -> Option<i64> {
        self.rare.as_ref()?.uncounted_ms
    }

    /// Makes the records age by cluster time from now on, so that future downtime counts towards their age.
    /// `downtime_ms` is the cluster's total downtime so far, which does not count.
    pub(crate) fn start_aging_by_cluster_time(&mut self, downtime_ms: u64) {
        self.rare_mut()
            .uncounted_ms
            .get_or_insert(downtime_ms.cast_signed());
    }

    /// Moves an empty topic's clock 35 years (2^40 ms) ahead, so that records that are older than the cluster do not
    /// get negative times.
    pub(crate) fn allow_old_records(&mut self, downtime_ms: u64) {
        self.rare_mut().uncounted_ms = Some(downtime_ms.cast_signed() - (1 << 40));
    }

    /// Changes the times of the records from the log entry `first_index` on. `correct` maps `(log index, old time)` to
    /// the new time.
    pub(crate) fn correct_times(&mut self, first_index: u64, correct: impl Fn(u64, u64) -> u64) {
        if let Some(table) = self.table_mut() {
            table.correct_times(first_index, correct);
        }
    }

    /// Returns whether `record` must be tracked individually, with a row in the topic's table. Other records are
    /// tracked only as ranges of offsets.
    ///
    /// Two of the conditions are not obvious:
    ///
    /// - The topic has a message that never expires. Later records then expire from the middle of the topic, and
    ///   deleting a record there needs a row.
    /// - The record's time is provisional (`is_unsure`). Correcting the time later needs a row.
    pub(crate) fn needs_row(&self, record: &Record, is_unsure: bool) -> bool {
        record.extras().is_tracked()
            || self.deletes_done()
            || DeliveryTerms::from_record(record) != DeliveryTerms::NONE
            || (is_unsure && self.ages_by_cluster_time())
            || self.table().is_some_and(RowTable::has_non_expiring_rows)
    }

    /// Returns the time of the topic's clock at which the next record expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        if self.is_sweeping() || self.excess().is_some() {
            return Some(0);
        }
        let by_ttl = self
            .table()
            .and_then(RowTable::next_expiry)
            .map(|(due_ms, _)| due_ms);
        by_ttl.into_iter().chain(self.max_age_expiry_ms()).min()
    }

    /// Returns the topic's table only if the oldest record never expires (`Life::Lasting`). In that case, the caller
    /// must search the table for the oldest record that does expire.
    fn table_if_oldest_permanent(&self) -> Option<&RowTable> {
        let is_oldest = |row: Row<'_>| self.spans.front().is_none_or(|span| row.offset < span.first);
        self.table().filter(|table| {
            table
                .first()
                .is_some_and(|row| row.life == Life::Lasting && is_oldest(row))
        })
    }

    fn max_age_expiry_ms(&self) -> Option<u64> {
        let max_age_ms = self.effective_settings().max_age_ms?;
        let stored_ms = match self.table_if_oldest_permanent() {
            Some(table) => table.first_expiring()?.clock_ms,
            None => self.oldest()?.clock_ms,
        };
        Some(stored_ms.saturating_add(max_age_ms))
    }

    /// Deletes the records that expire at [`Self::next_expiry_ms`].
    ///
    /// In some cases, the older records with the same key must go too. They are deleted first. With `in_steps`, each
    /// call deletes only one of them.
    ///
    /// Returns the expired record's key if a NATS stream might need a delete marker for it (see [`delete_marker_key`]).
    pub(crate) fn expire_next(&mut self, in_steps: bool) -> Option<Arc<str>> {
        if self.enforce_settings_step() {
            return None;
        }
        if self.max_age_expiry_ms() == self.next_expiry_ms() {
            return self.expire_oldest();
        }
        let keeps_values = self.effective_settings().keep_per_key.is_some();
        let table = self.table_mut()?;
        let row = table.get(table.next_expiry()?.1)?;
        // When a key's value expires, also delete the key's older records. Otherwise one of them would become the value
        // again.
        let takes_older = row.life == Life::Plain && (keeps_values || row.ends_key);
        let (offset, key, marked) = (
            row.offset,
            row.key.filter(|_| takes_older).cloned(),
            delete_marker_key(row),
        );
        if let Some(key) = key {
            let oldest = table.versions(&key).next();
            if let Some(oldest) = oldest.filter(|oldest| in_steps && *oldest < offset) {
                table.remove(oldest);
                return None;
            }
            table.trim_key(&key, offset, 0);
        }
        table.remove(offset).and(marked)
    }

    fn expire_oldest(&mut self) -> Option<Arc<str>> {
        if let Some(table) = self.table_if_oldest_permanent() {
            let (offset, marked) = table
                .first_expiring()
                .map(|row| (row.offset, delete_marker_key(row)))?;
            return self.table_mut()?.remove(offset).and(marked);
        }
        let oldest = self.oldest()?;
        let marked = self
            .table()
            .and_then(RowTable::first)
            .filter(|row| row.offset == oldest.first)
            .and_then(delete_marker_key);
        self.trim(oldest.end());
        marked
    }
}

/// Returns the key of the expiring `row`, so that a NATS stream can publish a delete marker for that key. Returns
/// `None` if the row has no key or is itself a marker.
fn delete_marker_key(row: Row<'_>) -> Option<Arc<str>> {
    row.key.filter(|_| row.life != Life::Marker).cloned()
}
