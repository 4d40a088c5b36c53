//! Reads the messages of `wiber batch`. They are JSON objects, either one after the other or in an array, in any
//! encoding that `wiber pub` accepts. An unknown field is an error. Otherwise a typo in a field such as an expected
//! offset would silently disable that check.

use std::{collections::BTreeMap, io::Read};

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;
use serde_json::{Deserializer, Value};
use wiber_client::{Delay, Publish, PublishOptions, RecordDetails};

use crate::{
    publish::plain_text::{self, PlainText},
    when,
};

/// Longer input is refused. The limit fits the largest batch, even if it is written with JSON's `\uXXXX` escapes.
const MAX_INPUT_BYTES: u64 = 128 << 20;
/// The fields that the cluster assigns to a record. They are ignored in the input, so that the output of `wiber history
/// --json` is a valid batch.
const CLUSTER_ASSIGNED_FIELDS: [&str; 13] = [
    "header_block",
    "more_headers",
    "offset",
    "ts",
    "corrected_ts",
    "bound",
    "logical_time",
    "clock_type",
    "node",
    "log_index",
    "group",
    "delivery",
    "late",
];

#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) messages: Vec<Publish>,
    pub(super) ids: Vec<String>,
    /// Whether any message of the input is a record that was read from a topic, as `wiber history --json` prints it.
    pub(super) has_records: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    topic: String,
    #[serde(alias = "message")]
    text: Option<String>,
    data: Option<String>,
    id: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    expect: Option<u64>,
    key: Option<String>,
    #[serde(default, alias = "ends_key")]
    end_key: bool,
    expect_key: Option<u64>,
    ttl: Option<String>,
    #[serde(default, deserialize_with = "deserialize_millis")]
    ttl_ms: Option<u64>,
    delay: Option<String>,
    #[serde(default, deserialize_with = "deserialize_millis")]
    delay_ms: Option<u64>,
    at: Option<String>,
}

/// Reads milliseconds. A fraction is rounded up.
fn deserialize_millis<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let read = |value| {
        wiber_protocol::quantity::json_rounded_up(&value)
            .ok_or_else(|| serde::de::Error::custom(format!("expected milliseconds from 0 up, not {value}")))
    };
    Option::<serde_json::Value>::deserialize(deserializer)?
        .map(read)
        .transpose()
}

/// Reads a whole batch. A message without an id gets an id that is built from `batch_id` and the message's number.
pub(super) fn read(source: impl Read, batch_id: &str) -> anyhow::Result<Batch> {
    let mut bytes = Vec::new();
    source
        .take(MAX_INPUT_BYTES + 1)
        .read_to_end(&mut bytes)
        .context("cannot read the messages")?;
    ensure!(
        bytes.len() as u64 <= MAX_INPUT_BYTES,
        "a batch has at most 2 MiB of messages, unless limits.max_message is raised; split the input, or use `wiber import`"
    );
    let text = String::from_utf8(PlainText::for_json().convert(&bytes, true))
        .context("save the messages as UTF-8")?;
    let lines: Vec<&str> = text
        .lines()
        .map(|line| plain_text::message(line).unwrap_or_default())
        .collect();
    let (mut batch, mut is_open) = (Batch::default(), false);
    for value in Deserializer::from_str(&lines.join("\n")).into_iter() {
        let values = match value.context("expected one JSON object for each message")? {
            Value::Array(values) => values,
            value => vec![value],
        };
        for value in values {
            if let Some(edge) = value.get("export") {
                is_open = edge == "start";
                continue;
            }
            let number = batch.ids.len() + 1;
            batch
                .add(value, format!("{batch_id}-{number}"))
                .with_context(|| format!("message {number}"))?;
        }
    }
    ensure!(!is_open, "the export is not whole: its last line is missing");
    ensure!(!batch.ids.is_empty(), "the input has no message (see --help)");
    Ok(batch)
}

