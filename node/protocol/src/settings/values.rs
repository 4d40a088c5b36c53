//! The ranges of settings, and the enums that they choose from.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The allowed acknowledgement timeouts in milliseconds.
pub const ACK_TIMEOUT_MS: RangeInclusive<u64> = 100..=86_400_000;
pub const MAX_DELIVERIES: RangeInclusive<u64> = 1..=1_000_000;
/// The longest delay of a nack and of a backoff: 30 days.
pub const MAX_DELAY_MS: u64 = 30 * 86_400_000;
pub const MAX_BACKOFF_STEPS: usize = 32;
/// Maximum length of a topic's description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 1_024;

/// The order in which a group delivers its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "GroupOrder")
)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Order {
    /// Any records may be pending together.
    #[default]
    None,
    /// At most one record of a key is pending, and the records of a key are delivered in their order.
    Key,
}

/// What happens to a key whose record has become a dead letter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnExhausted {
    /// The key's next record is delivered.
    #[default]
    DeadLetter,
    /// The key is parked until the dead letter is redriven or dropped.
    Hold,
}

/// What a topic does with a new record when it has reached `max_bytes` or `max_records`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    /// Deletes the oldest records.
    #[default]
    Old,
    /// Refuses the new record.
    New,
}
