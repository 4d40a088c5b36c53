//! Plays something that has happened again, one step at a time, on the figure of the cluster. The step is part of the
//! page's address, and `play` in the address starts the replay.

use std::time::Duration;

use leptos::{ev::KeyboardEvent, prelude::*};
use leptos_router::hooks::use_query_map;
use wiber_api::{stage::ReplayStep, words::duration_from_us};

use super::links::use_replace_query;
use crate::{
    cluster::{
        contents::with_contents,
        stage::{RowParts, stage},
    },
    live::use_live,
    past::is_in_recording,
    reactive::{derived, memo},
    ui::controls::focus,
};

/// A step stays for this long, plus the time to read its sentence and to skim its explanation.
const STEP_MS: usize = 500;

#[derive(Clone, Copy)]
pub(crate) struct Player {
    steps: Memo<Vec<ReplayStep>>,
    /// The index of the step that is shown.
    pub(crate) current: Memo<usize>,
    /// How long the current step is shown. `None` unless the replay is playing.
    pub(crate) dwell_ms: Memo<Option<u64>>,
    is_playing: RwSignal<bool>,
    /// The link to this replay, without a step.
    link: Memo<String>,
    replace_query: Callback<String>,
}

/// Returns how long the step at `index` is shown, or `None` for the last step. An explanation counts only once.
fn dwell_ms(steps: &[ReplayStep], index: usize) -> Option<u64> {
    let (step, _) = steps.get(index).zip(steps.get(index + 1))?;
    let is_known = steps[..index]
        .iter()
        .any(|earlier| earlier.explanation == step.explanation);
    let explanation = if is_known { 0 } else { step.explanation.len() };
    Some((STEP_MS + 20 * step.sentence.len() + 12 * explanation) as u64)
}

impl Player {
    pub(crate) fn new(steps: Memo<Vec<ReplayStep>>, link: Memo<String>) -> Self {
        let (params, live) = (use_query_map(), use_live());
        let is_playing = RwSignal::new(params.read_untracked().get_str("play").is_some());
        let current = memo(move || {
            let number: Option<usize> = params.read().get("step").and_then(|step| step.parse().ok());
            number.unwrap_or(1).min(steps.read().len()).saturating_sub(1)
        });
        let dwell_ms = memo(move || {
            let index = current.get();
            dwell_ms(&steps.read(), index).filter(|_| is_playing.get() && !live.hidden())
        });
        let player = Self {
            steps,
            current,
            dwell_ms,
            is_playing,
            link,
            replace_query: use_replace_query(),
        };
        Effect::new(move |before: Option<bool>| {
            let next = current.get() + 1;
            let timer = dwell_ms.get().and_then(|ms| {
                set_timeout_with_handle(move || player.show(next), Duration::from_millis(ms)).ok()
            });
            match timer {
                Some(timer) => on_cleanup(move || timer.clear()),
                // The replay was running, but has now reached the last step or the tab is hidden. Stop it.
                None if before == Some(true) => is_playing.set(false),
                None => {}
            }
            timer.is_some()
        });
        player
    }

    fn show(self, index: usize) {
        if let Some((_, query)) = untrack(|| self.href(index)).split_once('?') {
            self.replace_query.run(query.to_owned());
        }
    }

    /// Returns the index of the shown step and the number of steps.
    ///
    /// The number of steps must be read before `current`. In the other order, a reactive effect would not notice new
    /// steps as long as `current` keeps its value.
    fn position(self) -> (usize, usize) {
        let count = self.steps.read().len();
        (self.current.get(), count)
    }

    pub(crate) fn href(self, index: usize) -> String {
        let step = (index + 1).min(self.steps.read().len());
        format!("{}&step={step}", self.link.get())
    }

    fn toggle(self) {
        let (index, count) = self.position();
        if !self.is_playing.get() {
            self.show(if index + 1 < count { index } else { 0 });
        }
        self.is_playing.set(!self.is_playing.get());
    }

    /// Renders the controls, the step's words and the figure. `way_out` leads to the present. `own_text` replaces the
    /// text of the marked entry.
    pub(crate) fn view(self, way_out: String, own_text: Memo<Option<String>>) -> AnyView {
        let step = memo(move || {
            let (index, _) = self.position();
            self.steps.read().get(index).cloned().unwrap_or_default()
        });
        let text = move |of: fn(&ReplayStep) -> String| derived(move || step.with(of));
        let named = with_contents(None, memo(move || step.get().picture));
        let picture = memo(move || {
            let (mut picture, text) = (named.get(), own_text.get());
            for cell in picture.cells_mut().filter(|cell| cell.is_marked) {
                cell.text = text.clone().unwrap_or(cell.text.clone());
            }
            picture
        });
        let turn = move |class: &'static str, name: &'static str, by: isize| {
            let target = move || {
                let (current, count) = self.position();
                current.checked_add_signed(by).filter(|index| *index < count)
            };
            let href = derived(move || self.href(target().unwrap_or(self.current.get())));
            let is_off = derived(move || target().is_none().to_string());
            let pause = move |_| self.is_playing.set(false);
            view! { <a class=class href=href aria-label=name aria-disabled=is_off data-noscroll="" on:click=pause></a> }.into_any()
        };
        // The link that has started the replay is gone.
        let has_steps = memo(move || !self.steps.read().is_empty());
        Effect::new(move |_| {
            if has_steps.get() && self.is_playing.get_untracked() {
                request_animation_frame(|| focus(".replay button"));
            }
        });
        let press = move |event: KeyboardEvent| {
            let by = match event.key().as_str() {
                "ArrowLeft" if !event.alt_key() => -1,
                "ArrowRight" if !event.alt_key() => 1,
                _ => return,
            };
            self.is_playing.set(false);
            self.show(self.current.get_untracked().saturating_add_signed(by));
        };
        let word = derived(move || if self.is_playing.get() { "Pause" } else { "Play" }.to_owned());
        let place = derived(move || {
            let (current, count) = self.position();
            format!(
                "step {} of {count}, at {}",
                current + 1,
                duration_from_us(step.read().at_us)
            )
        });
        view! {
            <section class="replay" aria-label="Again, slowly" hidden=derived(move || !has_steps.get()) on:keydown=press>
                <div class="replay-controls">
                    <b>"The past, slowly"</b>
                    {turn("btn earlier", "Previous step", -1)}
                    <button type="button" class="btn primary needs-wasm" on:click=move |_| untrack(|| self.toggle())>{word}</button>
                    {turn("btn later", "Next step", 1)}
                    <span class="small q">{place}</span>
                    {(!is_in_recording()).then(|| view! { <a class="btn way-out" href=way_out on:click=|_| focus("#main")>"Back to now"</a> })}
                </div>
                <div class="replay-words" aria-live="polite" aria-atomic="true">
                    <h2>{text(|step| step.sentence.clone())}</h2>
                    <p class="replay-why">{text(|step| step.explanation.clone())}</p>
                </div>
                {stage(picture, None, None, |_| RowParts::default())}
            </section>
        }
        .into_any()
    }
}
