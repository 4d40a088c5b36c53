//! The dead letters of a group, with their reasons and "publish again".

use leptos::prelude::*;
use leptos_router::hooks::use_query_map;
use serde::{Deserialize, Serialize};
use wiber_api::{
    role::UserRole,
    words::{counted, encoded, grouped},
};
use wiber_protocol::group_report::{DeadLetter, GroupReport};

use super::{
    Group,
    parts::{Operation, link, paragraph, section, span, text_if, when},
};
use crate::{
    live::use_live,
    pages,
    reactive::{each_name, memo},
    rest::{self, Body, Loaded, Refresh},
    role::may,
};

/// The number of dead letters on a page.
const PAGE_LETTERS: usize = 8;
/// The letters of a page beyond this total size have no preview.
const PREVIEW_BYTES: usize = 64 << 10;
const PREVIEW_CHARS: usize = 160;

#[derive(Deserialize)]
struct Contents {
    records: Vec<Content>,
}

#[derive(Deserialize)]
struct Content {
    offset: u64,
    text: String,
    data: Option<String>,
}

#[derive(Serialize)]
struct Republish {
    offset: u64,
}

#[derive(Deserialize)]
struct Republished {
    offset: u64,
    duplicate: bool,
}

fn deliveries(count: u32) -> String {
    counted(count.into(), "delivery", "deliveries")
}

fn reason(letter: &DeadLetter) -> String {
    let reason = match letter.reason.as_str() {
        "ack_timeout" => "not acknowledged in time",
        "nack" => "returned by its member",
        "reject" => "rejected by its member",
        "member_left" => "its member left",
        _ => "not acknowledged",
    };
    format!("{reason}, after {}", deliveries(letter.deliveries))
}

fn note(group: &GroupReport) -> String {
    match &group.dead {
        None => "The dead letters cannot be read now.".to_owned(),
        Some(_) if group.summary.dead_letters == 0 => {
            format!(
                "None. A message ends here after {} without an acknowledgement.",
                deliveries(group.summary.max_deliveries)
            )
        }
        Some(letters) => text_if(
            letters.is_empty(),
            "The group’s dead letters were redriven, dropped or deleted.",
        ),
    }
}

pub(super) fn dead_letters(group: Group) -> AnyView {
    let query = use_query_map();
    let from = move || {
        query
            .read()
            .get("dead")
            .and_then(|offset| offset.parse::<u64>().ok())
    };
    // The offsets in the dead-letter topic, of this page and of the older ones.
    let offsets = move || -> Vec<String> {
        let from = from().unwrap_or(u64::MAX);
        group.read(|_, group| {
            let letters = group
                .dead
                .iter()
                .flatten()
                .rev()
                .filter(|letter| letter.dead_offset <= from);
            letters.map(|letter| letter.dead_offset.to_string()).collect()
        })
    };
    let page: Memo<Vec<String>> = memo(move || offsets().into_iter().take(PAGE_LETTERS).collect());
    let dead_topic = group.text(|_, group| group.dead_topic.clone());
    let may_read = may(UserRole::Publish);
    let contents = rest::load(Refresh::Never, move || {
        page.get()
            .pop()
            .filter(|_| may_read)
            .map_or_else(String::new, |oldest| {
                format!(
                    "/api/topics/{}/records?from={oldest}&limit={PAGE_LETTERS}&bytes={PREVIEW_BYTES}",
                    encoded(&dead_topic.get())
                )
            })
    });
    let rows = each_name(page, move |offset| {
        line(group, offset.parse().unwrap_or_default(), dead_topic, contents)
    });
    let (here, older) = (group.href(), move || offsets().into_iter().nth(PAGE_LETTERS));
    let links = vec![
        link("word", here, memo(move || text_if(from().is_some(), "newest"))),
        link(
            "word",
            memo(move || format!("{}?dead={}", here.get(), older().unwrap_or_default())),
            memo(move || text_if(older().is_some(), "older")),
        ),
        link(
            "word",
            memo(move || pages::topic(&dead_topic.get())),
            memo(move || {
                text_if(
                    !page.read().is_empty(),
                    format!("read or purge all in {}", dead_topic.get()),
                )
            }),
        ),
        span(
            "small alarm",
            memo(move || contents.error.get().map(|error| error.detail).unwrap_or_default()),
        ),
    ];
    let content = view! {
        <div class="set"><ol>{rows}</ol>{paragraph("no-rows", group.text(|_, group| note(group)))}</div>
        <div class="more-links">{links}</div>
    };
    let hint = if may_read {
        "The group gave up on these. Published again, they reach every group."
    } else {
        "The group gave up on these. Your role may not read or publish them."
    };
    section(
        "group-dead",
        "Dead letters",
        hint.into_any(),
        vec![content.into_any()],
    )
}

fn line(group: Group, offset: u64, dead_topic: Memo<String>, contents: Loaded<Contents>) -> AnyView {
    let live = use_live();
    let letter = move || {
        group
            .read(|_, group| {
                group
                    .dead
                    .iter()
                    .flatten()
                    .find(|letter| letter.dead_offset == offset)
                    .cloned()
            })
            .unwrap_or_default()
    };
    let preview = memo(move || {
        let contents = contents.value.read();
        match contents
            .iter()
            .flat_map(|page| &page.records)
            .find(|record| record.offset == offset)
        {
            Some(Content { data: Some(_), .. }) => "(binary)".to_owned(),
            Some(Content { text, .. }) => text.chars().take(PREVIEW_CHARS).collect(),
            None => String::new(),
        }
    });
    let publishing = Operation::default();
    let publish = move |event: leptos::ev::MouseEvent| {
        // The second click of a double click would replace the answer to the first one.
        if event.detail() > 1 {
            return;
        }
        let path = format!("/api/topics/{}/republish", encoded(&dead_topic.get()));
        publishing.start(async move {
            let answer: Republished =
                rest::send("POST", &path, Some(Body::json(&Republish { offset }))).await?;
            let verb = if answer.duplicate {
                "Already published"
            } else {
                "Published"
            };
            Ok(format!("{verb} as offset {}.", grouped(answer.offset)))
        });
    };
    let name = memo(move || format!("offset {}", grouped(letter().offset)));
    let facts = vec![
        link("", memo(move || pages::record(&dead_topic.get(), offset)), name),
        span("small q", memo(move || format!(" {}", reason(&letter())))),
        paragraph("m", preview),
        publishing.note(),
    ];
    let label = memo(move || format!("publish again: {}", name.get()));
    let button = may(UserRole::Publish).then(|| view! { <button class="word needs-wasm" aria-label=label on:click=publish>"publish again"</button> });
    let time = memo(move || when(live, letter().at_ms, group.all.read(|topic| topic.at_ms)));
    view! { <li>{span("num qq", time)}<div>{facts}</div>{button}</li> }.into_any()
}
