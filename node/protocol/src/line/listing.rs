//! The reply lines of `TOPICS` and `GROUPS`. Each line has one JSON document.

use serde::{Deserialize, Serialize, Serializer};

use super::{RecordLineError, push_fmt};
use crate::{jobs::JobCounts, settings::TopicSettings};

/// A `TOPIC` line, which describes one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Topic", description = "A topic."))]
pub struct TopicDetails {
    pub topic: String,
    /// The offset of the newest record, or 0 for a topic without records.
    pub high_watermark: u64,
    /// The offset of the oldest stored record.
    pub log_start_offset: u64,
    /// The total size of the stored message bodies in bytes.
    pub bytes: u64,
    /// The recent rate of committed records per second, as measured by the node that replies.
    #[serde(serialize_with = "to_hundredths")]
    pub records_per_s: f64,
    /// The recent rate of committed message bodies in bytes per second.
    #[serde(serialize_with = "to_hundredths")]
    pub bytes_per_s: f64,
    /// The number of stored records.
    #[serde(default)]
    pub records: u64,
    /// The number of keys, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The number of delayed records that are not delivered yet, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delayed: Option<u64>,
    /// A topic without settings follows the cluster's `retention`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<TopicSettings>,
    /// `done` if the topic deletes its done jobs. `work_queue` or `interest` if it is a NATS stream that deletes acknowledged
    /// messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<String>,
}

/// Rounds a rate to two decimals. The rates are estimates, so more decimals would have no meaning.
#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "the form serde calls; a lint of 64-bit targets only"
)]
fn to_hundredths<S: Serializer>(per_s: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64((per_s * 100.0).round() / 100.0)
}

/// A `GROUP` line, which describes one consumer group of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(
    feature = "schema",
    schemars(rename = "Group", description = "A consumer group of a topic.")
)]
pub struct GroupDetails {
    pub topic: String,
    /// The name of a NATS consumer is followed by ` (NATS)`.
    pub group: String,
    /// The lowest offset that is not acknowledged.
    pub next_offset: u64,
    /// The number of delivered records at or after `next_offset`. A group counts them even if they are acknowledged. A
    /// NATS consumer counts only the unacknowledged ones.
    pub outstanding: u64,
    /// The number of records that are not acknowledged.
    pub lag: u64,
    /// The total number of redeliveries.
    pub redelivered: u64,
    /// The number of records that were moved to the dead-letter topic, or that a NATS consumer gave up.
    pub dead_letters: u64,
    pub ack_timeout_ms: u64,
    /// Maximum number of delivery attempts for a record. 0 if a NATS consumer has no limit.
    pub max_deliveries: u32,
    /// The number of connected members. Only the leader knows this number, so other nodes report `null`. It is always
    /// `null` for a NATS consumer.
    pub members: Option<u64>,
    /// The numbers of its jobs by state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<JobCounts>,
    /// Present if the group is paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

pub(super) const TOPIC_VERB: &str = "TOPIC ";
pub(super) const GROUP_VERB: &str = "GROUP ";

impl TopicDetails {
    pub fn write(&self, out: &mut Vec<u8>) {
        write(TOPIC_VERB, self, out);
    }

    /// Parses a line without its line end. Returns `None` if it is not a `TOPIC` line.
    pub fn parse(line: &str) -> Option<Result<Self, RecordLineError>> {
        parse(TOPIC_VERB, line)
    }
}

impl From<GroupDetails> for crate::status::GroupStatus {
    fn from(line: GroupDetails) -> Self {
        Self {
            topic: line.topic,
            group: line.group,
            next_offset: line.next_offset,
            lag: line.lag,
            outstanding: line.outstanding,
            redelivered: line.redelivered,
            dead_letters: line.dead_letters,
        }
    }
}

impl GroupDetails {
    pub fn write(&self, out: &mut Vec<u8>) {
        write(GROUP_VERB, self, out);
    }

    /// Parses a line without its line end. Returns `None` if it is not a `GROUP` line.
    pub fn parse(line: &str) -> Option<Result<Self, RecordLineError>> {
        parse(GROUP_VERB, line)
    }
}

pub(super) fn write(kind: &str, line: &impl Serialize, out: &mut Vec<u8>) {
    let json = serde_json::to_string(line).expect("JSON can represent every number and string");
    push_fmt(out, format_args!("{kind}{json}\n"));
}

pub(super) fn parse<T: serde::de::DeserializeOwned>(
    kind: &str,
    line: &str,
) -> Option<Result<T, RecordLineError>> {
    let json = line.strip_prefix(kind)?;
    Some(serde_json::from_str(json).map_err(RecordLineError::from))
}
