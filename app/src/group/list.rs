//! The page `/groups`: the groups and NATS consumers of all topics, those in trouble first.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::{
    console::troubles,
    words::{counted, encoded, grouped},
};
use wiber_protocol::group_report::{GroupList, ListedGroup};

use crate::{
    markup::{Markup, markup},
    pages,
    reactive::memo,
    rest::{self, Refresh},
    ui::{
        controls::named_field,
        parts::{NONE, count_or_none, paragraph, parameter, span, stale_note, text_if},
        sheet::{Columns, Row, anchor, sheet},
    },
};

const COLUMNS: Columns = &[
    ("", "group"),
    ("", "topic"),
    ("alarm", "needs attention"),
    ("num", "lag"),
    ("num", "members"),
    ("num", "redelivered"),
];

fn row(group: &ListedGroup) -> Row {
    let line = &group.summary;
    let href = pages::group(&line.topic, &line.group);
    let names = [
        markup!(
            "{}<em>{}</em>",
            anchor(&href, &line.group),
            text_if(line.paused, " paused")
        ),
        anchor(&pages::topic(&line.topic), &line.topic),
    ];
    let figures = [
        troubles(group),
        grouped(line.lag),
        line.members.map_or(NONE.to_owned(), grouped),
        count_or_none(line.redelivered),
    ];
    (
        href,
        names
            .into_iter()
            .chain(figures.map(|text| Markup::of(&text)))
            .collect(),
    )
}

#[component]
pub fn GroupListPage() -> impl IntoView {
    let search = use_location().search;
    let filter = memo(move || parameter(&search.read(), "filter"));
    let list = rest::load::<GroupList>(Refresh::Seconds(2), move || {
        format!("/api/overview/groups?filter={}", encoded(filter.read().trim()))
    });
    let text = move |read: fn(&GroupList) -> String| memo(move || list.read(read));
    let count = memo(move || {
        list.value
            .read()
            .as_ref()
            .map_or("Groups".to_owned(), |list| counted(list.count, "group", "groups"))
    });
    let trouble = text(|list| {
        text_if(
            list.trouble_count > 0,
            format!(" · {} attention", counted(list.trouble_count, "needs", "need")),
        )
    });
    let rows = memo(move || list.read(|list| list.groups.iter().map(row).collect()));
    let nothing = text(|list| {
        if list.count == 0 {
            "No group yet. Try: wiber sub --group mine lobby"
        } else {
            "No group matches."
        }
        .to_owned()
    });
    let extent = text(|list| {
        text_if(
            list.matching > list.groups.len() as u64,
            format!(
                "{} of {}. Use the filter to find others.",
                list.groups.len(),
                grouped(list.matching)
            ),
        )
    });
    let parts = vec![sheet(COLUMNS, rows, nothing, None), paragraph("small q", extent)];
    view! {
        <Title text="Groups · Wiber" />
        <div class="lede">
            <h1>{span("", count)}{span("alarm", trouble)}</h1>
            <p class="gloss">"The members of a group share the messages of a topic. NATS consumers are listed, too."</p>
        </div>
        {stale_note(list.error, memo(move || list.value.read().is_some()))}
        <form class="sheet-form" role="search">{named_field(Some("filter"), "find", "a group or a topic", RwSignal::new(filter.get_untracked()))}</form>
        <div class="sheet-page">{parts}</div>
    }
}
