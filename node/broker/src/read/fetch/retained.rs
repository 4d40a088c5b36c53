//! Detects when a subscriber to a topic pattern has missed records because the cluster's `retention` deleted them. This
//! loss ends the subscription.
//!
//! `deletions.rs` handles all other deletions, and only reports them. One topic's settings must not end a subscription
//! to many topics.

use wiber_protocol::pattern::Pattern;
use wiber_state::{RetentionStep, Topic};

use super::{FetchError, LogPlace};
use crate::replica::Replica;

/// Returns whether the cluster's retention may have deleted records of `topic`. `expired` is the newest range of log
/// entries whose records retention has deleted.
pub(crate) fn may_have_expired(topic: &Topic, expired: RetentionStep) -> bool {
    topic.log_start_offset > 1
        && topic.exists()
        && topic.settings().is_none()
        && topic.created_index <= expired.last_index
}

impl Replica {
    /// Fails with [`FetchError::OutOfRange`] if retention may have deleted matching records after `place` since the last
    /// check.
    pub(super) async fn check_retention(
        &self,
        pattern: &Pattern,
        place: &mut LogPlace,
    ) -> Result<(), FetchError> {
        let expired = self.await_complete_state().await?.upkeep.ages.expired;
        if let Some(age) = expired
            && expired != place.checked
            && place.next_index <= age.last_index
            && place.lamport < age.lamport
        {
            let is_missed =
                |topic: &Topic| topic.last_log_index >= place.next_index && may_have_expired(topic, age);
            if self.any_topic(pattern, is_missed).await {
                return Err(FetchError::OutOfRange {
                    start: age.lamport,
                    end: self.state.read().lamport,
                });
            }
        }
        place.checked = expired;
        Ok(())
    }

    /// Returns whether a matching topic satisfies `condition`.
    pub(super) async fn any_topic(&self, pattern: &Pattern, condition: impl Fn(&Topic) -> bool) -> bool {
        self.find_topic(pattern.prefix(), None, |_, name, topic| {
            condition(topic) && pattern.includes(name)
        })
        .await
    }
}
