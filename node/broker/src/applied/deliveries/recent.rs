//! Remembers which records the consumer tasks of other nodes were recently allowed to send to clients.
//!
//! A *grant* is that permission for one record, and a *result* lists the grants for one request. A node normally learns
//! the result by applying the request. A node that has fallen behind asks the leader instead, so that it can give the
//! records back unsent.

use std::collections::BTreeMap;

use wiber_state::{Delivery, DeliveryGrant};

use super::mailbox_of;

/// The memory limit for the remembered results, in units of `weight`. It comes to about 6 MB. Above it, the oldest
/// results are dropped. A node that needs a dropped result must apply the log to get it.
const MAX_WEIGHT: usize = 1 << 18;
/// Results older than this are forgotten, because a node that needs a result asks within seconds. Without this limit,
/// the results of ended tasks would pile up for hours.
const MAX_AGE_MS: u64 = 120_000;

#[derive(Default)]
pub(super) struct RecentResults {
    /// Maps each consumer task's mailbox id to the key of its newest result in `by_age`. Older results are not needed,
    /// because a task waits for only one at a time.
    newest: BTreeMap<u64, u64>,
    /// The remembered results, oldest first, each as `(time in milliseconds, receiver, grants)`.
    by_age: BTreeMap<u64, (u64, u64, Vec<DeliveryGrant>)>,
    added: u64,
    weight: usize,
}

/// Estimates the memory that a request's result takes, in multiples of the size of one `DeliveryGrant`.
fn weight(grants: &[DeliveryGrant]) -> usize {
    grants.len() + 8
}

impl RecentResults {
    pub(super) fn add(&mut self, clock_ms: u64, delivery: Delivery) {
        self.added += 1;
        if let Some(age) = self.newest.insert(mailbox_of(delivery.receiver), self.added)
            && let Some((.., replaced)) = self.by_age.remove(&age)
        {
            self.weight -= weight(&replaced);
        }
        self.weight += weight(&delivery.grants);
        self.by_age
            .insert(self.added, (clock_ms, delivery.receiver, delivery.grants));
        while let Some(first) = self.by_age.first_entry()
            && (self.weight > MAX_WEIGHT || first.get().0 + MAX_AGE_MS < clock_ms)
        {
            let (_, receiver, oldest) = first.remove();
            self.newest.remove(&mailbox_of(receiver));
            self.weight -= weight(&oldest);
        }
    }

    pub(super) fn grants(&self, receiver: u64) -> Option<&[DeliveryGrant]> {
        let (_, known, grants) = self.by_age.get(self.newest.get(&mailbox_of(receiver))?)?;
        (*known == receiver).then_some(grants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_result_of_a_task_is_kept_and_the_oldest_tasks_are_forgotten() {
        let mut recent = RecentResults::default();
        let grant = DeliveryGrant {
            offset: 1,
            attempt: 1,
            sequence: 1,
        };
        let receivers = [1 << 32, 2 << 32, (1 << 32) + 1, (1 << 32) + 2, 3 << 32];
        for receiver in receivers {
            recent.add(
                0,
                Delivery {
                    receiver,
                    grants: vec![grant; MAX_WEIGHT / 3],
                    ..Delivery::default()
                },
            );
        }
        let known = receivers.map(|receiver| recent.grants(receiver).is_some());
        assert_eq!(known, [false, false, false, true, true]);
        recent.add(MAX_AGE_MS + 1, Delivery::default());
        assert_eq!((recent.newest.len(), recent.by_age.len()), (1, 1));
    }
}
