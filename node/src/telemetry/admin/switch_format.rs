//! `POST /switch-format`: switches the cluster to the newest log format. Only the leader does that.

use axum::{
    Json,
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};
use serde::Deserialize;
use serde_json::json;
use wiber_protocol::upkeep::NEWEST_LOG_FORMAT;

use super::{Admin, members::refuse, post::json_body};
use crate::{leadership::Leader, log_format::Switch};

const EXAMPLE: &str = r#"send JSON such as {"log_format": 3}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    log_format: u32,
}

pub(super) async fn post(State(admin): State<Admin>, headers: HeaderMap, body: Body) -> Response {
    match switch(&admin, &headers, body).await {
        Ok((before, now)) => Json(json!({ "before": before, "log_format": now })).into_response(),
        Err((status, reason)) => refuse(status, &reason),
    }
}

/// Returns the format before and after the switch.
async fn switch(admin: &Admin, headers: &HeaderMap, body: Body) -> Result<(u32, u32), (StatusCode, String)> {
    let Request { log_format } = serde_json::from_slice(&json_body(headers, body, EXAMPLE).await?)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}: {EXAMPLE}")))?;
    if !(1..=NEWEST_LOG_FORMAT).contains(&log_format) {
        let reason = format!("this node knows the log formats 1 to {NEWEST_LOG_FORMAT}");
        return Err((StatusCode::BAD_REQUEST, reason));
    }
    let no_leader = || {
        let reason = "this node does not lead with a majority: ask the leader that /members names";
        (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned())
    };
    let replica = admin.operator.replica.get().ok_or_else(no_leader)?;
    let Leader::Own { term } = replica.leader() else {
        return Err(no_leader());
    };
    let (format, before) = (&replica.log_format, replica.log_format.current());
    match format.switch(term, log_format).await {
        Switch::Done => Ok((before, format.current())),
        Switch::Blocked => {
            let obstacle = format
                .obstacle(log_format)
                .unwrap_or_else(|| "try again".to_owned());
            let reason = format!("not every member is known to read log format {log_format}: {obstacle}");
            Err((StatusCode::CONFLICT, reason))
        }
        Switch::Undecided => Err(no_leader()),
    }
}
