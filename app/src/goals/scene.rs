//! The page of one scene: its controls, the nodes or the slow replay, and the findings and steps of its newest run.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::{
    NavigateOptions,
    hooks::{use_navigate, use_query_map},
};
use wiber_api::{
    goals::{Scene, SceneNodes, SceneRun, SceneRuns, WINDOWS_MS},
    stage::Replay,
    words::percent_encode,
};

use super::{figures, offer, texts};
use crate::{
    catalog,
    cluster::{facts::ClusterSignals, overview::titled_stage},
    live::use_live,
    markup::markup,
    pages,
    player::{deck::Deck, replay::slow_replay},
    prefix::prefixed,
    reactive::{derived, each_name, memo},
    rest::{self, Refresh},
    ui::{
        glossary::explained_text,
        parts::{block, link, paragraph, section, span, text_if, time_or_age_text},
    },
};

/// The slider's initial position, as an index into [`WINDOWS_MS`]. This duration is longer than the scene's short
/// delay, and shorter than its long delay.
const DEFAULT_WINDOW_INDEX: usize = 4;

pub(super) fn scene(scene: Scene) -> AnyView {
    let (query, chosen) = (use_query_map(), chosen_node(scene));
    let runs = rest::load::<SceneRuns>(Refresh::Seconds(1), || "/api/goals".to_owned());
    let run = memo(move || runs.read(|all| all.runs.iter().find(|run| run.scene == scene).cloned()));
    // A scene that begins takes the figure back from the replay.
    let is_over = memo(move || run.read().as_ref().is_some_and(|run| run.is_over));
    let is_replayed = memo(move || {
        ["play", "step"]
            .iter()
            .any(|name| query.read().get_str(name).is_some())
            && is_over.get()
    });
    let again = memo(move || text_if(is_over.get(), "Again, slowly"));
    let page = move |is_replayed: bool| {
        if is_replayed {
            let (deck, replay) = replay(scene);
            return deck.above(vec![lede(scene), replay, findings(scene, run)]);
        }
        let controls = view! {
            <div class="goal-controls">
                {scene.takes_node().then(|| node_choice(scene, chosen))}
                {offer::button(scene, chosen, runs)}
                {link("btn", memo(move || catalog::scene_href(scene) + "&play=1"), again)}
            </div>
        };
        vec![
            lede(scene),
            controls.into_any(),
            live_stage(),
            findings(scene, run),
        ]
        .into_any()
    };
    let mode = memo(move || vec![text_if(is_replayed.get(), "replay")]);
    each_name(mode, move |mode| untrack(|| page(mode == "replay")))
}

fn lede(scene: Scene) -> AnyView {
    let name = catalog::goal_of(scene).name;
    let (lesson, words) = texts::lesson(scene);
    view! {
        <Title text=format!("{name} · Wiber") />
        <div class="lede">
            <h1 tabindex="-1">{name}</h1>
            <p class="actions"><a class="word earlier" href=prefixed("/goals")>"Things to try"</a></p>
            <p class="gloss">{explained_text(lesson, words)}</p>
        </div>
    }
    .into_any()
}

fn findings(scene: Scene, run: Memo<Option<SceneRun>>) -> AnyView {
    let steps = block(
        "goal-steps set",
        memo(move || figures::steps(run.read().as_ref())),
    );
    view! {
        <div class="two">
            {result(scene, run)}
            {section("", "Step by step", "What the gateway did, and what the nodes answered.".into_any(), vec![steps])}
        </div>
    }
    .into_any()
}

fn live_stage() -> AnyView {
    let stage = titled_stage(ClusterSignals::from_live(use_live()), None, pages::node);
    view! { <section class="the-log" aria-labelledby="the-log">{stage}</section> }.into_any()
}

fn replay(scene: Scene) -> (Deck, AnyView) {
    let replay = rest::load::<Replay>(Refresh::Never, move || {
        format!("/api/trace/replay?scene={}", scene.name())
    });
    let (deck, step) = slow_replay(
        memo(move || replay.read(|replay| replay.steps.clone())),
        memo(move || catalog::scene_href(scene)),
        catalog::scene_href(scene),
        memo(|| None),
    );
    let problem = memo(move || match replay.error.get() {
        Some(error) => error.detail,
        None => text_if(
            replay.read(|replay| replay.steps.is_empty()),
            "The gateway no longer has this run’s events. Play the scene again.",
        ),
    });
    // Without steps there is no deck, so the notice needs its own way back to the scene's button.
    let back = link(
        "btn",
        memo(move || catalog::scene_href(scene)),
        memo(move || text_if(!problem.read().is_empty(), "Back to now")),
    );
    let notice = view! { <div class="goal-controls">{paragraph("q", problem)}{back}</div> };
    (deck, vec![notice.into_any(), step].into_any())
}

