//! Deletes a stream's messages when its consumers are done with them. A work queue deletes a message when the message
//! is acknowledged. A stream with retention by interest deletes a message as soon as no NATS consumer needs it.

use std::sync::Arc;

use super::Streams;
use crate::{Consumers, Key, Kind, Topics, sweeps::work_per_entry, topic::WorkBudget};

impl Streams {
    /// Deletes the messages at `offsets` now that the consumer `key` is done with them. Keeps those that are still
    /// needed.
    ///
    /// Returns false if it stopped early to limit its work. A later pass over the stream must then delete the rest.
    pub(crate) fn delete_consumed(
        &mut self,
        key: &Key,
        offsets: &[u64],
        topics: &mut Topics,
        consumers: &Consumers,
    ) -> bool {
        let name = &key.topic;
        if key.kind != Kind::Nats || !self.deletes_consumed(name) || topics.deletable(name).is_none() {
            return true;
        }
        let (by_interest, mut work) = (self.keeps_by_interest(name), WorkBudget(4 * work_per_entry().0));
        for &offset in offsets {
            if !by_interest {
                self.delete(name, offset, topics, &mut work);
            } else if work.0 == 0 {
                return false;
            } else {
                self.delete_if_unwanted((name, offset), Some(&key.name), topics, consumers, &mut work);
            }
        }
        true
    }

    /// Deletes the messages that no consumer needs, starting at the offset `next`. Returns false if it stopped early
    /// because it reached the limit in `work`.
    pub(crate) fn delete_unwanted(
        &mut self,
        name: &Arc<str>,
        next: &mut u64,
        topics: &mut Topics,
        consumers: &Consumers,
        work: &mut WorkBudget,
    ) -> bool {
        while self.keeps_by_interest(name)
            && let Some(offset) = topics.deletable(name).and_then(|topic| topic.next_stored(*next))
        {
            if !work.try_spend(WorkBudget::SEARCH_COST) {
                return false;
            }
            self.delete_if_unwanted((name, offset), Some(""), topics, consumers, work);
            *next = offset + 1;
        }
        true
    }

    /// Deletes the message at `offset` unless a schedule or a consumer needs it.
    ///
    /// The consumers are checked in order, beginning after the one named `after`. Pass `None` for a new message (see
    /// [`Consumers::any_nats_consumer_needs`]).
    pub(crate) fn delete_if_unwanted(
        &mut self,
        (name, offset): (&Arc<str>, u64),
        after: Option<&str>,
        topics: &mut Topics,
        consumers: &Consumers,
        work: &mut WorkBudget,
    ) {
        if !self.tasks.has_schedule(name, offset)
            && !consumers.any_nats_consumer_needs(topics, name, offset, after, work)
        {
            self.delete(name, offset, topics, work);
        }
    }

    fn delete(&mut self, name: &Arc<str>, offset: u64, topics: &mut Topics, work: &mut WorkBudget) {
        work.spend(WorkBudget::REMOVAL_COST);
        // Deleting a message normally schedules a check of the stream's consumers, in case a consumer has the message
        // pending. No consumer needs this message, so use `edit_as_consumption`, which skips that check.
        let dropped = topics.edit_as_consumption(name, |topic| _ = topic.remove(offset));
        self.tasks.end_schedules(name, &dropped);
    }
}
