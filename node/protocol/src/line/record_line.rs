//! The reply lines that carry a record.
//!
//! `MSG` and `HISTORY` lines have nine fields, separated by one space. Only the last field may contain spaces:
//! `<MSG|HISTORY> <topic> <id> <offset> <ts> <corrected_ts> <logical_time> <clock_type> <text>`. A `RECORD` line has a
//! JSON document with all fields of the record.
//!
//! Times are Unix seconds with six decimals. They are formatted without floats, which would round them.

use std::{borrow::Cow, fmt};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::Serialize;

use super::push_fmt;
use crate::record::{Extras, MAX_BODY_BYTES};

/// The only value of the field `clock_type`. It means that `logical_time` is a Lamport time.
pub const CLOCK_TYPE: &str = "logical";

pub(super) const RECORD_VERB: &str = "RECORD ";

/// A committed record that is to be written as a reply line. `topic`, `id` and `node` contain no white space.
#[derive(Clone, Copy, Debug)]
pub struct RecordView<'a> {
    pub topic: &'a str,
    pub id: &'a str,
    pub offset: u64,
    /// The publish time by the clock of the node that received the record, in microseconds since the Unix epoch.
    pub ts_us: i64,
    /// The publish time in cluster time, in microseconds since the Unix epoch.
    pub corrected_us: i64,
    /// The error bound of `corrected_us` in microseconds. `None` if the clock of the receiving node was not
    /// synchronised.
    pub bound_us: Option<u64>,
    pub logical_time: u64,
    /// The name of the node that received the record from its publisher.
    pub node: &'a str,
    pub log_index: u64,
    pub headers: &'a [(String, String)],
    /// The record's extras. Of these, the JSON document includes the key, the tombstone flag and the time to live.
    pub extras: &'a Extras,
    pub body: &'a [u8],
    /// Whether the message was published with `PUBLISH`, and so can contain any bytes. If true, LF, CR and backslashes
    /// are escaped in `MSG` and `HISTORY` lines.
    pub binary_safe: bool,
}

/// The extra fields of a delivered job: `(receipt, acknowledgement timeout, backoff, [is the last attempt, might have
/// stored steps])`.
type JobDelivery<'a> = (&'a dyn fmt::Display, u64, Option<u64>, [bool; 2]);

