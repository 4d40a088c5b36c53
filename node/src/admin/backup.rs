//! `/backup`: streams a backup of the cluster, see [`wiber_folder::backup`].

use axum::{
    Extension,
    body::Body,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use wiber_broker::{BackupError, Session};

use super::login::forbidden;

pub(super) async fn handle(Extension(session): Extension<Session>) -> Response {
    match session.backup().await {
        Ok(parts) => {
            let content_type = [(header::CONTENT_TYPE, "application/octet-stream")];
            (content_type, Body::from_stream(parts)).into_response()
        }
        Err(BackupError::Forbidden(error)) => forbidden(error),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}
