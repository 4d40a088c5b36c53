//! Collects the delivery history of one message from all groups of its topic.

use std::ops::Bound;

use wiber_protocol::{
    group_report::MAX_REPORTED_GROUPS,
    life::{Job, Life},
};
use wiber_state::Key;

use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

/// The search releases the state's lock each time it has covered this many consumers.
const CONSUMERS_PER_LOCK: usize = 64;

impl Replica {
    pub(crate) async fn message_history(&self, topic: &str, offset: u64) -> Life {
        let origin = self.producing_job(topic, offset).await;
        let state = self.state.read();

        let all = state
            .consumers
            .starting_at(Bound::Included(&Key::group(topic, "")))
            .take_while(|(key, _)| *key.topic == *topic);
        Life {
            origin,
            groups: all
                .take(MAX_REPORTED_GROUPS)
                .map(|(key, consumer)| consumer.job_history(key, &state.topics, offset))
                .collect(),
        }
    }

    async fn producing_job(&self, topic: &str, offset: u64) -> Option<Job> {
        let mut from = Bound::Unbounded;
        loop {
            yield_if_slice_used().await;
            let state = self.state.read();
            let (created_index, mut last) = (state.topics.get(topic)?.created_index, None);
            for (key, consumer) in state
                .consumers
                .starting_at(from.as_ref())
                .take(CONSUMERS_PER_LOCK)
            {
                if let Some(offset) = consumer.producer_of(topic, created_index, offset) {
                    return Some(Job {
                        topic: key.topic.to_string(),
                        offset,
                        group: key.listed_name(),
                    });
                }
                last = Some(key);
            }
            from = Bound::Excluded(last?.clone());
        }
    }
}
