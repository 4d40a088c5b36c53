//! The locators that a node has at one moment, and the gaps between them.

use std::{ops::Range, sync::Arc};

use super::Locator;

#[derive(Clone, Default)]
pub(crate) struct LocatorSet {
    /// Sorted by their log entries, which do not overlap.
    pub intact: Vec<Arc<Locator>>,
    /// Locators with a damaged block. Their other blocks serve until their entries are located again.
    pub(super) damaged: Vec<Arc<Locator>>,
    /// The log is deleted below this entry.
    pub first_index: u64,
}

impl LocatorSet {
    pub(crate) fn open_files(&self) -> usize {
        let all = self.intact.iter().chain(&self.damaged);
        all.filter(|locator| locator.path.is_some()).count()
    }

    /// Returns the intact locators from the one with the entry `log_index` on.
    pub(crate) fn starting_at(&self, log_index: u64) -> &[Arc<Locator>] {
        &self.intact[self
            .intact
            .partition_point(|locator| locator.entries().end <= log_index)..]
    }

    /// Returns the intact locators that have any of `entries`.
    pub(crate) fn overlapping(&self, entries: Range<u64>) -> impl Iterator<Item = &Arc<Locator>> {
        let later = self.starting_at(entries.start).iter();
        later.take_while(move |locator| locator.entries().start < entries.end)
    }

    pub(crate) fn covers(&self, log_index: u64) -> bool {
        self.overlapping(log_index..log_index + 1).next().is_some()
    }

    /// Returns the parts of `entries` that no intact locator has, oldest first.
    pub(crate) fn gaps(&self, entries: Range<u64>) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut next = entries.start;
        for locator in self.overlapping(entries.clone()) {
            gaps.push(next..locator.entries().start);
            next = locator.entries().end;
        }
        gaps.push(next..entries.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    pub(super) fn contains(&self, locator: &Arc<Locator>) -> bool {
        let found = self.starting_at(locator.entries().start).first();
        found.is_some_and(|found| Arc::ptr_eq(found, locator))
    }

    /// Puts `new` in the place of `old`. Returns false, and changes nothing, if the log has lost the entries of `new`, or
    /// if they have other locators than `old`.
    pub(super) fn replace(&mut self, old: &[Arc<Locator>], new: Arc<Locator>) -> bool {
        let is_old = |locator: &Arc<Locator>| old.iter().any(|old| Arc::ptr_eq(old, locator));
        if new.entries().end <= self.first_index
            || !old.iter().all(|old| self.contains(old))
            || !self.overlapping(new.entries()).all(is_old)
        {
            return false;
        }
        self.intact.retain(|locator| !is_old(locator));
        let at = self.intact.len() - self.starting_at(new.entries().start).len();
        self.intact.insert(at, new);
        self.forget_replaced_damage();
        true
    }

    /// Removes the locators whose entries all lie below `first_index`.
    pub(super) fn cut(&mut self, first_index: u64) {
        self.first_index = self.first_index.max(first_index);
        self.forget_replaced_damage();
        self.intact.retain(|locator| locator.entries().end > first_index);
    }

    fn forget_replaced_damage(&mut self) {
        let mut damaged = std::mem::take(&mut self.damaged);
        damaged.retain(|locator| {
            let entries = locator.entries();
            !self
                .gaps(entries.start.max(self.first_index)..entries.end)
                .is_empty()
        });
        self.damaged = damaged;
    }
}
