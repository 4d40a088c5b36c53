//! `/backup`: streams a backup of the cluster, see [`wiber_folder::backup`].

use axum::{
    body::Body,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};

use super::Admin;

pub(super) async fn handle(State(admin): State<Admin>) -> Response {
    match admin.source.backup().await {
        Ok(parts) => {
            let content_type = [(header::CONTENT_TYPE, "application/octet-stream")];
            (content_type, Body::from_stream(parts)).into_response()
        }
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}
