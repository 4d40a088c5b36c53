//! The texts and small drawings in the list of topics.

use wiber_api::{
    bidi::isolate_bidi,
    words::{bytes, compact, count_with_noun, duration, group_digits, per_second},
};
use wiber_protocol::{
    group_report::nats_consumer,
    jobs::QUEUE_GROUP,
    line::check_topic,
    overview::{Overview, TopicFamily, TopicOrder, TopicRow, TopicTotals},
    pattern::Pattern,
    progress::Harm,
    topic_op::{Discard, TopicSettings},
};

use crate::{
    group::scale::position,
    markup::{Markup, markup},
    ui::parts::{setting_ms, text_if},
};

/// The lag at the left end of the scale. Larger lags are drawn there too.
const LAG_SPAN: u64 = 1_000_000;

pub(super) fn order_label(order: TopicOrder) -> &'static str {
    match order {
        TopicOrder::Attention => "trouble first",
        TopicOrder::Rate => "busiest",
        TopicOrder::Lag => "furthest behind",
        TopicOrder::Size => "largest",
        TopicOrder::Newest => "last written",
        TopicOrder::Name => "name",
    }
}

/// Returns whether the filter text is a valid topic name that can appear in a URL.
pub(super) fn is_topic_name(filter: &str) -> bool {
    check_topic(filter).is_ok()
        && !filter.starts_with('^')
        && !matches!(filter, "." | "..")
        && Pattern::new(filter).is_ok_and(|pattern| pattern.is_literal())
}

pub(super) fn rate(per_s: f64) -> String {
    per_second(if per_s < 0.05 { 0.0 } else { per_s }).replace("/s", "")
}

/// Describes a topic's worst problem. Returns the name of the affected group, and the text to show after the topic's
/// name. The group name is empty if the problem is that the topic is full.
pub(super) fn trouble(row: &TopicRow) -> (String, String) {
    match row.groups.first().filter(|_| !row.is_full) {
        Some(group) => (
            group.group.clone(),
            format!(
                ": {}. ",
                wiber_api::attention::describe_harms(&group.group, &group.progress())
            ),
        ),
        None => (String::new(), " is full and refuses messages. ".to_owned()),
    }
}

pub(super) fn remarks(overview: &Overview) -> String {
    let mut groups = overview
        .families
        .iter()
        .flat_map(|family| &family.rows)
        .flat_map(|row| &row.groups);
    [
        text_if(
            groups.any(|group| group.members.is_none() && nats_consumer(&group.group).is_none()),
            "No leader answers, so the groups receive nothing. ",
        ),
        text_if(
            overview.is_partial,
            "These nodes give no overview, so the list covers only the first names. ",
        ),
        text_if(
            overview.trouble.is_empty(),
            "A topic is a named sequence of messages, created by its first message. ",
        ),
    ]
    .concat()
}

/// Says which part of the matching topics the page shows.
pub(super) fn shown_range_text(overview: &Overview) -> String {
    let shown: u64 = overview
        .families
        .iter()
        .map(|family| family.rows.len() as u64)
        .sum();
    let all = count_with_noun(overview.matching, "topic", "topics");
    let extent = match (shown, overview.skipped) {
        _ if overview.all.topics == 0 => "Enter a name above to open or create the first topic.".to_owned(),
        (0, 0) => "No topic matches.".to_owned(),
        (0, _) => "No further topics.".to_owned(),
        (_, 0) => format!("{shown} of {all}."),
        (_, skipped) => format!(
            "{}–{} of {all}.",
            group_digits(skipped + 1),
            group_digits(skipped + shown)
        ),
    };
    extent
        + &text_if(
            overview.age_ms >= 1_000,
            format!(" As of {} ago.", duration(overview.age_ms)),
        )
}

/// Returns the totals of the family's topics that are not listed in the table.
pub(super) fn unlisted_totals(family: &TopicFamily) -> TopicTotals {
    let mut rest = family.totals.clone();
    for row in &family.rows {
        rest.topics -= 1;
        rest.records -= row.details.records;
        rest.bytes -= row.details.bytes;
        rest.records_per_s -= row.details.records_per_s;
    }
    rest
}

