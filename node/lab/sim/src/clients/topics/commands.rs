//! Writes the commands for a request, without the encoder that the product uses.

use std::fmt::Display;

use wiber_protocol::{
    record::{Delay, Record},
    settings::{Field, Value, Values},
    topic_op::TopicAction,
};

/// Returns the command that makes a node write `record` to the log, with its body and without the last line end.
pub(super) fn command(record: &Record) -> String {
    let Record { topic, id, body, .. } = record;
    let extras = record.extras();
    if let Some(op) = &extras.topic_op {
        return format!("{} --id {id}", change(topic, op));
    }
    let options = [
        option("expect", record.expect),
        option("key", extras.key.as_deref().map(encoded)),
        flag("end-key", extras.ends_key),
        option("expect-key", extras.expect_key),
        option("ttl", extras.ttl_ms),
        match extras.delay {
            Some(Delay::ForMs(ms)) => format!(" --delay {ms}"),
            Some(Delay::UntilUs(us)) => format!(" --at {}.{:06}", us / 1_000_000, us % 1_000_000),
            None => String::new(),
        },
    ];
    format!(
        "PUBLISH {topic} {} --id {id}{}\n{}",
        body.len(),
        options.concat(),
        String::from_utf8_lossy(body)
    )
}

fn change(topic: &str, op: &TopicAction) -> String {
    let all = |settings: &Values| settings.0.iter().map(setting).collect::<String>();
    match op {
        TopicAction::Create { settings, from_one } => {
            format!(
                "TOPIC {topic} --create{}{}",
                flag("from-one", *from_one),
                all(&settings.chosen())
            )
        }
        TopicAction::Set(settings) => format!("TOPIC {topic} --set{}", all(settings)),
        TopicAction::Purge { before, key } => {
            format!(
                "TOPIC {topic} --purge{}{}",
                option("before", *before),
                option("key", key.as_deref().map(encoded))
            )
        }
        TopicAction::Delete => format!("TOPIC {topic} --delete"),
        TopicAction::Cancel { id } => format!("CANCEL {topic} {id}"),
    }
}

fn setting((field, value): &(&Field, Value)) -> String {
    let word = match value {
        Value::Null => "none".to_owned(),
        Value::Bool(is_on) => if *is_on { "yes" } else { "no" }.to_owned(),
        Value::String(text) => encoded(text),
        number => number.to_string(),
    };
    format!(" --{} {word}", field.option)
}

pub(super) fn option(name: &str, value: Option<impl Display>) -> String {
    value.map_or_else(String::new, |value| format!(" --{name} {value}"))
}

pub(super) fn flag(name: &str, is_set: bool) -> String {
    if is_set {
        format!(" --{name}")
    } else {
        String::new()
    }
}

/// Percent-encodes the only special character that these clients use.
pub(super) fn encoded(text: &str) -> String {
    text.replace(' ', "%20")
}
