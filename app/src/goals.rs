//! The page `/goals`: the list of things to try, and with `?scene=<name>` a scene that the gateway plays on the real cluster.

mod figures;
mod offer;
mod scene;
mod texts;

use leptos::prelude::*;
use leptos_router::hooks::use_query_map;
use wiber_api::goals::Scene;

use crate::{reactive::memo, recordings::LessonsPage};

#[component]
pub fn GoalsPage() -> impl IntoView {
    let query = use_query_map();
    let open = memo(move || {
        let query = query.read();
        Some(
            Scene::ALL_WITH_NAMES
                .iter()
                .find(|named| query.get_str("scene") == Some(named.0))?
                .1,
        )
    });
    let content = move || match open.get() {
        Some(open) => untrack(|| scene::scene(open)),
        None => untrack(|| LessonsPage().into_any()),
    };
    // Move the focus to the heading, because the link that opened or closed the scene is gone.
    Effect::new(move |before: Option<()>| {
        open.track();
        if before.is_some() {
            request_animation_frame(|| crate::ui::controls::focus(".goals h1[tabindex]"));
        }
    });
    view! { <div class="goals">{content}</div> }.into_any()
}
