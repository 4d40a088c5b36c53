//! The position in the replay, and the controls that move it. The position is part of the page's address.

use std::time::Duration;

use leptos::prelude::*;
use leptos_router::hooks::use_query_map;
use wiber_api::election::ElectionStory;

use crate::{
    live::use_live,
    message::links::use_replace_query,
    past::election_link,
    reactive::{derived, each_name, memo},
};

const SLOWDOWN: u64 = 100;
/// A step is shown for at least this long, so that the user can read its sentence.
const MIN_DWELL_MS: u64 = 4_000;
/// A step is shown for at most this long: a hundred times the longest election timeout on a LAN.
const MAX_DWELL_MS: u64 = 45_000;

#[derive(Clone, Copy)]
pub(super) struct Player {
    story: Memo<ElectionStory>,
    /// The index of the step that is shown.
    pub(super) current: Memo<usize>,
    /// How long the current step is shown. `None` unless the replay is playing.
    pub(super) dwell_ms: Memo<Option<u64>>,
    is_playing: RwSignal<bool>,
    /// The link to this election, without a step.
    link: Memo<String>,
    replace_query: Callback<String>,
}

/// Returns how long the step at `index` is shown, or `None` for the last step.
fn dwell_ms(story: &ElectionStory, index: usize) -> Option<u64> {
    let real_us = story.steps.get(index + 1)?.at_us.min(story.took_us) - story.steps[index].at_us;
    Some((real_us.max(0).unsigned_abs() * SLOWDOWN / 1_000).clamp(MIN_DWELL_MS, MAX_DWELL_MS))
}

impl Player {
    pub(super) fn new(story: Memo<ElectionStory>) -> Self {
        let (params, live, is_playing) = (use_query_map(), use_live(), RwSignal::new(false));
        let current = memo(move || {
            let number: Option<usize> = params.read().get("step").and_then(|step| step.parse().ok());
            number
                .unwrap_or(1)
                .min(story.read().steps.len())
                .saturating_sub(1)
        });
        let dwell_ms = memo(move || {
            let index = current.get();
            story
                .with(|story| dwell_ms(story, index))
                .filter(|_| is_playing.get() && !live.hidden())
        });
        let player = Self {
            story,
            current,
            dwell_ms,
            is_playing,
            link: memo(move || election_link(story.read().result.term).unwrap_or_default()),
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

    fn step_count(self) -> usize {
        self.story.read().steps.len()
    }

    /// Returns the index of the shown step and the number of steps.
    ///
    /// The number of steps must be read before `current`. In the other order, a reactive effect would not notice new
    /// steps as long as `current` keeps its value.
    fn position(self) -> (usize, usize) {
        let count = self.step_count();
        (self.current.get(), count)
    }

    fn href(self, index: usize) -> String {
        let step = (index + 1).min(self.step_count());
        format!("{}&step={step}", self.link.get())
    }

    fn toggle(self) {
        let index = self.current.get();
        if !self.is_playing.get() {
            self.show(if index + 1 < self.step_count() { index } else { 0 });
        }
        self.is_playing.set(!self.is_playing.get());
    }

    pub(super) fn controls(self) -> AnyView {
        let step = move |class: &'static str, name: &'static str, by: isize| {
            let target = move || {
                let (current, count) = self.position();
                current.checked_add_signed(by).filter(|index| *index < count)
            };
            let href = derived(move || self.href(target().unwrap_or(self.current.get())));
            let is_off = derived(move || target().is_none().to_string());
            view! { <a class=class href=href aria-label=name aria-disabled=is_off data-noscroll=""></a> }
                .into_any()
        };
        let word = derived(move || if self.is_playing.get() { "Pause" } else { "Play" }.to_owned());
        let place = derived(move || {
            let (current, count) = self.position();
            format!("step {} of {count}", current + 1)
        });
        view! {
            <p class="replay-controls">
                {step("btn earlier", "Previous step", -1)}
                <button type="button" class="btn primary needs-wasm" on:click=move |_| untrack(|| self.toggle())>{word}</button>
                {step("btn later", "Next step", 1)}
                <span class="small q">{place}</span>
            </p>
        }
        .into_any()
    }

    /// Renders a link to each step.
    pub(super) fn step_links(self) -> AnyView {
        let numbers = memo(move || (1..=self.step_count()).map(|number| number.to_string()).collect());
        each_name(numbers, move |number| {
            let index = number.parse().unwrap_or(1_usize) - 1;
            let label = derived(move || {
                self.story.with(|story| {
                    story
                        .steps
                        .get(index)
                        .map(|step| step.label.clone())
                        .unwrap_or_default()
                })
            });
            let current = derived(move || {
                if self.current.get() == index {
                    "step"
                } else {
                    "false"
                }
                .to_owned()
            });
            view! {
                <a href=derived(move || self.href(index)) aria-current=current data-noscroll="">
                    <code>{number}</code>" "<span>{label}</span>
                </a>
            }
            .into_any()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::election::ElectionStep;

    #[test]
    fn a_step_stays_a_hundred_times_as_long_and_long_enough_to_be_read() {
        let steps = [0, 272_000, 273_000, 9_000_000].map(|at_us| ElectionStep {
            at_us,
            ..ElectionStep::default()
        });
        let story = ElectionStory {
            took_us: 273_000,
            steps: steps.into(),
            ..ElectionStory::default()
        };
        assert_eq!(
            [0, 1, 2, 3].map(|index| dwell_ms(&story, index)),
            [Some(27_200), Some(4_000), Some(4_000), None]
        );
    }
}
