//! The value types of settings. Each type defines its valid range, its syntax in a command, and its encoding in the
//! log.

use std::ops::RangeInclusive;

use bytes::{BufMut, BytesMut};
use serde_json::Value;

use super::{MAX_BACKOFF_STEPS, MAX_DELAY_MS, Rate, Share};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_varint},
    pattern::Pattern,
    put, quantity,
};

/// The pattern that stands for all records, also those without a key.
pub const ALL_KEYS: &str = ">";
/// Maximum length of a pattern of keys. It equals the maximum length of a key.
const MAX_PATTERN_BYTES: usize = 256;

/// What a number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Ms,
    Bytes,
    Count,
}

/// The kind of a setting's value. The comment on each variant states the Rust type, then the encoding.
#[derive(Debug, PartialEq, Eq)]
pub enum Kind {
    /// `u64`; a varint.
    Number(Unit, RangeInclusive<u64>),
    /// An `Option<u64>` of at least 1. Encoded as a flag, followed by a varint if the value is `Some`.
    Limit(Unit),
    /// A `Vec<u64>` of milliseconds. Encoded as a count, followed by one varint for each delay.
    Delays,
    /// `bool`; a flag.
    Flag,
    /// An enum whose JSON values are these words. Encoded as the word's index, in one byte. Append new words at the
    /// end, so that stored indexes stay valid.
    Choice(&'static [&'static str]),
    /// A `String` of at most this many bytes. Encoded as its length, followed by the bytes.
    Text(usize),
    /// `Option<String>`, a pattern of keys; encoded like a text. A request sets it to `None` by passing [`ALL_KEYS`].
    Keys,
    /// A [`Share`]. Encoded as a varint, in thousandths.
    Share,
    /// `Option<Rate>`; a flag, followed by two varints if the value is `Some`. Its text form is `count/time`.
    Rate,
}

fn parse_rate(value: &Value) -> Option<Rate> {
    serde::Deserialize::deserialize(value)
        .ok()
        .filter(|_| value.is_object())
}

impl Kind {
    pub fn accepts(&self, value: &Value) -> bool {
        let is_in =
            |value: &Value, range: &RangeInclusive<u64>| value.as_u64().is_some_and(|n| range.contains(&n));
        match (self, value) {
            (Self::Number(_, range), _) => is_in(value, range),
            (Self::Limit(_), _) => value.is_null() || is_in(value, &(1..=u64::MAX)),
            (Self::Delays, Value::Array(list)) => {
                list.len() <= MAX_BACKOFF_STEPS && list.iter().all(|ms| is_in(ms, &(0..=MAX_DELAY_MS)))
            }
            (Self::Rate, _) => value.is_null() || parse_rate(value).is_some_and(Rate::is_valid),
            (Self::Flag, _) => value.is_boolean(),
            (Self::Share, _) => value.as_f64().is_some_and(|share| (0.0..=1.0).contains(&share)),
            (Self::Choice(words), Value::String(word)) => words.contains(&word.as_str()),
            (Self::Text(most), Value::String(text)) => text.len() <= *most,
            (Self::Keys, Value::String(keys)) => {
                (1..=MAX_PATTERN_BYTES).contains(&keys.len()) && Pattern::new(keys).is_ok()
            }
            _ => false,
        }
    }

    /// Parses a value without checking its range. `number` parses the numbers in it.
    pub fn parse(&self, text: &str, number: impl Fn(Unit, &str) -> Option<u64>) -> Option<Value> {
        match (self, text) {
            (Self::Limit(_) | Self::Rate, "none") => Some(Value::Null),
            (Self::Rate, _) => {
                let (count, time) = text.split_once('/')?;
                let (count, time) = (number(Unit::Count, count.trim())?, time.trim());
                let span = quantity::time_span(time).or_else(|| quantity::time_span(&format!("1{time}")));
                let with_unit = span.and_then(|span| span.as_micros().div_ceil(1_000).try_into().ok());
                let per_ms = with_unit.or_else(|| number(Unit::Ms, time))?;
                Some(serde_json::json!(Rate { count, per_ms }))
            }
            (Self::Number(unit, _) | Self::Limit(unit), _) => number(*unit, text).map(Value::from),
            (Self::Delays, "none") => Some(Value::Array(Vec::new())),
            (Self::Delays, _) => text.split(',').map(|ms| number(Unit::Ms, ms)).collect(),
            (Self::Flag, _) => ["yes", "no"].contains(&text).then(|| (text == "yes").into()),
            (Self::Choice(words), _) => words.contains(&text).then(|| text.into()),
            (Self::Text(_) | Self::Keys, _) => Some(text.into()),
            (Self::Share, _) => text
                .parse::<f64>()
                .ok()
                .filter(|share| share.is_finite())
                .map(Value::from),
        }
    }

