//! Checks that the lists of each consumer agree with its pending records, and the lists of all consumers with them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Consumer, Consumers, pending::Place};
use crate::{Invariant, invariant::Checked};

impl Consumers {
    pub(crate) fn check(&self) -> Checked {
        for (key, consumer) in self.all.iter() {
            let names = [&*key.topic, &key.name];
            Invariant::Schedules.require(consumer.schedules_agree(), &names)?;
            Invariant::Locks.require(consumer.locks_agree(), &names)?;
            Invariant::Lanes.require(consumer.lanes_agree(), &names)?;
            Invariant::Holders.require(consumer.holders_agree(), &names)?;
        }
        let rebuilt = Self::new(self.all.clone());
        let [own, other] = [self, &rebuilt].map(|of| {
            (
                &of.summary,
                &of.of_streams,
                &of.filters,
                of.idle.groups(),
                of.quiet.groups(),
            )
        });
        Invariant::Consumers.require(own == other, &[])
    }
}

impl Consumer {
    fn schedules_agree(&self) -> bool {
        let mut rebuilt = Self {
            definition: self.definition.clone(),
            has_receipts: self.has_receipts,
            pending: self.pending.clone(),
            ..Self::default()
        };
        rebuilt.reindex(0, |_| {});
        let [own, other] = [self, &rebuilt].map(|of| {
            (
                &of.by_due,
                &of.isolated,
                &of.out_of_attempts,
                &of.parked,
                &of.fated,
                of.copies,
                of.tally,
            )
        });
        own == other
    }

    /// One pending record has each taken lock, and the other pending records of its key are in its queue.
    fn locks_agree(&self) -> bool {
        let mut expected = BTreeMap::<_, (u64, BTreeSet<u64>)>::new();
        for (offset, pending) in self.pending.iter() {
            match (&pending.key, pending.place) {
                (None, Place::Queued | Place::Parked) => return false,
                (None, _) => {}
                (Some(key), Place::Queued) => _ = expected.entry(key).or_default().1.insert(*offset),
                (Some(key), _) => expected.entry(key).or_default().0 += 1,
            }
        }
        let (mut ready, mut passed, locks) = (BTreeSet::new(), BTreeSet::new(), &self.locks);
        let are_expected = locks.iter().all(|(key, lock)| {
            ready.extend((!lock.is_taken).then(|| (lock.from, key.clone())));
            passed.extend(lock.has_passed.then(|| (lock.from, key.clone())));
            let (owners, queued) = expected.remove(key).unwrap_or_default();
            owners == u64::from(lock.is_taken) && queued == lock.queued
        });
        are_expected && expected.is_empty() && locks.ready().eq(&ready) && locks.passed().eq(&passed)
    }

    fn holders_agree(&self) -> bool {
        let held = self
            .pending
            .iter()
            .filter(|(_, pending)| pending.place == Place::Held);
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
