//! The figure "Who has read how far": a row for each group, on one scale.

use leptos::{ev::MouseEvent, prelude::*, web_sys::Element};
use leptos_router::hooks::use_navigate;
use wiber_api::{
    sort::sort_by_key,
    words::{count_with_noun, group_digits},
};
use wiber_protocol::group_report::{GroupReport, TopicGroups};

use super::{Group, Groups, scale::Scale, track};
use crate::{
    pages,
    reactive::{each_name, memo},
    ui::{
        glossary::{Word, explained},
        parts::{NONE, cell, count_or_none, drawing, link, paragraph, section, span, text_if},
    },
};

/// The number of groups that the figure shows until the user asks for all. Groups with problems come first.
const INITIAL_ROWS: usize = 6;

/// Shows the position of each group of a topic. `shown` holds the first and the last offset in the page's message list.
pub fn group_positions_figure(groups: Groups, shown: Signal<Option<(u64, u64)>>) -> AnyView {
    let shows_all = RwSignal::new(false);
    let count = memo(move || groups.read(|topic| topic.groups.len()));
    let names = memo(move || groups.read(|topic| worst_first(topic, shows_all.get())));
    let rows = vec![
        each_name(names, move |name| row(groups.group(name))),
        list_row(groups, shown),
    ];
    let label = memo(move || {
        if shows_all.get() {
            "show fewer groups".to_owned()
        } else {
            format!("show all {} groups", count.get())
        }
    });
    let has_few = move || count.get() <= INITIAL_ROWS;
    let figure = view! {
        <div hidden=move || count.get() == 0>
            {table(groups, rows)}
            <button class="word needs-wasm" hidden=has_few on:click=move |_| shows_all.set(!shows_all.get())>{label}</button>
        </div>
    };
    let hint = memo(move || {
        groups.read(|topic| match topic.group_count {
            0 => "No consumer group reads this topic. A group is created by its first member.",
            _ => "The newest message is near, at the right. Older ones are drawn smaller, as in perspective.",
        }).to_owned()
    });
    let note = memo(move || {
        if let Some(error) = groups.report.error.get() {
            return format!("The current state of the groups is not known. {}", error.detail);
        }
        let left_out = groups.read(|topic| topic.group_count.saturating_sub(topic.groups.len() as u64));
        text_if(
            left_out > 0,
            format!(
                "Not shown: {} with less lag.",
                count_with_noun(left_out, "group", "groups")
            ),
        )
    });
    section(
        "group-readers",
        "Who has read how far",
        span("", hint),
        vec![figure.into_any(), paragraph("small q", note)],
    )
}

fn worst_first(topic: &TopicGroups, shows_all: bool) -> Vec<String> {
    let mut groups: Vec<_> = topic.groups.iter().collect();
    if groups.len() > INITIAL_ROWS {
        sort_by_key(&mut groups, |group| !group.summary.progress().rank().0);
    }
    let count = if shows_all { groups.len() } else { INITIAL_ROWS };
    groups
        .iter()
        .take(count)
        .map(|group| group.summary.group.clone())
        .collect()
}

pub(super) fn table(groups: Groups, rows: Vec<AnyView>) -> AnyView {
    let columns = vec![
        explained(Word::Lag, "lag"),
        "oldest".into_any(),
        explained(Word::InFlight, "in flight"),
        "members".into_any(),
        explained(Word::Redelivery, "redelivered"),
        explained(Word::DeadLetter, "dead letters"),
    ];
    let columns = columns
        .into_iter()
        .map(|name| view! { <th class="figure-column">{name}</th> })
        .collect_view();
    view! {
        <table class="group-table set">
            <thead>
                <tr>
                    <td class="name-column">"published … ago"<br />"messages since"</td>
                    <td class="scale-column">{drawing("lag-axis", memo(move || groups.read(track::axis)))}</td>
                    {columns}
                </tr>
            </thead>
            <tbody>{rows}</tbody>
        </table>
    }
    .into_any()
}

