//! The simple routes: send a line, read the last lines, and kill or restart a node.

use axum::{Json, extract::State, http::HeaderName};
use schemars::JsonSchema;
use wiber_api::service::{
    ActionReport, Consistency, HistoryPage, MessageView, PublishReport, PublishRequest,
};

use super::{body::JsonBody, rest::act};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, Params, PathOf, QueryOf, from_params},
};

/// The response header that says whether a conversation's history comes from a `strong` or a `local` read.
const CONSISTENCY_HEADER: HeaderName = HeaderName::from_static("wiber-consistency");

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Simple)
        .for_publish("POST /dm/{convo}", publish)
        .summary("publish_line", "Publish a line")
        .errors(&[409, 507])
        .for_publish("GET /dm/{convo}/history", history)
        .summary("read_lines", "Read the last lines")
        .details("The header `wiber-consistency` of the answer is `strong` or `local`.")
        .with_description_part(|operation| {
            operation.add_answer_header::<Consistency>(CONSISTENCY_HEADER.as_str());
        })
        .for_publish("GET /api/history/{convo}", history_page::<true>)
        .summary("read_history", "Read a conversation")
        .other_way_of("GET /api/topics/{topic}/records")
        .details("Without a majority, returns what one node has.")
        .for_operate("POST /cluster/node/{id}/kill", kill)
        .summary("kill_node", "Kill a node")
        .errors(&[400])
        .for_operate("POST /cluster/node/{id}/restart", restart)
        .summary("restart_node", "Restart a node")
        .errors(&[400])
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

from_params!(PublishRequest {
    message: required_text(),
    sender: text(),
    message_id: text();
    exact = false;
    seen = None;
    in_room = false
} with IGNORES_UNKNOWN);

async fn publish(
    State(gateway): State<GatewayState>,
    PathOf(convo): PathOf<String>,
    JsonBody(request): JsonBody<PublishRequest>,
) -> Result<Json<PublishReport>, ApiError> {
    Ok(Json(gateway.messages.publish(&convo, request).await?))
}

/// The number of records in the answer if a request for a conversation's history has no `count`.
const DEFAULT_COUNT: u64 = 50;

/// The parameters of a request for a conversation's history. Unknown parameters are an error if `STRICT` is true, and
/// are ignored otherwise.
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
    Ok((
        [(CONSISTENCY_HEADER, page.consistency.as_str())],
        Json(page.messages),
    ))
}

async fn history_page<const STRICT: bool>(
    State(gateway): State<GatewayState>,
    PathOf(convo): PathOf<String>,
    QueryOf(query): QueryOf<HistoryQuery<STRICT>>,
) -> Result<Json<HistoryPage>, ApiError> {
    let count = usize::try_from(query.count).unwrap_or(usize::MAX);
    Ok(Json(gateway.messages.history(&convo, count).await?))
}
