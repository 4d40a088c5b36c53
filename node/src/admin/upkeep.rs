//! `/reload` and `/clean`.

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
use wiber_broker::{Broker, platform::runtime};

use super::{members::refuse, post::json_body};
use crate::reload::Reloader;

const EXAMPLE: &str = "send {}";
/// The copies of one round of cleaning, and the file that it ends in.
const ROUND_BYTES: u64 = 128 << 20;

type Refusal = (StatusCode, String);

pub(crate) fn routes(broker: Arc<Broker>, reloader: Arc<Reloader>) -> Router {
    Router::new()
        .route("/reload", post(reload).with_state(reloader))
        .route("/clean", get(progress).post(clean).with_state(broker))
}

async fn answer(work: impl Future<Output = Result<Value, Refusal>>) -> Response {
    match work.await {
        Ok(document) => Json(document).into_response(),
        Err((status, reason)) => refuse(status, &reason),
    }
}

fn unavailable(reason: impl std::fmt::Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}

async fn reload(State(reloader): State<Arc<Reloader>>, headers: HeaderMap, body: Body) -> Response {
    answer(async {
        json_body(&headers, body, EXAMPLE).await?;
        let result = runtime::blocking(move || reloader.reload())
            .await
            .map_err(unavailable)?;
        Ok(json!({ "needs_restart": result.map_err(|reason| (StatusCode::CONFLICT, reason))? }))
    })
    .await
}

async fn clean(State(broker): State<Arc<Broker>>, headers: HeaderMap, body: Body) -> Response {
    answer(async {
        json_body(&headers, body, EXAMPLE).await?;
        let replica = broker.serving().map_err(unavailable)?;
        let storage = broker.status().status().storage;
        let needed = storage.bytes.min(ROUND_BYTES);
        if storage.is_full || storage.disk.is_some_and(|disk| disk.free_bytes < needed) {
            return Err((
                StatusCode::CONFLICT,
                format!(
                    "nothing was done, because the copies need {} MiB of free disk space",
                    needed.div_ceil(1 << 20)
                ),
            ));
        }
        if let Some(Err(obstacle)) = replica.switch_format(3).await {
            return Err((
                StatusCode::CONFLICT,
                format!("this needs log format 3, but {obstacle}"),
            ));
        }
        Ok(json!({ "index": replica.erase().await.map_err(unavailable)? }))
    })
    .await
}

async fn progress(State(broker): State<Arc<Broker>>) -> Response {
    answer(async {
        let replica = broker.serving().map_err(unavailable)?;
        let clean_before = replica.erased_before().await.map_err(unavailable)?;
        Ok(json!({ "raft_id": broker.status().status().raft_id, "clean_before": clean_before }))
    })
    .await
}
