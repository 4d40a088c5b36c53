//! `POST /restore` runs one step of restoring topics from a backup. See [`wiber_protocol::restore`].

use axum::{
    Extension, Json,
    body::{Body, HttpBody as _},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};
use wiber_broker::{RestoreError, Session};
use wiber_protocol::{codec::Reader, import::MAX_REQUEST_BYTES};

use super::{login::forbidden, members::refuse, post::binary_body};

pub(super) async fn post(Extension(session): Extension<Session>, headers: HeaderMap, body: Body) -> Response {
    if let Err(error) = session.check_restorer() {
        return forbidden(error.to_string());
    }
    let bytes = body.size_hint().upper().and_then(|bytes| bytes.try_into().ok());
    let _memory = session
        .input_budget()
        .reserve_large_input(bytes.unwrap_or(MAX_REQUEST_BYTES).min(MAX_REQUEST_BYTES))
        .await;
    let bytes = binary_body(
        &headers,
        body,
        "`wiber restore --topic` sends it",
        MAX_REQUEST_BYTES,
    )
    .await;
    let request = match bytes.map(|bytes| Reader::new(bytes).get("request")) {
        Ok(Ok(request)) => request,
        Ok(Err(error)) => return refuse(StatusCode::BAD_REQUEST, &error.to_string()),
        Err((status, reason)) => return refuse(status, &reason),
    };
    match session.restore(request).await {
        Ok(standing) => Json(standing).into_response(),
        Err(RestoreError::Forbidden(reason)) => forbidden(reason),
        Err(RestoreError::NotNow(reason)) => refuse(StatusCode::SERVICE_UNAVAILABLE, &reason),
        Err(RestoreError::Refused(reason)) => refuse(StatusCode::CONFLICT, &reason),
    }
}
