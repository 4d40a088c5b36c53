//! Tells consumers when their dead letters are stored, and protects the dead letters that pending jobs still need.
//!
//! While pending jobs need its dead letters, a dead-letter topic is *pinned*: it is configured with placeholder
//! settings. The cluster's retention skips every topic that has settings, so it does not delete those dead letters.

use wiber_protocol::{rpc::PublishOutcome, settings::TopicSettings};

use super::Consumers;
use crate::{
    Topic, Topics,
    consumers::{
        consumer::Consumer,
        context::{Context, Env},
        key::Key,
    },
};

/// The description in the placeholder settings that protect a dead-letter topic from the cluster's retention. This text
/// distinguishes them from settings that a user has made.
const PINNED_DESCRIPTION: &str = "kept while redriven or parked records need these dead letters";

fn pinned_settings() -> TopicSettings {
    let mut pinned = TopicSettings::DEFAULT;
    PINNED_DESCRIPTION.clone_into(&mut pinned.description);
    pinned
}

/// Returns whether `settings` are only a placeholder that no user chose. The placeholder *pins* a dead-letter topic: it
/// keeps the topic's dead letters while other records need them.
pub(crate) fn is_pinned(settings: &TopicSettings) -> bool {
    settings.description == PINNED_DESCRIPTION && *settings == pinned_settings()
}

impl Consumers {
    /// Like [`Self::edit_and_dispatch`], but also passes the consumer's dead-letter topic to `change`.
    pub(super) fn with_dead_topic<T>(
        &mut self,
        key: &Key,
        env: Env<'_>,
        change: impl FnOnce(&mut Consumer, Option<&Topic>, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let name = key.dead_topic();
        let dead = env.topics.get(&name);
        // After this log entry, check again whether the dead-letter topic must be protected from retention. The
        // protection is stored in the topic's settings, so it is lost if the topic was deleted.
        self.summary.changed_pins.insert(name.into());
        self.edit_and_dispatch(key, env, |consumer, context| change(consumer, dead, context))
    }

    /// Returns why the record at `offset` cannot be moved to the dead-letter topic, or `None` if it can.
    pub(crate) fn dead_letter_refusal(
        &self,
        key: &Key,
        offset: u64,
        clock_ms: u64,
    ) -> Option<PublishOutcome> {
        match self.get(key) {
            Some(consumer) if consumer.needs_dead_letter(offset, clock_ms) => None,
            Some(_) => Some(PublishOutcome::OutOfGroupRange),
            None => Some(PublishOutcome::NoSuchGroup),
        }
    }

    /// Tells the consumer `key` that the dead letter of its record at `offset` was just stored.
    pub(crate) fn on_dead_letter_stored(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.with_dead_topic(key, env, |consumer, dead, context| {
            dead.map(|dead| consumer.mark_job_dead(offset, dead, context))
        });
    }

    /// Exempts a dead-letter topic from the cluster's retention for as long as pending jobs need its records. Skips
    /// topics with settings of their own. Retention has so far deleted up to the log index `expired`.
    pub(crate) fn pin_dead_letters(&mut self, topics: &mut Topics, expired: Option<u64>) {
        for name in std::mem::take(&mut self.summary.changed_pins) {
            let Some(topic) = topics.existing(&name) else {
                continue;
            };
            let is_needed = self.summary.pins.contains_key(&name);
            if is_needed && topic.settings().is_none() {
                topics.edit(&name, 0, |topic| topic.configure(pinned_settings()));
            } else if !is_needed && topic.settings().is_some_and(is_pinned) {
                topics.edit(&name, 0, |topic| topic.use_cluster_retention(expired));
            }
        }
    }
}
