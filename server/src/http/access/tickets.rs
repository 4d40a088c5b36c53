//! An `EventSource` can send no header, and a token must not stand in a URL. A ticket opens only one stream of events, for an hour.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use axum::{
    Extension, Json,
    extract::{FromRequestParts as _, MatchedPath, Request, State},
    http::StatusCode,
};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;

use crate::{
    openapi::{Routes, Section},
    reach::{Grant, Keyring},
    request::{ApiError, PathOf},
    ws::EVENTS_PATH,
};

const LIFETIME: Duration = Duration::from_hours(1);

/// The permission to follow one topic or pattern.
#[derive(Serialize, JsonSchema)]
struct Ticket {
    /// The value for the parameter `ticket`. It opens the stream for an hour.
    ticket: String,
}

pub(in crate::http) fn routes<S>(keyring: Arc<Keyring>) -> Routes<S> {
    Routes::new(Section::Messages)
        .for_publish("POST /api/events/{pattern}/ticket", make)
        .summary("make_ticket", "Make a ticket for an EventSource")
        .function(None)
        .with_state(keyring)
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

async fn make(
    State(keyring): State<Arc<Keyring>>,
    Extension(role): Extension<UserRole>,
    PathOf(pattern): PathOf<String>,
) -> Result<Json<Ticket>, ApiError> {
    wiber_protocol::line::check_pattern(&pattern)?;
    let end_s = now_s() + LIFETIME.as_secs();
    let (signature, _) = keyring.sign(role, &format!("{end_s} {pattern}")).ok_or_else(|| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "This gateway has no token for your role.",
        )
    })?;
    Ok(Json(Ticket {
        ticket: format!("{end_s}.{signature}"),
    }))
}

/// Returns what the ticket of a request permits.
pub(super) async fn grant(keyring: &Keyring, request: &mut Request) -> Option<Grant> {
    request
        .extensions()
        .get::<MatchedPath>()
        .filter(|route| route.as_str() == EVENTS_PATH)?;
    let ticket = super::login::field(request.uri().query()?.as_bytes(), "ticket")?;
    let (end_s, sent) = ticket
        .split_once('.')
        .filter(|(end_s, _)| end_s.parse().is_ok_and(|end_s: u64| end_s > now_s()))?;
    let (mut head, ()) = Request::new(()).into_parts();
    head.extensions = request.extensions().clone();
    let PathOf::<String>(pattern) = PathOf::from_request_parts(&mut head, &()).await.ok()?;
    // `blake3::Hash` compares in constant time.
    let sent = blake3::Hash::from_hex(sent).ok()?;
    UserRole::ALL
        .into_iter()
        .filter_map(|role| keyring.sign(role, &format!("{end_s} {pattern}")))
        .find_map(|(signature, grant)| (signature == sent).then_some(grant))
}
