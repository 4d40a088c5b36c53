//! The figure "What its members hold". For each member of a group, it shows the unacknowledged messages by the time
//! since their delivery.

use leptos::prelude::*;
use wiber_api::words::{count_with_noun, group_digits};
use wiber_protocol::group_report::{GroupReport, PendingRecords, TopicGroups};

use super::{Group, phrases::format_offsets, scale::percent_of};
use crate::{
    live::use_live,
    markup::{Markup, markup},
    reactive::{each_name, memo},
    ui::parts::{cell, drawing, paragraph, section, setting_ms, span, text_if, time_or_age_text},
};

/// Maximum number of rows. Members that joined later are only counted.
const MAX_ROWS: usize = 100;
/// The figure divides the acknowledgement timeout into this many steps.
const TIMEOUT_STEPS: u64 = 40;

/// Returns why the report lists no members and events, or `None` if it lists them.
pub(super) fn unknown_reason(topic: &TopicGroups, group: &GroupReport) -> Option<&'static str> {
    if group.summary.members.is_none() {
        Some("Unknown: only a leader knows this, and none answers.")
    } else {
        (!topic.is_detailed)
            .then_some("Unknown: the leader runs an older version, or does not tell this gateway.")
    }
}

fn pending_of_member(group: &GroupReport, member: u64) -> Vec<&PendingRecords> {
    group
        .pending
        .iter()
        .filter(|run| run.member == Some(member))
        .collect()
}

pub(super) fn count(runs: &[&PendingRecords]) -> u64 {
    runs.iter().map(|run| run.offsets.count()).sum()
}

pub(super) fn offsets_phrase(runs: &[&PendingRecords]) -> String {
    format_offsets(
        &runs.iter().map(|run| run.offsets.clone()).collect::<Vec<_>>(),
        count(runs),
    )
}

/// Draws a histogram of how long a member has held its messages. Each column covers one of the `TIMEOUT_STEPS` intervals of the
/// acknowledgement timeout.
pub(super) fn columns(runs: &[&PendingRecords], timeout_ms: u64) -> Markup {
    let step_of = |run: &PendingRecords| {
        (timeout_ms.saturating_sub(run.remaining_ms) * TIMEOUT_STEPS / timeout_ms.max(1))
            .min(TIMEOUT_STEPS - 1)
    };
    let columns = (0..TIMEOUT_STEPS).filter_map(|step| {
        let messages: u64 = runs
            .iter()
            .filter(|run| step_of(run) == step)
            .map(|run| run.offsets.count())
            .sum();
        (messages > 0).then(|| {
            markup!(
                r#"<i style="left:{:.1}%;height:{:.0}%"></i>"#,
                percent_of(step, TIMEOUT_STEPS),
                percent_of(messages, count(runs))
            )
        })
    });
    columns.collect()
}

fn members_note(topic: &TopicGroups, group: &GroupReport) -> String {
    if let Some(reason) = unknown_reason(topic, group) {
        return reason.to_owned();
    }
    let left_out = group.members.len().saturating_sub(MAX_ROWS) as u64;
    [
        text_if(group.members.is_empty(), "No member is connected. "),
        text_if(
            left_out > 0,
            format!("Not shown: {}. ", count_with_noun(left_out, "member", "members")),
        ),
    ]
    .concat()
}

pub(super) fn members(group: Group) -> AnyView {
    let numbers: Memo<Vec<String>> = memo(move || {
        group.read(|_, group| {
            group
                .members
                .iter()
                .take(MAX_ROWS)
                .map(|member| member.number.to_string())
                .collect()
        })
    });
    let rows = each_name(numbers, move |number| {
        row(group, number.parse().unwrap_or_default())
    });
    let timeout =
        group.text_memo(|_, group| format!("timeout, {}", setting_ms(group.summary.ack_timeout_ms)));
    let content = view! {
        <div class="set">
            <table class="group-table" hidden=move || numbers.read().is_empty()>
                <thead>
                    <tr>
                        <th class="name-column">"member"</th>
                        <th class="scale-column"><div class="hold-axis">"delivered "{span("alarm", timeout)}</div></th>
                        <th class="figure-column">"in flight"</th>
                        <th class="figure-column">"received"</th>
                    </tr>
                </thead>
                <tbody>{rows}</tbody>
            </table>
            {paragraph("no-rows", group.text_memo(members_note))}
        </div>
    };
    let hint = "A member is a connected consumer. Messages move right until it acknowledges.";
    section(
        "group-members",
        "What its members hold",
        hint.into_any(),
        vec![content.into_any()],
    )
}

fn row(group: Group, number: u64) -> AnyView {
    let live = use_live();
    let member = move |group: &GroupReport| {
        group
            .members
            .iter()
            .find(|member| member.number == number)
            .cloned()
            .unwrap_or_default()
    };
    let origin = group.text_memo(move |topic, group| {
        let member = member(group);
        format!(
            "{} since\u{a0}{}",
            member.address.unwrap_or_default(),
            time_or_age_text(live, member.joined_ms, topic.at_ms)
        )
    });
    let holds = group.text_memo(move |_, group| {
        let runs = pending_of_member(group, number);
        match runs.iter().map(|run| run.delivery).max() {
            None => "holds nothing".to_owned(),
            Some(1) => offsets_phrase(&runs),
            Some(most) => format!("{}; delivered up to {most} times", offsets_phrase(&runs)),
        }
    });
    let columns = group.markup_memo(move |_, group| {
        columns(&pending_of_member(group, number), group.summary.ack_timeout_ms)
    });
    let in_flight = group.text_memo(move |_, group| {
        format!(
            "{} of {}",
            count(&pending_of_member(group, number)),
            member(group).max_in_flight
        )
    });
    let received = group.text_memo(move |_, group| group_digits(member(group).received));
    view! {
        <tr>
            <th scope="row"><div class="row-name">{format!("member {number}")}</div>{paragraph("small qq", origin)}</th>
            <td class="scale-column">{drawing("hold-track", columns)}{paragraph("small q", holds)}</td>
            {cell("num", "in flight", in_flight)}
            {cell("num", "received", received)}
        </tr>
    }
    .into_any()
}
