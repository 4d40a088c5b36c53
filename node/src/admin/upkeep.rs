//! `/reload`, `/clean` and `/clean/cancel`.

use std::sync::Arc;

use axum::{
    Json, Router,
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use serde_json::{Value, json};
use wiber_broker::{CleanError, EraseError, platform::runtime};

use super::{
    Refusal,
    login::{MonitorAccess, OperatorAccess},
    members::refuse,
    post::json_body,
};
use crate::reload::Reloader;

const EXAMPLE: &str = "send {}";

pub(crate) fn routes(reloader: Arc<Reloader>) -> Router {
    Router::new()
        .route("/reload", post(reload).with_state(reloader))
        .route("/clean", get(progress).post(clean))
        .route("/clean/cancel", post(cancel))
}

/// Answers with the document, or with the refusal as JSON.
pub(super) async fn answer(work: impl Future<Output = Result<Value, Refusal>>) -> Response {
    match work.await {
        Ok(document) => Json(document).into_response(),
        Err((status, reason)) => refuse(status, &reason),
    }
}

fn unavailable(reason: impl std::fmt::Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}

async fn reload(
    _: OperatorAccess,
    State(reloader): State<Arc<Reloader>>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    answer(async {
        json_body(&headers, body, EXAMPLE).await?;
        let reading = reloader.clone();
        let result = runtime::blocking(move || reading.reload())
            .await
            .map_err(unavailable)?;
        let needs_restart = result.map_err(|reason| (StatusCode::CONFLICT, reason))?;
        Ok(json!({ "needs_restart": needs_restart, "differences": reloader.differences().await }))
    })
    .await
}

async fn clean(OperatorAccess(controls): OperatorAccess, headers: HeaderMap, body: Body) -> Response {
    answer(async {
        json_body(&headers, body, EXAMPLE).await?;
        let index = controls.clean().await.map_err(|error| match error {
            CleanError::NotNow(EraseError::DiskFull(_)) => (StatusCode::CONFLICT, error.to_string()),
            error => unavailable(error),
        })?;
        Ok(json!({ "index": index }))
    })
    .await
}

async fn cancel(OperatorAccess(controls): OperatorAccess, headers: HeaderMap, body: Body) -> Response {
    answer(async {
        json_body(&headers, body, EXAMPLE).await?;
        let cancelled = controls.cancel_clean().await.map_err(unavailable)?;
        // The `wiber` of the previous release needs the second key.
        Ok(json!({ "cancelled": cancelled, "may_resume": false }))
    })
    .await
}

async fn progress(
    OperatorAccess(controls): OperatorAccess,
    MonitorAccess(report): MonitorAccess,
) -> Response {
    answer(async {
        let clean_before = controls.cleaned_before().await.map_err(unavailable)?;
        Ok(json!({
            "raft_id": report.status().raft_id,
            "clean_before": clean_before,
            "cleans_up_to": controls.erasure_end_index().map_err(unavailable)?,
            "bytes_left": controls.bytes_left_to_erase().map_err(unavailable)?,
        }))
    })
    .await
}
