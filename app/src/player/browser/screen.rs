//! The page of an open recording: the playback controls, and below them the cluster, the timeline or an election.

use leptos::{html::Input, prelude::*};
use leptos_meta::Title;
use leptos_router::hooks::{use_location, use_query_map};

use super::{
    super::source::Source, deck::transport_buttons, keys::with_keys, lesson, playback::Playback,
    save::save_form, tape::OpenRecording,
};
use crate::{
    cluster::{
        event_list::EventList,
        facts::ClusterSignals,
        overview::{Lede, TheLog},
    },
    election,
    invariants::Invariants,
    prefix::prefixed,
    reactive::{derived, each_name, memo},
    rest::Loaded,
    timeline,
    ui::{
        calendar::Zone,
        controls::{button, focus, note, text},
        parts::text_if,
        title_text,
    },
};

/// The values of the URL's parameter `view`, and their labels.
const TABS: [(&str, &str); 3] = [
    ("cluster", "Cluster"),
    ("timeline", "Timeline"),
    ("elections", "Elections"),
];

/// Renders the open recording. A lesson is shown step by step, unless the URL selects a tab.
pub(super) fn screen(tape: OpenRecording, picker: NodeRef<Input>) -> AnyView {
    let query = use_query_map();
    let has_steps = tape.recording().metadata().lesson.is_some();
    let mode = memo(move || {
        let by_steps = has_steps && query.read().get_str("view").is_none();
        vec![if by_steps { "steps" } else { "frames" }.to_owned()]
    });
    each_name(mode, move |mode| {
        untrack(|| match tape.recording().metadata().lesson.clone() {
            Some(told) if mode == "steps" => lesson::lesson_view(tape, told),
            _ => frame_by_frame_view(tape, picker),
        })
    })
}

fn frame_by_frame_view(tape: OpenRecording, picker: NodeRef<Input>) -> AnyView {
    tape.provide(None);
    let query = use_query_map();
    let tabs = &TABS[..if tape.is_intact() { 3 } else { 2 }];
    let tab = memo(move || {
        let named = tabs
            .iter()
            .find(|tab| query.read().get_str("view") == Some(tab.0));
        named.unwrap_or(&TABS[0]).0
    });
    let playback = Playback::new(tape, tab);
    // The elections tab has its own steps and controls. While it is open, the player ignores requests to change the
    // playback position.
    let is_election = derived(move || tab.get() == "elections");
    let go = Callback::new(move |wanted| {
        if !is_election.get_untracked() {
            playback.go(wanted);
        }
    });
    let links = tabs.iter().map(|&(name, label)| {
        let href = derived(move || tape.href(&format!("view={name}&at={}", tape.time_ms(tape.frame.get()))));
        view! { <a href=href aria-current=derived(move || (tab.get() == name).then_some("page"))>{label}</a> }
            .into_any()
    });
    let too_early = text(move || {
        let asked = ["at", "event"].map(|name| query.read().get_str(name)?.parse::<i64>().ok());
        let is_too_early = asked.into_iter().flatten().any(|at_ms| at_ms < tape.time_ms(0));
        text_if(
            is_too_early,
            "The moment of this link is no longer kept. The recording begins here.",
        )
    });
    let is_saving = RwSignal::new(false);
    let deck = view! {
        <section class="deck" aria-label="Player">
            <div class="deck-head">
                {label(playback, is_election)}
                <nav class="deck-tabs" aria-label="Views of the recording">{links.collect::<Vec<_>>()}</nav>
                {actions(tape, tab, picker, is_saving)}
            </div>
            <div class="deck-row" hidden=is_election>{transport_buttons(playback, go)}</div>
            <div class="deck-save small" hidden=derived(move || !is_saving.get())>{save_form(tape)}</div>
        </section>
    };
    let content = each_name(memo(move || vec![tab.get().to_owned()]), move |tab| {
        untrack(|| {
            if tab == "elections" {
                playback.is_playing.set(false);
                elections(tape)
            } else {
                frame(tape, tab == "timeline")
            }
        })
    });
    with_keys(
        tape,
        "past",
        go,
        vec![deck.into_any(), note("refusal", too_early), content],
    )
}