    /// The inverse of [`Self::parse`].
    pub fn show(&self, value: &Value, number: fn(Unit, u64) -> String) -> String {
        match (self, value) {
            (Self::Number(unit, _) | Self::Limit(unit), _) if let Some(n) = value.as_u64() => {
                number(*unit, n)
            }
            (_, Value::Array(list)) if !list.is_empty() => {
                let delays = list.iter().filter_map(Value::as_u64);
                delays
                    .map(|ms| number(Unit::Ms, ms))
                    .collect::<Vec<_>>()
                    .join(",")
            }
            (Self::Rate, _) if let Some(rate) = parse_rate(value) => {
                format!("{}/{}", rate.count, number(Unit::Ms, rate.per_ms))
            }
            (Self::Share, _) if let Some(share) = value.as_f64() => share.to_string(),
            (_, Value::Bool(is_on)) => if *is_on { "yes" } else { "no" }.to_owned(),
            (_, Value::String(text)) => text.clone(),
            _ => "none".to_owned(),
        }
    }

    /// Encodes a setting's `value` into `out`. The value must have the type that `self` describes.
    pub(super) fn put(&self, value: &Value, out: &mut BytesMut) {
        match (self, value) {
            (Self::Limit(_), _) => put_option(out, value.as_u64()),
            (Self::Rate, _) => put!(out, parse_rate(value).map(|rate| (rate.count, rate.per_ms))),
            (Self::Share, _) => put_varint(out, Share::from(value.as_f64().unwrap_or(0.0)).0.into()),
            (Self::Choice(words), _) => put_varint(
                out,
                words.iter().take_while(|word| value != **word).count() as u64,
            ),
            (_, Value::Array(list)) => {
                put_varint(out, list.len() as u64);
                for item in list {
                    self.put(item, out);
                }
            }
            (_, Value::Bool(is_on)) => out.put_u8((*is_on).into()),
            (_, Value::String(text)) => put_bytes(out, text.as_bytes()),
            _ => put_varint(out, value.as_u64().expect("the kind fits the type")),
        }
    }

    pub(super) fn read(&self, name: &'static str, reader: &mut Reader) -> Result<Value, DecodeError> {
        Ok(match self {
            Self::Number(..) => reader.varint(name)?.into(),
            Self::Limit(_) => reader.option(name)?.into(),
            Self::Delays => reader.list(name, |reader| reader.varint(name))?.into(),
            Self::Share => (f64::from(reader.varint_u32(name)?.min(1_000)) / 1_000.0).into(),
            Self::Rate => {
                let rate: Option<(u64, u64)> = reader.get(name)?;
                serde_json::json!(rate.map(|(count, per_ms)| Rate {
                    count,
                    per_ms: per_ms.max(1)
                }))
            }
            Self::Flag => reader.flag(name)?.into(),
            Self::Choice(words) => reader.variant(name, words)?.into(),
            Self::Text(_) | Self::Keys => reader.string(name)?.into(),
        })
    }

    /// Converts a setting's stored value to the form that a request to change the setting uses. The two differ only for
    /// `Keys`, where null becomes `ALL_KEYS`.
    pub(super) fn to_change_form(&self, value: Value) -> Value {
        if *self == Self::Keys && value.is_null() {
            ALL_KEYS.into()
        } else {
            value
        }
    }

    /// The inverse of [`Self::to_change_form`].
    pub(super) fn to_stored_form<'a>(&self, value: &'a Value) -> &'a Value {
        if *self == Self::Keys && value == ALL_KEYS {
            &Value::Null
        } else {
            value
        }
    }
}
