//! The fault studio: breaks nodes and links on purpose, predicts the effect, and shows what actually happens.

mod forecast;
mod lede;
mod model;
mod panel;
mod partition;
mod playback;
mod saved;
mod scenario_list;
mod scenarios;
mod sides;
mod studio;
#[cfg(test)]
mod tests;

use leptos::{ev::MouseEvent, prelude::*, web_sys::Element};
use leptos_router::hooks::use_navigate;

pub(crate) use self::scenarios::BUILT_IN_SCENARIOS;
use self::studio::{Selection, Studio, selection_href};
use crate::{
    cluster::{event_list::EventList, facts::ClusterSignals, overview::titled_stage},
    invariants::{self, Invariants},
    pages::no_scroll_options,
    prefix::prefixed,
    reactive::{derived, memo},
};

#[component]
pub fn FaultsPage() -> impl IntoView {
    let studio = Studio::new();
    let report = invariants::load_report();
    let is_allowed = memo(move || !studio.model.read().allowing.is_empty());
    view! {
        <div class="fault-studio">
            {lede::headline_section(studio, report)}
            {scenario_list::chosen_scenario(studio)}
            {selectable_stage(studio)}
            <div class="two">
                <div>
                    {move || if is_allowed.get() { (fault_editor_section(studio), scenario_list::saved_scenarios(studio)).into_any() } else { enable_faults_notice(studio) }}
                </div>
                <div>
                    <EventList />
                    <Invariants report />
                </div>
            </div>
        </div>
    }
    .into_any()
}

/// The figure, in which a click selects a node or a link. Keyboard users select them by a row's name, and in the panel.
fn selectable_stage(studio: Studio) -> AnyView {
    let picked = memo(move || {
        let Selection { node, to } = studio.selection.get();
        [node.clone(), to.unwrap_or(node)]
    });
    let navigate = use_navigate();
    let select = move |event: MouseEvent| {
        let ids = studio.model.get_untracked().nodes;
        let target = event_target::<Element>(&event)
            .closest("[data-link]")
            .ok()
            .flatten();
        let link = target
            .and_then(|target| target.get_attribute("data-link"))
            .unwrap_or_default();
        let mut ends = link
            .split(' ')
            .filter_map(|place| ids.get(place.parse::<usize>().ok()?));
        if let (Some(from), Some(to)) = (ends.next(), ends.next()) {
            navigate(&selection_href(from, to), no_scroll_options());
        }
    };
    let stage = titled_stage(ClusterSignals::from_live(studio.live), Some(picked), |id| {
        selection_href(id, id)
    });
    view! { <section class="the-log" aria-labelledby="the-log" on:click=select>{stage}</section> }.into_any()
}

fn fault_editor_section(studio: Studio) -> AnyView {
    let body = view! {
        {partition::partition(studio)}
        {panel::panel(studio)}
        {playback::playback(studio)}
    };
    section(
        "break",
        "Break something",
        "Choose a node above, or the half of a link at the node that sends.",
        body.into_any(),
    )
}

fn enable_faults_notice(studio: Studio) -> AnyView {
    let allowing = crate::ui::parts::Operation::default();
    let can_allow = move || !studio.is_locked() && studio.report.read(|report| report.can_allow);
    let allow = move |_| {
        allowing.start(async {
            crate::rest::send::<serde::de::IgnoredAny>("POST", "/api/faults/allow", None)
                .await
                .map(|_| "Faults are on, also for nodes that start later.".to_owned())
        });
    };
    let body = view! {
        <div class="fault-help">
            <p hidden=move || !studio.model.read().running.is_empty()>
                "No node is running. "<a href=prefixed("/")>"Start the cluster"</a>" first."
            </p>
            <p>"Here you can partition the cluster, delay links, lose packets, slow a disk, set a clock wrong and freeze a node."</p>
            <p hidden=move || !can_allow()>"These faults hit the real nodes and their clients, so confirm once that this cluster may be broken."</p>
            <p hidden=move || !can_allow()>
                <button class="btn primary needs-wasm" on:click=allow>"Switch faults on"</button>" "{allowing.note()}
            </p>
            <p>"To allow faults from the start, use one of:"</p>
            <pre><code>"wiber up --allow-faults\n./dev run --allow-faults"</code></pre>
            <p class="q">"No fault needs root, and each ends with its node’s process. The invariants are checked either way."</p>
        </div>
    };
    section(
        "break",
        "Break something",
        "Faults are off unless you allow them.",
        body.into_any(),
    )
}

fn section(id: &'static str, title: &'static str, hint: &'static str, body: AnyView) -> AnyView {
    view! {
        <section aria-labelledby=id>
            <div class="title"><h2 id=id>{title}</h2><p>{hint}</p></div>
            <div class="set">{body}</div>
        </section>
    }
    .into_any()
}

/// Renders a button that stays focusable while it is disabled. If `object` is not empty, screen readers announce the
/// button as `<label>: <object>`.
fn button(
    class: &str,
    label: &'static str,
    object: &str,
    is_disabled: Signal<bool>,
    act: Box<dyn Fn() + Send>,
) -> AnyView {
    view! {
        <button
            type="button"
            class=format!("{class} needs-wasm")
            aria-label=(!object.is_empty()).then(|| format!("{label}: {object}"))
            aria-disabled=derived(move || is_disabled.get().to_string())
            on:click=move |_| if !is_disabled.get_untracked() { act(); }
        >
            {label}
        </button>
    }
    .into_any()
}
