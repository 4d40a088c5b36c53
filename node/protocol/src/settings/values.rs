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

/// The longest time for which a topic keeps its done jobs: ten years.
pub const MAX_KEEP_DONE_MS: u64 = 3_650 * 86_400_000;

/// A number from 0 to 1, exact to a thousandth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline))]
#[serde(from = "f64", into = "f64")]
pub struct Share(pub(super) u16);

impl Share {
    pub const ZERO: Self = Self(0);
    pub const QUARTER: Self = Self(250);

    /// Returns this share of `whole`, rounded down.
    pub fn of(self, whole: u64) -> u64 {
        whole.saturating_mul(self.0.into()) / 1_000
    }
}

/// Clamps the number to between 0 and 1, and rounds it to thousandths.
impl From<f64> for Share {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the number is clamped"
    )]
    fn from(number: f64) -> Self {
        Self((number.clamp(0.0, 1.0) * 1_000.0).round() as u16)
    }
}

impl From<Share> for f64 {
    fn from(share: Share) -> Self {
        Self::from(share.0) / 1_000.0
    }
}

pub(super) const RATE_ERROR: &str =
    "a rate is 1 to 1000000000 jobs in 1 millisecond to 30 days, such as 10/s, or none";

/// A rate limit: at most `count` attempts start in any interval of `per_ms` milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "DeliveryRate")
)]
#[serde(deny_unknown_fields)]
pub struct Rate {
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 1_000_000_000)))]
    pub count: u64,
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = "MAX_DELAY_MS")))]
    pub per_ms: u64,
}

impl Rate {
    /// Returns a rate of `count` deliveries a second.
    pub fn per_second(count: u64) -> Self {
        Self { count, per_ms: 1_000 }
    }

    pub(super) fn is_valid(self) -> bool {
        (1..=1_000_000_000).contains(&self.count) && (1..=MAX_DELAY_MS).contains(&self.per_ms)
    }
}

/// The retention policy of a topic that has its own settings. It decides when records are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "TopicRetention")
)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Retention {
    /// Only the topic's limits delete records.
    #[default]
    Limits,
    /// A record is also deleted when a group has finished it, no other group still needs it, and it is older than
    /// `keep_done_ms`.
    Done,
}

/// The order in which jobs run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "GroupOrder")
)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Order {
    /// No order is enforced: any jobs can run at the same time.
    #[default]
    None,
    /// The jobs of a key run one after the other, in their order.
    Key,
}

/// What happens to a key when one of its jobs is dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnExhausted {
    /// The key's next job starts.
    #[default]
    DeadLetter,
    /// The key is blocked (parked) until the dead job is retried or cancelled.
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
