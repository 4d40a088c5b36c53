//! Encodes a request as protocol commands, independently of Wiber's own encoder.

use std::fmt::Display;

use wiber_protocol::{
    record::{Delay, Record},
    settings::{Field, Value, Values},
    topic_op::TopicAction,
};

/// Returns the command that makes a node write `record` to the log. The text includes the body, but not the final line
/// end.
pub(super) fn command(record: &Record) -> String {
    let Record { topic, id, body, .. } = record;
    let extras = record.extras();
    if let Some(op) = &extras.topic_op {
        return format!("{} --id {id}", format_topic_change(topic, op));
    }
    let options = [
        format_option("expect", record.expect),
        format_option("key", extras.key.as_deref().map(percent_encode)),
        format_flag("end-key", extras.ends_key),
        format_option("expect-key", extras.expect_key),
        format_option("ttl", extras.ttl_ms),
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

fn format_topic_change(topic: &str, op: &TopicAction) -> String {
    let all = |settings: &Values| settings.0.iter().map(format_setting).collect::<String>();
    match op {
        TopicAction::Create { settings, from_one } => {
            format!(
                "TOPIC {topic} --create{}{}",
                format_flag("from-one", *from_one),
                all(&settings.chosen())
            )
        }
        TopicAction::Set(settings) => format!("TOPIC {topic} --set{}", all(settings)),
        TopicAction::Purge { before, key } => {
            format!(
                "TOPIC {topic} --purge{}{}",
                format_option("before", *before),
                format_option("key", key.as_deref().map(percent_encode))
            )
        }
        TopicAction::Delete => format!("TOPIC {topic} --delete"),
        TopicAction::Cancel { id } => format!("CANCEL {topic} {id}"),
    }
}

fn format_setting((field, value): &(&Field, Value)) -> String {
    let word = match value {
        Value::Null => "none".to_owned(),
        Value::Bool(is_on) => if *is_on { "yes" } else { "no" }.to_owned(),
        Value::String(text) => percent_encode(text),
        number => number.to_string(),
    };
    format!(" --{} {word}", field.option)
}

pub(super) fn format_option(name: &str, value: Option<impl Display>) -> String {
    value.map_or_else(String::new, |value| format!(" --{name} {value}"))
}

pub(super) fn format_flag(name: &str, is_set: bool) -> String {
    if is_set {
        format!(" --{name}")
    } else {
        String::new()
    }
}

/// Percent-encodes the only special character that these clients use.
pub(super) fn percent_encode(text: &str) -> String {
    text.replace(' ', "%20")
}
