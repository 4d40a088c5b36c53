//! Checks that the parts of a consumer agree with its pending jobs.

use std::collections::BTreeSet;

use super::Consumer;
use crate::{Invariant, consumers::job::PendingPlace, invariant::CheckResult};

impl Consumer {
    /// Checks the consumer's invariants. `names` identify the consumer in the report of a violation.
    pub(crate) fn check_parts(&self, names: &[&str]) -> CheckResult {
        let are_listed = self
            .pending
            .is_consistent(self.format_rules, self.definition.max_deliveries());
        Invariant::Schedules.require(are_listed, names)?;
        Invariant::Locks.require(self.backlog.locks_agree(&self.pending), names)?;
        let follows = self.backlog.has_same_rules(self.format_rules, &self.definition);
        Invariant::Lanes.require(follows && self.backlog.lanes_agree(&self.pending), names)?;
        Invariant::Holders.require(self.holders_agree(), names)
    }

    fn holders_agree(&self) -> bool {
        let held = self
            .pending
            .iter()
            .filter(|(_, pending)| pending.place == PendingPlace::Held);
        let expected: BTreeSet<_> = held
            .map(|(offset, of)| (of.holder, of.delivery, *offset))
            .collect();
        let found = self.holders.iter().flat_map(|(number, holder)| {
            holder
                .held
                .iter()
                .map(move |(delivery, held)| (number, *delivery, held.offset))
        });
        found.eq(expected) && self.holders.is_consistent()
    }
}
