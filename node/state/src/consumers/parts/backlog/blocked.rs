//! Estimates how many jobs of the backlog are blocked by a given set of locked keys. The estimate does not affect any
//! decision of `apply`.
//!
//! There can be millions of locks, so the estimate checks only samples of the waiting records: the oldest, the next and
//! the newest ones. The result is exact if the backlog is short or has few keys.

use std::collections::{BTreeMap, BTreeSet};

use super::Backlog;
use crate::consumers::context::RecordSource;

/// The number of records in each of the four samples.
const SAMPLE_SIZE: usize = 256;

impl Backlog {
    /// Returns `(number of blocked records, offset of the oldest unblocked record)`. A record is blocked if its key is
    /// locked and `blocks(key)` is true. `waiting` is the size of the backlog.
    pub(crate) fn estimate_blocked(
        &self,
        source: RecordSource<'_>,
        waiting: u64,
        blocks: impl Fn(&str) -> bool,
    ) -> (u64, Option<u64>) {
        let first = self.first_waiting(source);
        let Some(table) = source
            .topic
            .table()
            .filter(|_| waiting > 0 && !self.locks.is_empty())
        else {
            return (0, (waiting > 0).then_some(first));
        };
        let end = source.topic.high_watermark + 1;
        let starts = [
            first,
            self.position(source),
            end.saturating_sub(SAMPLE_SIZE as u64),
        ];
        let passed = self
            .locks
            .keys_with_skipped()
            .take(SAMPLE_SIZE)
            .map(|(from, _)| *from);
        let offsets = starts
            .into_iter()
            .flat_map(|start| (start..end).take(SAMPLE_SIZE))
            .chain(passed);
        let (mut blocked, mut others) = (BTreeMap::new(), BTreeSet::new());
        for offset in offsets.filter(|offset| {
            source.topic.record_size(*offset).is_some() && self.awaits_first_delivery(*offset, source)
        }) {
            let key = source.record_key(offset, None).filter(|key| blocks(key));
            match key.and_then(|key| Some((key, self.locks.get(key)?, table.offsets_of_key(key)?))) {
                Some((key, lock, records)) if lock.is_taken => {
                    _ = blocked.insert(key, records.count_from(lock.from));
                }
                _ => _ = others.insert(offset),
            }
        }
        let (mut count, free) = (blocked.values().sum::<u64>(), others.len() as u64);
        if blocked.len() >= SAMPLE_SIZE / 4 {
            // Extrapolating from the sample can underestimate the count, because the newest records are blocked less
            // often. So also count all records before the oldest unblocked sample, and take the larger estimate.
            let newer = others
                .first()
                .map_or(0, |oldest| source.topic.count(*oldest..end));
            let by_share = waiting.saturating_mul(count) / (count + free).max(1);
            count = count.max(by_share).max(waiting.saturating_sub(newer));
        }
        (count.min(waiting.saturating_sub(free)), others.first().copied())
    }
}
