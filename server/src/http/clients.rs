//! The routes that list clients, and the routes that act as a NATS client. All of them call the nodes' admin ports.

use std::time::Duration;

use axum::{Json, extract::State, http::StatusCode};
use futures_util::future::join_all;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use wiber_api::{
    console::{AppUsers, ClusterClients},
    service::ServiceError,
};
use wiber_net::admin::{self, AdminRequest};
use wiber_protocol::{
    clients::{NatsMessage, NatsMessages, NatsRequest, NatsTail},
    config::NodeSpec,
};

use super::body::JsonBody;
use crate::{
    app_figures::AppFigures,
    node_login::admin_request_error,
    openapi::{Routes, Section},
    own_cluster::members_from_leader,
    request::{ApiError, GatewayState, NoParams, QueryOf, from_params},
};

const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a NATS request. It is longer than the node's own wait for a reply.
const NATS_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_look("GET /api/clients", list)
        .summary("list_clients", "List the connected clients")
        .section(Section::Messages)
        .for_publish("POST /api/nats/tail", tail)
        .summary("tail_subjects", "Follow NATS subjects")
        .details("Returns up to 50 messages since the session's last request. Repeat it within 10 s.")
        .for_operate("POST /api/nats/request", request)
        .summary("request_subject", "Send a NATS request")
        .errors(&[404, 504])
}

async fn call_admin_port<T: DeserializeOwned>(
    node: &NodeSpec,
    request: AdminRequest,
    timeout: Duration,
) -> Result<T, ApiError> {
    let id = &node.id;
    let reason = match admin::fetch(node, request, timeout)
        .await
        .map_err(|error| admin_request_error(id, &error))?
    {
        (StatusCode::OK, body) => match serde_json::from_slice(&body) {
            Ok(answer) => return Ok(answer),
            Err(error) => format!("The answer of {id} cannot be read: {error}."),
        },
        (status, body) => {
            return Err(ApiError::new(
                status,
                format!("{id} answers: {}.", String::from_utf8_lossy(&body).trim()),
            ));
        }
    };
    Err(ServiceError::Unavailable(reason).into())
}

fn own_nodes(gateway: &GatewayState) -> Vec<NodeSpec> {
    let members = members_from_leader(&gateway.cluster.view());
    members.into_iter().flatten().collect()
}

async fn list(State(gateway): State<GatewayState>, _: QueryOf<NoParams>) -> Json<ClusterClients> {
    let (mut nodes, mut all) = (own_nodes(&gateway), ClusterClients::default());
    nodes.sort_by(|a, b| a.id.cmp(&b.id));
    let answers = join_all(
        nodes
            .iter()
            .map(|node| call_admin_port(node, admin::get("/clients"), LIST_TIMEOUT)),
    )
    .await;
    for (node, answer) in nodes.into_iter().zip(answers) {
        match answer {
            Ok(clients) => all.nodes.push(clients),
            Err(_) => all.unknown.push(node.id),
        }
    }
    all.app_users = gateway.app_figures.as_deref().map(app_users);
    Json(all)
}

fn app_users(figures: &AppFigures) -> AppUsers {
    let health = figures.health.lock().clone();
    AppUsers {
        free_bytes: health.free_bytes,
        budget_bytes: health.budget_bytes,
        storing_most: figures.usage.lock().largest(tokio::time::Instant::now()),
        warnings: health
            .outages
            .iter()
            .map(|outage| outage.warning().to_owned())
            .collect(),
        users: figures.users() as u64,
        sockets: figures.sockets() as u64,
        subscriptions: figures.subscriptions() as u64,
        refusals: figures.refusals(),
    }
}

/// Sends the request to a running node that has a NATS port. If no node has one, sends it to the leader.
async fn call_as_nats_client<T: DeserializeOwned>(
    gateway: &GatewayState,
    path: &'static str,
    body: impl Serialize,
) -> Result<T, ApiError> {
    let view = gateway.cluster.view();
    let lacks_port = |spec: &NodeSpec| {
        view.node(&spec.id)
            .filter(|node| node.live)
            .and_then(|node| node.status.as_ref()?.nats.as_ref())
            .is_none()
    };
    let node = own_nodes(gateway)
        .into_iter()
        .min_by_key(lacks_port)
        .ok_or_else(|| ServiceError::Unavailable("No node of the cluster is running.".to_owned()))?;
    call_admin_port(
        &node,
        admin::post(path, serde_json::json!(body).to_string()),
        NATS_TIMEOUT,
    )
    .await
}

from_params!(NatsTail {
    session: required_number(),
    pattern: required_text(),
});
from_params!(NatsRequest {
    subject: required_text(),
    text: required_text(),
});

async fn tail(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(tail): JsonBody<NatsTail>,
) -> Result<Json<NatsMessages>, ApiError> {
    call_as_nats_client(&gateway, "/nats/tail", tail).await.map(Json)
}

async fn request(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(request): JsonBody<NatsRequest>,
) -> Result<Json<NatsMessage>, ApiError> {
    call_as_nats_client(&gateway, "/nats/request", request)
        .await
        .map(Json)
}

/// Calls `$JS.API.CONSUMER.<verb>`, so that the same rules hold as for NATS clients.
pub(super) async fn change_consumer(
    gateway: &GatewayState,
    verb: &str,
    [stream, name]: [&str; 2],
    text: String,
) -> Result<(), ApiError> {
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "There is no such consumer.");
    if [stream, name].iter().any(|part| part.contains('.')) {
        return Err(missing());
    }
    let reply: NatsMessage = call_as_nats_client(
        gateway,
        "/nats/request",
        NatsRequest {
            subject: format!("$JS.API.CONSUMER.{verb}.{stream}.{name}"),
            text,
        },
    )
    .await?;
    // If the reply is not JSON, report that the consumer is missing. Resetting an unknown consumer returns "no
    // responders", and that reply has no body.
    let answer: Value = serde_json::from_str(&reply.text).map_err(|_| missing())?;
    let Some(reason) = answer["error"]["description"].as_str() else {
        return Ok(());
    };
    let status = match answer["error"]["code"].as_u64() {
        Some(404) => return Err(missing()),
        Some(403) => StatusCode::FORBIDDEN,
        Some(400) => StatusCode::UNPROCESSABLE_ENTITY,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Err(ApiError::new(status, format!("The cluster answers: {reason}.")))
}
