//! Defines the command-line options for the settings of groups and topics, and prints these settings. The options and
//! the output are both generated from the tables in [`wiber_protocol::settings`].

use clap::{
    Arg, ArgMatches, Args, Command, FromArgMatches,
    builder::{BoolishValueParser, TypedValueParser as _},
};
use wiber_protocol::{
    quantity,
    settings::{Field, GroupPolicy, Kind, LanePolicy, TopicSettings, Unit, Value, Values},
};

use crate::{units, when};

/// The heading of the settings in a command's help.
pub(crate) const SETTINGS_HEADING: &str = "Settings";

pub(crate) type GroupValues = NamedSettings<0>;
pub(crate) type TopicValues = NamedSettings<1>;
pub(crate) type LaneValues = NamedSettings<2>;

/// The settings that the user passed on the command line. `TABLE` selects the settings of groups, topics or lanes.
#[derive(Clone, Debug)]
pub(crate) struct NamedSettings<const TABLE: usize>(pub(crate) Values);

impl<const TABLE: usize> NamedSettings<TABLE> {
    const FIELDS: &[Field] = [GroupPolicy::FIELDS, TopicSettings::FIELDS, LanePolicy::FIELDS][TABLE];
}

impl<const TABLE: usize> Args for NamedSettings<TABLE> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::FIELDS.iter().map(|field| {
            // For queues and groups, the help points to the action `pause`. Lanes have no such action.
            if TABLE == 0 && field.name == "paused" {
                let help = format!(
                    "{}. The usual way is `wiber queues pause` or `wiber groups pause`",
                    field.help
                );
                option(field).help(help).help_heading("Other ways")
            } else {
                option(field).help_heading(SETTINGS_HEADING)
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const TABLE: usize> FromArgMatches for NamedSettings<TABLE> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let named = |field: &'static Field| Some((field, matches.get_one::<Value>(field.name)?.clone()));
        Ok(Self(Values(Self::FIELDS.iter().filter_map(named).collect())))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|named| *self = named)
    }
}

fn option(field: &'static Field) -> Arg {
    let option = Arg::new(field.name).long(field.option).help(field.help);
    let value_name = match field.kind {
        Kind::Flag => {
            let option = option.value_name("yes|no").hide_possible_values(true);
            let option = option.num_args(0..=1).default_missing_value("yes");
            return option.value_parser(BoolishValueParser::new().map(Value::from));
        }
        Kind::Number(Unit::Ms, _) | Kind::Limit(Unit::Ms) => "TIME",
        Kind::Number(Unit::Bytes, _) | Kind::Limit(Unit::Bytes) => "SIZE",
        Kind::Number(..) | Kind::Limit(_) => "N",
        Kind::Delays => "TIMES",
        // Leak the string, because clap takes only static names.
        Kind::Choice(words) => words.join("|").leak(),
        Kind::Text(_) => "TEXT",
        Kind::Keys => "PATTERN",
        Kind::Share => "SHARE",
        Kind::Rate => "N/TIME",
    };
    option
        .value_name(value_name)
        .value_parser(|text: &str| parse(field, text).ok_or_else(|| invalid_value_text(field, text)))
}

fn parse(field: &Field, text: &str) -> Option<Value> {
    let number = |unit, text: &str| match unit {
        Unit::Ms => span_or_zero(text).ok(),
        Unit::Bytes => text.parse().ok().or_else(|| quantity::size(text)),
        Unit::Count => text.parse().ok(),
    };
    match field.kind {
        Kind::Limit(_) | Kind::Rate if text.eq_ignore_ascii_case("none") => Some(Value::Null),
        Kind::Limit(_) => field.kind.parse(text, number).filter(|limit| *limit != 0),
        Kind::Share => {
            let (text, whole) = text
                .strip_suffix('%')
                .map_or((text, 1.0), |percent| (percent, 100.0));
            let share = text.trim().parse::<f64>().ok()? / whole;
            (0.0..=1.0).contains(&share).then(|| share.into())
        }
        _ => field.kind.parse(text, number),
    }
}

/// Parses a time span into milliseconds. A unit is required, except for `0`.
pub(crate) fn span_or_zero(text: &str) -> Result<u64, &'static str> {
    if text.trim() == "0" {
        Ok(0)
    } else {
        when::span_ms(text)
    }
}

/// Returns the error message that says why `text` is not a valid value for the setting.
fn invalid_value_text(field: &Field, text: &str) -> String {
    let limit = |what| format!("expected {what}, or `none` for no limit");
    match field.kind {
        Kind::Limit(Unit::Ms) => limit("a time span such as 30s, 1h or 7d"),
        Kind::Limit(Unit::Bytes) => limit("a size such as 500KB or 10MiB"),
        Kind::Limit(Unit::Count) => limit("a number from 1 up"),
        Kind::Share => "expected a share from 0 to 1, such as 0.25 or 25%".to_owned(),
        Kind::Number(Unit::Ms, _) | Kind::Delays => when::INVALID_SPAN_ERROR.to_owned(),
        Kind::Number(..) if let Err(error) = text.parse::<u64>() => error.to_string(),
        Kind::Choice(words) if field.error.is_empty() => format!("expected `{}`", words.join("` or `")),
        _ => field.error.to_owned(),
    }
}

/// Formats a value in a form that its option accepts.
pub(crate) fn format_value(field: &Field, value: &Value) -> String {
    field.kind.show(value, |unit, number| match unit {
        Unit::Ms => units::exact_span(number),
        Unit::Bytes => units::exact_size(number),
        Unit::Count => number.to_string(),
    })
}
