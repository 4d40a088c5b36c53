//! The routes that start and remove the sample traffic.

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::view::NodeView;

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
        .section(Section::Dashboard)
        .for_operate("POST /api/sample/chat", start_talk)
        .summary("start_sample_chat", "Start the sample conversation")
        .errors(&[409])
        .for_operate("DELETE /api/sample/chat", remove_talk)
        .summary(
            "remove_sample_chat",
            "Stop the sample conversation and delete its topic",
        )
        .errors(&[409])
}

#[derive(Serialize, JsonSchema)]
struct SampleState {
    running: bool,
}

fn refusal(error: &anyhow::Error) -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        format!("The sample traffic cannot be changed: {error:#}."),
    )
}

/// Refuses a sample that would raise the log format of a cluster with data.
fn check_log_format(gateway: &GatewayState) -> Result<(), ApiError> {
    let view = gateway.cluster.view();
    let mut statuses = view.nodes.iter().filter_map(NodeView::live_status);
    if statuses.any(|status| status.record_count > 0 && status.log_format < Some(4)) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "The sample needs log format 4, which older versions cannot read. See `wiber switch-format`.",
        ));
    }
    Ok(())
}

async fn start(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    let client = gateway.messages.running_client()?;
    check_log_format(&gateway)?;
    let shop = &gateway.sample.shop;
    shop.start(client).await.map_err(|error| refusal(&error))?;
    Ok(Json(SampleState {
        running: shop.is_running(),
    }))
}

async fn remove(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    let client = gateway.messages.running_client()?;
    let shop = &gateway.sample.shop;
    shop.remove(client).await.map_err(|error| refusal(&error))?;
    Ok(Json(SampleState {
        running: shop.is_running(),
    }))
}

async fn start_talk(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    let client = gateway.messages.running_client()?;
    check_log_format(&gateway)?;
    let talk = &gateway.sample.talk;
    talk.start(client).await.map_err(|error| refusal(&error))?;
    Ok(Json(SampleState {
        running: talk.is_running(),
    }))
}

async fn remove_talk(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    let client = gateway.messages.running_client()?;
    let talk = &gateway.sample.talk;
    talk.remove(client).await.map_err(|error| refusal(&error))?;
    Ok(Json(SampleState {
        running: talk.is_running(),
    }))
}
