//! The Goals page: the list of Wiber's goals, and with `?scene=<name>` a scene that the gateway plays on the real cluster.

pub(crate) mod catalog;
mod figures;
mod offer;
mod scene;
mod texts;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use wiber_api::goals::Scene;

use self::catalog::{GOALS, GoalLocation};
use crate::{
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::memo,
    ui::{parts::block, title_text},
};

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
    let title = move || {
        format!(
            "{} · Wiber",
            open.get().map_or("Goals", |open| catalog::goal_of(open).name)
        )
    };
    let content = move || {
        open.get()
            .map_or_else(overview, |open| untrack(|| scene::scene(open)))
    };
    // Move the focus to the heading, because the link that opened the scene is gone or far below the scene.
    Effect::new(move |before: Option<()>| {
        open.track();
        if before.is_some() {
            request_animation_frame(|| crate::ui::controls::focus(".goals h1"));
        }
    });
    view! {
        <Title text=title_text(title) />
        <div class="goals">{content}</div>
    }
    .into_any()
}

fn overview() -> AnyView {
    let items = GOALS.iter().map(|goal| {
        let place = match goal.place {
            GoalLocation::Scene(_) => "a scene",
            GoalLocation::Page(_, name) => name,
        };
        markup!(
            r#"<li><a href="{}">{}</a><p>{}</p><i class="small q">{}</i></li>"#,
            goal.href(),
            goal.name,
            goal.how,
            place
        )
    });
    let html = markup!(
        r#"<div class="lede"><h1 tabindex="-1">Ten goals, each to be seen within a minute</h1><p class="gloss">Everything happens on this cluster’s real nodes. If Raft is new to you, <a href="{}">take the tour</a> first.</p></div><ol class="goal-list set">{}</ol>"#,
        prefixed("/?tour=1"),
        items.collect::<Markup>()
    );
    block("", memo(move || html.clone()))
}
