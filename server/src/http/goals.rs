//! The routes of the Goals page.

use axum::{Json, extract::State};
use wiber_api::goals::{Scene, SceneRequest, SceneRuns};

use super::body::JsonBody;
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Dashboard)
        .for_look("GET /api/goals", list)
        .summary("list_scene_runs", "Get the newest run of each scene")
        .for_operate("POST /api/goals", play)
        .summary("play_scene", "Play a scene")
        .details(
            "Kills, freezes, cuts off or delays one node for some seconds. Answers when the scene has begun.",
        )
        .errors(&[400])
}

async fn list(State(gateway): State<GatewayState>, _: QueryOf<NoParams>) -> Json<SceneRuns> {
    Json(gateway.goals.runs())
}

async fn play(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(request): JsonBody<SceneRequest>,
) -> Result<Json<SceneRuns>, ApiError> {
    gateway.goals.begin(&request)?;
    Ok(Json(gateway.goals.runs()))
}

from_params!(SceneRequest {
    scene: one_of(&Scene::ALL_WITH_NAMES) => given,
    node: text(),
} then check_node);

fn check_node(request: &SceneRequest) -> Result<(), ApiError> {
    if request.node.is_some() && !request.scene.takes_node() {
        return Err(ApiError::invalid(
            "`node` is only for the scenes `recovery` and `reads`.",
        ));
    }
    Ok(())
}
