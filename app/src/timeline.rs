//! The timeline: a diagram that shows the events of all nodes over time. It has a lane for each node, an arrow for each
//! RPC message and a mark for each event.
//!
//! The events pass through these modules:
//!
//! - [`trace`] pairs each send with its receive, and computes which events may have caused which.
//! - [`scale`] computes the horizontal position of each event.
//! - [`drawing`] builds the [`figure`], with the help of [`lanes`], [`marks`], [`labels`] and [`writing`].
//! - [`svg`] renders the figure.
//! - [`hit`] finds the event or arrow at the pointer, and [`tell`] describes it in words.
//!
//! All modules except [`svg`], [`state`], `browser` and the components are pure.

pub mod detail;
pub mod drawing;
pub mod figure;
pub mod hit;
pub mod labels;
pub mod lanes;
pub mod marks;
pub mod scale;
pub mod state;
pub mod svg;
pub mod table;
pub mod tell;
pub mod trace;
pub mod writing;

#[cfg(feature = "hydrate")]
mod browser;
#[cfg(test)]
mod sample;

use detail::{Readout, Selected};
use figure::Layer;
use leptos::{html, prelude::*};
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use marks::Mark;
use scale::Axis;
use state::State;
use svg::{Drawing, LaneNames, inline_mark};
use table::Table;
use trace::EventId;

use crate::{live::use_live, prefix::prefixed, words::grouped};

/// The timeline on the Cluster page.
#[component]
pub fn DockedTimeline() -> impl IntoView {
    view! { <Timeline docked=true /> }
}

/// The page `/timeline`. Its URL contains the axis and the selected event. With the query parameter `?at=`, the page
/// selects the event that is nearest to a given time.
#[component]
pub fn TimelinePage() -> impl IntoView {
    view! {
        <Title text="Timeline · Wiber" />
        <div class="lede">
            <h1>"Messages between the nodes"</h1>
            <p class="gloss">
                "One lane for each node; time runs to the right. Each arrow is one message, drawn from the events that its sender and its receiver recorded. Each mark is one event on one node."
            </p>
        </div>
        <Timeline />
    }
    .into_any()
}

/// The timeline, either as a page or as a panel of the Cluster page.
#[component]
pub fn Timeline(
    /// Whether the timeline is a panel of the Cluster page. The panel is smaller than the page and does not change the
    /// URL.
    #[prop(optional)]
    docked: bool,
) -> impl IntoView {
    let query = use_query_map();
    let (axis, selected) = query.with_untracked(|query| {
        let axis = query.get("axis").and_then(|axis| Axis::of_str(&axis));
        (
            axis.unwrap_or_default(),
            query.get("event").and_then(|event| event.parse::<EventId>().ok()),
        )
    });
    let state = State::new(use_live(), docked, axis, selected.filter(|_| !docked));
    let frame = NodeRef::<html::Div>::new();
    #[cfg(feature = "hydrate")]
    browser::start(state, frame);
    view! {
        <section
            class="timeline"
            class:docked=docked
            aria-labelledby="timeline"
            data-axis=move || state.axis.get().as_str()
            data-live=move || state.is_live().to_string()
        >
            <div class="title">
                <h2 id="timeline" class:vh=!docked>
                    "Timeline"
                </h2>
                {docked
                    .then(|| {
                        view! {
                            <p>"One lane for each node. Time runs to the right, an arrow is a message."</p>
                            <div class="end">
                                <a href=prefixed("/timeline")>"full page"</a>
                            </div>
                        }
                    })}
            </div>
            <Bar state />
            <div class="set stage">
                <div class="frame">
                    <LaneNames state />
                    <Scroll state frame />
                </div>
                <p class="nothing" hidden=move || !state.figure.with(figure::Figure::is_empty)>
                    "No events yet. Start the cluster to see its first messages here."
                </p>
                <Readout state />
            </div>
            <Selected state />
            <Legend />
            <Table state />
        </section>
    }
    .into_any()
}

