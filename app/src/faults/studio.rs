//! The state that the components of the fault studio share, and the requests that they send to the gateway.

use std::pin::Pin;

use futures_util::future::try_join_all;
use leptos::prelude::*;
use leptos_router::hooks::use_query_map;
use serde::de::IgnoredAny;
use wiber_api::{
    faults::{FaultsReport, HealReport, Playback, Scenario},
    role::UserRole,
    words::percent_encode,
};
use wiber_protocol::status::Fault;

use super::{forecast, model::Model, scenarios::SCENARIO_SECONDS, sides};
use crate::{
    api::ApiError,
    live::{Connection, Live, use_live},
    prefix::prefixed,
    reactive::memo,
    rest::{self, Body, Loaded, Refresh},
    role::has_role,
};

/// A node, or its link to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) node: String,
    pub(super) to: Option<String>,
}

/// Returns the URL that selects the network link from `node` to `to`. If `node == to`, the URL selects the node itself.
pub(super) fn selection_href(node: &str, to: &str) -> String {
    let path = prefixed(&format!("/faults?node={}", percent_encode(node)));
    if node == to {
        path
    } else {
        format!("{path}&to={}", percent_encode(to))
    }
}

#[derive(Clone, Copy)]
pub(super) struct Studio {
    pub(super) live: Live,
    pub(super) model: Memo<Model>,
    pub(super) selection: Memo<Selection>,
    pub(super) playback: Memo<Option<Playback>>,
    pub(super) is_playing: Memo<bool>,
    /// The reason why the user cannot change faults now; `None` if the user can.
    pub(super) lock: Memo<Option<&'static str>>,
    /// The error of the newest request.
    pub(super) error: RwSignal<Option<ApiError>>,
    pub(super) report: Loaded<FaultsReport>,
}

impl Studio {
    pub(super) fn new() -> Self {
        let live = use_live();
        let model = memo(move || Model::from_nodes(&live.nodes()));
        let report = rest::load::<FaultsReport>(Refresh::Never, || "/api/faults".to_owned());
        let playback = memo(move || report.value.get()?.playback);
        let is_playing = memo(move || playback.read().as_ref().is_some_and(|playback| !playback.is_over));
        // Reload the report whenever the model changes, because another user may have started a scenario.
        Effect::new(move |before: Option<()>| {
            model.track();
            if is_playing.get() {
                live.seconds_shown();
            }
            if before.is_some() {
                report.reload();
            }
        });
        let may_operate = has_role(UserRole::Operate);
        let lock = memo(move || {
            if !may_operate {
                Some("Injecting and healing faults needs the role operate.")
            } else if live.connection() == Connection::Lost {
                Some("The gateway does not answer. This is the last known state.")
            } else {
                live.paused()
                    .then_some("The page is paused. Resume it to inject or heal faults.")
            }
        });
        Self {
            live,
            model,
            selection: selection(model),
            playback,
            is_playing,
            lock,
            error: RwSignal::new(None),
            report,
        }
    }

    pub(super) fn is_locked(self) -> bool {
        self.lock.get().is_some()
    }

    pub(super) fn set_fault(self, fault: &Fault) {
        self.request(Box::pin(post("/api/faults", Body::json(fault))));
    }

    pub(super) fn heal_everything(self) {
        self.request(Box::pin(heal()));
    }

    /// Plays a scenario. If the scenario has faults, first heals all existing faults, because they would change the result.
    pub(super) fn play(self, scenario: &Scenario) {
        let heals_first = !scenario.faults.is_empty() && !self.model.read_untracked().faults.is_empty();
        let body = Body::json(scenario);
        self.request(Box::pin(async move {
            if heals_first {
                heal().await?;
            }
            post("/api/faults/scenario", body).await
        }));
    }

    /// Cuts the nodes in `side` off from the others, and publishes messages, so that the logs show the effect. That is one
    /// request, because a leader accepts messages only briefly after it is cut off. An empty `side` restores all links.
    pub(super) fn cut_off(self, side: &[String]) {
        let mut model = self.model.get_untracked();
        // The faults of a running scenario end before the partition begins.
        let running = (self.playback.get_untracked()).filter(|playback| playback.healed_after.is_none());
        let ending = running.map_or_default(|playback| playback.scenario.faults);
        model.faults.retain(|fault| !ending.contains(fault));
        let lasting = sides::partition_faults(&model, side);
        if side.is_empty() {
            return self.request(Box::pin(async move {
                if !ending.is_empty() {
                    return heal().await;
                }
                let healing = lasting.iter().map(|fault| post("/api/faults", Body::json(fault)));
                try_join_all(healing).await.map(drop)
            }));
        }
        let scenario = Scenario {
            title: "Publishes after the partition".to_owned(),
            watch: Some(forecast::describe_publish_effect(&sides::model_after_cut(
                &model, side,
            ))),
            seconds: SCENARIO_SECONDS,
            faults: Vec::new(),
            lasting,
        };
        self.request(Box::pin(post("/api/faults/scenario", Body::json(&scenario))));
    }

    fn request(self, request: Pin<Box<dyn Future<Output = Result<(), ApiError>>>>) {
        if self.lock.get_untracked().is_none() {
            leptos::task::spawn_local(async move {
                self.error.try_set(request.await.err());
                self.report.reload();
            });
        }
    }
}

/// Reads the selection from the URL. The default is the node that was the leader when the page opened. Later elections
/// do not change the default, so that a button cannot switch to another node just before the user clicks it.
fn selection(model: Memo<Model>) -> Memo<Selection> {
    let query = use_query_map();
    let first_leader = model.read_untracked().leader.clone();
    memo(move || {
        let (query, model) = (query.get(), model.get());
        let named = |key| query.get(key).filter(|id| model.nodes.contains(id));
        let node = named("node")
            .or(first_leader.clone())
            .or(model.nodes.first().cloned())
            .unwrap_or_default();
        Selection {
            to: named("to").filter(|to| *to != node),
            node,
        }
    })
}

async fn post(path: &'static str, body: Body) -> Result<(), ApiError> {
    rest::send::<IgnoredAny>("POST", path, Some(body)).await.map(drop)
}

async fn heal() -> Result<(), ApiError> {
    let HealReport { not_healed } = rest::send("POST", "/api/faults/heal", None).await?;
    if not_healed.is_empty() {
        return Ok(());
    }
    Err(ApiError::new(format!(
        "Not everything is healed. {}",
        not_healed.join(" ")
    )))
}
