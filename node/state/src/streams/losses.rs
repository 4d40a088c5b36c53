//! Makes the consumers and the schedules of a stream follow the deletion of its messages.
//!
//! A deleted message must not count for `max_ack_pending`. So at the end of each entry, the consumers with pending messages
//! look at the deleted offsets. If that is too much work, a sweep does it a moment later.

use std::{ops::Bound, sync::Arc};

use wiber_protocol::pattern::Pattern;

use crate::{
    AdvisoryKind, Key, Selector, State,
    sweeps::{Task, work_per_entry},
    topic::Work,
};

/// A stream that loses messages all the time is swept at this interval.
const REVIEW_MS: u64 = 1_000;

impl State {
    pub(crate) fn review_losses(&mut self) {
        let mut work = work_per_entry();
        for (name, offsets) in std::mem::take(&mut self.topics.losses) {
            if !self.is_format_3 || self.streams.get(&name).is_none() {
                continue;
            }
            let start = self.topics.log_start_offset(&name);
            self.leader_tasks.end_schedules(&name, &offsets);
            if !self.leader_tasks.remove_some(&name, Some(start), &mut work) {
                self.start_upkeep(&name, Task::Schedules);
            }
            if !self.streams.reviews.contains_key(&name)
                && !self.forget_lost(&name, start, &offsets, &mut work)
            {
                self.streams.reviews.insert(name, self.clock_ms + REVIEW_MS);
            }
        }
        let due: Vec<_> = self
            .streams
            .reviews
            .extract_if(.., |_, due_ms| *due_ms <= self.clock_ms)
            .collect();
        for (name, _) in due {
            if !self.start_upkeep(&name, Task::Pending("".into(), 0, None)) {
                self.streams
                    .reviews
                    .insert(name.clone(), self.clock_ms + REVIEW_MS);
            }
            self.touched_topics.push(name);
        }
    }

    /// Makes the consumers stop waiting for `offsets` and those below `start`. Does nothing and returns false if `work` is
    /// not enough.
    fn forget_lost(&mut self, name: &Arc<str>, start: u64, offsets: &[u64], work: &mut Work) -> bool {
        let mut lost = Vec::new();
        for key in self.consumers.busy(name) {
            if !work.take(Work::REMOVAL + offsets.len() as u64) {
                return false;
            }
            for offset in self
                .consumers
                .get(key)
                .into_iter()
                .flat_map(|consumer| consumer.lost(start, offsets))
            {
                if !work.take(2 * Work::REMOVAL) {
                    return false;
                }
                lost.push((key.clone(), offset));
            }
        }
        for (key, offset) in lost {
            if let Some(grant) = self
                .edit_consumer(&key, |consumer, context| consumer.forget(offset, context.source))
                .flatten()
            {
                self.advise(
                    AdvisoryKind::Terminated,
                    &key,
                    grant,
                    "Unacknowledged message was deleted",
                );
            }
        }
        true
    }

    /// Returns the offsets below which a stream has no message at all, and none with these subjects.
    fn first_offsets(&self, stream: &str, subjects: &Pattern) -> Option<[u64; 2]> {
        const MOST_VISITS: usize = 1_024;
        let topic = self.topics.get(stream)?;
        let mut visits = Selector::of(stream, std::slice::from_ref(subjects))
            .scan(topic, 0)
            .enumerate();
        let matching = visits
            .find(|(at, (_, size))| size.is_some() || *at == MOST_VISITS)
            .map(|(_, (offset, _))| offset);
        Some([topic.next_stored(0), matching].map(|first| first.unwrap_or(topic.high_watermark + 1)))
    }

    /// Makes the consumers of a stream stop waiting for deleted messages, from the consumer `next` and its `offset` on.
    /// Returns false if `work` is used up first. Then the two say where to go on. If a purge of the subjects `purged` has deleted the
    /// messages, the positions of the consumers also move past them.
    pub(crate) fn forget_deleted_pending(
        &mut self,
        stream: &Arc<str>,
        next: &mut Arc<str>,
        offset: &mut u64,
        purged: Option<&Pattern>,
        work: &mut Work,
    ) -> bool {
        let firsts = purged.and_then(|subjects| Some((subjects, self.first_offsets(stream, subjects)?)));
        let mut from = Bound::Included(Key::nats(stream.clone(), next.clone()));
        loop {
            let following = self
                .consumers
                .starting_at(from.as_ref())
                .next()
                .map(|(key, consumer)| (key.clone(), consumer.pending_count() + consumer.kept_count()));
            let Some((key, pending)) = following.filter(|(key, _)| key.topic == *stream) else {
                break;
            };
            from = Bound::Excluded(key.clone());
            if pending == 0 && firsts.is_none() && work.take(Work::SEARCH) {
                continue;
            }
            let first = if key.name == *next { *offset } else { 0 };
            if !work.take(Work::REMOVAL) {
                (*next, *offset) = (key.name, first);
                return false;
            }

            let rest = self.edit_consumer(&key, |consumer, context| {
                let filters = &consumer.definition.filters;
                let moved = firsts.and_then(|(subjects, [of_all, of_subjects])| {
                    let is_covered =
                        !filters.is_empty() && filters.iter().all(|filter| subjects.covers(filter.as_str()));
                    let is_touched =
                        filters.is_empty() || filters.iter().any(|filter| filter.overlaps(subjects));
                    let to = if is_covered { of_subjects } else { of_all };
                    is_touched.then(|| (to, consumer.floor_below(to, context.source)))
                });
                let rest = consumer.forget_deleted(context.source, first, work);
                if let Some((to, floor)) = moved.filter(|_| rest.is_none()) {
                    consumer.follow_purge(to, floor);
                }
                rest
            });
            if let Some(rest) = rest.flatten() {
                (*next, *offset) = (key.name, rest);
                return false;
            }
        }
        true
    }
}
