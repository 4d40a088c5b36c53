//! The routes that start and stop nodes, and the routes for conversations. New scripts should use the routes under
//! `/api/`. The older ones under `/cluster/` and `/dm/` are kept for existing scripts.

use axum::{
    Json,
    extract::State,
    http::{HeaderName, StatusCode},
};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::{
    service::{
        ActionReport, Consistency, HistoryPage, MessageView, NodeAction, PublishReport, PublishRequest,
        StartReport,
    },
    view::{ClusterView, ProcessState},
};
use wiber_protocol::status::{Role, Standing};

use super::body::JsonBody;
use crate::{
    openapi::{Route, Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf},
};

/// The response header that says whether a conversation's history comes from a `strong` or a `local` read.
pub(super) const CONSISTENCY: HeaderName = HeaderName::from_static("wiber-consistency");

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new()
        .add(
            cluster,
            Route::get("/api/cluster", "get_cluster").summary(Section::Cluster, "Get the whole state"),
        )
        .add(
            nodes,
            Route::get("/cluster/nodes", "list_nodes").summary(Section::Cluster, "List the nodes"),
        )
        .add(
            start_cluster,
            Route::post("/cluster/start", "start_cluster").summary(Section::Cluster, "Start all nodes"),
        )
        .add(
            act_without_params,
            Route::post("/api/nodes/{id}/{action}", "act_on_node")
                .summary(Section::Cluster, "Start or stop a node")
                .errors(&[400]),
        )
        .add(
            publish,
            Route::post("/dm/{convo}", "publish_line")
                .summary(Section::Older, "Publish a line")
                .errors(&[409, 507]),
        )
        .add(
            history,
            Route::get("/dm/{convo}/history", "read_lines")
                .summary(Section::Older, "Read the last lines")
                .details("The header `wiber-consistency` of the answer is `strong` or `local`.")
                .with(|operation| operation.answer_header::<Consistency>(CONSISTENCY.as_str())),
        )
        .add(
            history_page::<true>,
            Route::get("/api/history/{convo}", "read_history")
                .summary(Section::Older, "Read a conversation")
                .details("Without a majority, returns what one node has."),
        )
        .add(
            kill,
            Route::post("/cluster/node/{id}/kill", "kill_node")
                .summary(Section::Older, "Kill a node")
                .errors(&[400]),
        )
        .add(
            restart,
            Route::post("/cluster/node/{id}/restart", "restart_node")
                .summary(Section::Older, "Restart a node")
                .errors(&[400]),
        )
}

async fn start_cluster(State(gateway): State<GatewayState>) -> Result<Json<StartReport>, ApiError> {
    Ok(Json(gateway.service.start_cluster().await?))
}

async fn kill(
    gateway: State<GatewayState>,
    PathOf(id): PathOf<String>,
) -> Result<Json<ActionReport>, ApiError> {
    act(gateway, PathOf((id, "kill".to_owned()))).await
}

async fn restart(
    gateway: State<GatewayState>,
    PathOf(id): PathOf<String>,
) -> Result<Json<ActionReport>, ApiError> {
    act(gateway, PathOf((id, "restart".to_owned()))).await
}

async fn act_without_params(
    gateway: State<GatewayState>,
    path: PathOf<(String, String)>,
    _: QueryOf<NoParams>,
) -> Result<Json<ActionReport>, ApiError> {
    act(gateway, path).await
}

async fn act(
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
    Ok(Json(gateway.service.act(id, action).await?))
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
    let lines = gateway.service.view().nodes.into_iter().map(|node| NodeLine {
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
    Json(gateway.service.view())
}

impl FromParams for PublishRequest {
    const NAMES: &'static [&'static str] = &["message", "sender", "message_id"];
    const IGNORES_UNKNOWN: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            message: params.required_text("message")?,
            sender: params.text("sender")?,
            message_id: params.text("message_id")?,
            exact: false,
        })
    }
}

async fn publish(
    State(gateway): State<GatewayState>,
    PathOf(convo): PathOf<String>,
    JsonBody(request): JsonBody<PublishRequest>,
) -> Result<Json<PublishReport>, ApiError> {
    // `gateway.service` is not used here, because its errors have no separate field for the message's id.
    Ok(Json(gateway.messages.publish(&convo, request).await?))
}

/// The number of records in the answer if a request for a conversation's history has no `count`.
const DEFAULT_COUNT: u64 = 50;

/// The parameters of a request for a conversation's history. Unknown parameters are an error if `STRICT` is true. The
/// older route ignores them.
#[derive(JsonSchema)]
struct HistoryQuery<const STRICT: bool> {
    /// How many of the conversation's newest records to return, at most [`wiber_api::service::HISTORY_LIMIT`].
    count: u64,
}

impl<const STRICT: bool> FromParams for HistoryQuery<STRICT> {
    const NAMES: &'static [&'static str] = &["count"];
    const IGNORES_UNKNOWN: bool = !STRICT;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            count: params.number("count")?.unwrap_or(DEFAULT_COUNT),
        })
    }
}

async fn history(
    gateway: State<GatewayState>,
    convo: PathOf<String>,
    query: QueryOf<HistoryQuery<false>>,
) -> Result<([(HeaderName, &'static str); 1], Json<Vec<MessageView>>), ApiError> {
    let Json(page) = history_page(gateway, convo, query).await?;
    Ok(([(CONSISTENCY, page.consistency.as_str())], Json(page.messages)))
}

async fn history_page<const STRICT: bool>(
    State(gateway): State<GatewayState>,
    PathOf(convo): PathOf<String>,
    QueryOf(query): QueryOf<HistoryQuery<STRICT>>,
) -> Result<Json<HistoryPage>, ApiError> {
    let count = usize::try_from(query.count).unwrap_or(usize::MAX);
    Ok(Json(gateway.service.history(convo, count).await?))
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
