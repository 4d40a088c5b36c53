//! The status lights of the invariant checks. The checks run in the gateway (`server/src/invariants`).

use leptos::prelude::*;
use wiber_api::{
    invariants::{Invariant, InvariantsReport, Light, Violation},
    words::{count_with_noun, group_digits},
};

use crate::{
    live::{Connection, Live, use_live},
    pages,
    past::{event_link, is_in_recording},
    reactive::{derived, memo},
    rest::{Loaded, Refresh, load},
    ui::{
        ErrorNote,
        glossary::{Word, explained},
    },
};

/// Loads the results of the invariant checks, and keeps refreshing them.
pub fn load_report() -> Loaded<InvariantsReport> {
    load(Refresh::Seconds(2), || "/api/invariants".to_owned())
}

#[component]
pub fn Invariants(report: Loaded<InvariantsReport>) -> impl IntoView {
    let live = use_live();
    let is_old =
        memo(move || live.paused() || live.connection() == Connection::Lost || report.error.read().is_some());
    let how = derived(move || {
        if is_old.get() {
            "Not current: the last known results."
        } else {
            "Checked on the nodes’ own reports; sampled under load."
        }
    });
    view! {
        <section class="invariants" class:outdated=is_old aria-labelledby="invariants">
            <div class="title">
                <h2 id="invariants">"What must always hold"</h2>
                <p>{how}</p>
            </div>
            <ul class="set">{Vec::from(Invariant::ALL.map(|invariant| light(invariant, report, live)))}</ul>
            <ErrorNote error=report.error.into() />
        </section>
    }
    .into_any()
}

fn light(invariant: Invariant, report: Loaded<InvariantsReport>, live: Live) -> AnyView {
    let light = memo(move || {
        report
            .value
            .get()?
            .lights
            .into_iter()
            .find(|light| light.invariant == invariant)
    });
    let violation = memo(move || light.get()?.violation);
    let state = derived(move || match light.get() {
        None => "unknown",
        Some(Light {
            violation: Some(_), ..
        }) => "broken",
        Some(Light { checks: 0, .. }) => "not checked yet",
        Some(_) => "holds",
    });
    let basis = derived(move || match light.get() {
        Some(Light {
            violation: Some(violation),
            ..
        }) => live.time_of_day(violation.at_ms),
        Some(Light {
            checks: checks @ 1.., ..
        }) => count_with_noun(checks, "check", "checks"),
        _ => String::new(),
    });
    view! {
        <li data-state=state>
            <h3>{invariant.title()}</h3>
            <span class="verdict small">{state}</span>
            <div class="compared small">{move || violation.get().map_or_else(|| check_description(invariant), evidence)}</div>
            <span class="num">{basis}</span>
        </li>
    }
    .into_any()
}

/// Says what one check compares.
fn check_description(invariant: Invariant) -> AnyView {
    let (before, word, text, after) = match invariant {
        Invariant::OneLeader => (
            "Each report of a leader, against all earlier reports for its ",
            Word::Term,
            "term",
            ".",
        ),
        Invariant::EqualLogs => (
            "Term, size and checksum of a committed ",
            Word::Entry,
            "entry",
            " on two nodes.",
        ),
        Invariant::CommitNeverBack => (
            "A running node’s ",
            Word::Commit,
            "commit index",
            ", against its previous report.",
        ),
        Invariant::OnMajority => (
            "The leader’s commit index, against what each voter has ",
            Word::Flush,
            "flushed",
            ".",
        ),
        Invariant::GaplessOffsets => (
            "The rise of a node’s ",
            Word::Offset,
            "offsets",
            ", against the messages it stored.",
        ),
    };
    (before, explained(word, text), after).into_any()
}

fn evidence(violation: Violation) -> AnyView {
    let events = (event_link(violation.at_ms), "the events".to_owned());
    let nodes = violation.nodes.iter().map(|id| match violation.log_index {
        Some(index) => (
            pages::log_entry(id, index),
            format!("entry {} on {id}", group_digits(index)),
        ),
        None => (pages::node(id), format!("the log of {id}")),
    });
    let links = [events]
        .into_iter()
        .chain(nodes.filter(|_| !is_in_recording()))
        .map(|(href, text)| view! { <a href=href>{text}</a> })
        .collect_view();
    view! {
        <p role="alert">{violation.facts}</p>
        <p class="evidence">{links}</p>
    }
    .into_any()
}
