//! Keeps one day of statistics (counts and durations) for each job name, to show which jobs are slow, and since when.
//!
//! They cannot be computed from the stored jobs: jobs are removed too soon, and there can be millions. Instead, each
//! start and end of an attempt is added to a *row*, one for each queue and job name.
//!
//! The rows are part of the replicated state, so they are the same on every node and survive a restart. No decision of
//! `apply` depends on them.

mod row;
mod versions;

use std::sync::Arc;

use wiber_protocol::job::{Bucket, MAX_FIGURE_ROWS, MAX_NAMES, MAX_NAMES_OF_QUEUE};

pub use self::row::{HISTOGRAM_BOUNDS_MS, NameTotals};
pub(crate) use self::{
    row::Row,
    versions::{VersionSighting, Versions, short_version},
};
use crate::{
    Invariant,
    invariant::CheckResult,
    journal::Journaled,
    mutant::{self, Mutant},
    now::Now,
};

/// A row is removed after this time without a job. It is more than a day, so that a nightly job keeps its row.
const ROW_EXPIRY_MS: u64 = 26 * 3_600_000;

/// The key of a row of statistics: `(queue number, job name)`. Unnamed jobs use the empty name. When no more rows are
/// allowed, a queue's new job names all share one row, whose name is `None`.
pub(crate) type RowKey = (u64, Option<Arc<str>>);

#[derive(Clone, Debug, Default)]
pub(crate) struct JobNameStatistics {
    pub(super) rows: Journaled<RowKey, Arc<Row>>,
    /// The versions that each queue's workers report, by queue number. Only queues that have statistics in `rows` have
    /// an entry.
    pub(super) versions: Journaled<u64, Arc<Versions>>,
    /// A generous estimate of the encoded size.
    bytes: usize,
    /// No row expires before this time of the replicated clock, so scans for expired rows are skipped until then. The
    /// value affects no result, so it does not have to match between nodes.
    busy_until_ms: u64,
}

pub(super) fn row_bytes((_, name): &RowKey, row: &Row) -> usize {
    name.as_deref().map_or(0, str::len) + row.bytes()
}

impl JobNameStatistics {
    pub(super) fn new(rows: Journaled<RowKey, Arc<Row>>, versions: Journaled<u64, Arc<Versions>>) -> Self {
        let mut figures = Self {
            rows,
            versions,
            ..Self::default()
        };
        figures.bytes = figures.compute_bytes();
        figures
    }

    /// Adds the counts and durations of `event` to the statistics row for the queue with this `number` and the job name
    /// `name`. Creates the row if the limits allow. `event` must have at most one duration of each kind.
    pub(super) fn add(&mut self, number: u64, name: Arc<str>, event: &Bucket, now: Now) {
        if event.failed > 0 && mutant::is_broken(Mutant::FiguresMissFailure) {
            return;
        }
        let mut key = (number, Some(name));
        if self.add_to_row(&key, event, now) {
            return;
        }
        let names = self.rows_of(number).filter(|(name, _)| name.is_some()).count();
        if self.rows.len() >= MAX_NAMES || names >= MAX_NAMES_OF_QUEUE {
            key.1 = None;
        }
        if !self.is_full() && !self.rows.contains_key(&key) {
            let row = Row::default();
            self.bytes += row_bytes(&key, &row);
            self.rows.insert(key.clone(), row.into());
        }
        self.add_to_row(&key, event, now);
    }

    /// Adds `event` to the row at `key`. Returns false if there is no such row.
    fn add_to_row(&mut self, key: &RowKey, event: &Bucket, now: Now) -> bool {
        let growth = self.rows.edit(key, |row| {
            let before = row.bytes();
            Arc::make_mut(row).add(event, now);
            row.bytes() - before
        });
        self.bytes += growth
            .filter(|_| !mutant::is_invariant_broken(Invariant::Figures))
            .unwrap_or(0);
        growth.is_some()
    }

