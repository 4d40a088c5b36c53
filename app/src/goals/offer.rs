//! The single button of a scene. It starts the nodes, enables faults, or plays the scene, whichever is needed next.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{
    faults::FaultsReport,
    goals::{Scene, SceneNodes, SceneRequest, SceneRuns},
    injected,
    node_state::ClusterSummary,
    role::UserRole,
    view::NodeView,
};

use super::texts::consequence;
use crate::{
    api::{ApiError, start_cluster},
    live::use_live,
    reactive::{derived, memo},
    rest::{self, Body, Loaded, Refresh},
    role::{IsPlayground, has_role},
    ui::{ErrorNote, parts::Operation, stale::Cause},
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum OfferedAction {
    Start,
    AllowFaults,
    Play,
    Nothing,
}

/// Returns the action that the button offers now, and a sentence that describes the action.
fn offered_action(
    scene: Scene,
    nodes: &[NodeView],
    chosen: Option<&str>,
    can_allow: bool,
) -> (OfferedAction, String) {
    let cast = match SceneNodes::choose(scene, nodes, chosen) {
        Ok(cast) => cast,
        Err(why) => {
            let cluster = ClusterSummary::of_nodes(nodes);
            let helps = cluster.startable.iter().any(|id| cluster.lost.contains(id));
            return (
                if helps {
                    OfferedAction::Start
                } else {
                    OfferedAction::Nothing
                },
                why,
            );
        }
    };
    let mut voters = nodes.iter().filter(|node| cast.voters.contains(&node.id));
    if !scene.needs_faults() || voters.all(injected::accepts_faults) {
        (OfferedAction::Play, consequence(scene, &cast))
    } else if can_allow {
        (
            OfferedAction::AllowFaults,
            "This scene needs faults, which hit the real nodes. They stay allowed until the gateway ends."
                .to_owned(),
        )
    } else {
        (
            OfferedAction::Nothing,
            "This scene needs nodes that run with --allow-faults.".to_owned(),
        )
    }
}

async fn run_offered_action(
    offer: OfferedAction,
    request: SceneRequest,
    runs: Loaded<SceneRuns>,
) -> Result<String, ApiError> {
    match offer {
        OfferedAction::Start => {
            if let Some(failed) = start_cluster().await?.errors.first() {
                return Err(ApiError::new(format!("{}: {}", failed.node, failed.error)));
            }
        }
        OfferedAction::AllowFaults => _ = rest::send::<IgnoredAny>("POST", "/api/faults/allow", None).await?,
        OfferedAction::Play => {
            runs.value.try_set(Some(
                rest::send("POST", "/api/goals", Some(Body::json(&request))).await?,
            ));
            // Reload the runs. This also discards the answer to any older request still in flight, which would
            // overwrite the value that was just set.
            runs.reload();
        }
        OfferedAction::Nothing => {}
    }
    Ok(String::new())
}

pub(super) fn button(scene: Scene, chosen: Memo<Option<String>>, runs: Loaded<SceneRuns>) -> AnyView {
    let (live, may_operate, operation) = (use_live(), has_role(UserRole::Operate), Operation::default());
    let faults = rest::load::<FaultsReport>(Refresh::Never, || "/api/faults".to_owned());
    let state = memo(move || {
        let why = match Cause::from_live(live) {
            _ if !may_operate => "Playing a scene needs the role operate.",
            Some(Cause::Lost) => "The gateway does not answer.",
            Some(Cause::Paused) => "The page is paused. Resume it to go on.",
            None if runs.read(|all| all.runs.iter().any(|run| !run.is_over)) => {
                "A scene is playing. The gateway undoes its changes, even if you leave."
            }
            None => {
                return offered_action(
                    scene,
                    &live.nodes(),
                    chosen.read().as_deref(),
                    faults.read(|faults| faults.can_allow),
                );
            }
        };
        (OfferedAction::Nothing, why.to_owned())
    });
    let offer = move || state.read().0;
    let is_off = move || offer() == OfferedAction::Nothing || operation.is_running.get();
    let is_playground = use_context().is_some_and(|IsPlayground(is)| is);
    let asks = move || matches!(offer(), OfferedAction::AllowFaults | OfferedAction::Play) && !is_playground;
    let act = move || {
        operation.start(run_offered_action(
            offer(),
            SceneRequest {
                scene,
                node: chosen.get(),
            },
            runs,
        ));
    };
    let press = move |event: leptos::ev::MouseEvent| {
        // Ignore the second click of a double click, so that a double click on "Start the nodes" does not also kill a
        // node.
        if event.detail() <= 1 && !asks() && !is_off() {
            act();
        }
    };
    let label = derived(move || match offer() {
        OfferedAction::Start => "Start the nodes",
        OfferedAction::AllowFaults => "Switch faults on",
        OfferedAction::Play | OfferedAction::Nothing => "Play the scene",
    });
    let sentence = derived(move || state.get().1);
    view! {
        <div class="goal-offer">
            <button
                type="button"
                class="btn primary needs-wasm"
                aria-describedby="goal-effect"
                aria-disabled=derived(move || is_off().then_some("true"))
                popovertarget=derived(move || (asks() && !is_off()).then_some("goal-question"))
                on:click=press
            >
                {label}
            </button>
            <p id="goal-effect" class="small q">{sentence}</p>
            <div id="goal-question" popover="auto" role="alertdialog" aria-label="Disturb this cluster?">
                <p><b>"Disturb this cluster? "</b>{sentence}</p>
                <button type="button" class="btn" popovertarget="goal-question" autofocus>"Leave it alone"</button>
                <button type="button" class="btn alarm" popovertarget="goal-question" on:click=move |_| if asks() { act(); }>
                    "Yes, do it"
                </button>
            </div>
            <ErrorNote error=derived(move || operation.result.get().and_then(Result::err).or_else(|| runs.error.get())) />
        </div>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use wiber_api::fixture::{live_node, unstarted_node};
    use wiber_protocol::status::Role;

    use super::*;

    #[test]
    fn the_button_first_offers_what_the_scene_lacks() {
        assert_eq!(
            offered_action(Scene::Reads, &["n1", "n2", "n3"].map(unstarted_node), None, true).0,
            OfferedAction::Start
        );
        let nodes = [
            live_node("n1", Role::Leader, 8),
            live_node("n2", Role::Follower, 8),
            live_node("n3", Role::Follower, 8),
        ];
        assert_eq!(
            offered_action(Scene::Reads, &nodes, None, true).0,
            OfferedAction::AllowFaults
        );
        assert_eq!(
            offered_action(Scene::Reads, &nodes, None, false).0,
            OfferedAction::Nothing
        );
        assert_eq!(
            offered_action(Scene::Dedup, &nodes, None, false).0,
            OfferedAction::Play
        );
    }
}