/// Returns the line shown below a topic's name: its description, number of keys and number of delayed messages.
pub(super) fn note(row: &TopicRow) -> String {
    let description = row
        .details
        .settings
        .as_ref()
        .map(|settings| isolate_bidi(&settings.description));
    join_with_commas(vec![
        description.filter(|text| !text.is_empty()),
        row.details.keys.map(|keys| count_with_noun(keys, "key", "keys")),
        row.details
            .delayed
            .map(|count| format!("{} delayed", group_digits(count))),
    ])
}

/// Describes what a topic keeps.
pub(super) fn retention_text(settings: Option<&TopicSettings>) -> String {
    let Some(settings) = settings else {
        return "the cluster’s default".to_owned();
    };
    let bounds = join_with_commas(vec![
        settings.max_age_ms.map(setting_ms),
        settings.max_bytes.map(bytes),
        settings
            .max_records
            .map(|max| count_with_noun(max, "message", "messages")),
        settings
            .keep_per_key
            .map(|max| format!("{} per key", group_digits(max))),
    ]);
    let refuses = settings.discard == Discard::New && settings.max_bytes.or(settings.max_records).is_some();
    [
        text_if(bounds.is_empty(), "everything"),
        bounds,
        text_if(refuses, ", refuses more"),
        text_if(settings.deny_delete, ", protected"),
    ]
    .concat()
}

pub(super) fn topic_retention_text(topic: &wiber_protocol::line::TopicDetails) -> String {
    match (
        retention_text(topic.settings.as_ref()),
        topic.retention.as_deref(),
    ) {
        (bounds, Some("done")) => format!("until done, {bounds}").replace(", everything", ""),
        (bounds, None) => bounds,
        (bounds, Some(_)) => format!("until acknowledged, {bounds}").replace(", everything", ""),
    }
}

fn join_with_commas(parts: Vec<Option<String>>) -> String {
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Returns whether a group of the topic does not keep up.
pub(super) fn lags(row: &TopicRow) -> bool {
    row.groups
        .iter()
        .any(|group| group.progress().harms.iter().any(|harm| *harm != Harm::Dead))
}

/// Returns the name and lag of the topic's group with the worst problem.
pub(super) fn lag_label(row: &TopicRow) -> String {
    let label = row.groups.first().map(|group| {
        let others = text_if(row.group_count > 1, format!(" (+{})", row.group_count - 1));
        format!(
            "{} {}{}{others}",
            if group.group == QUEUE_GROUP {
                "the queue".to_owned()
            } else {
                isolate_bidi(&group.group)
            },
            compact(group.lag),
            if group.paused {
                ", paused"
            } else if group.members == Some(0) {
                ", no member"
            } else {
                ""
            }
        )
    });
    label.unwrap_or_default()
}

pub(super) fn lag_dots(row: &TopicRow) -> Markup {
    let dots = row.groups.iter().rev().map(|group| {
        let class = match group.progress().harms.first() {
            None | Some(Harm::Dead) => "",
            Some(Harm::NoWorker) => "is-unread",
            Some(_) => "is-behind",
        };
        markup!(r#"<i class="{class}" style="left:{:.0}%"></i>"#,
            position(group.lag, LAG_SPAN); class)
    });
    dots.collect()
}

pub(super) fn lag_axis() -> Markup {
    [(0, "0"), (1_000, "1,000"), (LAG_SPAN, "1 M")]
        .iter()
        .map(|(lag, label)| {
            markup!(r#"<span style="left:{:.0}%">{label}</span>"#,
                position(*lag, LAG_SPAN); label)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_can_be_opened() {
        assert!(is_topic_name("orders.eu") && is_topic_name("a/b?"));
        assert!(
            !["", "..", "^dm:", "orders.*", "two words"]
                .into_iter()
                .any(is_topic_name)
        );
    }

    #[test]
    fn the_bounds_of_a_topic_are_named() {
        let mut settings = TopicSettings {
            deny_delete: true,
            ..TopicSettings::default()
        };
        assert_eq!(retention_text(Some(&settings)), "everything, protected");
        (settings.max_age_ms, settings.keep_per_key) = (Some(500), Some(1));
        assert_eq!(
            retention_text(Some(&settings)),
            "500\u{a0}ms, 1 per key, protected"
        );
    }
}
