//! The two routes of the app port. They authorise only by token, and ignore cookies, origin and address. So a page of
//! another site cannot use a browser's cookies to gain access.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Extension, Json, Router,
    extract::{ConnectInfo, State},
    http::StatusCode,
    response::Response,
    routing::get,
};
use serde_json::{Value, json};

use super::{
    mailbox::Mailbox,
    port::Port,
    session::Session,
    socket::UserSocket,
    wire::{Codec, JSON_PROTOCOL, PROTOBUF_PROTOCOL},
};
use crate::{
    app_figures::Cause,
    connections::Waiting,
    http::Authenticated,
    request::ApiError,
    ws::{Sockets, Upgrade},
};

pub(super) const SOCKET_PATH: &str = "/connection/websocket";
/// The largest length that RFC 6455 allows. A socket reads a long frame in parts, and limits each command instead.
const MAX_FRAME_BYTES: usize = usize::MAX / 2;

pub(super) fn router(port: Arc<Port>, sockets: Sockets) -> Router {
    let unknown = format!("This port serves only {SOCKET_PATH} and /healthz.");
    Router::new()
        .route(SOCKET_PATH, get(open))
        .route("/healthz", get(health))
        .fallback((StatusCode::NOT_FOUND, Json(json!({"detail": unknown}))))
        .with_state((port, sockets))
}

async fn health(State((port, _)): State<(Arc<Port>, Sockets)>) -> (StatusCode, Json<Value>) {
    match port.store.check_ready().await {
        Ok(()) => (StatusCode::OK, Json(json!({"status": "ok"}))),
        Err(detail) => (StatusCode::SERVICE_UNAVAILABLE, Json(json!({"detail": detail}))),
    }
}

async fn open(
    State((port, sockets)): State<(Arc<Port>, Sockets)>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Extension(upgraded): Extension<Authenticated>,
    mut upgrade: Upgrade,
) -> Result<Response, ApiError> {
    (port.store.check_nodes()).map_err(|detail| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail))?;
    let codec = if upgrade.select_protocol(PROTOBUF_PROTOCOL) {
        Codec::Protobuf
    } else {
        upgrade.select_protocol(JSON_PROTOCOL);
        Codec::Json
    };
    let stranger = port.strangers.add(peer.ip());
    let session = Session::new(
        port.clone(),
        Mailbox::new(codec, upgrade.connection.clone()),
        stranger.verified.clone(),
    );
    let serve = |socket| {
        let mut socket = UserSocket::new(socket, session, stranger);
        async move { socket.run().await }
    };
    let answer = sockets.run(upgrade, Waiting::Socket, MAX_FRAME_BYTES, serve);
    let answer = answer.inspect_err(|_| {
        port.roster.figures.count_refusal(Cause::Connections);
        port.store.note_refused_socket();
    })?;
    // Exempt this socket from the HTTP server's limits on unauthenticated connections. From here until it
    // authenticates, only `strangers` limits the socket, whichever address it comes from.
    upgraded.0.cancel();
    Ok(answer)
}
