//! The state that only NATS consumers use. In a consumer group, it stays empty.
//!
//! A message is called *kept* if it is no longer pending but was never acknowledged, for example because it has used up
//! its attempts. The consumer still needs the record of such a message.

mod turns;

use std::collections::BTreeSet;

pub(crate) use self::turns::NodeRotation;

/// Maximum size of [`NatsState::kept_offsets`]. When the set grows beyond this size, its oldest message is removed and
/// treated as acknowledged.
const MAX_KEPT: usize = 65_536;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NatsState {
    /// How often the consumer was reset.
    pub resets: u64,
    /// The cluster time of the creation, in microseconds since the Unix epoch.
    pub created_us: i64,
    /// The cluster times of the last delivery and of the last acknowledgement. They are only for display.
    pub delivered_us: Option<i64>,
    pub acknowledged_us: Option<i64>,
    pub turns: NodeRotation,
    kept: BTreeSet<u64>,
}

impl NatsState {
    /// Returns the offsets of the messages that are neither pending nor acknowledged. The consumer has either given up
    /// on them, or they need no acknowledgement and are not sent yet.
    pub(crate) fn kept_offsets(&self) -> &BTreeSet<u64> {
        &self.kept
    }

    /// Adds a message to the kept messages, which are neither pending nor acknowledged. Returns whether the oldest kept
    /// message was dropped to stay within the limit.
    pub(crate) fn keep(&mut self, offset: u64) -> bool {
        self.kept.insert(offset);
        self.kept.len() > MAX_KEPT && self.kept.pop_first().is_some()
    }

    /// Removes `offset` from the kept messages. Returns whether it was among them.
    pub(crate) fn release(&mut self, offset: u64) -> bool {
        self.kept.remove(&offset)
    }

    pub(crate) fn release_below(&mut self, offset: u64) -> BTreeSet<u64> {
        let later = self.kept.split_off(&offset);
        std::mem::replace(&mut self.kept, later)
    }

    pub(crate) fn release_from(&mut self, offset: u64) {
        self.kept.split_off(&offset);
    }

    /// Sets the kept messages (neither pending nor acknowledged) from a checkpoint.
    pub(crate) fn set_kept(&mut self, kept: BTreeSet<u64>) {
        self.kept = kept;
    }
}
