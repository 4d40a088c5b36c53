//! The settings for creating or changing a group.

use std::time::Duration;

use super::duration_to_ms;
use crate::{GroupChanges, OnExhausted, Order, SubscribeStart};

/// Settings for [`crate::Group::set`]. A setting that you do not set keeps its current value, or gets the default in a
/// new group.
///
/// [`GroupChanges`] has a field for every setting, and converts into this type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct GroupSetup {
    pub(in crate::group) start: Option<SubscribeStart>,
    pub(in crate::group) changes: GroupChanges,
}

impl From<GroupChanges> for GroupSetup {
    fn from(changes: GroupChanges) -> Self {
        Self { start: None, changes }
    }
}

impl GroupSetup {
    /// Creates an empty setup, which changes no setting.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets where a new group starts. By default, it starts at the next new record. A group that a [`crate::Worker`]
    /// creates starts at the oldest record by default.
    pub fn start(mut self, start: SubscribeStart) -> Self {
        self.start = Some(start);
        self
    }

    /// Sets the time after which a record without an answer is delivered again: 100 ms to a day, by default 30 s.
    pub fn ack_timeout(mut self, timeout: Duration) -> Self {
        self.changes.ack_timeout_ms = Some(duration_to_ms(timeout));
        self
    }

    /// Sets after how many attempts a record becomes a dead letter: 1 to 1,000,000, by default 5.
    pub fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.changes.max_deliveries = Some(deliveries.into());
        self
    }

    /// Sets up to 32 retry delays: the first applies after the first nack, the second after the second nack, and so on.
    /// The last delay repeats. By default, there is no delay.
    pub fn backoff(mut self, delays: impl IntoIterator<Item = Duration>) -> Self {
        self.changes.backoff_ms = Some(delays.into_iter().map(duration_to_ms).collect());
        self
    }

    /// Sets whether the records of a key are delivered one after the other.
    pub fn order(mut self, order: Order) -> Self {
        self.changes.order = Some(order);
        self
    }

    /// Sets what happens to a record's key when the record has used up its attempts and becomes a dead letter.
    pub fn on_exhausted(mut self, then: OnExhausted) -> Self {
        self.changes.on_exhausted = Some(then);
        self
    }

    /// Delivers only the records whose keys match `pattern`. `>` stands for all records, also those without a key.
    pub fn keys(mut self, pattern: impl Into<String>) -> Self {
        self.changes.keys = Some(pattern.into());
        self
    }
}
