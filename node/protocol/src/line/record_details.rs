//! A `RECORD` line as clients read it.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::record_line::RECORD_VERB;

/// A parsed `RECORD` line. Unknown keys are ignored, because later versions may add some.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(
    feature = "schema",
    schemars(rename = "Record", description = "A stored message.")
)]
#[expect(clippy::struct_excessive_bools, reason = "they are keys of a JSON document")]
pub struct RecordDetails {
    pub topic: String,
    pub id: String,
    pub offset: u64,
    /// The publish time by the clock of the node that received the record, in microseconds since the Unix epoch. The
    /// JSON document has this time in seconds.
    #[serde(rename = "ts", with = "seconds")]
    #[cfg_attr(
        feature = "schema",
        schemars(
            with = "f64",
            description = "The publish time by the node's clock, in Unix seconds."
        )
    )]
    pub ts_us: i64,
    /// The publish time in cluster time, in microseconds since the Unix epoch. The JSON document has this time in
    /// seconds.
    #[serde(rename = "corrected_ts", with = "seconds")]
    #[cfg_attr(
        feature = "schema",
        schemars(
            with = "f64",
            description = "The publish time in cluster time, in Unix seconds."
        )
    )]
    pub corrected_us: i64,
    pub logical_time: u64,
    pub clock_type: String,
    /// The name of the node that received the record from its publisher.
    pub node: String,
    pub log_index: u64,
    /// The error bound of `corrected_us` in microseconds. The JSON document has this value in seconds. `None` if the
    /// clock of the receiving node was not synchronised.
    #[serde(
        rename = "bound",
        default,
        skip_serializing_if = "Option::is_none",
        with = "maybe_seconds"
    )]
    #[cfg_attr(
        feature = "schema",
        schemars(
            with = "Option<f64>",
            description = "The error bound of `corrected_ts`, in seconds."
        )
    )]
    pub bound_us: Option<i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// The consumer group to which the record was delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The number of this delivery attempt in the consumer group, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<u32>,
    /// Whether a record with a later publish time was delivered before this one.
    #[serde(default, skip_serializing_if = "is_false")]
    pub late: bool,
    /// The message in base64. Only present if the message is not UTF-8, or has more than 1 MiB and many control characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// The message as text, with replacement characters for bytes that are not UTF-8. Empty if the message is larger
    /// than 1 MiB and is given in `data`.
    pub text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether the record is a tombstone: its key has no value from now on.
    #[serde(default, skip_serializing_if = "is_false")]
    pub ends_key: bool,
    /// Whether `headers` is incomplete. That happens if a NATS client repeated a header name, or sent more headers than
    /// a record can hold.
    #[serde(default, skip_serializing_if = "is_false")]
    pub more_headers: bool,
    /// With `more_headers`, all headers as the NATS client sent them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header_block: Option<String>,
    /// The time to live that the publisher set, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The token that identifies this delivery to a consumer group, with which the worker answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
    /// The group's acknowledgement timeout. Sent together with `receipt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_timeout_ms: Option<u64>,
    /// How long the job waits for its next attempt after a nack that names no delay. Missing if the group has no
    /// backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_ms: Option<u64>,
    /// Whether this is the job's last attempt, so that a failure makes it dead.
    #[serde(default, skip_serializing_if = "is_false")]
    pub last: bool,
    /// Whether the job may have stored steps. If not, its worker need not ask for them.
    #[serde(default, skip_serializing_if = "is_false")]
    pub steps: bool,
    /// In a room, a log index at or after the last change before this record that took anybody's access away. Otherwise 0.
    #[serde(default, skip_serializing)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    #[doc(hidden)]
    pub access_index: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "the form serde calls")]
pub(super) fn is_false(value: &bool) -> bool {
    !value
}

/// The error for an invalid `RECORD` line.
#[derive(Debug, thiserror::Error)]
pub enum RecordLineError {
    #[error("not a RECORD line: `{0}`")]
    Kind(String),
    #[error("invalid JSON in a RECORD line: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid base64 in the `data` of a RECORD line: {0}")]
    Base64(#[from] base64::DecodeError),
}

/// Adds [`RecordDetails::access_index`] to each `RECORD` line in `lines`, from the byte `start` on.
pub fn add_access_index(lines: &mut Vec<u8>, start: usize, access_index: u64) {
    let end = format!(",\"access_index\":{access_index}}}\n");
    for line in lines.split_off(start).split_inclusive(|byte| *byte == b'\n') {
        match line
            .strip_suffix(b"}\n")
            .filter(|_| line.starts_with(RECORD_VERB.as_bytes()))
        {
            Some(fields) => lines.extend(fields.iter().chain(end.as_bytes())),
            None => lines.extend_from_slice(line),
        }
    }
}

impl RecordDetails {
    /// Returns the job's name, as set when the job was enqueued.
    pub fn job_name(&self) -> Option<&str> {
        self.headers.get(crate::job::HEADER_JOB_NAME).map(String::as_str)
    }

    /// Parses a `RECORD` line without its line end.
    pub fn parse(line: &str) -> Result<Self, RecordLineError> {
        match line.strip_prefix(RECORD_VERB) {
            Some(json) => Ok(serde_json::from_str(json)?),
            None => Err(RecordLineError::Kind(line.chars().take(80).collect())),
        }
    }

    /// Returns the bytes of the message as they were published.
    ///
    /// # Errors
    /// If `data` is not base64. No node writes such a line.
    pub fn body(&self) -> Result<Vec<u8>, RecordLineError> {
        match &self.data {
            None => Ok(self.text.as_bytes().to_vec()),
            Some(data) => Ok(BASE64.decode(data)?),
        }
    }

    /// Returns `ts_us` in seconds, as in the JSON documents.
    pub fn ts_secs(&self) -> f64 {
        seconds::from_us(self.ts_us)
    }

    /// Returns `corrected_us` in seconds, as in the JSON documents.
    pub fn corrected_secs(&self) -> f64 {
        seconds::from_us(self.corrected_us)
    }
}

/// Serializes microseconds as a JSON number of seconds, and deserializes them again. The round trip is exact for times
/// from the year 1834 to 2106.
mod seconds {
    use super::{Deserialize as _, Deserializer, Serializer};

    #[expect(clippy::cast_precision_loss, reason = "exact for the times said above")]
    pub(super) fn from_us(us: i64) -> f64 {
        us as f64 / 1e6
    }

    #[allow(
        clippy::trivially_copy_pass_by_ref,
        reason = "the form serde calls; a lint of 64-bit targets only"
    )]
    pub(super) fn serialize<S: Serializer>(us: &i64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(from_us(*us))
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "a float beyond the range becomes its nearest end"
    )]
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
        f64::deserialize(deserializer).map(|secs| (secs * 1e6).round() as i64)
    }
}

/// Converts optional microseconds to an optional JSON number of seconds.
mod maybe_seconds {
    use super::{Deserialize as _, Deserializer, Serializer, seconds};

    #[allow(clippy::ref_option, reason = "the form serde calls")]
    pub(super) fn serialize<S: Serializer>(us: &Option<i64>, serializer: S) -> Result<S::Ok, S::Error> {
        match us {
            Some(us) => seconds::serialize(us, serializer),
            None => serializer.serialize_none(),
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "a float beyond the range becomes its nearest end"
    )]
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
        let secs = Option::<f64>::deserialize(deserializer)?;
        Ok(secs.map(|secs| (secs * 1e6).round() as i64))
    }
}
