//! `/clients` lists the connections of all ports for clients. `/nats/tail` and `/nats/request` act like a NATS client with the
//! rights of the request's user.

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use wiber_broker::{Report, Session};
use wiber_protocol::clients::{NatsMessage, NatsMessages, NatsRequest, NatsTail, NodeClients};

use super::{
    Refusal,
    login::{MonitorAccess, OperatorAccess},
    post::large_json_body,
};

const MAX_BODY_BYTES: usize = 128 << 10;

/// The operations that the client ports provide for these routes.
pub(crate) trait Ports: Send + Sync {
    fn clients(&self, report: &Report) -> NodeClients;
    fn tail(&self, tail: NatsTail, session: &Session) -> Result<NatsMessages, Refusal>;
    fn request(&self, request: NatsRequest, session: Session) -> BoxFuture<'_, Result<NatsMessage, Refusal>>;
}

type PortsState = State<Arc<dyn Ports>>;

pub(crate) fn routes(ports: Arc<dyn Ports>) -> Router {
    Router::new()
        .route(
            "/clients",
            get(async |ports: PortsState, MonitorAccess(report)| Json(ports.clients(&report))),
        )
        .route("/nats/tail", post(tail))
        .route("/nats/request", post(request))
        .with_state(ports)
}

async fn read<T: DeserializeOwned>(headers: &HeaderMap, body: Body) -> Result<T, Refusal> {
    let bytes = large_json_body(headers, body, "see docs/reference/http.md", MAX_BODY_BYTES).await?;
    serde_json::from_slice(&bytes).map_err(|error| (StatusCode::UNPROCESSABLE_ENTITY, error.to_string()))
}

async fn tail(
    MonitorAccess(report): MonitorAccess,
    ports: PortsState,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<NatsMessages>, Refusal> {
    ports
        .tail(read(&headers, body).await?, report.session())
        .map(Json)
}

async fn request(
    _: OperatorAccess,
    ports: PortsState,
    Extension(session): Extension<Session>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<NatsMessage>, Refusal> {
    ports
        .request(read(&headers, body).await?, session)
        .await
        .map(Json)
}
