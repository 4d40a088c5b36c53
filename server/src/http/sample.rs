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

async fn start(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<SampleState>, ApiError> {
    let client = gateway.messages.running_client()?;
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
