//! Deletes the messages that consumers are done with: in a work queue at the acknowledgement, and with retention by
//! interest once no NATS consumer needs them.

use std::sync::Arc;

use super::Streams;
use crate::{Consumers, Key, Kind, Topics, sweeps::work_per_entry, topic::Work};

impl Streams {
    /// Deletes what no longer is needed after the consumer `key` is done with `offsets`. Returns false if that is too much
    /// work, so that a sweep must do the rest.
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
        let (by_interest, mut work) = (self.keeps_by_interest(name), Work(4 * work_per_entry().0));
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

    /// Deletes the unwanted messages from the offset `next` on. Returns false if `work` is used up before the end.
    pub(crate) fn delete_unwanted(
        &mut self,
        name: &Arc<str>,
        next: &mut u64,
        topics: &mut Topics,
        consumers: &Consumers,
        work: &mut Work,
    ) -> bool {
        while self.keeps_by_interest(name)
            && let Some(offset) = topics.deletable(name).and_then(|topic| topic.next_stored(*next))
        {
            if !work.take(Work::SEARCH) {
                return false;
            }
            self.delete_if_unwanted((name, offset), Some(""), topics, consumers, work);
            *next = offset + 1;
        }
        true
    }

    /// Deletes a message unless a schedule or a consumer needs it. See [`Consumers::need`] for `after`.
    pub(crate) fn delete_if_unwanted(
        &mut self,
        (name, offset): (&Arc<str>, u64),
        after: Option<&str>,
        topics: &mut Topics,
        consumers: &Consumers,
        work: &mut Work,
    ) {
        if !self.tasks.has_schedule(name, offset) && !consumers.need(topics, name, offset, after, work) {
            self.delete(name, offset, topics, work);
        }
    }

    fn delete(&mut self, name: &Arc<str>, offset: u64, topics: &mut Topics, work: &mut Work) {
        work.spend(Work::REMOVAL);
        // No consumer waits for the message, so this is no loss to review.
        let dropped = topics.consume(name, |topic| _ = topic.remove(offset));
        self.tasks.end_schedules(name, &dropped);
    }
}
