//! Plays a recording frame by frame: the player of frames, its position in the URL, and what only its deck has.

use std::time::Duration;

use leptos::prelude::*;
use leptos_router::hooks::use_query_map;
use wiber_api::{
    recording::{MarkKind, MomentKind, Recording},
    words::duration_from_us,
};

use super::tape::OpenRecording;
use crate::{
    markup::{Markup, markup},
    player::{
        deck::percent_of_slider,
        engine::{Player, Positions, Unit},
    },
    reactive::memo,
    ui::controls::text,
};

/// The playback speeds that the user can choose. For example, 4 plays four times slower than real time.
const SLOWDOWNS: [u32; 4] = [1, 4, 20, 100];
/// A link to an event opens the frame this many milliseconds after the event. The nodes send their trace in batches, so
/// an earlier frame might not contain the event yet.
const EVENT_LINK_DELAY_MS: i64 = 600;
/// The URL is updated once the position has not changed for this long. Browsers limit how often a page may change its URL.
const URL_UPDATE_DELAY: Duration = Duration::from_millis(300);

/// Creates the player of `tape`'s frames. `tab` is the selected tab, from the URL parameter `view`.
pub(super) fn player(tape: OpenRecording, tab: Memo<&'static str>) -> Player {
    let player = Player::new(Positions {
        unit: Unit::Frame,
        times_ms: memo(move || tape.recording().times_ms().to_vec()),
        events: memo(move || {
            tape.recording()
                .moments()
                .iter()
                .map(|moment| moment.frame)
                .collect()
        }),
        current: memo(move || tape.frame.get()),
        show: Callback::new(move |frame| tape.show(frame)),
        href: Callback::new(move |frame| tape.frame_href(tab.get(), frame)),
    });
    player.slowdown.set(SLOWDOWNS[1]);
    sync_url(player, tape, tab);
    player
}

fn sync_url(player: Player, tape: OpenRecording, tab: Memo<&'static str>) {
    let query = use_query_map();
    let in_url = memo(move || ["at", "event"].map(|name| query.read().get_str(name)?.parse::<i64>().ok()));
    let wanted = move || match in_url.get() {
        [_, Some(event_ms)] => Some(
            tape.recording()
                .frame_at(event_ms.saturating_add(EVENT_LINK_DELAY_MS)),
        ),
        // Do not seek if the URL's time equals the time of the shown frame. Several frames can have the same
        // millisecond, so seeking could jump to a different frame.
        [at_ms, None] => at_ms
            .filter(|at_ms| *at_ms != tape.time_ms(tape.frame.get_untracked()))
            .map(|at_ms| tape.recording().frame_at(at_ms)),
    };
    player.stop_at(wanted().unwrap_or(tape.frame.get_untracked()));
    Effect::new(move |before: Option<()>| {
        if let Some(frame) = wanted().filter(|_| before.is_some()) {
            player.stop_at(frame);
        }
    });
    Effect::new(move |before: Option<()>| {
        let at_ms = tape.time_ms(tape.frame.get());
        let write = move || {
            if tab.get_untracked() != "elections" {
                tape.replace_url(&format!("view={}&at={at_ms}", tab.get_untracked()));
            }
        };
        let has_moved = before.is_some() || in_url.get_untracked()[1] >= Some(tape.time_ms(0));
        if let Some(Ok(timer)) = has_moved.then(|| set_timeout_with_handle(write, URL_UPDATE_DELAY)) {
            on_cleanup(move || timer.clear());
        }
    });
}

pub(super) fn speed_selector(slowdown: RwSignal<u32>) -> AnyView {
    let options = SLOWDOWNS.map(|times| {
        let label = if times == 1 { "real time".to_owned() } else { format!("{times}× slower") };
        view! { <option value=times.to_string() selected={times == slowdown.get_untracked()}>{label}</option> }.into_any()
    });
    let choose = move |event| slowdown.set(event_target_value(&event).parse().unwrap_or(1));
    view! { <select aria-label="Speed" on:change=choose>{Vec::from(options)}</select> }.into_any()
}

/// Names the newest event until the shown frame.
pub(super) fn newest_event(tape: OpenRecording) -> AnyView {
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
        <p class="deck-event">
            <i class="q">{since}</i>
            <span role="status">{text(move || event.get().map_or_default(|event| event.text))}</span>
        </p>
    }
    .into_any()
}

/// Draws marks on the slider for the events and for the gaps in the recording.
pub(super) fn marks(recording: &Recording, player: Player) -> Markup {
    let x = |at_ms| percent_of_slider(player, at_ms);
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
pub(super) fn gaps_note(recording: &Recording, at_ms: i64) -> Markup {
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
