//! What the pages say about NATS streams and their consumers. The nodes list a consumer as a group without members.

use leptos::prelude::*;
use wiber_api::words::{count_with_noun, group_digits, join_with_and};
use wiber_protocol::{
    group_report::{GroupReport, NatsConsumer},
    pattern::Pattern,
};

use super::{
    Group, Groups,
    members::{columns, count, offsets_phrase},
    phrases::message_count_text,
    settings::settings_section,
    track::{listed_count, pending_count},
};
use crate::ui::parts::{drawing, paragraph, section, setting_ms, span, text_if};

/// A sentence lists at most this many subjects, and gives the number of the others.
const MAX_NAMED_SUBJECTS: usize = 4;

fn subjects(all: &[String]) -> String {
    let (named, rest) = all.split_at(all.len().min(MAX_NAMED_SUBJECTS));
    let mut parts: Vec<_> = named.iter().map(|subject| format!("“{subject}”")).collect();
    parts.extend((!rest.is_empty()).then(|| format!("{} more", rest.len())));
    format!(
        "{} {}",
        if all.len() == 1 { "subject" } else { "subjects" },
        join_with_and(&parts)
    )
}

/// If the topic is a NATS stream, returns a sentence about it, with a leading space. Otherwise returns an empty string.
pub fn stream_note(groups: Groups) -> String {
    groups.read(|topic| match &topic.nats_subjects {
        Some(all) => format!(" It is a NATS stream for the {}.", subjects(all)),
        None => String::new(),
    })
}

/// Returns whether the group is a consumer whose filters exclude a message with this key.
pub(super) fn is_filtered_out(group: &GroupReport, key: Option<&str>) -> bool {
    if let Some(keys) = group
        .config
        .as_ref()
        .and_then(|config| Pattern::new(config.keys.as_ref()?).ok())
    {
        return !key.is_some_and(|key| keys.matches(key));
    }
    let subject = key.unwrap_or(&group.summary.topic);
    let matches = |filter: &String| Pattern::new(filter).is_ok_and(|filter| filter.matches(subject));
    let filters = group.nats.as_ref().map_or(&[][..], |consumer| &consumer.filters);
    !filters.is_empty() && !filters.iter().any(matches)
}

/// Returns the number of pending messages that the report does not list.
fn unlisted_pending_count(group: &GroupReport) -> u64 {
    pending_count(group).saturating_sub(listed_count(group))
}

/// Returns true if the message at `offset` could be one of the pending messages that the report omits. That is the case
/// if the report's list is truncated and ends before `offset`.
pub(super) fn may_be_unlisted(group: &GroupReport, offset: u64) -> bool {
    group
        .pending
        .last()
        .is_some_and(|last| offset > last.offsets.last)
        && unlisted_pending_count(group) > 0
}

pub(super) fn explanation(consumer: &NatsConsumer) -> String {
    let kind = if consumer.is_push { "push" } else { "pull" };
    let wanted = match &consumer.filters[..] {
        [] => "all subjects".to_owned(),
        filters => format!("the {}", subjects(filters)),
    };
    let is_blocked = consumer.max_pending.is_some_and(|max| consumer.pending >= max);
    [
        format!("A NATS {kind} consumer of {wanted}."),
        text_if(
            is_blocked,
            " It has reached max_ack_pending, so it delivers no new message until a client acknowledges one.",
        ),
    ]
    .concat()
}

fn pending_text(group: &GroupReport) -> String {
    let (failed, held): (Vec<_>, Vec<_>) = group.pending.iter().partition(|run| run.has_failed);
    let most = group.pending.iter().map(|run| run.delivery).max().unwrap_or(0);
    [
        text_if(
            group.pending.is_empty(),
            "No message waits for an acknowledgement.",
        ),
        text_if(
            count(&held) > 0,
            format!("In flight: {}. ", offsets_phrase(&held)),
        ),
        text_if(
            count(&failed) > 0,
            format!("To be delivered again: {}. ", offsets_phrase(&failed)),
        ),
        text_if(
            most > 1,
            format!("Delivered up to {} times. ", group_digits(most.into())),
        ),
        text_if(
            most > 0 && most == group.summary.max_deliveries,
            "A message whose last attempt has timed out is given up. ",
        ),
        text_if(
            unlisted_pending_count(group) > 0,
            format!(
                "Not shown: {}.",
                message_count_text(unlisted_pending_count(group))
            ),
        ),
    ]
    .concat()
}

pub(super) fn pending(group: Group) -> AnyView {
    let timeout =
        group.text_memo(|_, group| format!("timeout, {}", setting_ms(group.summary.ack_timeout_ms)));
    let columns = group.markup_memo(|_, group| {
        let held: Vec<_> = group.pending.iter().filter(|run| !run.has_failed).collect();
        columns(&held, group.summary.ack_timeout_ms)
    });
    let content = view! {
        <div class="set padded">
            <div class="hold-axis small q">"delivered "{span("alarm", timeout)}</div>
            {drawing("hold-track", columns)}
            {paragraph("small q", group.text_memo(|_, group| pending_text(group)))}
        </div>
    };
    let hint = "Messages move right until a client acknowledges them.";
    section(
        "group-members",
        "What its clients hold",
        hint.into_any(),
        vec![content.into_any()],
    )
}

pub(super) fn settings(group: Group) -> AnyView {
    let text = group.text_memo(|_, group| {
        let Some(max_pending) = group.nats.as_ref().and_then(|consumer| consumer.max_pending) else {
            return "Messages need no acknowledgement.".to_owned();
        };
        let attempts = match group.summary.max_deliveries {
            0 => "until it is acknowledged".to_owned(),
            max => format!("at most {}", count_with_noun(max.into(), "time", "times")),
        };
        format!(
            "A client must acknowledge within {}. A message is delivered {attempts}. At most {} can wait for an acknowledgement.",
            setting_ms(group.summary.ack_timeout_ms),
            message_count_text(max_pending)
        )
    });
    settings_section("NATS clients change them.", text, None)
}
