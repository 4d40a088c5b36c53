//! Imports a NATS consumer at the position that it had on another server.

use std::sync::Arc;

use wiber_protocol::{
    import::{MAX_UNACKNOWLEDGED, Position},
    settings::GroupPolicy,
    stream_op::{AckPolicy, ConsumerDefinition, ConsumerStart},
};

use super::Consumers;
use crate::{
    consumers::{compat::FormatRules, consumer::Consumer, context::Env, job::PendingJob, key::Key},
    mutant::{self, Mutant},
};

impl Consumers {
    /// Creates a consumer at the position `at`. Replaces any consumer with the same name.
    pub(crate) fn import(&mut self, key: &Key, definition: &ConsumerDefinition, at: &Position, env: Env<'_>) {
        self.remove(key);
        // Create the consumer without ordering by key and without lanes. `configure` turns those settings on below, so
        // that they also apply to the imported pending messages.
        let mut plain = definition.clone();
        plain.settings = GroupPolicy::DEFAULT;
        plain.settings.ack_timeout_ms = definition.settings.ack_timeout_ms;
        plain.settings.max_deliveries = definition.settings.max_deliveries;
        let start = ConsumerStart {
            offset: at.delivered.1.saturating_add(1),
            newest_below: 0,
        };
        let mut consumer = Consumer::new(env.now.log_index, at.created_us, plain.into(), start);
        consumer.switch_format(FormatRules::for_format(env.now.format));
        consumer.active_ms = env.now.clock_ms.saturating_add(definition.rules.pause_ms);
        (consumer.progress.delivered, consumer.progress.ack_floor) = (at.delivered, at.ack_floor);
        let is_open = |offset: u64| {
            let topic = env.topics.get(&key.topic);
            definition.ack_policy != AckPolicy::None
                && offset <= at.delivered.1
                && topic.is_some_and(|topic| topic.record_size(offset).is_some())
                && !mutant::is_broken(Mutant::ImportDropsPending)
        };
        // Leave each message at least one more attempt. A worker could be handling it right now, but will acknowledge
        // it to the server that it was imported from. So this cluster must be able to deliver it again.
        let most_attempts = definition.max_deliveries().map_or(u64::MAX, |max| max - 1);
        let unacknowledged = at.unacknowledged.iter().take(MAX_UNACKNOWLEDGED);
        for message in unacknowledged.filter(|message| is_open(message.offset)) {
            let pending = PendingJob {
                attempts: message.attempts.min(most_attempts),
                sequence: message.delivery.max(1),
                due_ms: env.now.clock_ms.saturating_add(message.wait_ms),
                ..PendingJob::default()
            };
            consumer.insert_imported_job(message.offset, pending);
        }
        for &offset in at.given_up.iter().take(MAX_UNACKNOWLEDGED) {
            if is_open(offset) && !consumer.pending().contains_key(&offset) {
                consumer.keep_unacked(offset);
            }
        }
        consumer.init_from_topics(key, env.topics);
        self.insert(key.clone(), consumer);
        self.edit_and_dispatch(key, env, |consumer, context| {
            consumer.configure(Arc::new(definition.clone()), context);
        });
    }
}
