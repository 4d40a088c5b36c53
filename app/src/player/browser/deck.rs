//! The controls that move through a recording: buttons, a slider with the important events, and a note about gaps in
//! the recording.

use leptos::prelude::*;
use wiber_api::{
    recording::{MarkKind, MomentKind, Recording},
    words::{as_float, duration_from_us},
};

use super::{
    keys::Move,
    playback::{Playback, SLOWDOWNS},
};
use crate::{
    markup::{Markup, markup},
    reactive::{derived, memo},
    ui::{
        controls::{button, text},
        parts::{block, drawing},
        stale::to_the_second,
    },
};

/// A button with an icon. It keeps the focus even while `is_off` disables it.
pub(super) fn move_button(
    name: &'static str,
    wanted: Move,
    is_off: Signal<bool>,
    go: Callback<Move>,
) -> AnyView {
    let (shape, key) = match wanted {
        Move::PreviousEvent => ("M9.5 1.5 5 6l4.5 4.5M2 1v10", "Shift+←"),
        Move::Previous => ("M8 1.5 3.5 6 8 10.5", "←"),
        Move::NextEvent => ("M2.5 1.5 7 6l-4.5 4.5M10 1v10", "Shift+→"),
        _ => ("M4 1.5 8.5 6 4 10.5", "→"),
    };
    let is_off = derived(move || is_off.get().to_string());
    view! {
        <button type="button" class="btn move" aria-label=name title=format!("{name} ({key})") aria-disabled=is_off on:click=move |_| go.run(wanted)>
            <svg class="icon line" viewBox="0 0 12 12" aria-hidden="true"><path d=shape /></svg>
        </button>
    }
    .into_any()
}

pub(super) fn play_button(is_playing: RwSignal<bool>, go: Callback<Move>) -> AnyView {
    let label = text(move || if is_playing.get() { "Pause" } else { "Play" }.to_owned());
    button("btn primary play", label, move || go.run(Move::PlayOrPause))
}

pub(super) fn transport_buttons(playback: Playback, go: Callback<Move>) -> AnyView {
    let step = |name, wanted| {
        move_button(
            name,
            wanted,
            derived(move || playback.target(wanted).is_none()),
            go,
        )
    };
    let buttons = vec![
        step("Previous event", Move::PreviousEvent),
        step("Previous frame", Move::Previous),
        play_button(playback.is_playing, go),
        step("Next frame", Move::Next),
        step("Next event", Move::NextEvent),
        speed_selector(playback.slowdown),
    ];
    view! {
        <div class="deck-buttons">{buttons}</div>
        {slider(playback)}
        {block("deck-lacks small", memo(move || gaps_note(playback)))}
    }
    .into_any()
}

fn speed_selector(slowdown: RwSignal<u32>) -> AnyView {
    let options = SLOWDOWNS.map(|times| {
        let label = if times == 1 { "real time".to_owned() } else { format!("{times}× slower") };
        view! { <option value=times.to_string() selected={times == slowdown.get_untracked()}>{label}</option> }.into_any()
    });
    let choose = move |event| slowdown.set(event_target_value(&event).parse().unwrap_or(1));
    view! { <select aria-label="Speed" on:change=choose>{Vec::from(options)}</select> }.into_any()
}

/// The slider's value is the number of milliseconds since the first frame.
fn slider(playback: Playback) -> AnyView {
    let (tape, live) = (playback.tape, playback.tape.live);
    let (start_ms, end_ms) = (tape.time_ms(0), tape.time_ms(usize::MAX));
    let drag = move |event| playback.drag_to(start_ms + event_target_value(&event).parse().unwrap_or(0_i64));
    let event = memo(move || {
        let frame = tape.frame.get();
        tape.recording()
            .moments()
            .iter()
            .rfind(|moment| moment.frame <= frame)
            .cloned()
    });
    let since = text(move || match (tape.frame.get(), event.get()) {
        (frame, Some(event)) if event.frame < frame => {
            format!(
                "{} earlier: ",
                duration_from_us((tape.time_ms(frame) - tape.time_ms(event.frame)) * 1_000)
            )
        }
        _ => String::new(),
    });
    view! {
        <div class="deck-slider small">
            {drawing("deck-marks", memo(move || marks(&tape.recording(), start_ms, end_ms)))}
            <input
                type="range"
                aria-label="Moment"
                aria-valuetext=text(move || live.time_of_day(tape.time_ms(tape.frame.get())))
                max=(end_ms - start_ms).to_string()
                prop:value=derived(move || (playback.at_ms.get() - start_ms).to_string())
                on:input=drag
            />
            <span class="m qq">{text(move || to_the_second(live, start_ms))}</span>
            <p class="deck-event">
                <i class="q">{since}</i>
                <span role="status">{text(move || event.get().map_or_default(|event| event.text))}</span>
            </p>
            <span class="m qq">{text(move || to_the_second(live, end_ms))}</span>
        </div>
    }
    .into_any()
}

/// Draws marks on the slider for the events and for the gaps in the recording.
fn marks(recording: &Recording, start_ms: i64, end_ms: i64) -> Markup {
    let x = |at_ms: i64| {
        (as_float(at_ms - start_ms) * 100.0 / as_float(end_ms - start_ms).max(1.0)).clamp(0.0, 100.0)
    };
    let stretches = recording.marks().iter().map(|mark| {
        markup!(
            r#"<b style="left:{:.2}%;right:{:.2}%"></b>"#,
            x(mark.from_ms),
            100.0 - x(mark.to_ms)
        )
    });
    let events = recording.moments().iter().map(|moment| {
        let class = match moment.kind {
            MomentKind::Leader => "leader",
            MomentKind::NoLeader => "candidate",
            MomentKind::Up | MomentKind::Members => "follower",
            MomentKind::Down | MomentKind::Fault | MomentKind::Alarm => "alarm",
        };
        markup!(r#"<i class="{class}" style="left:{:.2}%"></i>"#, x(recording.times_ms()[moment.frame]); class)
    });
    stretches.chain(events).collect()
}

/// Describes the gaps in the recording. Returns a sentence even when playback is not in a gap, so that the controls
/// keep their height. A recording without gaps gets no sentence.
fn gaps_note(playback: Playback) -> Markup {
    let (recording, at_ms) = (playback.tape.recording(), playback.at_ms.get());
    let (shortened, within): (Vec<_>, Vec<_>) = recording
        .marks()
        .iter()
        .copied()
        .partition(|mark| mark.kind == MarkKind::Shortened);
    let here = within
        .iter()
        .find(|mark| (mark.from_ms..=mark.to_ms).contains(&at_ms));
    let elsewhere = within
        .first()
        .map(|_| "The dotted stretches are incomplete. This moment is outside them.");
    let sentences = [
        shortened.first().map(|mark| mark.kind.description()),
        here.map(|mark| mark.kind.description()).or(elsewhere),
    ];
    sentences
        .into_iter()
        .flatten()
        .map(|sentence| markup!("<p>{}</p>", sentence))
        .collect()
}
