//! The routes that show the cluster, and start and stop its nodes.

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::{
    service::{ActionReport, NodeAction, StartReport},
    view::{ClusterView, ProcessState},
};
use wiber_protocol::status::{Role, Standing};

use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_look("GET /api/cluster", cluster)
        .summary("get_cluster", "Get the whole state")
        .for_look("GET /cluster/nodes", nodes)
        .summary("list_nodes", "List the nodes")
        .listed_under(Section::Simple)
        .for_operate("POST /cluster/start", start_cluster)
        .summary("start_cluster", "Start all nodes")
        .listed_under(Section::Simple)
        .function(None)
        .for_operate("POST /api/nodes/{id}/{action}", act_without_params)
        .summary("act_on_node", "Start or stop a node")
        .errors(&[400])
}

async fn start_cluster(State(gateway): State<GatewayState>) -> Json<StartReport> {
    Json(gateway.supervisor.start_all().await)
}

async fn act_without_params(
    gateway: State<GatewayState>,
    path: PathOf<(String, String)>,
    _: QueryOf<NoParams>,
) -> Result<Json<ActionReport>, ApiError> {
    act(gateway, path).await
}

pub(super) async fn act(
    State(gateway): State<GatewayState>,
    PathOf((id, action)): PathOf<(String, String)>,
) -> Result<Json<ActionReport>, ApiError> {
    let action = match action.as_str() {
        "start" => NodeAction::Start,
        "stop" => NodeAction::Stop,
        "kill" => NodeAction::Kill,
        "restart" => NodeAction::Restart,
        "freeze" => NodeAction::Freeze,
        "resume" => NodeAction::Resume,
        other => {
            let detail = format!(
                "Unknown action `{other}`: expected `start`, `stop`, `kill`, `restart`, `freeze` or `resume`."
            );
            return Err(ApiError::new(StatusCode::NOT_FOUND, detail));
        }
    };
    Ok(Json(gateway.supervisor.act(id, action).await?))
}

/// One node in the answer of `GET /cluster/nodes`. Existing scripts use the first four fields.
#[derive(Serialize, JsonSchema)]
struct NodeLine {
    id: String,
    host: String,
    port: u16,
    running: bool,
    process: ProcessState,
    /// `role` and `term` are `null` while the node sends no status.
    role: Option<Role>,
    term: Option<u64>,
    /// Whether the process is a member of the cluster.
    standing: Standing,
}

async fn nodes(State(gateway): State<GatewayState>) -> Json<Vec<NodeLine>> {
    let lines = gateway.cluster.view().nodes.into_iter().map(|node| NodeLine {
        running: node.process.is_running(),
        role: node
            .status
            .as_ref()
            .filter(|_| node.live)
            .map(|status| status.role),
        term: node
            .status
            .as_ref()
            .filter(|_| node.live)
            .map(|status| status.term),
        standing: node.standing,
        id: node.id,
        host: node.host,
        port: node.port,
        process: node.process,
    });
    Json(lines.collect())
}

async fn cluster(State(gateway): State<GatewayState>, _: QueryOf<NoParams>) -> Json<ClusterView> {
    Json(gateway.cluster.view())
}

/// Returns the error answer for an unknown path.
pub(super) fn no_such_path(path: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, format!("Unknown path {path}."))
}

/// Returns the error answer for a known path with an unsupported method.
pub(super) async fn wrong_method() -> ApiError {
    ApiError::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "This path does not support this method; the `allow` header names the supported ones.",
    )
}
