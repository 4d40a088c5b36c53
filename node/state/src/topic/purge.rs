//! Deletes the records that a purge selects, in steps of a bounded size. The oldest records are deleted first.
//! Otherwise an older value of a key could become the current value between two steps.

use wiber_protocol::pattern::Pattern;

use super::Topic;
use crate::{Filter, RowTable};

/// Returns the threshold between the two ways to purge. If a purge selects at most this many keys, it looks up their
/// records by key. With more keys, it scans every row.
fn max_key_lookups() -> usize {
    if crate::mutant::has_tiny_steps() { 4 } else { 1_024 }
}

/// The remaining work budget of one log entry. One unit is the cost of visiting a row, about 50 ns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkBudget(pub u64);

impl WorkBudget {
    pub(crate) const VISIT_COST: u64 = 1;
    pub(crate) const SEARCH_COST: u64 = 4;
    pub(crate) const REMOVAL_COST: u64 = 16;

    /// Subtracts `units` from the budget. Returns false, and subtracts nothing, if too few are left.
    pub(crate) fn try_spend(&mut self, units: u64) -> bool {
        let left = self.0.checked_sub(units);
        self.0 = left.unwrap_or(self.0);
        left.is_some()
    }

    /// Deducts `units` of work that is already done from the remaining budget.
    pub(crate) fn spend(&mut self, units: u64) {
        self.0 = self.0.saturating_sub(units);
    }
}

/// The keys whose records a purge deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// All records, also those without a key.
    All,
    One(String),
    Matching(Pattern),
}

/// What remains of a purge: deleting the records in `next..before` that match `keys`. The newest `keep` matching
/// records are spared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Purge {
    pub keys: Keys,
    pub next: u64,
    pub before: u64,
    pub keep: u64,
}

impl Purge {
    pub(crate) fn new(keys: Keys, before: u64, keep: u64) -> Self {
        Self {
            keys,
            next: 0,
            before,
            keep,
        }
    }

    /// Returns the extra work units that matching a long filter costs for each row.
    pub(crate) fn filter_work(&self) -> u64 {
        match &self.keys {
            Keys::Matching(filter) => (filter.cost() / 64).min(2 * WorkBudget::REMOVAL_COST),
            _ => 0,
        }
    }

    pub(crate) fn selects(&self, key: Option<&str>) -> bool {
        match (&self.keys, key) {
            (Keys::All, _) => true,
            (Keys::One(wanted), key) => key == Some(wanted),
            (Keys::Matching(filter), key) => key.is_some_and(|key| filter.matches(key)),
        }
    }
}

impl Topic {
    /// Returns how many records the purge will delete, or `None` if counting them would require visiting each key.
    pub(crate) fn count_purged(&self, purge: &Purge) -> Option<u64> {
        let selected = match &purge.keys {
            Keys::All => self.count(0..purge.before),
            Keys::One(key) => {
                let versions = self.table().and_then(|table| table.offsets_of_key(key));
                versions.map_or(0, |versions| versions.count_below(purge.before))
            }
            Keys::Matching(_) => return None,
        };
        Some(selected.saturating_sub(purge.keep))
    }

    /// Returns whether the purge must delete or examine more than `records` rows one by one.
    pub(crate) fn purges_more_than(&self, purge: &Purge, records: u64) -> bool {
        let Some(table) = self.table().filter(|table| table.records() > records) else {
            return false;
        };
        let Keys::Matching(filter) = &purge.keys else {
            let is_at_once =
                purge.keys == Keys::All && purge.keep == 0 && table.has_few_rows_from(purge.before);
            return !is_at_once && self.count_purged(purge) > Some(records);
        };
        let mut visited = 0;
        self.keys_matching(filter, None).any(|(_, versions)| {
            visited += versions.map_or(1, |versions| versions.count_below(purge.before).max(1));
            visited > records
        })
    }