/// The controls above the diagram: the pause button, the choice of the axis, and the kinds of events to show.
#[component]
fn Bar(state: State) -> impl IntoView {
    let live = state.live();
    let moment = move || state.frozen_at_ms().map(|at_ms| live.time_of_day(at_ms));
    let toggle_live = move |_| {
        if state.is_live() {
            state.freeze();
        } else {
            state.go_live();
        }
    };
    view! {
        <div class="bar">
            <div class="pace needs-wasm">
                <button type="button" class="word go" on:click=toggle_live>
                    {move || if state.is_live() { "pause" } else { "go live" }}
                </button>
                <span class="m">{move || moment().map(|moment| format!("paused at {moment}"))}</span>
            </div>
            <div role="group" aria-label="Axis">
                <span class="k" aria-hidden="true">
                    "axis"
                </span>
                {Axis::ALL.map(|axis| axis_choice(state, axis))}
            </div>
            <div role="group" aria-label="Show" class="needs-wasm">
                <span class="k" aria-hidden="true">
                    "show"
                </span>
                {Layer::ALL.map(|layer| layer_choice(state, layer))}
            </div>
        </div>
    }
    .into_any()
}

/// Renders the link that selects `axis`. Without wasm, the link reloads the page.
fn axis_choice(state: State, axis: Axis) -> AnyView {
    let is_selected = move || state.axis.get() == axis;
    let select = move |event: leptos::ev::MouseEvent| {
        event.prevent_default();
        state.axis.set(axis);
    };
    view! {
        <a
            class="tab"
            href=format!("?axis={}", axis.as_str())
            aria-current=move || is_selected().then_some("true")
            on:click=select
        >
            {axis.name()}
        </a>
    }
    .into_any()
}

fn layer_choice(state: State, layer: Layer) -> AnyView {
    let is_shown = move || state.hidden.with(|hidden| !hidden.contains(&layer));
    let toggle = move |_| {
        state.hidden.update(|hidden| {
            if !hidden.remove(&layer) {
                hidden.insert(layer);
            }
        });
    };
    view! {
        <button type="button" class="tab" aria-pressed=move || is_shown().to_string() on:click=toggle>
            {layer.name()}
        </button>
    }
    .into_any()
}

/// The element in which the diagram scrolls. Its text direction is right to left, so that the browser always starts at
/// the right end, where the newest events are.
#[component]
fn Scroll(state: State, frame: NodeRef<html::Div>) -> impl IntoView {
    let label = move || {
        state.figure.with(|figure| {
            format!(
                "Space-time diagram: {} messages between {} nodes. Arrow keys move between events, Enter selects one.",
                grouped(figure.arrows.len() as u64),
                figure.lanes.len()
            )
        })
    };
    let label = Memo::new(move |_| label());
    view! {
        <div
            class="scroll"
            dir="rtl"
            tabindex="0"
            role="group"
            aria-label=move || label.get()
            node_ref=frame
        >
            <Drawing state />
        </div>
    }
    .into_any()
}

#[component]
fn Legend() -> impl IntoView {
    view! {
        <p class="read">
            {inline_mark(Mark::Publish)} " received from a client, " {inline_mark(Mark::Append)}
            " appended in memory (the bar below a lane lasts until the flush), "
            {inline_mark(Mark::Flush)} " flushed to disk, " {inline_mark(Mark::Commit)} " committed, "
            {inline_mark(Mark::Apply)} " applied, " {inline_mark(Mark::Deliver)} " answered or delivered, "
            {inline_mark(Mark::Vote)} " voted, " {inline_mark(Mark::Fault)}
            " fault. A thick ochre lane is the leader, a dashed violet one a candidate, a dotted one a stopped node. "
            "Clients record no events, so their ends of a message ("{inline_mark(Mark::Client)}
            ") are drawn next to the node’s event. Hatched bands shorten periods that have heartbeats only or no events. "
            "Select an event to see which events may have caused it and which may depend on it."
        </p>
    }
    .into_any()
}