/// Says what kind of recording this is, and which of its moments is shown.
fn label(playback: Playback, is_election: Signal<bool>) -> AnyView {
    let (tape, live) = (playback.tape, playback.tape.live);
    let recording = tape.recording();
    let kind = match (&recording.metadata().lesson, tape.source) {
        (Some(_), _) if !tape.is_intact() => "Simulation, rule broken",
        (Some(_), _) => "Simulation",
        (None, Source::Gateway) => "The past",
        (None, _) => "Recording",
    };
    let about = text(move || {
        let (day, year) = Zone(live.utc_offset_min()).date(playback.at_ms.get());
        match (&recording.metadata().lesson, tape.title().as_str()) {
            (Some(_), title) => title.to_owned(),
            (None, "") => format!("{day} {year}"),
            (None, title) => format!("{day} {year} · {title}"),
        }
    });
    view! {
        <p class="deck-label">
            <b>{kind}</b>
            <time hidden=is_election>{text(move || live.time_of_day(playback.at_ms.get()))}</time>
            <span class="small q">{about}</span>
        </p>
    }
    .into_any()
}

fn actions(
    tape: OpenRecording,
    tab: Memo<&'static str>,
    picker: NodeRef<Input>,
    is_saving: RwSignal<bool>,
) -> AnyView {
    let is_rewind = use_location().pathname.read().trim_end_matches('/') == prefixed("/rewind");
    // A section of a lesson cannot be saved. The saved file would have no narration, and could be mistaken for a
    // recording of a real cluster.
    let is_lesson = tape.recording().metadata().lesson.is_some();
    let (way_out, href): (_, Signal<String>) = if is_lesson {
        ("Back to the lesson", derived(move || step_link(tape)))
    } else if is_rewind {
        (
            "Back to now",
            derived(move || prefixed(if tab.get() == "timeline" { "/timeline" } else { "/" })),
        )
    } else {
        ("All lessons", Source::Nothing.href().into())
    };
    let is_expanded = derived(move || is_saving.get().to_string());
    view! {
        <div class="deck-actions">
            <button type="button" class="word" hidden=is_lesson aria-expanded=is_expanded on:click=move |_| is_saving.update(|is| *is = !*is)>
                "Save a stretch"
            </button>
            {button("word", "Open a file", move || _ = picker.get_untracked().inspect(|input| input.click()))}
            <a class="btn" href=href on:click=|_| focus("#main")>{way_out}</a>
        </div>
    }
    .into_any()
}

/// Returns the link to the lesson step that contains the shown frame.
fn step_link(tape: OpenRecording) -> String {
    let (recording, frame) = (tape.recording(), tape.frame.get());
    let captions = recording
        .metadata()
        .lesson
        .iter()
        .flat_map(|lesson| &lesson.captions);
    let step = captions.filter(|caption| caption.frame <= frame).count();
    tape.href(&format!("step={}", step.max(1)))
}

fn frame(tape: OpenRecording, is_timeline: bool) -> AnyView {
    let facts = ClusterSignals::from_live(tape.live);
    let title = memo(move || format!("Recorded: {} · Wiber", facts.headline.read().plain_text()));
    let figure = if is_timeline {
        timeline::recorded_timeline(false)
    } else {
        view! { <TheLog facts /> }.into_any()
    };
    view! {
        <Title text=title_text(move || title.try_get().unwrap_or_default()) />
        <div class="cluster-page">
            <Lede facts />
            {figure}
            <div class="two">
                <EventList />
                // Show the invariant checks only if the nodes followed Raft. The checks trust the nodes' reports, and a
                // broken node reports entries as flushed or replicated when they are not.
                {tape.is_intact().then(|| view! { <Invariants report=Loaded::from_recording(tape.checks) /> })}
            </div>
        </div>
    }
    .into_any()
}

fn elections(tape: OpenRecording) -> AnyView {
    let query = use_query_map();
    let term = memo(move || query.read().get("term"));
    // If the URL names no term, show the election that is closest in time to the slider's position.
    let (recording, at_us) = (tape.recording(), tape.time_ms(tape.frame.get()) * 1_000);
    let results = recording.metadata().elections.iter().map(|story| &story.result);
    let nearest = results
        .min_by_key(|result| result.at_us.abs_diff(at_us))
        .map(|result| result.term);
    let read = move || {
        Some(
            tape.recording()
                .election(term.get().and_then(|term| term.parse().ok()).or(nearest)),
        )
    };
    let trace = RwSignal::new(read());
    Effect::new(move |_| trace.set(read()));
    election::replay(term, Loaded::from_recording(trace))
}