    /// Continues a purge until the budget `work` is used up. Returns whether the purge is complete. `filter_work` is
    /// the extra cost of each visited row. If the purge replaces the whole table, the old table is added to `garbage`,
    /// to be freed later.
    pub(crate) fn purge_some(
        &mut self,
        purge: &mut Purge,
        (work, filter_work): (&mut WorkBudget, u64),
        garbage: &mut Vec<RowTable>,
    ) -> bool {
        if purge.keys == Keys::All {
            return self.exclude_kept_records(purge, work, 0) && self.trim_some(purge.before, work, garbage);
        }
        let (offsets, is_complete) = match self.select_by_key_lookup(purge, work) {
            Some(offsets) => (offsets, true),
            None if self.exclude_kept_records(purge, work, filter_work) => {
                self.select_by_scan(purge, work, filter_work)
            }
            None => return false,
        };
        for offset in offsets {
            self.remove(offset);
        }
        is_complete
    }

    /// Protects the newest `purge.keep` matching records from the purge, by lowering `purge.before`. Returns false if
    /// the budget `work` runs out first.
    fn exclude_kept_records(&self, purge: &mut Purge, work: &mut WorkBudget, filter_work: u64) -> bool {
        if purge.keep > 0 && purge.keys == Keys::All && !self.has_gaps() {
            purge.before = self.offset_back(purge.before, std::mem::take(&mut purge.keep), Filter::All);
        }
        while purge.keep > 0 && work.try_spend(WorkBudget::SEARCH_COST + filter_work) {
            let previous = if purge.keys == Keys::All {
                self.previous_stored(purge.before).map(|offset| (offset, true))
            } else {
                let row = self.table().and_then(|table| table.last_row_before(purge.before));
                row.map(|row| (row.offset, purge.selects(row.key())))
            };
            (purge.before, purge.keep) = match previous {
                Some((offset, is_selected)) => (offset, purge.keep - u64::from(is_selected)),
                None => (0, 0),
            };
        }
        purge.keep == 0
    }

    fn trim_some(&mut self, before: u64, work: &mut WorkBudget, garbage: &mut Vec<RowTable>) -> bool {
        if self.table().is_some_and(|table| !table.has_few_rows_from(before)) {
            while let Some(oldest) = self.oldest().filter(|oldest| oldest.first < before) {
                if !work.try_spend(WorkBudget::REMOVAL_COST) {
                    return false;
                }
                self.trim(oldest.end().min(before));
            }
        }
        garbage.extend(self.purge(before));
        true
    }

    /// Looks up the offsets to delete by key, without scanning the topic. Returns `None` if the purge selects too many
    /// keys, or if the budget `work` is too small to delete all their records.
    fn select_by_key_lookup(&self, purge: &Purge, work: &mut WorkBudget) -> Option<Vec<u64>> {
        let keys: Vec<_> = match &purge.keys {
            Keys::One(key) => vec![self.table().and_then(|table| table.offsets_of_key(key))],
            Keys::Matching(filter) => {
                let keys = self.keys_matching(filter, None).take(max_key_lookups() + 1);
                keys.map(|(_, versions)| versions).collect()
            }
            Keys::All => return None,
        };
        work.spend(keys.len() as u64 * WorkBudget::VISIT_COST);
        let versions = || keys.iter().flatten();
        let count: u64 = versions().map(|of| of.count_below(purge.before)).sum();
        if keys.len() > max_key_lookups() || count * WorkBudget::REMOVAL_COST > work.0 {
            return None;
        }
        work.spend(count * WorkBudget::REMOVAL_COST);
        let mut offsets: Vec<u64> = versions().flat_map(|of| of.within(0..purge.before)).collect();
        offsets.sort_unstable();
        offsets.truncate(usize::try_from(count.saturating_sub(purge.keep)).unwrap_or(usize::MAX));
        Some(offsets)
    }

    /// Scans rows until `work` is used up. Returns `(offsets to delete, whether the scan is complete)`.
    fn select_by_scan(&self, purge: &mut Purge, work: &mut WorkBudget, filter_work: u64) -> (Vec<u64>, bool) {
        let (mut offsets, next, before) = (Vec::new(), purge.next, purge.before);
        let rows = self.table().into_iter().flat_map(|table| table.starting_at(next));
        for row in rows.take_while(|row| row.offset < before) {
            let is_selected = purge.selects(row.key());
            if !work.try_spend(
                filter_work
                    + if is_selected {
                        WorkBudget::REMOVAL_COST
                    } else {
                        WorkBudget::VISIT_COST
                    },
            ) {
                purge.next = row.offset;
                return (offsets, false);
            }
            offsets.extend(is_selected.then_some(row.offset));
        }
        (offsets, true)
    }
}
