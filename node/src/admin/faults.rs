//! Injects faults at run time: `POST /faults/clock` with a [`ClockFault`], `POST /faults/set` with a [`Fault`] of a link
//! or the disk. `POST /faults/heal` ends all of them.

use axum::{
    Json,
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
};
use serde::de::{DeserializeOwned, IgnoredAny};
use wiber_broker::{clock::FaultError, report::status::StatusSource};
use wiber_protocol::status::{ClockFault, Fault, InjectedFault};

use super::{Admin, post::json_body};

const CLOCK_EXAMPLE: &str = r#"send JSON such as {"skew_ms": 250, "drift_ppm": 30}"#;
const SET_EXAMPLE: &str = r#"send JSON such as {"kind": "delay", "node": "n1", "to": "n2", "amount": 40}"#;

type Refusal = (StatusCode, String);

pub(super) async fn clock(
    State(admin): State<Admin>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<InjectedFault>, Refusal> {
    let fault = read(&headers, body, CLOCK_EXAMPLE).await?;
    admin
        .source
        .inject_clock(fault)
        .map(Json)
        .map_err(|error| refusal(&error))
}

/// Answers with the faults that are now in effect.
pub(super) async fn set(
    State(admin): State<Admin>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Vec<Fault>>, Refusal> {
    let fault = read(&headers, body, SET_EXAMPLE).await?;
    admin
        .source
        .set_fault(fault)
        .map(Json)
        .map_err(|error| refusal(&error))
}

pub(super) async fn heal(
    State(admin): State<Admin>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Vec<Fault>>, Refusal> {
    read::<IgnoredAny>(&headers, body, "send {}").await?;
    heal_all(&*admin.source)
        .map(Json)
        .map_err(|error| refusal(&error))
}

fn heal_all(source: &dyn StatusSource) -> Result<Vec<Fault>, FaultError> {
    let status = source.status();
    let mut left = Vec::new();
    for fault in status.faults.ok_or(FaultError::NotAllowed)?.injected {
        left = source.set_fault(fault.healed())?;
    }
    if status.clock.injected.is_some() {
        source.inject_clock(ClockFault {
            skew_ms: Some(0.0),
            drift_ppm: Some(0.0),
        })?;
    }
    Ok(left)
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

fn refusal(error: &FaultError) -> Refusal {
    let status = match error {
        FaultError::NotAllowed => StatusCode::FORBIDDEN,
        FaultError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
    };
    (status, format!("{error}\n"))
}

#[derive(serde::Deserialize)]
struct Allow {
    key: String,
}

pub(super) async fn allow(
    State(admin): State<Admin>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Vec<Fault>>, Refusal> {
    let Allow { key } = read(&headers, body, "use the Faults page").await?;
    // Hashes are compared in constant time.
    let is_right =
        |own: String| !own.is_empty() && blake3::hash(own.as_bytes()) == blake3::hash(key.as_bytes());
    if !std::env::var(wiber_protocol::status::FAULTS_KEY_VARIABLE).is_ok_and(is_right) {
        return Err(refusal(&FaultError::NotAllowed));
    }
    admin.broker.allow_faults();
    Ok(Json(Vec::new()))
}