pub(super) fn row(group: Group) -> AnyView {
    type Figure = fn(&TopicGroups, &GroupReport) -> Option<String>;
    let figure = |class, label, read: Figure| {
        cell(
            class,
            label,
            group.text_memo(move |topic, group| read(topic, group).unwrap_or_else(|| "unknown".to_owned())),
        )
    };
    let figures = vec![
        figure("num", "lag", |_, group| Some(group_digits(group.summary.lag))),
        figure("num", "oldest", |topic, group| match group.summary.lag {
            0 => Some(NONE.to_owned()),
            _ => track::age_of(topic, group.summary.next_offset.max(topic.log_start_offset)),
        }),
        figure("num", "in flight", |topic, group| {
            if let Some(counts) = group.counts.filter(|_| group.nats.is_none()) {
                return Some(count_or_none(counts.running));
            }
            let failed = group.pending.iter().filter(|run| run.has_failed);
            let failed: u64 = failed.map(|run| run.offsets.count()).sum();
            topic
                .is_detailed
                .then(|| count_or_none(track::pending_count(group) - failed))
        }),
        figure("num", "members", |_, group| match group.nats {
            Some(_) => Some(NONE.to_owned()),
            None => group.summary.members.map(group_digits),
        }),
        figure("num", "redelivered", |_, group| {
            Some(count_or_none(group.summary.redelivered))
        }),
        figure("num alarm", "dead letters", |_, group| {
            Some(count_or_none(
                group.open_letters.unwrap_or(group.summary.dead_letters),
            ))
        }),
    ];
    let trouble = group.text_memo(|_, group| {
        let worst = group.summary.progress().harms.first().copied();
        worst.map_or(String::new(), |harm| harm.word().replace('_', " "))
    });
    let paused = group.text_memo(|_, group| text_if(group.summary.paused, " paused"));
    view! {
        <tr>
            <th scope="row">{link("row-name", group.href(), group.name)}" "{span("small alarm nw", trouble)}{span("small q", paused)}</th>
            <td class="scale-column">{drawing("lag-track", group.markup_memo(track::progress))}</td>
            {figures}
        </tr>
    }
    .into_any()
}

/// Shows the range of the page's message list as an extra row among the groups.
fn list_row(groups: Groups, shown: Signal<Option<(u64, u64)>>) -> AnyView {
    let bar = memo(move || {
        let scale = groups.read(Scale::for_topic);
        // The live message list can contain messages that are newer than the report, and so lie beyond the scale's end.
        // Shift the list's bar left by the number of these messages.
        let bar = shown.get().map(|(first, last)| {
            let ahead = (last + 1).saturating_sub(scale.end);
            scale.bar("is-listed", first.saturating_sub(ahead), last + 1, "")
        });
        bar.unwrap_or_default()
    });
    let (navigate, href) = (use_navigate(), memo(move || pages::topic(&groups.topic.get())));
    let open = move |event| {
        navigate(
            &format!("{}?offset={}", href.get(), clicked_offset(groups, &event)),
            pages::no_scroll_options(),
        );
    };
    view! {
        <tr class="aside-row" hidden=move || shown.get().is_none()>
            <th scope="row">"the list below"</th>
            <td class="scale-column"><div class="pickable" on:click=open>{drawing("lag-track", bar)}</div></td>
            <td colspan="6" class="click-hint"><span class="needs-wasm">"click the line to read there"</span></td>
        </tr>
    }
    .into_any()
}

/// Returns the topic offset at the point where the user clicked. The clicked element must have the class `pickable`.
pub(super) fn clicked_offset(groups: Groups, event: &MouseEvent) -> u64 {
    let width = event_target::<Element>(event).client_width().max(1);
    groups
        .read(Scale::for_topic)
        .offset_at(100.0 * f64::from(event.offset_x()) / f64::from(width))
}
