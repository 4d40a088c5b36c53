//! The configurations of streams and consumers, as clients send and see them. Does no I/O.
//!
//! Durations are nanoseconds. A missing field, `null`, `false`, 0 and an empty text or list all mean the default. Any
//! other value in a field that Wiber does not know is refused with the field's name.

mod consumer;
mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod transform;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use wiber_protocol::{line::check_topic, pattern::Pattern};

pub use self::{
    consumer::{ConsumerConfig, DeliverPolicy},
    stream::{Retention, StreamConfig},
};
use super::error::{ApiError, require, require_with};

/// Maximum size of a configuration in JSON.
const MAX_CONFIG_BYTES: usize = 16 << 10;
const MAX_CONFIG_DESCRIPTION_BYTES: usize = 4_096;

const SECOND_NS: i64 = 1_000_000_000;
/// The minimum for a stream's `max_age` and `duplicate_window`, and for a consumer's heartbeat interval.
const MIN_DURATION_NS: i64 = SECOND_NS / 10;

/// Parses a JSON request. An empty request gives every field its default.
pub fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, ApiError> {
    let parsed = match json.trim_ascii() {
        [] | b"null" | b"[]" => Ok(Map::new()),
        json => serde_json::from_slice(json),
    };
    if parsed.as_ref().is_ok_and(|fields| {
        fields
            .get("config")
            .is_some_and(|config| config["ack_policy"] == "flow_control")
    }) {
        return Err(ApiError::new(
            400,
            10012,
            "Wiber does not support the ack_policy flow_control",
        ));
    }
    let request = parsed.and_then(|fields| serde_json::from_value(without_defaults(fields).into()));
    request.map_err(|error| ApiError::invalid_json(&error))
}

fn without_defaults(fields: Map<String, Value>) -> Map<String, Value> {
    let chosen = fields.into_iter().filter_map(|(key, value)| {
        let value = match value {
            // Keep empty values inside `metadata`: they are the user's data, not defaults.
            Value::Object(fields) if key != "metadata" => without_defaults(fields).into(),
            other => other,
        };
        let is_default = match &value {
            Value::Null => true,
            Value::Bool(is_set) => !is_set,
            Value::Number(number) => number.as_i64() == Some(0),
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
        };
        (!is_default).then_some((key, value))
    });
    chosen.collect()
}

/// The fields of `nats-server` whose features Wiber lacks.
const UNSUPPORTED_FIELDS: [&str; 13] = [
    "allow_batched",
    "allow_msg_counter",
    "direct",
    "mirror",
    "persist_mode",
    "placement",
    "priority_groups",
    "priority_policy",
    "priority_timeout",
    "rate_limit_bps",
    "sources",
    "sourcing",
    "template_owner",
];

fn refuse_negative_replicas(count: i64) -> Result<(), ApiError> {
    require(count >= 0, (400, 10133), "replicas count cannot be negative")
}

/// Fails if `unknown` is not empty. If the field is a `nats-server` feature that Wiber lacks, the error has the given
/// `code` and `err_code`. Any other field is reported as invalid JSON.
fn refuse_unknown(unknown: &[String], (code, err_code): (u16, u16)) -> Result<(), ApiError> {
    match unknown.first() {
        Some(key) if UNSUPPORTED_FIELDS.contains(&key.as_str()) => Err(ApiError::new(
            code,
            err_code,
            format!("Wiber does not support {key}"),
        )),
        Some(key) => Err(ApiError::invalid_json(&format_args!(
            "json: unknown field {key:?}"
        ))),
        None => Ok(()),
    }
}

/// Removes the fields that Wiber does not know or support, and returns their names.
fn take_unknown(unknown: &mut Map<String, Value>) -> Vec<String> {
    let is_default = |key: &str, value: &Value| {
        matches!(
            (key, value.as_str()),
            ("persist_mode", Some("default")) | ("priority_policy", Some("none"))
        )
    };
    let all = std::mem::take(unknown).into_iter();
    all.filter(|(key, value)| !is_default(key, value))
        .map(|(key, _)| key)
        .collect()
}

/// Implements NATS's `pedantic` mode, which refuses a value that the server would otherwise silently adjust. Fails with
/// `text` if the value needed adjusting (`is_corrected`).
fn refuse_correction(is_corrected: bool, text: &str) -> Result<(), ApiError> {
    require_with(!is_corrected, (400, 10157), format_args!("pedantic mode: {text}"))
}

/// Returns whether a request's body is empty, `{}` or `null`.
pub fn is_empty(json: &[u8]) -> bool {
    matches!(json.trim_ascii(), [] | b"{}" | b"null")
}

/// Returns whether all dot-separated parts of `subject` are non-empty. For example, `a..b` and `a.` are rejected.
#[inline]
pub fn is_subject(subject: &str) -> bool {
    !(subject.is_empty() || subject.starts_with('.') || subject.ends_with('.') || subject.contains(".."))
}

/// Parses a subject that may contain wildcards.
pub fn parse_pattern(subject: &str) -> Option<Pattern> {
    let is_word = !subject.contains(|c: char| c.is_ascii_whitespace());
    Pattern::new(subject)
        .ok()
        .filter(|_| is_word && is_subject(subject))
}

/// Returns the first two patterns that overlap.
fn first_overlap(patterns: &[Pattern]) -> Option<(&Pattern, &Pattern)> {
    patterns.iter().enumerate().find_map(|(at, first)| {
        Some((
            first,
            patterns[at + 1..].iter().find(|second| first.overlaps(second))?,
        ))
    })
}

/// Returns whether `name` is a valid name for a stream or a consumer.
fn is_name(name: &str) -> bool {
    check_topic(name).is_ok() && !name.contains(['.', '*', '>', '/', '\\'])
}

/// Converts a limit from a configuration. Returns `None` for 0 and negative values, which mean "no limit".
fn positive_limit(value: i64) -> Option<u64> {
    u64::try_from(value).ok().filter(|limit| *limit > 0)
}

/// Converts nanoseconds to milliseconds, rounding up. Returns `None` unless `ns` is positive.
fn positive_ns_to_ms(ns: i64) -> Option<u64> {
    positive_limit(ns).map(|ns| ns.div_ceil(1_000_000))
}

/// Parses a configuration that is stored in the log. If parsing fails, logs an error and returns the defaults. That can
/// happen only if a newer version of Wiber wrote the configuration.
fn parse_stored<T: DeserializeOwned + Default>(json: &str) -> T {
    serde_json::from_str(json).unwrap_or_else(|error| {
        tracing::error!(target: "nats", "using defaults for a configuration that this version cannot read: {error}");
        T::default()
    })
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
