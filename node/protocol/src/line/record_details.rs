//! A `RECORD` line with all of its fields. This is a separate type because a new field in [`RecordLine`] would break
//! programs that build it with struct literals.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::{
    RecordLine, RecordLineError,
    record_line::{RECORD_VERB, is_false},
};

/// A record with its key and its time to live. Its other fields are in `RecordLine`, to which this type dereferences.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(
    feature = "schema",
    schemars(rename = "Record", description = "A stored message.")
)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are keys of a JSON document")]
pub struct RecordDetails {
    #[serde(flatten)]
    pub line: RecordLine,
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
    /// The token that identifies this delivery to a consumer group, with which the worker answers. Missing before log
    /// format 3.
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
    #[serde(skip)]
    #[doc(hidden)]
    pub access_index: u64,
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
        self.line
            .headers
            .get(crate::job::HEADER_JOB_NAME)
            .map(String::as_str)
    }

    /// Parses a `RECORD` line without its line end.
    pub fn parse(line: &str) -> Result<Self, RecordLineError> {
        // Parse the extra fields in a second pass, and only if the line contains any. Most records then need only one
        // pass. serde's `flatten` would be slower, because it buffers all fields.
        let has_rest = [r#""key""#, r#""ttl_ms""#, r#""receipt""#]
            .iter()
            .any(|name| line.contains(name));
        let plain = RecordLine::parse(line)?;
        // Only this key's number can end the line, because every other line ends with the string `text`.
        let before_number = line
            .trim_end()
            .trim_end_matches('}')
            .trim_end_matches(|c: char| c.is_ascii_digit());
        let number = before_number
            .ends_with(r#""access_index":"#)
            .then(|| &line[before_number.len()..]);
        let access_index = number
            .and_then(|number| number.trim_end().trim_end_matches('}').parse().ok())
            .unwrap_or(0);
        if !has_rest {
            return Ok(Self {
                access_index,
                ..plain.into()
            });
        }
        let ExtraFields {
            key,
            ends_key,
            more_headers,
            header_block,
            ttl_ms,
            receipt,
            ack_timeout_ms,
            backoff_ms,
            last,
            steps,
        } = serde_json::from_str(&line[RECORD_VERB.len()..])?;
        Ok(Self {
            line: plain,
            key,
            ends_key,
            more_headers,
            header_block,
            ttl_ms,
            receipt,
            ack_timeout_ms,
            backoff_ms,
            last,
            steps,
            access_index,
        })
    }
}

/// The fields that a [`RecordLine`] lacks.
#[derive(Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are keys of a JSON document")]
struct ExtraFields {
    key: Option<String>,
    #[serde(default)]
    ends_key: bool,
    #[serde(default)]
    more_headers: bool,
    header_block: Option<String>,
    ttl_ms: Option<u64>,
    receipt: Option<String>,
    ack_timeout_ms: Option<u64>,
    backoff_ms: Option<u64>,
    #[serde(default)]
    last: bool,
    #[serde(default)]
    steps: bool,
}

impl Deref for RecordDetails {
    type Target = RecordLine;

    fn deref(&self) -> &RecordLine {
        &self.line
    }
}

impl From<RecordLine> for RecordDetails {
    fn from(line: RecordLine) -> Self {
        Self {
            line,
            ..Self::default()
        }
    }
}

impl From<RecordDetails> for RecordLine {
    fn from(details: RecordDetails) -> Self {
        details.line
    }
}
