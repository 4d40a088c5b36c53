//! `/backup` streams a backup of the cluster, and `/backup/entries` continues one. See [`wiber_folder::backup`].

use axum::{
    Extension,
    body::Body,
    extract::Query,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use wiber_broker::{BackupError, Session};
use wiber_protocol::ids::ClusterId;

use super::{login::forbidden, post::json_body};

const BINARY_CONTENT_TYPE: [(header::HeaderName, &str); 1] =
    [(header::CONTENT_TYPE, "application/octet-stream")];

#[derive(Deserialize)]
pub(super) struct Position {
    cluster_id: ClusterId,
    after: u64,
    checksum: Option<u32>,
}

pub(super) async fn handle(Extension(session): Extension<Session>) -> Response {
    let parts = session.backup().await;
    parts.map_or_else(refuse, |parts| {
        (BINARY_CONTENT_TYPE, Body::from_stream(parts)).into_response()
    })
}

pub(super) async fn entries(Extension(session): Extension<Session>, Query(at): Query<Position>) -> Response {
    let piece = session.backup_piece(at.cluster_id, at.after, at.checksum).await;
    piece.map_or_else(refuse, |piece| (BINARY_CONTENT_TYPE, piece).into_response())
}

pub(super) async fn news(Extension(session): Extension<Session>, headers: HeaderMap, body: Body) -> Response {
    let news = match json_body(&headers, body, "`wiber backup` sends it").await {
        Ok(body) => serde_json::from_slice(&body),
        Err(refusal) => return refusal.into_response(),
    };
    match news {
        Ok(news) => (session.note_backup(news)).map_or_else(refuse, |()| "{}".into_response()),
        Err(error) => (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
    }
}

fn refuse(error: BackupError) -> Response {
    let status = match error {
        BackupError::Forbidden(error) => return forbidden(error),
        BackupError::Deleted(_) => StatusCode::GONE,
        BackupError::OtherHistory(_) => StatusCode::CONFLICT,
        BackupError::OtherCluster => StatusCode::MISDIRECTED_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{error}\n")).into_response()
}
