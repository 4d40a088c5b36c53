//! The built-in scenario that the URL names, the user's saved scenarios, and the form that saves the current faults.

use leptos::{ev::SubmitEvent, prelude::*};
use leptos_router::hooks::use_query_map;
use wiber_api::faults::Scenario;

use super::{
    button,
    saved::{self, MAX_SAVED},
    scenarios::{self, BUILT_IN_SCENARIOS, DescribedScenario},
    section,
    studio::Studio,
};
use crate::{
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::{derived, each_name, memo},
    ui::{controls::focus, parts::block},
};

/// The saved scenarios, and the result of their last change.
#[derive(Clone, Copy)]
struct SavedScenarios {
    scenarios: RwSignal<Vec<Scenario>>,
    note: RwSignal<String>,
}

impl SavedScenarios {
    /// Replaces or removes the scenario with this title. Reads the storage first, because another tab may have changed it.
    fn replace(self, title: &str, new: Option<Scenario>) {
        let done = if new.is_some() {
            "Saved in this browser."
        } else {
            "Deleted."
        };
        let mut all = saved::load().unwrap_or_default();
        all.retain(|scenario| scenario.title != title);
        all.extend(new);
        self.note.set(if all.len() > MAX_SAVED {
            format!("You have {MAX_SAVED} scenarios. Delete one first.")
        } else if saved::store(&all).is_some() {
            self.scenarios.set(all);
            done.to_owned()
        } else {
            "This browser does not let the page store anything.".to_owned()
        });
    }
}

/// Offers the built-in scenario that the URL parameter `scenario` names. Only the button starts it, never the URL.
pub(super) fn chosen_scenario(studio: Studio) -> AnyView {
    let query = use_query_map();
    // Selecting a node drops the parameter. The offer stays, so that the figure does not move under the pointer.
    let chosen = Memo::new(move |before: Option<&Option<usize>>| {
        let query = query.read();
        let named = BUILT_IN_SCENARIOS
            .iter()
            .position(|listed| query.get_str("scenario") == Some(listed.name));
        named.or_else(|| *before?)
    });
    let offer = memo(move || {
        let title = BUILT_IN_SCENARIOS[chosen.get()?].title;
        let mut offers = scenarios::built_in(&studio.model.read()).into_iter();
        offers.find(|offer| offer.scenario.title == title)
    });
    let obstacle = memo(move || {
        let model = studio.model.get();
        if model.running.is_empty() {
            Some(markup!(
                r#"No node runs. <a href="{}">Start the cluster</a> first."#,
                prefixed("/")
            ))
        } else if model.allowing.is_empty() {
            Some(markup!(
                r##"Faults are off. <a href="#break">Allow them</a> first."##
            ))
        } else if offer.read().is_none() {
            Some(markup!(
                "This scenario needs enough running nodes to tolerate a failure."
            ))
        } else {
            model
                .leader
                .is_none()
                .then(|| markup!("This scenario needs a leader."))
        }
    });
    let words = memo(move || {
        let Some(listed) = chosen.get().map(|index| &BUILT_IN_SCENARIOS[index]) else {
            return Markup::default();
        };
        // While the scenario plays, the offer already names the next leader. So show what the running one predicts.
        let running = studio
            .playback
            .get()
            .filter(|playback| studio.is_playing.get() && playback.scenario.title == listed.title);
        let forecast = running.and_then(|playback| Some(markup!("{}", playback.scenario.watch?)));
        let advice = forecast.or_else(|| obstacle.get()).unwrap_or_else(|| {
            let breaks = offer.get().unwrap_or_default().breaks;
            markup!(
                "A run replaces the current faults for twelve seconds: {}.",
                breaks
            )
        });
        markup!("<p><b>{}</b> {}</p><i>{advice}</i>", listed.title, listed.question; advice)
    });
    let run = move || {
        if let Some(offer) = offer.get_untracked() {
            studio.play(&offer.scenario);
        }
    };
    let is_disabled = derived(move || studio.is_locked() || obstacle.read().is_some());
    view! {
        <div class="fault-chosen" role="group" aria-label="Chosen scenario" hidden=derived(move || chosen.get().is_none())>
            {button("btn primary", "Run", "", is_disabled, Box::new(run))}
            {block("", words)}
        </div>
    }
    .into_any()
}

pub(super) fn saved_scenarios(studio: Studio) -> AnyView {
    let own = SavedScenarios {
        scenarios: RwSignal::default(),
        note: RwSignal::default(),
    };
    Effect::new(move |_| own.scenarios.set(saved::load().unwrap_or_default()));
    let saved = memo(move || {
        let saved = own.scenarios.get().into_iter();
        saved
            .map(|saved| scenarios::scenario_with_forecast(&studio.model.read(), &saved.title, saved.faults))
            .collect()
    });
    let body = view! {
        <ul class="fault-scenarios">{rows(studio, saved, own)}</ul>
        {save_form(studio, own)}
        <p class="small q">"The built-in scenarios are among the "<a href=prefixed("/goals")>"things to try"</a>"."</p>
    };
    section(
        "scenarios",
        "Your scenarios",
        "Each replaces the current faults, and heals itself after twelve seconds.",
        body.into_any(),
    )
}

fn rows(studio: Studio, offers: Memo<Vec<DescribedScenario>>, own: SavedScenarios) -> AnyView {
    let titles = memo(move || {
        offers
            .get()
            .into_iter()
            .map(|offer| offer.scenario.title)
            .collect()
    });
    each_name(titles, move |title| {
        let key = StoredValue::new(title.clone());
        let offer = memo(move || {
            offers
                .get()
                .into_iter()
                .find(|offer| offer.scenario.title == key.get_value())
                .unwrap_or_default()
        });
        let run = move || {
            studio.play(&offer.get_untracked().scenario);
            window().scroll_to_with_x_and_y(0.0, 0.0);
        };
        let run = button(
            "word fault-run",
            "run",
            &title,
            derived(move || studio.is_locked()),
            Box::new(run),
        );
        let delete = move || {
            focus(".fault-save input");
            own.replace(&key.get_value(), None);
        };
        let delete = button("word", "delete", &title, false.into(), Box::new(delete));
        view! {
            <li>
                <p><b>{title}</b><span>{derived(move || offer.get().breaks)}</span></p>
                <i>{derived(move || offer.get().scenario.watch.unwrap_or_default())}</i>
                <div>{delete}{run}</div>
            </li>
        }
        .into_any()
    })
}

fn save_form(studio: Studio, own: SavedScenarios) -> AnyView {
    let name = RwSignal::new(String::new());
    let save = move |event: SubmitEvent| {
        event.prevent_default();
        let (title, faults) = (
            name.get_untracked().trim().to_owned(),
            studio.model.get_untracked().faults,
        );
        if faults.is_empty() {
            own.note.set("Break something first.".to_owned());
        } else if title.is_empty() {
            own.note.set("Enter a name first.".to_owned());
        } else {
            own.replace(
                &title.clone(),
                Some(Scenario {
                    title,
                    faults,
                    ..Scenario::default()
                }),
            );
        }
    };
    view! {
        <form class="fault-save needs-wasm" on:submit=save>
            <label>
                "Save what is broken now as"
                <input maxlength="60" autocomplete="off" on:input=move |event| name.set(event_target_value(&event)) />
            </label>
            <button class="btn">"save"</button>
            <i aria-live="polite">{own.note}</i>
        </form>
    }
    .into_any()
}
