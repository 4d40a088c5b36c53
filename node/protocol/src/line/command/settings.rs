//! The settings of groups and topics as options of a command line.

use std::{fmt, str::FromStr, sync::LazyLock};

use super::words::{parse_millis, parse_number, percent_decode, push_option};
use crate::{
    line::{error::LineError, headers::push_encoded_option},
    settings::{
        Field, GroupChanges, GroupPolicy, Kind, OnExhausted, Order, TopicSettings, Unit, Value, Values,
    },
    topic_op::Setting,
};

/// The option value that clears a text setting.
const NONE_WORD: &str = "none";
/// The percent-encoded form of the literal text "none". It is needed because a plain `none` clears the setting.
const ENCODED_NONE: &str = "%6Eone";

pub(super) static GROUP_USAGE: LazyLock<String> = LazyLock::new(|| {
    let options = GroupPolicy::FIELDS
        .iter()
        .map(|Field { option, kind, .. }| match kind {
            Kind::Delays => format!(" [--{option} <ms>,... | --{option} none]"),
            Kind::Flag | Kind::Choice(_) => format!(" [--{option} {}]", value_placeholder(kind)),
            _ => format!(" [--{option} <{}>]", value_placeholder(kind)),
        });
    let options: String = options.collect();
    format!("GROUP <topic> <group> --set [--start | --from <offset> | --since <time>]{options}")
});

pub(super) static TOPIC_USAGE: LazyLock<String> = LazyLock::new(|| {
    let option = |field: &Field| format!("--{} <{}>", field.option, value_placeholder(&field.kind));
    let mut options: Vec<_> = TopicSettings::FIELDS.iter().map(option).collect();
    let last = options.pop().unwrap_or_default();
    format!("the settings are {} and {last}", options.join(", "))
});

fn value_placeholder(kind: &Kind) -> String {
    match kind {
        Kind::Choice(words) => return words.join("|"),
        Kind::Number(Unit::Ms, _) => "ms",
        Kind::Number(..) => "n",
        Kind::Limit(Unit::Ms) => "ms|none",
        Kind::Limit(_) => "n|none",
        Kind::Delays => "ms,...|none",
        Kind::Flag => "yes|no",
        Kind::Text(_) => "text|none",
        Kind::Keys => "pattern",
        Kind::Share => "0 to 1",
        Kind::Rate => "n/ms|none",
    }
    .to_owned()
}

/// Checks the value of a topic's setting.
pub fn check_setting(setting: &Setting) -> Result<(), LineError> {
    Values::from_iter([setting.clone()]).check()
}

/// Parses the word after a setting's option, without checking its range.
pub(super) fn parse_value(field: &Field, word: &str, usage: LineError) -> Result<Value, LineError> {
    let of_unit = |unit, word: &str| {
        if unit == Unit::Ms {
            parse_millis(word)
        } else {
            parse_number(word)
        }
        .ok()
    };
    let parsed = || field.kind.parse(word, of_unit);
    match (&field.kind, word) {
        (_, "") => Err(usage),
        (Kind::Text(_), NONE_WORD) => Ok("".into()),
        (Kind::Text(_) | Kind::Keys, _) => percent_decode(word).map(Value::from),
        (Kind::Choice(_) | Kind::Rate, _) => parsed().ok_or(field.refusal().unwrap_or(usage)),
        _ => parsed().ok_or(usage),
    }
}

pub(super) fn push_values(out: &mut Vec<u8>, values: &Values) {
    for (Field { option, kind, .. }, value) in &values.0 {
        match (kind, kind.show(value, |_, number| number.to_string()).as_str()) {
            (Kind::Text(_), "") => push_option(out, option, NONE_WORD),
            (Kind::Text(_), NONE_WORD) => push_option(out, option, ENCODED_NONE),
            (_, text) => push_encoded_option(out, option, text),
        }
    }
}

impl Field {
    /// Returns the specific error for an invalid value of this setting, if the setting defines one.
    pub fn refusal(&self) -> Option<LineError> {
        (!self.error.is_empty()).then_some(LineError::Usage(self.error))
    }
}

impl Values {
    /// Checks the type and the range of each value.
    pub fn check(&self) -> Result<(), LineError> {
        const BAD_VALUE: LineError = LineError::Usage("the value of a setting is out of its range");
        let wrong = self.0.iter().find(|(field, value)| !field.kind.accepts(value));
        wrong.map_or(Ok(()), |(field, _)| Err(field.refusal().unwrap_or(BAD_VALUE)))
    }
}

impl GroupChanges {
    /// Checks the range of each setting.
    pub fn check(&self) -> Result<(), LineError> {
        self.values().check()
    }
}

/// Implements formatting and parsing for an enum, using the same variant names as its JSON form.
macro_rules! words {
    ($type:ty, $refusal:literal) => {
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(serde_json::json!(self).as_str().ok_or(fmt::Error)?)
            }
        }

        impl FromStr for $type {
            type Err = LineError;

            fn from_str(word: &str) -> Result<Self, LineError> {
                serde_json::from_value(word.into()).map_err(|_| LineError::Usage($refusal))
            }
        }
    };
}

words!(Order, "the order is key or none");
words!(OnExhausted, "on_exhausted is dead_letter or hold");
