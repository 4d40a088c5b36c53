//! The slider that selects a time within the last ten minutes. It shows a mark and a link for each election.

use std::sync::Arc;

use leptos::prelude::*;
use wiber_api::words::as_float;

use super::{
    address::Moment,
    controls::choice,
    history::{HISTORY_MS, RecordedElections, elections},
    state::State,
};
use crate::{
    markup::{markup, markup_signal},
    reactive::{derived, each_name, memo},
    rest::{Refresh, load},
    ui::{
        glossary::{Word, explained},
        percent,
    },
};

/// The right end of the slider advances in steps of this many milliseconds, so that an idle page seldom repaints.
const ADVANCE_MS: i64 = 5_000;
const STEP_MS: i64 = 500;
/// Only this many of the newest elections get a link. Older elections get only a mark.
const LINKED_ELECTIONS: usize = 6;

pub fn scrubber(state: State) -> AnyView {
    let start_ms = memo(move || (state.live().last_frame_at_ms() / ADVANCE_MS + 1) * ADVANCE_MS - HISTORY_MS);
    let recorded = load::<RecordedElections>(Refresh::Never, || "/api/trace/election".to_owned());
    let won = Memo::new(move |known: Option<&Vec<(u64, i64)>>| {
        let (recorded, events) = (recorded.value.read(), state.live().cluster_events());
        elections(
            known.map_or(&[], Vec::as_slice),
            recorded.as_ref(),
            &events,
            start_ms.get(),
        )
    });
    let marks = move || {
        // Read `start_ms` before the memo `won`, which also depends on `start_ms`. In the other order, Leptos would
        // check `won` first. If `won` kept its value, Leptos would then miss the change of `start_ms` and not redraw
        // the marks.
        let start_ms = start_ms.get();
        let left =
            |at_ms: i64| percent((as_float(at_ms - start_ms) * 100.0 / as_float(HISTORY_MS)).min(100.0));
        let marks = won
            .get()
            .into_iter()
            .map(|(_, at_ms)| markup!(r#"<i style="left:{}"></i>"#, left(at_ms)));
        marks.collect()
    };
    view! {
        <div class="scrubber">
            <div class="election-marks" inner_html=markup_signal(marks)></div>
            {slider(state, start_ms)}
            <span>"10 min ago"</span>
            {links(state, won)}
            <span>"now"</span>
        </div>
    }
    .into_any()
}

/// Renders the slider. Its value is the number of milliseconds since `start_ms`. Moving it to the right end makes the
/// timeline live.
fn slider(state: State, start_ms: Memo<i64>) -> AnyView {
    let at_ms = move || state.address.read().at.map(|at| at.us() / 1_000);
    // While paused, the slider stays at least one step before its end, so that the user can still move it to the end to go
    // live.
    let paused = move |ms: i64| (ms - start_ms.get()).min(HISTORY_MS - STEP_MS);
    let value = derived(move || at_ms().map_or(HISTORY_MS, paused).to_string());
    let spoken =
        derived(move || at_ms().map_or_else(|| "live".to_owned(), |ms| state.live().time_of_day(ms)));
    let slide = move |event| match event_target_value(&event).parse::<i64>() {
        Ok(ms) if ms < HISTORY_MS => state.move_to((start_ms.get_untracked() + ms) * 1_000, None),
        _ => state.go_live(),
    };
    view! {
        <input
            type="range"
            class="needs-wasm"
            aria-label="Moment in the last ten minutes"
            aria-valuetext=spoken
            max=HISTORY_MS
            step=STEP_MS
            prop:value=value
            on:input=slide
        />
    }
    .into_any()
}

fn links(state: State, won: Memo<Vec<(u64, i64)>>) -> AnyView {
    let label = |election: &(u64, i64)| format!("term {}", election.0);
    let labels = memo(move || {
        won.read()
            .iter()
            .rev()
            .take(LINKED_ELECTIONS)
            .rev()
            .map(label)
            .collect()
    });
    let links = each_name(labels, move |name| {
        let election = won
            .get_untracked()
            .into_iter()
            .find(|election| label(election) == name);
        let at = election.map(|(_, ms)| Moment::Linked { ms });
        let is_on = derived(move || state.address.read().at == at);
        choice(
            state,
            &name,
            is_on,
            Arc::new(move |address| (address.at, address.selected) = (at, None)),
        )
    });
    view! {
        <div role="group" aria-label="Elections" class:absent=move || won.read().is_empty()>
            <span class="k">"elections, by "{explained(Word::Term, "term")}</span>
            {links}
        </div>
    }
    .into_any()
}
