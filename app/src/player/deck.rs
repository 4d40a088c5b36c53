//! The controls of the [`Player`], above whatever it plays. Previous and next are links, so they work without wasm.

use leptos::{
    ev::{KeyboardEvent, MouseEvent},
    prelude::*,
};
use wiber_api::words::as_float;

use super::{
    engine::{Move, Player, Unit},
    keys::move_for_key,
};
use crate::{
    markup::{Markup, markup},
    reactive::{derived, memo},
    ui::{
        controls::{button, focus, text},
        parts::{block, drawing, text_if},
    },
};

pub struct Deck {
    pub player: Player,
    /// What kind of past this is.
    pub label: &'static str,
    /// The current position in words.
    pub place: Signal<String>,
    /// The marks on the slider. [`percent_of_slider`] places them.
    pub marks: Memo<Markup>,
    /// The text of the link that closes the player.
    pub way_out: &'static str,
    pub way_out_href: Signal<String>,
    /// Further controls, in a second row. With them, the deck stays even if there is nothing to play.
    pub more: Vec<AnyView>,
}

impl Deck {
    /// Returns the deck for a player of steps. `note` follows the number of the step.
    pub fn of_steps(player: Player, note: Signal<String>, way_out_href: String) -> Self {
        let marks = memo(move || {
            let lefts = (0..player.count()).map(|step| percent_of_slider(player, player.time_ms(step)));
            lefts
                .map(|left| markup!(r#"<i class="step" style="left:{:.2}%"></i>"#, left))
                .collect()
        });
        Self {
            player,
            label: "The past, slowly",
            place: text(move || {
                format!(
                    "step {} of {}{}",
                    player.current() + 1,
                    player.count(),
                    note.get()
                )
            }),
            marks,
            way_out: "Back to now",
            way_out_href: way_out_href.into(),
            more: Vec::new(),
        }
    }

    /// Renders the deck and `content`, in an element that handles the player's keys.
    pub fn above(self, content: Vec<AnyView>) -> AnyView {
        let player = self.player;
        let has_more = !self.more.is_empty();
        let is_open = memo(move || has_more || player.has_positions.get());
        #[cfg(feature = "hydrate")]
        Effect::new(move |_| {
            if is_open.get() {
                let is_playing = player.is_playing.get_untracked();
                request_animation_frame(move || super::keys::take_focus(is_playing));
            }
        });
        let press = move |event: KeyboardEvent| {
            if let Some(wanted) = move_for_key(&event) {
                event.prevent_default();
                player.go(wanted);
            }
        };
        view! {
            <div
                class=derived(move || text_if(is_open.get(), "past"))
                tabindex="-1"
                data-position=derived(move || player.current().to_string())
                on:keydown=press
            >
                <section class="deck" aria-label="Player" hidden=derived(move || !is_open.get())>
                    <div class="deck-row">
                        <b>{self.label}</b>
                        {transport(player, self.place, self.marks)}
                        <a class="btn way-out" href=self.way_out_href on:click=|_| focus("#main")>{self.way_out}</a>
                    </div>
                    <div class="deck-more small" hidden={!has_more}>{self.more}</div>
                </section>
                {content}
            </div>
        }
        .into_any()
    }
}

/// Returns how far along the slider the time `at_ms` is, from 0 to 100.
pub fn percent_of_slider(player: Player, at_ms: i64) -> f64 {
    let start_ms = player.time_ms(0);
    let length_ms = as_float(player.time_ms(usize::MAX) - start_ms).max(1.0);
    (as_float(at_ms - start_ms) * 100.0 / length_ms).clamp(0.0, 100.0)
}

/// Renders the words of the current step, which screen readers announce.
pub fn step_words(words: Memo<Markup>) -> AnyView {
    view! { <div aria-live="polite" aria-atomic="true">{block("step-words", words)}</div> }.into_any()
}

/// Renders the buttons, the slider and the place. The slider's value is the milliseconds since the first position.
fn transport(player: Player, place: Signal<String>, marks: Memo<Markup>) -> AnyView {
    let label = text(move || if player.is_playing.get() { "Pause" } else { "Play" }.to_owned());
    let mut buttons = vec![
        move_link(player, Move::Previous),
        button("btn primary play", label, move || player.go(Move::PlayOrPause)),
        move_link(player, Move::Next),
    ];
    if player.positions.unit == Unit::Frame {
        buttons.insert(0, move_link(player, Move::PreviousEvent));
        buttons.push(move_link(player, Move::NextEvent));
    }
    let drag = move |event| {
        let since_ms = event_target_value(&event).parse().unwrap_or(0_i64);
        untrack(|| player.drag_to(player.time_ms(0) + since_ms));
    };
    view! {
        <div class="deck-transport" hidden=derived(move || !player.has_positions.get())>
            <div class="deck-buttons">{buttons}</div>
            <div class="deck-slider needs-wasm">
                {drawing("deck-marks", marks)}
                <input
                    type="range"
                    aria-label="Moment"
                    aria-valuetext=place
                    max=derived(move || (player.time_ms(usize::MAX) - player.time_ms(0)).to_string())
                    prop:value=derived(move || (player.clock_ms() - player.time_ms(0)).to_string())
                    on:input=drag
                />
            </div>
            <span class="deck-place">{place}</span>
        </div>
    }
    .into_any()
}

/// Renders a link with an icon. It keeps the focus even while it is disabled.
fn move_link(player: Player, wanted: Move) -> AnyView {
    let unit = match player.positions.unit {
        Unit::Frame => "frame",
        Unit::Step => "step",
    };
    let (direction, unit, shape, key) = match wanted {
        Move::PreviousEvent => ("Previous", "event", "M9.5 1.5 5 6l4.5 4.5M2 1v10", "Shift+←"),
        Move::Previous => ("Previous", unit, "M8 1.5 3.5 6 8 10.5", "←"),
        Move::NextEvent => ("Next", "event", "M2.5 1.5 7 6l-4.5 4.5M10 1v10", "Shift+→"),
        _ => ("Next", unit, "M4 1.5 8.5 6 4 10.5", "→"),
    };
    let href = derived(move || {
        player
            .positions
            .href
            .run(player.target(wanted).unwrap_or(player.current()))
    });
    // Bypass the router: an address cannot tell apart two frames of the same millisecond.
    let go = move |event: MouseEvent| {
        if !(event.ctrl_key() || event.meta_key() || event.shift_key()) {
            event.prevent_default();
            player.go(wanted);
        }
    };
    view! {
        <a
            class="btn move"
            href=href
            aria-label=format!("{direction} {unit}")
            title=format!("{direction} {unit} ({key})")
            aria-disabled=derived(move || player.target(wanted).is_none().to_string())
            on:click=go
        >
            <svg class="icon line" viewBox="0 0 12 12" aria-hidden="true"><path d=shape /></svg>
        </a>
    }
    .into_any()
}
