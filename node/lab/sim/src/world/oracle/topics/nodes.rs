//! Compares the nodes' topics with the model. Also reports whether timers or cleaning still have work to do.

use wiber_broker::Replica;
use wiber_protocol::record::Delay;
use wiber_state::State;

use super::Topic;
use crate::{
    count::Count,
    settings::STATE_LIMITS,
    topic_names::NEVER_MS,
    world::{
        World,
        oracle::{Inner, Oracle},
    },
};

/// An upper bound for the size of a record in the log, without its body.
const RECORD_BYTES: u64 = 128;

impl Inner {
    /// Compares a node's topics with the model. The node has applied the log up to the entry `index`.
    pub(in crate::world::oracle) fn compare_topics(
        &self,
        world: &World,
        who: &str,
        state: &State,
        index: u64,
    ) {
        world.count(Count::TopicState);
        for name in self.log.model.versions.keys() {
            let (model, topic) = (self.log.model.at(name, index), state.topics.existing(name));
            let expected = (
                (model.trimmed + 1..=model.high_watermark),
                model
                    .exists
                    .then_some((model.live.len() as u64, model.settings.as_ref())),
                model.delayed.len() as u64,
            );
            let found = (
                (state.topics.log_start_offset(name)..=state.topics.high_watermark(name)),
                topic.map(|topic| (topic.records(), topic.settings())),
                state.delayed.count_in(name),
            );
            if found != expected {
                return world.fail(format!(
                    "after entry {index}, {name} has the offsets, records, settings and delayed records {found:?} on {who}, but {expected:?} by the log"
                ));
            }
            if let Some(topic) = topic.filter(|topic| topic.has_gaps())
                && let Some(lost) = model
                    .offsets()
                    .find(|offset| topic.next_stored(*offset) != Some(*offset))
            {
                return world.fail(format!(
                    "after entry {index}, {who} lacks offset {lost} of {name}"
                ));
            }
        }
    }
}

impl Oracle {
    /// Returns the topics with records that must expire or be delivered before the simulation ends.
    pub fn topics_with_timers(&self) -> Vec<String> {
        self.0.lock().log.model.names(|topic| {
            let mut delays = topic.delayed.values().map(|waiting| waiting.0.extras().delay);
            topic.next_expiry().is_some() || delays.any(|delay| delay != Some(Delay::ForMs(NEVER_MS)))
        })
    }

    /// Returns by how many bytes a node's log exceeds its allowed size after cleaning.
    ///
    /// The allowed size is twice the size of the live records, plus some slack. The slack covers a few index segments,
    /// and garbage that is too small to be worth a new snapshot.
    pub fn excess_bytes(&self, replica: &Replica) -> u64 {
        let log = &self.0.lock().log;
        let bytes = |topic: &Topic| {
            let delayed = topic
                .delayed
                .values()
                .map(|waiting| waiting.0.body.len() as u64 + RECORD_BYTES);
            topic.bytes() + topic.live.len() as u64 * RECORD_BYTES + delayed.sum::<u64>()
        };
        let live_bytes: u64 = log
            .model
            .versions
            .keys()
            .map(|name| bytes(log.model.current(name)))
            .sum();
        let purged = replica.log().purged().map_or(0, |(_, index)| index);
        log.bytes_after(purged).saturating_sub(
            2 * live_bytes + 3 * STATE_LIMITS.segment_bytes + replica.state().delta_bytes() / 2,
        )
    }
}
