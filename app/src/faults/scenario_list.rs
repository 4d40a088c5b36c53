//! The list of scenarios, and the form that saves the current faults as a new scenario.

use leptos::{ev::SubmitEvent, prelude::*};
use wiber_api::faults::Scenario;

use super::{
    button,
    saved::{self, MAX_SAVED},
    scenarios::{self, DescribedScenario},
    section,
    studio::Studio,
};
use crate::{
    reactive::{derived, each_name, memo},
    ui::controls::focus,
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

pub(super) fn scenarios(studio: Studio) -> AnyView {
    let own = SavedScenarios {
        scenarios: RwSignal::default(),
        note: RwSignal::default(),
    };
    Effect::new(move |_| own.scenarios.set(saved::load().unwrap_or_default()));
    let built_in = memo(move || scenarios::built_in(&studio.model.read()));
    let saved = memo(move || {
        let saved = own.scenarios.get().into_iter();
        saved
            .map(|saved| scenarios::scenario_with_forecast(&studio.model.read(), &saved.title, saved.faults))
            .collect()
    });
    let body = view! {
        <p class="nothing" hidden=move || !built_in.read().is_empty()>
            "No node runs. "<a href=crate::prefix::prefixed("/")>"Start the cluster"</a>" first."
        </p>
        <ul class="fault-scenarios">{rows(studio, built_in, None)}{rows(studio, saved, Some(own))}</ul>
        {save_form(studio, own)}
    };
    section(
        "scenarios",
        "Try one of these",
        "Each replaces the current faults, and heals itself after twelve seconds.",
        body.into_any(),
    )
}

fn rows(studio: Studio, offers: Memo<Vec<DescribedScenario>>, own: Option<SavedScenarios>) -> AnyView {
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
        let needs_leader = move || own.is_none() && studio.model.read().leader.is_none();
        let run = button(
            "word fault-run",
            "run",
            &title,
            derived(move || studio.is_locked() || needs_leader()),
            Box::new(run),
        );
        let delete = own.map(|own| {
            let delete = move || {
                focus(".fault-save input");
                own.replace(&key.get_value(), None);
            };
            button("word", "delete", &title, false.into(), Box::new(delete))
        });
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
