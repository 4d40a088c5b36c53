//! The routes that start and remove the sample traffic.

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, QueryOf},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_operate("POST /api/sample", start)
        .summary("start_sample", "Start sample traffic")
        .errors(&[409])
        .for_operate("DELETE /api/sample", remove)
        .summary("remove_sample", "Stop the sample traffic and delete its topics")
        .errors(&[409])
}

#[derive(Serialize, JsonSchema)]
struct SampleState {
    running: bool,
}

fn sample_state_response(
    gateway: &GatewayState,
    result: anyhow::Result<()>,
) -> Result<Json<SampleState>, ApiError> {
    result.map_err(|error| {
        ApiError::new(
            StatusCode::CONFLICT,
            format!("The sample traffic cannot be changed: {error:#}."),
        )
    })?;
    Ok(Json(SampleState {
        running: gateway.sample.is_running(),
    }))
}

async fn start(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    let (client, view) = (gateway.messages.running_client()?, gateway.cluster.view());
    let mut statuses = view
        .nodes
        .iter()
        .filter(|node| node.live)
        .filter_map(|node| node.status.as_ref());
    if statuses.any(|status| status.record_count > 0 && status.log_format < Some(4)) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "The sample needs log format 4, which older versions cannot read. See `wiber switch-format`.",
        ));
    }
    sample_state_response(&gateway, gateway.sample.start(client).await)
}

async fn remove(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    sample_state_response(
        &gateway,
        gateway.sample.remove(gateway.messages.running_client()?).await,
    )
}