impl RecordView<'_> {
    /// Appends a `MSG` line, which `SUB` delivers.
    pub fn write_msg(&self, out: &mut Vec<u8>) {
        self.write_fields("MSG", out);
    }

    /// Appends a `HISTORY` line.
    pub fn write_history(&self, out: &mut Vec<u8>) {
        self.write_fields("HISTORY", out);
    }

    fn write_fields(&self, kind: &str, out: &mut Vec<u8>) {
        push_fmt(
            out,
            format_args!(
                "{kind} {} {} {} {} {} {} {CLOCK_TYPE} ",
                dash_if_empty(self.topic),
                dash_if_empty(self.id),
                self.offset,
                Seconds(self.ts_us),
                Seconds(self.corrected_us),
                self.logical_time,
            ),
        );
        let text = lossy_text(self.body);
        if self.binary_safe {
            for byte in text.bytes() {
                match byte {
                    b'\n' => out.extend_from_slice(b"\\n"),
                    b'\r' => out.extend_from_slice(b"\\r"),
                    b'\\' => out.extend_from_slice(b"\\\\"),
                    byte => out.push(byte),
                }
            }
        } else {
            out.extend_from_slice(text.as_bytes());
        }
        out.push(b'\n');
    }

    /// Appends a `RECORD` line, which `READ` and `SUBSCRIBE` deliver.
    pub fn write_record(&self, out: &mut Vec<u8>) {
        self.write_record_with(HandedOut::default(), out);
    }

    /// Appends a `RECORD` line with details of its delivery.
    pub fn write_record_with(&self, how: HandedOut<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(RECORD_VERB.as_bytes());
        self.write_json_with(how, None, out);
    }

    /// Like [`Self::write_record_with`], but adds three fields: the delivery's receipt, the group's acknowledgement
    /// timeout, and the backoff that applies after this attempt.
    pub fn write_job(
        &self,
        how: HandedOut<'_>,
        receipt: &dyn fmt::Display,
        times: (u64, Option<u64>),
        out: &mut Vec<u8>,
    ) {
        self.write_attempt(how, receipt, times, [false; 2], out);
    }

    /// Like [`Self::write_job`], with two flags in `marks`: whether this is the job's last attempt, and whether the job
    /// may have stored steps.
    pub fn write_attempt(
        &self,
        how: HandedOut<'_>,
        receipt: &dyn fmt::Display,
        (timeout_ms, backoff_ms): (u64, Option<u64>),
        marks: [bool; 2],
        out: &mut Vec<u8>,
    ) {
        out.extend_from_slice(RECORD_VERB.as_bytes());
        self.write_json_with(how, Some((receipt, timeout_ms, backoff_ms, marks)), out);
    }

    /// Appends a line that has only the JSON document.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        self.write_json_with(HandedOut::default(), None, out);
    }

    fn write_json_with(&self, how: HandedOut<'_>, job: Option<JobDelivery<'_>>, out: &mut Vec<u8>) {
        push_json_field(out, r#"{"topic":"#, self.topic);
        push_json_field(out, r#","id":"#, self.id);
        push_json_field(out, r#","offset":"#, &self.offset);
        push_fmt(out, format_args!(r#","ts":{}"#, Seconds(self.ts_us)));
        push_fmt(
            out,
            format_args!(r#","corrected_ts":{}"#, Seconds(self.corrected_us)),
        );
        push_json_field(out, r#","logical_time":"#, &self.logical_time);
        push_json_field(out, r#","clock_type":"#, CLOCK_TYPE);
        push_json_field(out, r#","node":"#, self.node);
        push_json_field(out, r#","log_index":"#, &self.log_index);
        if let Some(bound_us) = self.bound_us {
            let bound = Seconds(i64::try_from(bound_us).unwrap_or(i64::MAX));
            push_fmt(out, format_args!(r#","bound":{bound}"#));
        }
        if let Some(key) = &self.extras.key {
            push_json_field(out, r#","key":"#, &**key);
        }
        if self.extras.ends_key {
            out.extend_from_slice(br#","ends_key":true"#);
        }
        let block = self
            .extras
            .stream_message
            .as_ref()
            .and_then(|message| message.header_block.as_ref());
        // Send the original NATS header block only if it has more headers than `self.headers`. Ignore `dead-` headers
        // on both sides, because a dead letter adds them only to `self.headers`.
        if let Some(block) = block.filter(|block| {
            let lines = block.split(|byte| *byte == b'\n');
            let in_block = lines.filter(|line| line.contains(&b':') && !line.starts_with(b"dead-"));
            in_block.count()
                > self
                    .headers
                    .iter()
                    .filter(|(name, _)| !name.starts_with("dead-"))
                    .count()
        }) {
            push_json_field(out, r#","more_headers":true,"header_block":"#, &lossy_text(block));
        }
        if let Some(ttl_ms) = self.extras.ttl_ms {
            push_json_field(out, r#","ttl_ms":"#, &ttl_ms);
        }
        if !self.headers.is_empty() {
            let mut before = r#","headers":{"#;
            for (key, value) in self.headers {
                push_json_field(out, std::mem::replace(&mut before, ","), key);
                push_json_field(out, ":", value);
            }
            out.push(b'}');
        }
        if let Some((receipt, timeout_ms, backoff_ms, [is_last, has_steps])) = job {
            if has_steps {
                out.extend_from_slice(br#","steps":true"#);
            }
            if is_last {
                out.extend_from_slice(br#","last":true"#);
            }
            push_fmt(out, format_args!(r#","receipt":"{receipt}""#));
            push_json_field(out, r#","ack_timeout_ms":"#, &timeout_ms);
            if let Some(backoff_ms) = backoff_ms {
                push_json_field(out, r#","backoff_ms":"#, &backoff_ms);
            }
        }
        if let Some((group, deliveries)) = how.group {
            push_json_field(out, r#","group":"#, group);
            push_json_field(out, r#","delivery":"#, &deliveries);
        }
        if how.late {
            out.extend_from_slice(br#","late":true"#);
        }
        let text = lossy_text(self.body);
        let is_lossy = matches!(text, Cow::Owned(_));
        // Count the control characters, because each takes six bytes in JSON. A large body with many of them is sent
        // only as base64.
        let controls = || {
            self.body
                .iter()
                .filter(|byte| **byte < b' ' && !b"\t\n\r".contains(byte))
        };
        let is_only_data =
            self.body.len() > MAX_BODY_BYTES && (is_lossy || 5 * controls().count() > self.body.len());
        if is_lossy || is_only_data {
            push_json_field(out, r#","data":"#, &BASE64.encode(self.body));
        }
        push_json_field(out, r#","text":"#, if is_only_data { "" } else { &text });
        out.extend_from_slice(b"}\n");
    }
}

/// Appends the literal text `before`, followed by `value` encoded as JSON.
fn push_json_field(out: &mut Vec<u8>, before: &str, value: &(impl Serialize + ?Sized)) {
    out.extend_from_slice(before.as_bytes());
    serde_json::to_writer(out, value).expect("writing into memory cannot fail");
}

/// Converts bytes to text, and replaces invalid UTF-8 sequences. Tries `from_utf8` first and borrows valid text,
/// because the lossy conversion reads byte by byte and is slow.
fn lossy_text(bytes: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Details of how a record was delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandedOut<'a> {
    /// The consumer group and the number of the delivery attempt, from 1.
    pub group: Option<(&'a str, u32)>,
    /// Whether this record is out of order: a record with a later publish time was already delivered.
    pub late: bool,
}

fn dash_if_empty(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// A time in microseconds. Its `Display` text is the time in seconds with six decimals.
pub(super) struct Seconds(pub(super) i64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let us = self.0.unsigned_abs();
        write!(f, "{sign}{}.{:06}", us / 1_000_000, us % 1_000_000)
    }
}