/// Returns the node named in the URL, or else the scene's default node. If no node qualifies as the default right now,
/// keeps the previously chosen node.
fn chosen_node(scene: Scene) -> Memo<Option<String>> {
    let (live, query) = (use_live(), use_query_map());
    Memo::new(move |before: Option<&Option<String>>| {
        let default = || Some(SceneNodes::choose(scene, &live.nodes(), None).ok()?.target);
        let node = query
            .read()
            .get("node")
            .or_else(default)
            .or_else(|| before?.clone());
        node.filter(|_| scene.takes_node())
    })
}

fn node_choice(scene: Scene, chosen: Memo<Option<String>>) -> AnyView {
    let live = use_live();
    let link = move |id: String| {
        let (href, name) = (
            format!("{}&node={}", catalog::scene_href(scene), percent_encode(&id)),
            id.clone(),
        );
        let is_chosen = derived(move || (chosen.read().as_ref() == Some(&id)).then_some("true"));
        view! { <a href=href aria-current=is_chosen data-noscroll="">{name}</a> }.into_any()
    };
    view! {
        <nav class="goal-choice" aria-label="The scene’s node">
            <i>"On node"</i>
            {each_name(memo(move || live.node_ids()), link)}
        </nav>
    }
    .into_any()
}

fn result(scene: Scene, run: Memo<Option<SceneRun>>) -> AnyView {
    let live = use_live();
    let text = |read: fn(&SceneRun) -> Option<String>| {
        memo(move || run.read().as_ref().and_then(read).unwrap_or_default())
    };
    let played = memo(move || {
        let began = run
            .read()
            .as_ref()
            .map(|run| time_or_age_text(live, run.began_ms, live.now_ms()));
        began.map_or_default(|began| format!("From the newest run, {began}."))
    });
    let (window, slider) = window_slider();
    let has_windows = memo(move || {
        scene == Scene::Reordering && run.read().as_ref().is_some_and(|run| run.findings.is_some())
    });
    let figure = memo(move || match &*run.read() {
        Some(SceneRun {
            findings: Some(findings),
            ..
        }) => figures::findings(findings, window.get()),
        Some(run) if !run.is_over => markup!(r#"<p class="goal-blank">The scene is playing.</p>"#),
        _ => markup!(r#"<p class="goal-blank">{}</p>"#, catalog::goal_of(scene).how),
    });
    let body = view! {
        <div class="set">
            <div role="status">
                {paragraph("goal-summary", text(|run| Some(run.findings.as_ref()?.summary.clone())))}
                {paragraph("goal-summary alarm", text(|run| Some(run.problems.join(" "))))}
            </div>
            <div hidden=derived(move || !has_windows.get())>{slider}</div>
            {block("goal-figure", figure)}
        </div>
    };
    section("", "The result", span("", played), vec![body.into_any()])
}

/// Returns the index in [`WINDOWS_MS`] of the window that the URL selects, and the slider that changes it.
fn window_slider() -> (Memo<usize>, AnyView) {
    let (query, navigate) = (use_query_map(), use_navigate());
    let window = memo(move || {
        let wanted = query.read().get_str("window").and_then(|ms| ms.parse().ok());
        WINDOWS_MS
            .iter()
            .position(|ms| Some(*ms) == wanted)
            .unwrap_or(DEFAULT_WINDOW_INDEX)
    });
    let moved = move |event| {
        if let Some(ms) = event_target_value(&event)
            .parse()
            .ok()
            .and_then(|place: usize| WINDOWS_MS.get(place))
        {
            let options = NavigateOptions {
                replace: true,
                ..pages::no_scroll_options()
            };
            // Keep the replay open, because closing it would replace this slider.
            let step = query
                .read_untracked()
                .get("step")
                .map_or_default(|step| format!("&step={}", percent_encode(&step)));
            navigate(
                &format!("{}&window={ms}{step}", catalog::scene_href(Scene::Reordering)),
                options,
            );
        }
    };
    let value = derived(move || window.get().to_string());
    let words = derived(move || match WINDOWS_MS[window.get()] {
        0 => "none".to_owned(),
        ms => format!("{ms} ms"),
    });
    let slider = view! {
        <label class="goal-window">
            <i>"Window"</i>
            <input type="range" class="needs-wasm" max=(WINDOWS_MS.len() - 1).to_string() prop:value=value aria-valuetext=words on:input=moved />
            <b>{words}</b>
        </label>
    };
    (window, slider.into_any())
}
