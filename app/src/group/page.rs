//! The page `/topics/:topic/groups/:group`.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;

use super::{
    Group, Groups,
    counts::counts,
    dead_letters::{dead_letters, parked},
    events::events,
    headline,
    members::members,
    moving::position,
    nats,
    settings::{deletion, settings},
};
use crate::{
    pages,
    reactive::memo,
    ui::{
        headline::separator,
        parts::{Operation, link, paragraph, parameter, span, stale_note},
        title_text,
        trend::trend,
    },
};

#[component]
pub fn GroupPage() -> impl IntoView {
    let path = use_location().pathname;
    let [topic, name] = [0, 1].map(|at| memo(move || names_in(&path.read())[at].clone()));
    let group = Group {
        all: Groups::load(topic, Some(name)),
        name,
    };
    let (exists, deleting) = (memo(move || group.read(|_, _| true)), Operation::default());
    Effect::new(move |_| {
        if exists.get() {
            deleting.result.set(None);
        }
    });
    view! {
        <Title text=title_text(move || format!("{} on {} · Wiber", name.get(), topic.get())) />
        <div class="group-page">
            {lede(group, exists, deleting)}
            {stale_note(group.all.report.error, exists)}
            {move || exists.get().then(|| untrack(|| figures(group, deleting)))}
        </div>
    }
}

/// Returns the topic and the group of a path. The router's own parameters are decoded twice.
fn names_in(path: &str) -> [String; 2] {
    let parts: Vec<_> = path.trim_end_matches('/').split('/').collect();
    let [.., "topics", topic, "groups", group] = parts[..] else {
        return Default::default();
    };
    [topic, group].map(|part| parameter(&format!("={}", part.replace('+', "%2B").replace('&', "%26")), ""))
}

fn lede(group: Group, exists: Memo<bool>, deleting: Operation) -> AnyView {
    let Groups { topic, report } = group.all;
    let absence = move || {
        if report.error.read().is_some() {
            ("state unknown", "The page keeps trying.")
        } else if report.value.read().is_none() {
            ("loading", "Asking the leader.")
        } else if matches!(deleting.result.get(), Some(Ok(_))) {
            (
                "deleted",
                if group.is_nats() {
                    "Its clients get no more messages."
                } else {
                    "The topic’s messages stay. A member that joins under this name creates a new group."
                },
            )
        } else if group.is_nats() {
            (
                "no such consumer",
                "A NATS client has deleted it, it was inactive for too long, or it never existed.",
            )
        } else {
            (
                "no such group",
                "A consumer group is created by its first member.",
            )
        }
    };
    let state = memo(move || {
        if exists.get() {
            group.read(headline::normal_state)
        } else {
            absence().0.to_owned()
        }
    });
    let gloss = memo(move || {
        if exists.get() {
            group.read(headline::explanation)
        } else {
            absence().1.to_owned()
        }
    });
    let problem = memo(move || group.read(headline::problem).unwrap_or_default());
    view! {
        <div class="lede">
            <h1>
                {group.name}<span class="qq">" on "</span>{link("", memo(move || pages::topic(&topic.get())), topic)}
                {separator()}{span("alarm", problem)}{span("", state)}
            </h1>
            {paragraph("gloss", gloss)}
        </div>
    }
    .into_any()
}

fn figures(group: Group, deleting: Operation) -> AnyView {
    let lag = trend(group.all.topic, Some(group.name));
    let (left, rules) = if group.is_nats() {
        (vec![nats::pending(group)], nats::settings(group))
    } else {
        (vec![members(group), events(group)], settings(group))
    };
    let (right, settling) = (vec![lag, rules, deletion(group, deleting)], Operation::default());
    view! {
        {counts(group)}
        {position(group)}
        {parked(group, settling)}
        {dead_letters(group, settling)}
        <div class="two">
            <div>{left}</div>
            <div>{right}</div>
        </div>
    }
    .into_any()
}
