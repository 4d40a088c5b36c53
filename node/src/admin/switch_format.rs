//! `POST /switch-format`: switches the cluster to the newest log format. Only the leader does that.

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode},
    response::Response,
};
use serde::Deserialize;
use serde_json::{Value, json};
use wiber_broker::{Controls, SwitchError};
use wiber_protocol::upkeep::NEWEST_LOG_FORMAT;

use super::{Refusal, login::OperatorAccess, post::json_body, upkeep::answer};

const EXAMPLE: &str = r#"send JSON such as {"log_format": 8}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    log_format: u32,
}

pub(super) async fn post(
    OperatorAccess(controls): OperatorAccess,
    headers: HeaderMap,
    body: Body,
) -> Response {
    answer(switch(&controls, &headers, body)).await
}

/// Switches to the requested log format. Returns a JSON object with the old format (`before`) and the new one
/// (`log_format`).
async fn switch(controls: &Controls, headers: &HeaderMap, body: Body) -> Result<Value, Refusal> {
    let Request { log_format } = serde_json::from_slice(&json_body(headers, body, EXAMPLE).await?)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}: {EXAMPLE}")))?;
    if log_format > NEWEST_LOG_FORMAT {
        let reason = format!("this node knows the log formats up to {NEWEST_LOG_FORMAT}");
        return Err((StatusCode::BAD_REQUEST, reason));
    }
    let switched = controls.switch_format(log_format).await;
    let (before, now) = switched.map_err(|error| match error {
        SwitchError::NotLeading => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        SwitchError::Blocked(_) => {
            let reason = format!("not every member is known to read log format {log_format}: {error}");
            (StatusCode::CONFLICT, reason)
        }
    })?;
    Ok(json!({ "before": before, "log_format": now }))
}
