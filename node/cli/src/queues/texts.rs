//! Formats the settings of a queue as text.

use wiber_client::Queue;
use wiber_protocol::{
    jobs::Difference,
    settings::{GroupPolicy, Retention, TopicSettings, Unit},
};

use crate::{exit::one_line, groups::settings::describe_settings, units};

pub(super) fn settings(queue: &Queue) -> String {
    let kept = match queue.retention {
        Retention::Done => format!(", keep done {}", units::exact_span(queue.keep_done_ms)),
        _ => String::new(),
    };
    describe_settings(&queue.settings) + &kept
}

/// Returns the lines from [`differences`]. Adds one more line if the queue's ended jobs are deleted earlier than
/// configured.
pub(super) fn notes(queue: &Queue) -> String {
    let early = queue.kept_ms.map(|ms| {
        format!(
            "{}: ended jobs stay for only {}, because of limits.max_ended_jobs, another limit or a full disk\n",
            one_line(&queue.name),
            units::span_from_millis(ms).trim_end()
        )
    });
    differences(queue) + &early.unwrap_or_default()
}

/// Returns a line for each setting that differs from the value declared in application code.
pub(super) fn differences(queue: &Queue) -> String {
    let line = |Difference {
                    setting, code, now, ..
                }: &Difference| {
        let field = GroupPolicy::FIELDS
            .iter()
            .chain(TopicSettings::FIELDS)
            .find(|field| field.name == setting)?;
        let with_unit = |unit, number: u64| {
            if unit == Unit::Ms {
                units::exact_span(number)
            } else {
                number.to_string()
            }
        };
        let shown = |text: &str| {
            Some(field.kind.show(
                &field.kind.parse(text, |_, digits| digits.parse().ok())?,
                with_unit,
            ))
        };
        Some(format!(
            "{}: {} is {}, and {} in the code\n",
            one_line(&queue.name),
            field.option,
            shown(now)?,
            shown(code)?
        ))
    };
    queue.differs.iter().filter_map(line).collect()
}
