//! Injects faults at run time. `POST /faults/clock` accepts a `ClockFault`. `POST /faults/set` accepts a [`Fault`] for
//! a link or the disk. `POST /faults/heal` ends all injected faults.

use axum::{
    Json,
    body::Body,
    http::{HeaderMap, StatusCode},
};
use serde::de::{DeserializeOwned, IgnoredAny};
use wiber_broker::clock::FaultError;
use wiber_protocol::status::{Fault, InjectedFault};

use super::{Refusal, login::OperatorAccess, post::json_body};

const CLOCK_EXAMPLE: &str = r#"send JSON such as {"skew_ms": 250, "drift_ppm": 30}"#;
const SET_EXAMPLE: &str = r#"send JSON such as {"kind": "delay", "node": "n1", "to": "n2", "amount": 40}"#;

pub(super) async fn clock(
    OperatorAccess(controls): OperatorAccess,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<InjectedFault>, Refusal> {
    to_json_or_refusal(controls.inject_clock(read(&headers, body, CLOCK_EXAMPLE).await?))
}

/// Answers with the faults that are now in effect.
pub(super) async fn set(
    OperatorAccess(controls): OperatorAccess,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Vec<Fault>>, Refusal> {
    to_json_or_refusal(controls.set_fault(read(&headers, body, SET_EXAMPLE).await?))
}

pub(super) async fn heal(
    OperatorAccess(controls): OperatorAccess,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Vec<Fault>>, Refusal> {
    read::<IgnoredAny>(&headers, body, "send {}").await?;
    to_json_or_refusal(controls.heal_faults())
}

async fn read<T: DeserializeOwned>(headers: &HeaderMap, body: Body, example: &str) -> Result<T, Refusal> {
    let bytes = json_body(headers, body, example)
        .await
        .map_err(|(status, reason)| (status, format!("{reason}\n")))?;
    let invalid = |reason: &str| (StatusCode::UNPROCESSABLE_ENTITY, format!("{reason}: {example}\n"));
    if bytes.trim_ascii_start().first() != Some(&b'{') {
        return Err(invalid("the body is not a JSON object"));
    }
    serde_json::from_slice(&bytes).map_err(|error| invalid(&error.to_string()))
}

fn to_json_or_refusal<T>(result: Result<T, FaultError>) -> Result<Json<T>, Refusal> {
    result.map(Json).map_err(|error| match error {
        FaultError::NotAllowed => (StatusCode::FORBIDDEN, format!("{error}\n")),
        FaultError::Invalid(_) => (StatusCode::UNPROCESSABLE_ENTITY, format!("{error}\n")),
    })
}

#[derive(serde::Deserialize)]
struct AllowFaultsRequest {
    key: String,
}

pub(super) async fn allow(
    OperatorAccess(controls): OperatorAccess,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Vec<Fault>>, Refusal> {
    let AllowFaultsRequest { key } = read(&headers, body, "use the Faults page").await?;
    to_json_or_refusal(controls.allow_faults(&key).map(|()| Vec::new()))
}
