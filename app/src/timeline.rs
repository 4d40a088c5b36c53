//! The timeline: a diagram that shows the events of all nodes over time. It has a lane for each node, an arrow for each
//! RPC message and a mark for each event.
//!
//! The events pass through these pure modules:
//!
//! - [`filter`], [`routine`] and [`window`] choose the events that the [`address`] asks for.
//! - [`trace`] pairs each send with its receive, and computes which events may have caused which.
//! - [`drawing`] builds the [`figure`], with the help of [`scale`], [`lanes`], [`marks`], [`labels`] and [`writing`].
//! - [`scene`] lists the figure's paths and texts. [`svg`], [`export`] and the canvas in `browser` draw this list.
//! - [`hit`] finds the event or arrow at the pointer, and [`tell`] describes it in words.

pub mod address;
pub mod controls;
pub mod detail;
pub mod drawing;
pub mod export;
pub mod figure;
pub mod filter;
pub mod history;
pub mod hit;
pub mod labels;
pub mod lanes;
pub mod marks;
pub mod notes;
pub mod numbering;
pub mod pace;
pub mod routine;
pub mod scale;
pub mod scene;
pub mod scrubber;
pub mod stage;
pub mod state;
pub mod svg;
pub mod table;
pub mod tell;
pub mod trace;
pub mod window;
pub mod writing;

#[cfg(feature = "hydrate")]
mod browser;
#[cfg(test)]
mod sample;

use address::Address;
use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use state::State;
use table::Table;

use crate::{
    prefix::prefixed,
    reactive::{derived, memo},
};

/// The timeline of a recording, which ends at the shown frame.
pub fn recorded_timeline(is_small: bool) -> AnyView {
    let title = view! {
        <div class="title">
            <h2 id="timeline">"Timeline"</h2>
            <p>"Messages between the nodes until this moment. One lane for each node; time runs to the right."</p>
        </div>
    };
    timeline(State::new(is_small, Address::default()), title.into_any())
}

/// The page `/timeline`. Its URL contains the whole [`Address`].
#[component]
pub fn TimelinePage() -> impl IntoView {
    let query = use_query_map().get_untracked();
    let state = State::new(false, Address::parse(&|name| query.get(name)));
    let rewind = derived(move || {
        let at = state
            .settled
            .read()
            .at
            .map(|at| format!("&at={}", at.us() / 1_000));
        prefixed(&format!("/rewind?view=timeline{}", at.unwrap_or_default()))
    });
    view! {
        <Title text="Timeline · Wiber" />
        <div class="lede timeline-lede">
            <h1>{derived(move || notes::headline(state))}</h1>
            <div class="actions">
                <a class="btn rewind needs-wasm" href=rewind>"Rewind"</a>
                <a class="btn" href=prefixed("/timeline/message")>"Follow one message"</a>
                <a class="btn" href=prefixed("/timeline/election")>"Replay an election"</a>
            </div>
            <p class="gloss">
                "One lane for each node; time runs to the right. An arrow is one message, such as a Raft vote or append, as its sender and its receiver recorded it."
            </p>
        </div>
        {timeline(state, view! { <h2 id="timeline" class="vh">"Timeline"</h2> }.into_any())}
    }
    .into_any()
}

fn timeline(state: State, title: AnyView) -> AnyView {
    view! {
        <section class="timeline" aria-labelledby="timeline" data-live=derived(move || state.is_live.get().to_string())>
            {title}
            {controls::control_bars(state)}
            {state.has_url().then(|| scrubber::scrubber(state))}
            <div class="set">{caption(state)} {stage::stage(state)} {detail::readout(state)}</div>
            {detail::selected_event_details(state)}
            {clock_anomalies_note(state)}
            {notes::legend()}
            <Table state />
        </section>
    }
    .into_any()
}

fn caption(state: State) -> AnyView {
    let notice = memo(move || notes::notice(state));
    let caption = memo(move || {
        if notice.read().is_empty() {
            notes::caption(state)
        } else {
            String::new()
        }
    });
    view! { <p class="shown"><b role="status">{notice}</b>{caption}</p> }.into_any()
}

fn clock_anomalies_note(state: State) -> AnyView {
    let text = memo(move || notes::explain_clock_anomalies(&state.figure.read(), state.address.read().axis));
    view! { <p class="oddities">{text}</p> }.into_any()
}
