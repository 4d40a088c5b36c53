//! The page of an open recording: the deck, and below it the cluster, the timeline or an election.

use leptos::{html::Input, prelude::*};
use leptos_meta::Title;
use leptos_router::hooks::{use_location, use_query_map};

use super::{frames, lesson, save::save_form, tape::OpenRecording};
use crate::{
    cluster::{
        event_list::EventList,
        facts::ClusterSignals,
        overview::{Lede, TheLog},
    },
    election,
    invariants::Invariants,
    player::{deck::Deck, engine::Player},
    prefix::prefixed,
    reactive::{derived, each_name, memo},
    recordings::source::Source,
    rest::Loaded,
    timeline,
    ui::{
        calendar::Zone,
        controls::{button, note, text},
        parts::{block, text_if},
        stale::to_the_second,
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
    let by_frames = frames::player(tape, tab);
    let too_early = text(move || {
        let asked = ["at", "event"].map(|name| query.read().get_str(name)?.parse::<i64>().ok());
        let is_too_early = asked.into_iter().flatten().any(|at_ms| at_ms < tape.time_ms(0));
        text_if(
            is_too_early,
            "The moment of this link is no longer kept. The recording begins here.",
        )
    });
    // An election has steps instead of frames, so its tab has another player.
    let mode = memo(move || vec![text_if(tab.get() == "elections", "steps")]);
    each_name(mode, move |mode| {
        untrack(|| {
            let (way_out, way_out_href) = way_out(tape, tab);
            let mut extras = vec![tab_links(tape, tabs, tab)];
            let (player, place, marks, content) = if mode == "steps" {
                by_frames.is_playing.set(false);
                let (steps, content) = elections(tape);
                (steps.player, steps.place, steps.marks, content)
            } else {
                extras.extend([
                    frames::newest_event(tape),
                    frames::speed_selector(by_frames.slowdown),
                ]);
                let place = text(move || tape.live.time_of_day(by_frames.clock_ms()));
                let marks = memo(move || frames::marks(&tape.recording(), by_frames));
                let figure = memo(move || vec![text_if(tab.get() == "timeline", "timeline")]);
                let content = each_name(figure, move |figure| {
                    untrack(|| frame(tape, figure == "timeline"))
                });
                (by_frames, place, marks, content)
            };
            extras.extend(file_controls(tape, by_frames, picker));
            let deck = Deck {
                player,
                label: label(tape),
                place,
                marks,
                way_out,
                way_out_href,
                more: extras,
            };
            deck.above(vec![note("refusal", too_early), content])
        })
    })
}

fn tab_links(tape: OpenRecording, tabs: &[(&'static str, &'static str)], tab: Memo<&'static str>) -> AnyView {
    let links = tabs.iter().map(|&(name, label)| {
        let href = derived(move || tape.frame_href(name, tape.frame.get()));
        view! { <a href=href aria-current=derived(move || (tab.get() == name).to_string())>{label}</a> }
            .into_any()
    });
    view! { <nav class="deck-tabs" aria-label="Views of the recording">{links.collect::<Vec<_>>()}</nav> }
        .into_any()
}

/// Says what kind of recording this is.
fn label(tape: OpenRecording) -> &'static str {
    match (&tape.recording().metadata().lesson, tape.source) {
        (Some(_), _) if !tape.is_intact() => "Simulation, rule broken",
        (Some(_), _) => "Simulation",
        (None, Source::Gateway) => "The past",
        (None, _) => "Recording",
    }
}

/// Returns the lesson's title, or else when the recording was made.
fn about(tape: OpenRecording) -> String {
    let title = tape.title();
    if tape.recording().metadata().lesson.is_some() {
        return title;
    }
    let (day, year) = Zone(tape.live.utc_offset_min()).date(tape.time_ms(0));
    let [from, to] = [0, usize::MAX].map(|frame| to_the_second(tape.live, tape.time_ms(frame)));
    let separator = text_if(!title.is_empty(), " · ");
    format!("{day} {year}, {from} to {to}{separator}{title}")
}

/// Returns the text and the address of the link that closes the frames.
fn way_out(tape: OpenRecording, tab: Memo<&'static str>) -> (&'static str, Signal<String>) {
    if tape.recording().metadata().lesson.is_some() {
        ("Back to the lesson", derived(move || step_link(tape)))
    } else if use_location().pathname.read().trim_end_matches('/') == prefixed("/rewind") {
        (
            "Back to now",
            derived(move || prefixed(if tab.get() == "timeline" { "/timeline" } else { "/" })),
        )
    } else {
        ("Things to try", Source::Nothing.href().into())
    }
}

/// Renders what concerns the recording as a whole: its time, its gaps, and the buttons that save it and open another.
fn file_controls(tape: OpenRecording, player: Player, picker: NodeRef<Input>) -> [AnyView; 2] {
    // A section of a lesson cannot be saved. The saved file would have no narration, and could be mistaken for a
    // recording of a real cluster.
    let is_lesson = tape.recording().metadata().lesson.is_some();
    let is_saving = RwSignal::new(false);
    let is_expanded = derived(move || is_saving.get().to_string());
    let controls = view! {
        {note("deck-about q", text(move || about(tape)))}
        <button type="button" class="word" hidden=is_lesson aria-expanded=is_expanded on:click=move |_| is_saving.update(|is| *is = !*is)>
            "Save a stretch"
        </button>
        {button("word", "Open a file", move || _ = picker.get_untracked().inspect(|input| input.click()))}
        <div class="deck-save" hidden=derived(move || !is_saving.get())>{save_form(tape)}</div>
    };
    let gaps = memo(move || frames::gaps_note(&tape.recording(), player.clock_ms()));
    [controls.into_any(), block("deck-lacks", gaps)]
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

fn elections(tape: OpenRecording) -> (Deck, AnyView) {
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
