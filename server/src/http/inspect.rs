//! The routes that look into the nodes: log entries, recent activity, and the invariant checks.

use std::time::Duration;

use axum::{Json, extract::State, http::StatusCode};
use futures_util::future::join_all;
use schemars::JsonSchema;
use wiber_api::{
    activity::ActivityReport, invariants::InvariantsReport, service::ServiceError, stage::NewestEntries,
};
use wiber_net::admin;
use wiber_protocol::log_page::LogPage;

use crate::{
    node_login::admin_request_error,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const NEWEST_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_look("GET /api/trend", trend)
        .summary("get_trend", "Get the last hour of a rate or a lag")
        .for_look("GET /api/nodes/{id}/log", log)
        .summary("get_log_entries", "Describe log entries of a node")
        .details("The entries and segment files around an index, without message bodies.")
        .errors(&[400])
        .for_look("GET /api/entries", newest_entries)
        .summary("get_entries", "Describe log entries of all nodes")
        .details("Has no message bodies, and leaves out a node that does not answer within half a second.")
        .for_look("GET /api/activity", activity)
        .summary("get_activity", "Get recent times and rates")
        .for_look("GET /api/invariants", invariants)
        .summary("get_invariants", "Get the invariant checks")
}

#[derive(JsonSchema)]
struct EntriesQuery {
    /// Returns the entries around this index. By default, the newest entries are returned.
    index: Option<u64>,
}

from_params!(EntriesQuery { index: number() });

async fn log(
    State(gateway): State<GatewayState>,
    PathOf(id): PathOf<String>,
    QueryOf(query): QueryOf<EntriesQuery>,
) -> Result<Json<LogPage>, ApiError> {
    read_log(&gateway, &id, query.index, LOG_TIMEOUT).await.map(Json)
}

async fn newest_entries(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<EntriesQuery>,
) -> Json<NewestEntries> {
    let nodes = gateway.cluster.nodes();
    let asked = nodes.iter().filter(|node| node.takes_part());
    let pages = join_all(asked.map(|node| read_log(&gateway, &node.id, query.index, NEWEST_TIMEOUT))).await;
    let mut entries: Vec<_> = pages
        .into_iter()
        .flatten()
        .flat_map(|page| page.entries)
        .collect();
    entries.sort_by_key(|entry| (entry.index, entry.term));
    entries.dedup();
    Json(NewestEntries { entries })
}

async fn read_log(
    gateway: &GatewayState,
    id: &str,
    index: Option<u64>,
    timeout: Duration,
) -> Result<LogPage, ApiError> {
    let spec = gateway.supervisor.running_spec(id)?;
    let mut request = admin::get("/log");
    if let Some(index) = index {
        *request.uri_mut() = format!("/log?index={index}")
            .parse()
            .expect("digits are valid in a query");
    }
    let (status, body) = admin::fetch(&spec, request, timeout)
        .await
        .map_err(|error| admin_request_error(id, &error))?;
    let page = match status {
        StatusCode::OK => serde_json::from_slice(&body)
            .map_err(|error| format!("The answer of {id} cannot be read: {error}.")),
        _ => Err(format!(
            "{id} answered: {}.",
            String::from_utf8_lossy(&body).trim()
        )),
    };
    Ok(page.map_err(ServiceError::Unavailable)?)
}

async fn activity(State(gateway): State<GatewayState>, _: QueryOf<NoParams>) -> Json<ActivityReport> {
    Json(gateway.cluster.activity())
}

async fn invariants(State(gateway): State<GatewayState>, _: QueryOf<NoParams>) -> Json<InvariantsReport> {
    Json(gateway.cluster.invariants())
}

#[derive(JsonSchema)]
struct TrendQuery {
    /// If set, the response has the messages per second of this topic instead of the whole cluster.
    topic: Option<String>,
    /// If set, the response is the history of this group's lag on the topic.
    group: Option<String>,
}

from_params!(TrendQuery {
    topic: text(),
    group: text(),
});

async fn trend(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<TrendQuery>,
) -> Json<wiber_api::console::Trend> {
    Json(
        gateway
            .trends
            .trend_of(&(query.topic.unwrap_or_default(), query.group.unwrap_or_default())),
    )
}