/// Finds the field of `message` that has the wrong type, and adds its name to `error`. serde's error does not name the
/// field.
fn with_field(error: serde_json::Error, message: &Value) -> anyhow::Error {
    let is_wrong = |(name, value): &(&String, &Value)| {
        Fields::deserialize(serde_json::json!({"topic": "", *name: value})).is_err()
    };
    match message.as_object().into_iter().flatten().find(is_wrong) {
        Some((name, _)) if error.to_string().starts_with("invalid") => anyhow::anyhow!("`{name}`: {error}"),
        _ => error.into(),
    }
}

impl Batch {
    pub(crate) fn add(&mut self, mut value: Value, default_id: String) -> anyhow::Result<()> {
        let object = value
            .as_object_mut()
            .context("expected an object with `topic` and `text`")?;
        self.has_records |= object.contains_key("offset");
        object.retain(|name, _| !CLUSTER_ASSIGNED_FIELDS.contains(&name.as_str()));
        let fields: Fields = Fields::deserialize(&value).map_err(|error| with_field(error, &value))?;
        ensure!(
            fields.text.is_some() || fields.data.is_some() || fields.end_key,
            "missing field `text`"
        );
        let ttl_ms = match (fields.ttl, fields.ttl_ms) {
            (Some(_), Some(_)) => bail!("give only one of `ttl` and `ttl_ms`"),
            (Some(span), None) => Some(when::span_ms(&span).map_err(anyhow::Error::msg)?),
            (None, ms) => ms,
        };
        let delay = match (fields.delay, fields.delay_ms, fields.at) {
            (None, ms, None) => ms.map(Delay::ForMs),
            (Some(span), None, None) => Some(Delay::ForMs(when::span_ms(&span).map_err(anyhow::Error::msg)?)),
            (None, None, Some(time)) => Some(Delay::UntilUs(
                when::parse_due_time(&time).map_err(anyhow::Error::msg)?,
            )),
            _ => bail!("give only one of `delay`, `delay_ms` and `at`"),
        };
        let content = RecordDetails {
            text: fields.text.unwrap_or_default(),
            data: fields.data,
            ..RecordDetails::default()
        };
        let body = content.body().ok().context("`data` is not base64")?;
        let id = fields.id.unwrap_or(default_id);
        let mut message = Publish::new(fields.topic, body).id(&id).options(PublishOptions {
            key: fields.key,
            ends_key: fields.end_key,
            expect_key: fields.expect_key,
            ttl_ms,
            delay,
        });
        for (name, value) in fields.headers {
            message = message.header(name, value);
        }
        if let Some(offset) = fields.expect {
            message = message.expect(offset);
        }
        self.messages.push(message);
        self.ids.push(id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_the_same_however_it_was_saved() {
        let (a, b) = (
            r#"{"topic":"a","text":"ü"}"#,
            r#"{"topic":"b","data":"/w==","offset":7}"#,
        );
        let windows = format!("\u{feff}{a}\r\n\r\n\u{feff}{b}\r\n\x1a");
        let expected = [
            Publish::new("a", "ü").id("x-1"),
            Publish::new("b", vec![0xff]).id("x-2"),
        ];
        for bytes in [
            format!("{a}\r{b}").into_bytes(),
            format!("[\n  {a},\n  {b}\n]").into_bytes(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into_bytes(),
        ] {
            assert_eq!(read(&bytes[..], "x").unwrap().messages, expected);
        }
    }

    #[test]
    fn a_mistake_is_reported_with_its_place() {
        for (text, expected) in [
            ("", "no message"),
            ("\n\n{\"topic\":", "line 3"),
            (r#"{"topic":"a"}"#, "message 1: missing field `text`"),
            (
                r#"{"topic":"a","text":"","expectKey":1}"#,
                "unknown field `expectKey`",
            ),
        ] {
            let error = format!("{:#}", read(text.as_bytes(), "x").unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
