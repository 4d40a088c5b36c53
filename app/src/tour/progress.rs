//! Tracks the tour's progress by watching the cluster and the conversation. Stores the result of each scene.

use leptos::prelude::*;
use wiber_api::node_state::ClusterSummary;

use super::scenes::{AwaitedEvent, Observations, Scene};
use crate::{
    conversation::OpenConversation,
    live::{Live, use_live},
    reactive::memo,
    ui::stale::Cause,
};

#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub seen: Memo<Observations>,
    /// What the open scene waits for.
    pub step: Memo<AwaitedEvent>,
    /// The result of each finished scene.
    pub results: RwSignal<[Option<String>; Scene::ALL.len()]>,
}

impl Progress {
    pub(super) fn follow(scene: Memo<Scene>, conversation: OpenConversation) -> Self {
        let live = use_live();
        let seen = memo(move || current_observations(live, conversation));
        let results = RwSignal::new([const { None }; Scene::ALL.len()]);
        // A finished scene keeps its `Done` state until another scene is opened. If the user returns to the scene
        // later, it starts over.
        let state = Memo::new(move |before: Option<&(Scene, Option<String>, AwaitedEvent)>| {
            let scene = scene.get();
            let victim = match before.filter(|before| before.0 == scene) {
                Some(done @ (.., AwaitedEvent::Done(_))) => return done.clone(),
                Some((.., AwaitedEvent::Kill(id))) => Some(id.clone()),
                Some((_, victim, _)) => victim.clone(),
                None => None,
            };
            let step = match Cause::from_live(live) {
                Some(Cause::Lost) => AwaitedEvent::Wait("Waiting for the gateway."),
                Some(Cause::Paused) => AwaitedEvent::Wait("The page is paused. Resume it to go on."),
                None => seen.with(|seen| scene.step(seen, victim.as_deref())),
            };
            (scene, victim, step)
        });
        Effect::new(move |_| {
            if let (scene, _, AwaitedEvent::Done(result)) = state.get() {
                results.update(|results| results[scene as usize] = Some(result));
            }
        });
        Self {
            seen,
            step: memo(move || state.get().2),
            results,
        }
    }
}

fn current_observations(live: Live, conversation: OpenConversation) -> Observations {
    let (stored, has_unconfirmed) = conversation.sent_messages_state().unwrap_or_default();
    Observations {
        cluster: ClusterSummary::of_nodes(&live.nodes()),
        stored,
        has_unconfirmed,
    }
}
