//! A ticket lets a page without a token read one topic or pattern, on an event stream or a WebSocket. The ticket is
//! signed with the token of its creator's role. Replacing that token therefore revokes the ticket.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use axum::{
    Extension, Json,
    extract::{FromRequest, FromRequestParts as _, MatchedPath, Request, State},
    http::StatusCode,
};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_protocol::{line::check_key, pattern::Pattern};

use super::{Denied, login::form_field};
use crate::{
    http::body::RawBody,
    openapi::{Describe, Operation, Routes, Section},
    reach::{Grant, Keyring},
    request::{ApiError, PathOf, QueryOf, from_params},
    ws::{EVENTS_PATH, RECORDS_PATH, check_keys, subscription},
};

const LIFETIME: Duration = Duration::from_hours(1);

/// The only query parameters that are allowed together with a ticket. None of them joins a consumer group. Only group
/// members can send commands, so a ticket stays read-only.
const TICKET_PARAMETERS: [&str; 12] = [
    "ticket",
    "from",
    "start",
    "since",
    "after",
    "cluster",
    "log_index",
    "key",
    "keys",
    "table",
    "order",
    "heartbeat",
];

#[derive(Default, JsonSchema)]
struct Filter {
    /// Restricts the ticket to requests that pass the same value for `key`. Needs a ticket for a single topic, not for
    /// a pattern.
    key: Option<String>,
    /// Restricts the ticket to requests that pass the same value for `keys`. Needs a ticket for a single topic, not for
    /// a pattern.
    keys: Option<String>,
}

from_params!(Filter {
    key: checked(check_key),
    keys: checked(check_keys),
});

impl Filter {
    /// Returns the text that a ticket signs. Without a key filter, the text is `<end_s> <pattern>`, the form that
    /// released gateways use. With a filter, it is a JSON array. The two forms cannot collide, because only the first
    /// begins with a digit.
    fn signed_text(&self, end_s: u64, pattern: &str) -> String {
        match (&self.key, &self.keys) {
            (None, None) => format!("{end_s} {pattern}"),
            (key, keys) => serde_json::json!([end_s, pattern, key, keys]).to_string(),
        }
    }
}

/// An extractor that refuses any request body. Otherwise the sender could wrongly believe that the body restricts the
/// ticket.
struct NoBody;

impl<S: Send + Sync> FromRequest<S> for NoBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        match RawBody::from_request(request, state).await?.0.trim_ascii() {
            b"" | b"{}" | b"null" => Ok(Self),
            _ => Err(ApiError::invalid(
                "This request takes no body. Put `key` or `keys` into the query.",
            )),
        }
    }
}

impl Describe for NoBody {
    fn describe(operation: &mut Operation<'_>) {
        operation.add_errors(&[422]);
    }
}

/// The permission to follow one topic or pattern.
#[derive(Serialize, JsonSchema)]
struct Ticket {
    /// The value for the parameter `ticket`. It opens streams and WebSockets for an hour.
    ticket: String,
}

pub(in crate::http) fn routes<S>(keyring: Arc<Keyring>) -> Routes<S> {
    Routes::new(Section::Messages)
        .for_publish("POST /api/events/{pattern}/ticket", make)
        .summary("make_ticket", "Make a ticket for an EventSource or a WebSocket")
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
    QueryOf(filter): QueryOf<Filter>,
    _: NoBody,
) -> Result<Json<Ticket>, ApiError> {
    wiber_protocol::line::check_pattern(&pattern)?;
    subscription(&pattern, filter.key.as_deref(), filter.keys.as_deref())?;
    let is_topic = Pattern::new(&pattern).is_ok_and(|pattern| pattern.is_literal());
    if !is_topic && (filter.key.is_some() || filter.keys.is_some()) {
        return Err(ApiError::invalid(
            "`key` and `keys` need a single topic, not a pattern.",
        ));
    }
    let end_s = now_s() + LIFETIME.as_secs();
    let (signature, _) = keyring
        .sign(role, &filter.signed_text(end_s, &pattern))
        .ok_or_else(|| {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "This gateway has no token for your role.",
            )
        })?;
    Ok(Json(Ticket {
        ticket: format!("{end_s}.{signature}"),
    }))
}

/// Verifies the request's ticket, and returns the rights that it grants. Returns `None` if the request has no ticket,
/// or if its route does not accept tickets.
pub(super) async fn grant(keyring: &Keyring, request: &mut Request) -> Option<Result<Grant, Denied>> {
    request
        .extensions()
        .get::<MatchedPath>()
        .filter(|route| [EVENTS_PATH, RECORDS_PATH].contains(&route.as_str()))?;
    let ticket = form_field(request.uri().query()?.as_bytes(), "ticket")?;
    let (mut head, ()) = Request::new(()).into_parts();
    head.extensions = request.extensions().clone();
    let PathOf::<String>(pattern) = PathOf::from_request_parts(&mut head, &()).await.ok()?;
    let query = request.uri().query()?.as_bytes();
    if url::form_urlencoded::parse(query).any(|(name, _)| !TICKET_PARAMETERS.contains(&&*name)) {
        return Some(Err(Denied::BeyondTicket(&TICKET_PARAMETERS)));
    }
    // Read the key filter from the query. The handler later parses the query again. It sees the same filter, because it
    // refuses duplicate parameters.
    let asked = Filter {
        key: form_field(query, "key"),
        keys: form_field(query, "keys"),
    };
    // Accept a ticket that was signed for this filter, or for no filter. A ticket without a filter covers all keys, so
    // its holder may choose any filter.
    let grant = [asked, Filter::default()]
        .iter()
        .find_map(|filter| verify(keyring, &ticket, &pattern, filter));
    Some(grant.ok_or(Denied::InvalidTicket))
}

fn verify(keyring: &Keyring, ticket: &str, pattern: &str, filter: &Filter) -> Option<Grant> {
    let (end_s, sent) = ticket.split_once('.')?;
    let text = filter.signed_text(end_s.parse().ok().filter(|end_s| *end_s > now_s())?, pattern);
    // `blake3::Hash` compares in constant time.
    let sent = blake3::Hash::from_hex(sent).ok()?;
    let (_, mut grant) = UserRole::ALL
        .into_iter()
        .filter_map(|role| keyring.sign(role, &text))
        .find(|(signature, _)| *signature == sent)?;
    grant.role = grant.role.min(UserRole::Publish);
    Some(grant)
}
