//! Deletes the messages that consumers are done with: in a work queue at the acknowledgement, and with retention by
//! interest once no NATS consumer needs them.

use std::sync::Arc;

use wiber_protocol::stream_op::LeaderTaskKind;

use crate::{Key, Kind, State, sweeps::Task, topic::Work};

impl State {
    /// Notes that a consumer is done with these messages.
    pub(crate) fn consumed(&mut self, key: &Key, offsets: &[u64]) {
        let name = &key.topic;
        if key.kind != Kind::Nats || !self.streams.deletes_consumed(name) || self.deletable(name).is_err() {
            return;
        }
        let (by_interest, mut work) = (
            self.streams.keeps_by_interest(name),
            Work(4 * crate::sweeps::work_per_entry().0),
        );
        for offset in offsets {
            if by_interest && work.0 == 0 {
                return self.review_interest(name);
            }
            if !by_interest || !self.is_wanted(name, *offset, Some(&key.name), &mut work) {
                self.delete_consumed(name, *offset, &mut work);
            }
        }
    }

    /// Deletes a message that was just stored by interest, unless the filter of a consumer matches it.
    pub(super) fn delete_if_unwanted(&mut self, name: &Arc<str>, offset: u64) {
        if self.deletable(name).is_ok() && !self.is_wanted(name, offset, None, &mut Work(0)) {
            self.delete_consumed(name, offset, &mut Work(0));
        }
    }

    /// Deletes the messages that no consumer needs any more, if the stream keeps them by interest.
    pub(crate) fn review_interest(&mut self, name: &Arc<str>) {
        if self.streams.keeps_by_interest(name) {
            self.start_upkeep(name, Task::Unwanted(0, false));
        }
    }

    /// Deletes the unwanted messages from the offset `next` on. Returns false if `work` is used up before the end.
    pub(crate) fn delete_unwanted(&mut self, name: &Arc<str>, next: &mut u64, work: &mut Work) -> bool {
        while self.streams.keeps_by_interest(name)
            && let Some(offset) = self
                .deletable(name)
                .ok()
                .and_then(|topic| topic.next_stored(*next))
        {
            if !work.take(Work::SEARCH) {
                return false;
            }
            if !self.is_wanted(name, offset, Some(""), work) {
                self.delete_consumed(name, offset, work);
            }
            *next = offset + 1;
        }
        true
    }

    /// Returns whether a schedule or a consumer needs the message at `offset`. The search begins behind the consumer `after`, so that it is
    /// short when consumers acknowledge in the order of their names. Without `after`, the message is new.
    fn is_wanted(&self, name: &Arc<str>, offset: u64, after: Option<&str>, work: &mut Work) -> bool {
        if self
            .leader_tasks
            .by_name
            .contains_key(&(name.clone(), LeaderTaskKind::Schedule, offset))
        {
            return true;
        }
        let row = self.topics.get(name).and_then(|topic| topic.table()?.get(offset));
        let subject = row.and_then(|row| row.key()).unwrap_or(name);
        self.consumers
            .filters
            .covering(name, subject, after.unwrap_or_default())
            .any(|consumer| {
                work.spend(Work::SEARCH);
                self.needs(
                    &Key::nats(name.clone(), consumer.clone()),
                    subject,
                    offset,
                    after.is_none(),
                )
            })
    }

    fn delete_consumed(&mut self, name: &Arc<str>, offset: u64, work: &mut Work) {
        work.spend(Work::REMOVAL);
        // No consumer waits for the message, so this is no loss to review.
        let dropped = self.topics.edit(name, 0, |topic| {
            topic.remove(offset);
            topic.take_dropped()
        });
        self.leader_tasks.end_schedules(name, &dropped);
    }
}
