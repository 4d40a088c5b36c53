//! The tour beside the Cluster page: six scenes on the live cluster. `/?tour=<number>` opens a scene.
//!
//! The tour has no actions of its own. It marks a button of the page, and "Do it for me" presses that button.

#[cfg(feature = "hydrate")]
mod focus;
mod progress;
mod scenes;

use leptos::{prelude::*, wasm_bindgen::JsCast, web_sys::HtmlElement};
use leptos_router::hooks::{use_navigate, use_query_map};
use progress::Progress;
use scenes::{AwaitedEvent, Scene};
use wiber_api::role::UserRole;

use crate::{
    conversation::OpenConversation,
    pages,
    prefix::prefixed,
    reactive::{derived, memo},
    role::has_role,
    ui::glossary::explained_text,
};

fn link(scene: Scene) -> String {
    prefixed(&format!("/?tour={}", scene as usize + 1))
}

/// Returns the link to the scene after `scene`. After the last scene, the link closes the tour.
fn link_after(scene: Scene) -> String {
    Scene::ALL
        .get(scene as usize + 1)
        .map_or_else(|| prefixed("/"), |next| link(*next))
}

#[component]
pub fn Tour() -> impl IntoView {
    let query = use_query_map();
    let scene = memo(move || {
        let number = query.with(|query| query.get_str("tour")?.parse::<usize>().ok());
        Scene::ALL[number.unwrap_or(1).clamp(1, Scene::ALL.len()) - 1]
    });
    let conversation = expect_context::<OpenConversation>();
    let progress = Progress::follow(scene, conversation);
    #[cfg(feature = "hydrate")]
    mark_button(progress.step);
    let is_done = memo(move || matches!(progress.step.get(), AwaitedEvent::Done(_)));
    #[cfg(feature = "hydrate")]
    focus::keep_focus_in_tour(is_done);
    let lesson = move || {
        let (text, words) = scene.get().lesson();
        explained_text(text, words)
    };
    // Reuse one element for all scenes, so that its button keeps the focus when the scene changes. CSS moves the
    // element below the current scene's title.
    view! {
        {Scene::ALL.map(|listed| title(listed, scene, progress))}
        <div class="tour-scene" class:done=is_done style:order=derived(move || (scene.get() as usize).to_string())>
            <p class="tour-lesson">{lesson}</p>
            <p class="tour-step" role="status" tabindex="-1">{derived(move || progress.step.with(AwaitedEvent::instruction_text))}</p>
            {move || (scene.get() == Scene::Recover && is_done.get()).then(|| closing_links(progress, conversation))}
            <p class="tour-go">
                {main_button(scene, progress.step, conversation)}
                <a class="word" href=derived(move || link_after(scene.get())) hidden=is_done data-noscroll="">"skip"</a>
            </p>
        </div>
    }
    .into_any()
}

fn title(listed: Scene, open: Memo<Scene>, progress: Progress) -> AnyView {
    let place = listed as usize;
    let result = memo(move || progress.results.with(|results| results[place].clone()));
    view! {
        <div class="tour-title" style:order=place.to_string()>
            <a href=link(listed) aria-current=derived(move || (open.get() == listed).then_some("step")) data-noscroll="">
                <span class="m">{(place + 1).to_string()}</span>" "{listed.title()}
            </a>
            <p class="small">{result}</p>
        </div>
    }
    .into_any()
}

/// The button that performs the step, and afterwards opens the next scene.
fn main_button(scene: Memo<Scene>, step: Memo<AwaitedEvent>, conversation: OpenConversation) -> AnyView {
    let (may_publish, may_operate) = (has_role(UserRole::Publish), has_role(UserRole::Operate));
    let offer = derived(move || match step.get() {
        AwaitedEvent::Done(_) if scene.get() == Scene::Recover => ("Finish", true),
        AwaitedEvent::Done(_) => ("Next", true),
        AwaitedEvent::Wait(_) => ("Waiting", false),
        AwaitedEvent::Publish if !may_publish => ("Needs the role publish", false),
        AwaitedEvent::Start | AwaitedEvent::Kill(_) if !may_operate => ("Needs the role operate", false),
        _ => ("Do it for me", true),
    });
    let navigate = use_navigate();
    let press = move |event: leptos::ev::MouseEvent| match step.get_untracked() {
        // Ignore the second click of a double click, so that a double click on "Next" does not also kill a node.
        _ if event.detail() > 1 => {}
        AwaitedEvent::Done(_) => {
            navigate(&link_after(scene.get_untracked()), pages::no_scroll_options());
        }
        step => {
            if step == AwaitedEvent::Publish {
                let is_first = scene.get_untracked() == Scene::Publish;
                conversation.prefill_draft(if is_first {
                    "Hello from the tour"
                } else {
                    "Is anybody there?"
                });
            }
            // Click in the next animation frame, because the suggested text reaches the form only after this event.
            request_animation_frame(move || button_of(&step).iter().for_each(HtmlElement::click));
        }
    };
    view! {
        <button type="button" class="btn" aria-disabled=derived(move || (!offer.get().1).then_some("true")) on:click=press>
            {derived(move || offer.get().0)}
        </button>
    }
    .into_any()
}

fn button_of(step: &AwaitedEvent) -> Option<HtmlElement> {
    document().query_selector(&step.button()?).ok()??.dyn_into().ok()
}

/// Draws a ring around the button of the current step, and scrolls to it.
#[cfg(feature = "hydrate")]
fn mark_button(step: Memo<AwaitedEvent>) {
    const HIGHLIGHT_ATTRIBUTE: &str = "data-tour-target";
    Effect::new(move |_| {
        let step = step.get();
        let Some(button) = button_of(&step) else { return };
        // Ignore the error: `set_attribute` fails only for an invalid attribute name.
        let _ = button.set_attribute(HIGHLIGHT_ATTRIBUTE, "");
        // Scroll to the top first, so that the headline stays in view if the window is tall enough for both the headline and
        // the button.
        window().scroll_to_with_x_and_y(0.0, 0.0);
        let options = web_sys::ScrollIntoViewOptions::new();
        options.set_block(web_sys::ScrollLogicalPosition::Nearest);
        button.scroll_into_view_with_scroll_into_view_options(&options);
        on_cleanup(move || drop(button_of(&step).map(|button| button.remove_attribute(HIGHLIGHT_ATTRIBUTE))));
    });
}

/// The links shown at the end of the tour.
fn closing_links(progress: Progress, conversation: OpenConversation) -> AnyView {
    let seen = progress.seen.get_untracked();
    let message = conversation
        .topic()
        .zip(seen.stored)
        .map(|(topic, offset)| pages::message(&topic, offset));
    let links = [
        (message, "Your message", ", step by step."),
        (
            Some(pages::election(seen.cluster.term)),
            "The election",
            ", replayed slowly.",
        ),
        (Some(prefixed("/faults")), "Faults", ": cut a link, slow a disk."),
        (Some(prefixed("/topics")), "Topics", ": who has read what."),
        (Some(prefixed("/time")), "Time", ": whose clock is wrong."),
    ];
    let items = links
        .into_iter()
        .filter_map(|(href, name, rest)| href.map(|href| view! { <li><a href=href>{name}</a>{rest}</li> }));
    view! { <ul aria-label="Where to go next">{items.collect_view()}</ul> }.into_any()
}
