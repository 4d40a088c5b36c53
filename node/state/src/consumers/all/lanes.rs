//! Assigns the new records of each log entry to their consumers' lanes (the jobs with a common key prefix). All
//! consumers share one work budget per entry, so a large backlog cannot make an entry slow to apply.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{jobs::QUEUE_GROUP, record::Record};

use super::{Consumers, summary::WITH_LANES};
use crate::{
    DeliveryTerms, Topics,
    consumers::{consumer::Consumer, context::Env, key::Key, parts::backlog::max_search_steps},
    now::Now,
};

/// The work budget for sorting jobs into lanes, per log entry, as a multiple of `max_search_steps()`. All consumers
/// share it.
const PLANS_PER_ENTRY: usize = 2;

impl Consumers {
    pub fn has_lanes(&self) -> bool {
        !self.summary.sets[WITH_LANES].is_empty()
    }

    fn with_lanes(&self, topic: &Arc<str>) -> impl Iterator<Item = (&Key, &Consumer)> {
        let later = self.summary.sets[WITH_LANES].range(Key::group(topic.clone(), "")..);
        let keys = later.take_while(move |key| key.topic == *topic);
        keys.filter_map(|key| Some((key, self.get(key)?)))
    }

    /// Turns priorities on in a queue if `record` is its first job with a priority. Call it before `record` is stored.
    pub(crate) fn enable_priorities_for(&mut self, record: &Record, env: Env<'_>) {
        if DeliveryTerms::from_record(record).priority == 0 {
            return;
        }
        let key = Key::group(record.topic.clone(), QUEUE_GROUP);
        if self
            .get(&key)
            .is_some_and(|queue| !queue.backlog.has_priorities())
        {
            self.edit_and_dispatch(&key, env, |queue, context| {
                queue.enable_priorities(context.source);
            });
        }
    }

    /// Rebuilds the lane indexes of the topics. These indexes are not saved with the state.
    pub(crate) fn index_lanes(&self, topics: &mut Topics) {
        for key in &self.summary.sets[WITH_LANES] {
            if let Some((parts, indexed_to)) = self.get(key).and_then(|of| of.backlog.lane_index()) {
                topics.index_lanes(&key.topic, parts, indexed_to);
            }
        }
    }

    /// Sorts the new records of the `changed` topics into lanes. Also continues any sorting or recounting that is due
    /// in other consumers.
    pub(crate) fn sort_into_lanes<'a>(
        &mut self,
        changed: impl Iterator<Item = &'a Arc<str>>,
        topics: &mut Topics,
        now: Now,
    ) {
        for name in std::mem::take(&mut self.summary.changed_parts) {
            topics.drop_lanes(&name, |parts| {
                self.with_lanes(&name)
                    .any(|(_, of)| of.backlog.lane_index().is_some_and(|(own, _)| own == parts))
            });
        }
        if !self.has_lanes() {
            return;
        }
        let due = self
            .summary
            .lane_wakes
            .iter()
            .take_while(|(wake_ms, _)| *wake_ms <= now.clock_ms);
        let mut keys: BTreeMap<_, _> = due
            .take(max_search_steps())
            .map(|(_, key)| (key.clone(), false))
            .collect();
        for topic in changed.collect::<BTreeSet<_>>() {
            let end = topics.next_offset(topic);

            let concerned = self
                .with_lanes(topic)
                .filter(|(_, consumer)| consumer.backlog.lanes_need_update(end));
            keys.extend(concerned.map(|(key, _)| (key.clone(), true)));
        }
        // Vary the first consumer from one log entry to the next. Otherwise the consumers at the end of the list could
        // starve when the budget runs out.
        let mut keys: Vec<_> = keys.into_iter().collect();
        let first = now.log_index.wrapping_mul(0x9e37_79b9) % (keys.len() as u64).max(1);
        keys.rotate_left(usize::try_from(first).unwrap_or(0));
        let mut left = PLANS_PER_ENTRY * max_search_steps();
        for (key, has_changed) in keys {
            let Some((parts, from)) = self.get(&key).and_then(|of| of.backlog.lane_index()) else {
                continue;
            };
            let mut steps = left.min(max_search_steps());
            left -= steps;
            let mut indexed_to = topics.next_offset(&key.topic);
            if parts > 0 && indexed_to > from + steps as u64 {
                let beyond = topics
                    .table(&key.topic)
                    .and_then(|table| table.starting_at(from).nth(steps));
                indexed_to = beyond.map_or(indexed_to, |row| row.offset);
                left = left.saturating_sub(steps / 2);
            }
            topics.index_lanes(&key.topic, parts, indexed_to);
            self.edit_and_dispatch(&key, now.into_env(topics), |consumer, context| {
                consumer.backlog.reopen_due_lanes(now.clock_ms, &mut steps);
                consumer.reassign_pending_lanes(&mut steps, context);
                consumer.backlog.advance_lanes(
                    indexed_to,
                    has_changed,
                    &mut steps,
                    now.clock_ms,
                    context.source,
                );
            });
            left += steps;
        }
    }
}
