//! The figure "Where it stands", with the form that moves a group.

use leptos::{ev::SubmitEvent, prelude::*};
use serde::Serialize;
use wiber_api::{role::UserRole, words::group_digits};
use wiber_protocol::{
    group_report::{GroupReport, TopicGroups},
    jobs::{QUEUE_GROUP, REPLAY_WARNING},
};

use super::{Group, readers, scale::Scale};
use crate::{
    live::{Live, use_live},
    markup::Markup,
    reactive::memo,
    rest::{self, Body},
    role::has_role,
    ui::{
        calendar::Zone,
        parts::{Operation, drawing, section, span, text_if},
    },
};

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Seek {
    NextOffset(u64),
    Since(f64),
}

#[derive(serde::Deserialize)]
struct Moved {
    offset: u64,
}

/// The warning that moving a consumer forward can delete messages.
const DELETION_WARNING: &str =
    " A stream with retention by interest deletes skipped messages that no other consumer needs.";

fn consequence_of_time(live: Live, ms: i64) -> String {
    let (day, time) = (Zone(live.utc_offset_min()).date(ms).0, live.time_of_day(ms));
    format!(
        "Messages since {day} {time} will be delivered, even if acknowledged. Earlier ones will be skipped."
    )
}

/// Returns the time that is typed instead of an offset, in Unix milliseconds.
fn typed_time(live: Live, typed: &str) -> Option<i64> {
    Zone(live.utc_offset_min()).parse(typed.trim(), untrack(|| live.now_ms()))
}

/// Parses the offset that the user typed. Returns `None` if the group cannot be moved to that offset.
pub(super) fn typed_offset(topic: &TopicGroups, typed: &str) -> Option<u64> {
    let Scale { start, end } = Scale::for_topic(topic);
    match typed.trim() {
        "start" => Some(start),
        "end" => Some(end),
        number => number
            .replace(',', "")
            .parse()
            .ok()
            .filter(|offset| (start..=end).contains(offset)),
    }
}

pub(super) fn consequence(topic: &TopicGroups, group: &GroupReport, typed: &str) -> String {
    let Scale { start, end } = Scale::for_topic(topic);
    let Some(target) = typed_offset(topic, typed) else {
        return format!(
            "Enter an offset from {} to {}, or a time such as 11:58 or 10m ago, or click the line.",
            group_digits(start),
            group_digits(end)
        );
    };
    let range = |first: u64, end: u64| match end.saturating_sub(first) {
        0 | 1 => format!("Offset {}", group_digits(first)),
        _ => format!("Offsets {}–{}", group_digits(first), group_digits(end - 1)),
    };
    let (next, undelivered) = (group.summary.next_offset.max(start), group.undelivered_from);
    [
        text_if(
            target > next,
            format!(
                "{} will be skipped, even if not acknowledged. ",
                range(next, target)
            ),
        ),
        text_if(
            target < undelivered,
            format!(
                "{} will be delivered again, even if acknowledged. ",
                range(target, undelivered)
            ),
        ),
        "Other groups are not affected.".to_owned(),
    ]
    .concat()
}

fn preview(topic: &TopicGroups, group: &GroupReport, typed: &str) -> Markup {
    let scale = Scale::for_topic(topic);
    typed_offset(topic, typed).map_or_else(Markup::default, |target| {
        let skipped = scale.bar("is-skipped", group.summary.next_offset, target, "skipped");
        let again = scale.bar(
            "is-waiting",
            target,
            group.undelivered_from,
            "to be delivered again",
        );
        Markup::from_iter([skipped, again])
    })
}

pub(super) fn position(group: Group) -> AnyView {
    let live = use_live();
    let (typed, moving) = (RwSignal::new(String::new()), Operation::default());
    let (mut rows, mut form) = (vec![readers::row(group)], None);
    if has_role(UserRole::Operate) {
        let submit = move |event: SubmitEvent| {
            event.prevent_default();
            let since = typed_time(live, &typed.get())
                .map(|ms| Seek::Since(wiber_api::words::as_float(ms) / 1_000.0));
            if let Some(seek) = group
                .all
                .read(|topic| typed_offset(topic, &typed.get()))
                .map(Seek::NextOffset)
                .or(since)
            {
                let path = group.api_path() + "/seek";
                moving.start(async move {
                    let Moved { offset } = rest::send("POST", &path, Some(Body::json(&seek))).await?;
                    group.all.report.reload();
                    typed.try_set(String::new());
                    Ok(format!("Moved to offset {}.", group_digits(offset)))
                });
            }
        };
        let consequence = span(
            "q",
            group.text_memo(move |topic, group| {
                let effect = typed_time(live, &typed.get()).map_or_else(
                    || consequence(topic, group, &typed.get()),
                    |ms| consequence_of_time(live, ms),
                );
                effect
                    + &text_if(group.nats.is_some(), DELETION_WARNING)
                    + &text_if(
                        group.summary.group == QUEUE_GROUP,
                        format!(" Note that {REPLAY_WARNING}."),
                    )
            }),
        );
        rows.push(controls(group, typed));
        form = Some(
            view! { <form id="move" class="small needs-wasm" on:submit=submit>{consequence}" "{moving.note()}</form> },
        );
    }
    let hint = "The newest message is at the right; older ones are drawn smaller. Done means acknowledged, cancelled or skipped.";
    section(
        "group-readers",
        "Where it stands",
        hint.into_any(),
        vec![readers::table(group.all, rows), form.into_any()],
    )
}

fn controls(group: Group, typed: RwSignal<String>) -> AnyView {
    let live = use_live();
    let is_disabled = memo(move || {
        (group
            .all
            .read(|topic| typed_offset(topic, &typed.get()))
            .is_none()
            && typed_time(live, &typed.get()).is_none())
        .to_string()
    });
    let preview = drawing(
        "lag-track",
        group.markup_memo(move |topic, group| preview(topic, group, &typed.get())),
    );
    let choice = |word: &'static str| {
        view! { <button class="word" on:click=move |_| typed.set(word.to_owned())>"the "{word}</button> }
            .into_any()
    };
    let field = view! {
        <input form="move" placeholder="offset" autocomplete="off" aria-describedby="move" prop:value=typed on:input=move |event| typed.set(event_target_value(&event)) />
    }
    .into_any();
    let button = view! { <button class="btn" form="move" aria-describedby="move" aria-disabled=is_disabled>"Move"</button> }.into_any();
    let pick = move |event| typed.set(group_digits(readers::clicked_offset(group.all, &event)));
    view! {
        <tr class="aside-row needs-wasm">
            <th scope="row"><label>"move to"{field}</label></th>
            <td class="scale-column"><div class="pickable" on:click=pick>{preview}</div></td>
            <td colspan="6"><div class="actions">{vec![choice("start"), choice("end"), button]}</div></td>
        </tr>
    }
    .into_any()
}
