//! The headline of a topic: its name, its rate, and what needs attention.

use leptos::prelude::*;
use leptos_meta::Title;
use wiber_api::{
    bidi::isolate_bidi,
    node_state::ClusterSummary,
    role::UserRole,
    words::{bytes, count_with_noun, group_digits, per_second},
};
use wiber_protocol::{line::TopicDetails, status::Outlook};

use super::{
    controls::{button, is_empty, text},
    state::{Change, Topic},
};
use crate::{
    group,
    live::Connection,
    prefix::prefixed,
    reactive::memo,
    role::has_role,
    ui::parts::{link, text_if},
    ui::{headline::separator, title_text, trend::spark},
};

pub(super) fn lede(topic: Topic) -> AnyView {
    let name = topic.name.get_value();
    let (family, own) = name.split_at(name.trim_end_matches('.').rfind('.').map_or(0, |dot| dot + 1));
    let title = format!("{} · Wiber", isolate_bidi(&name));
    let state = text(move || match &*topic.details.read() {
        _ if problem(topic).is_some() => String::new(),
        Some(_) if topic.live.paused() => "paused".to_owned(),
        Some(details) => rate(details),
        None if topic.is_unknown() => "no such topic".to_owned(),
        None => "loading".to_owned(),
    });
    let trouble = text(move || match problem(topic) {
        Some((clause, _)) => clause.to_owned(),
        None => group::worst_group_clause(topic.groups).unwrap_or_default(),
    });
    let gloss = text(move || match (problem(topic), &*topic.details.read()) {
        (Some((_, explanation)), _) => explanation,
        (None, Some(details)) => contents_summary(details) + &group::stream_note(topic.groups),
        (None, None) => text_if(
            topic.is_unknown(),
            "It was deleted, or never had a message. The first message creates it.",
        ),
    });
    let action = text(move || {
        if topic.is_unknown() {
            "Create…".to_owned()
        } else {
            text_if(topic.details.read().is_some(), "Settings…")
        }
    });
    let href = memo(move || topic.groups.queue_href());
    let queue = link(
        "",
        href,
        memo(move || text_if(!href.read().is_empty(), "Open the queue")),
    );
    let settings = has_role(UserRole::Operate)
        .then(|| button("btn", action, move || topic.change.set(Some(Change::Settings))));
    view! {
        <Title text=title_text(move || title.clone()) />
        <div class="lede">
            <h1>
                <bdi>{(!family.is_empty()).then(|| view! { <span class="qq">{isolate_bidi(family)}</span> })}{isolate_bidi(own)}</bdi>
                {clause("nw", state)}
                {clause("alarm", trouble)}
                {spark(topic.name.get_value())}
            </h1>
            <div class="actions">{queue}{settings}</div>
            <p class="gloss">{gloss}" "<b role="status">{Signal::<String>::from(topic.changed)}</b></p>
        </div>
    }
    .into_any()
}

pub(super) fn invalid_name(reason: &str) -> AnyView {
    view! {
        <div class="lede">
            <h1>"No topic can have this name"</h1>
            <p class="gloss">{format!("The rule: {reason}. See ")}<a href=prefixed("/topics")>"all topics"</a>"."</p>
        </div>
    }
    .into_any()
}

fn clause(class: &'static str, text: Signal<String>) -> AnyView {
    view! { <span hidden=is_empty(text)>{separator()}<span class=class>{text}</span></span> }.into_any()
}

/// Returns a short label such as "gateway lost" and an explanation, if the page cannot show the topic's current state.
pub(super) fn problem(topic: Topic) -> Option<(&'static str, String)> {
    let old = text_if(
        topic.details.read().is_some(),
        " The page shows what it last knew.",
    );
    if topic.live.connection() == Connection::Lost {
        return Some(("gateway lost", format!("The gateway does not answer.{old}")));
    }
    if let Some(error) = topic.listing.error.get() {
        return Some(("cannot be read", error.detail + &old));
    }
    let (clause, until) = match ClusterSummary::of_nodes(&topic.live.nodes()).verdict.outlook {
        Outlook::NoMajority => (
            "no quorum",
            "a majority of the nodes works together. The page shows what one node has",
        ),
        Outlook::DiskFull => ("disks are full", "a majority of the nodes has disk space"),
        _ => return None,
    };
    Some((clause, format!("Nothing can be published until {until}.")))
}

fn rate(details: &TopicDetails) -> String {
    if details.records_per_s >= 0.05 {
        per_second(details.records_per_s).replace('/', " messages/")
    } else {
        "quiet".to_owned()
    }
}

fn contents_summary(details: &TopicDetails) -> String {
    let stored = match (details.records, details.high_watermark) {
        (_, 0) => "No message yet.".to_owned(),
        (0, end) => format!(
            "No message is stored. The next one gets offset {}.",
            group_digits(end + 1)
        ),
        (count, end) => format!(
            "It stores {}{}, {} in all, up to offset {}.",
            count_with_noun(count, "message", "messages"),
            details
                .keys
                .map_or_default(|keys| format!(" with {}", count_with_noun(keys, "key", "keys"))),
            bytes(details.bytes),
            group_digits(end)
        ),
    };
    match details.delayed {
        Some(count) => format!(
            "{stored} {} for later delivery.",
            count_with_noun(count, "message waits", "messages wait")
        ),
        None => stored,
    }
}