    /// Updates a queue's worker versions when an attempt starts. See [`Versions::record_sighting`].
    pub(crate) fn record_worker_version(
        &mut self,
        number: u64,
        seen: VersionSighting<'_>,
        now: Now,
        is_present: impl Fn(&str) -> bool,
    ) {
        if !self.versions.contains_key(&number) && self.rows_of(number).next().is_some() {
            self.versions.insert(number, Arc::default());
        }
        self.versions.edit(&number, |versions| {
            self.bytes -= versions.bytes();
            Arc::make_mut(versions).record_sighting(seen, now, is_present);
            self.bytes += versions.bytes();
        });
    }

    pub(crate) fn remove_idle(&mut self, clock_ms: u64) {
        if clock_ms >= self.busy_until_ms {
            self.remove_rows_if(|_, row| row.active_ms.saturating_add(ROW_EXPIRY_MS) <= clock_ms);
            let oldest_ms = self.rows.values().map(|row| row.active_ms).min();
            self.busy_until_ms = oldest_ms.unwrap_or(clock_ms).saturating_add(ROW_EXPIRY_MS);
        }
    }

    /// Erases the job names for which `is_used` returns false, because an erasure must remove all text of deleted jobs.
    /// The statistics of each erased name are added to the queue's shared row, which has the name `None`.
    pub(crate) fn erase_names(&mut self, is_used: impl Fn(&str) -> bool) {
        let is_unused = |(_, name): &&RowKey| {
            name.as_deref()
                .is_some_and(|name| !name.is_empty() && !is_used(name))
        };
        for key in self.rows.keys().filter(is_unused).cloned().collect::<Vec<_>>() {
            let (shared, mut sum) = ((key.0, None), Row::default());
            for row in [self.rows.remove(&key), self.rows.remove(&shared)]
                .into_iter()
                .flatten()
            {
                sum.absorb(&row);
            }
            self.rows.insert(shared, sum.into());
            self.bytes = self.compute_bytes();
        }
    }

    pub(super) fn remove_queue(&mut self, number: u64) {
        if self.rows_of(number).next().is_some() {
            self.remove_rows_if(|of, _| of == number);
        }
    }

    fn remove_rows_if(&mut self, goes: impl Fn(u64, &Row) -> bool) {
        let going = self.rows.iter().filter(|(key, row)| goes(key.0, row));
        for key in going.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.bytes -= self.rows.remove(&key).map_or(0, |row| row_bytes(&key, &row));
            if self.rows_of(key.0).next().is_none() {
                self.bytes -= self
                    .versions
                    .remove(&key.0)
                    .map_or(0, |versions| versions.bytes());
            }
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (&RowKey, &Arc<Row>)> {
        self.rows.iter()
    }

    pub(crate) fn rows_of(&self, number: u64) -> impl Iterator<Item = (Option<&str>, &Row)> {
        let rows = self.rows.range((number, None)..(number + 1, None));
        rows.map(|((_, name), row)| (name.as_deref(), &**row))
    }

    pub(crate) fn versions_of(&self, number: u64) -> Option<&Versions> {
        self.versions.get(&number).map(AsRef::as_ref)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.rows.len() >= MAX_FIGURE_ROWS
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn compute_bytes(&self) -> usize {
        let of_rows = self.rows.iter().map(|(key, row)| row_bytes(key, row));
        of_rows
            .chain(self.versions.values().map(|versions| versions.bytes()))
            .sum()
    }

    pub(super) fn check(&self, is_open: impl Fn(u64) -> bool) -> CheckResult {
        let holds = self.bytes == self.compute_bytes()
            && self.rows.len() <= MAX_FIGURE_ROWS
            && self.rows.iter().all(|((number, _), row)| {
                is_open(*number)
                    && row.is_consistent()
                    && row.active_ms.saturating_add(ROW_EXPIRY_MS) >= self.busy_until_ms
            })
            && self
                .versions
                .keys()
                .all(|number| self.rows_of(*number).next().is_some());
        Invariant::Figures.require(holds, &[])
    }
}

#[cfg(test)]
mod tests;
