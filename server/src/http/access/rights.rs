//! The role that each route needs. A route that is not listed here needs the role `operate`, so a new route is closed to
//! the other roles. The table in `docs/remote-access.md` states the same rules, and a test checks each of its cells.

use axum::http::Method;
use wiber_api::role::UserRole;

use crate::openapi::function_route;

/// The routes that show no message and change nothing. The pages leave out messages for the role `look`.
const LOOK: &[(&str, &str)] = &[
    ("GET", "/"),
    ("GET", "/timeline"),
    ("GET", "/time"),
    ("GET", "/terminals"),
    ("GET", "/topics"),
    ("GET", "/topics/{topic}"),
    ("GET", "/topics/{topic}/groups/{group}"),
    ("GET", "/timeline/message"),
    ("GET", "/timeline/election"),
    ("GET", "/faults"),
    ("GET", "/api/faults"),
    ("GET", "/nodes/{id}"),
    ("GET", "/dm/{convo}"),
    ("GET", "/cluster/nodes"),
    ("GET", "/api/cluster"),
    ("GET", "/api/topics"),
    ("GET", "/api/topics/{topic}"),
    ("GET", "/api/topics/{topic}/groups"),
    ("GET", "/api/overview"),
    ("GET", "/groups"),
    ("GET", "/clients"),
    ("GET", "/api/overview/groups"),
    ("GET", "/api/attention"),
    ("GET", "/api/clients"),
    ("GET", "/api/trend"),
    ("GET", "/api/groups"),
    ("GET", "/api/metrics"),
    ("GET", "/api/healthz"),
    ("GET", "/api/trace"),
    ("GET", "/api/nodes/{id}/log"),
    ("GET", "/api/activity"),
    ("GET", "/api/invariants"),
    ("GET", "/api/trace/message"),
    ("GET", "/api/trace/election"),
    ("GET", "/api/openapi.json"),
    ("GET", "/api/docs"),
    ("GET", "/live/cluster"),
    ("GET", "/live/page"),
    ("GET", "/ws/node/{id}/logs"),
];

/// The routes that publish, read and acknowledge messages.
const PUBLISH: &[(&str, &str)] = &[
    ("GET", "/api/topics/{topic}/records"),
    ("GET", "/api/topics/{topic}/keys/{key}"),
    ("GET", "/api/topics/{topic}/table"),
    ("GET", "/api/topics/{topic}/search"),
    ("GET", "/api/topics/{topic}/life"),
    ("GET", "/api/topics/{topic}/values"),
    ("GET", "/api/topics/{topic}/file"),
    ("GET", "/api/topics/{topic}/export"),
    ("POST", "/api/nats/tail"),
    ("GET", "/api/history/{convo}"),
    ("GET", "/dm/{convo}/history"),
    ("GET", "/live/records/{pattern}"),
    ("GET", "/api/events/{pattern}"),
    ("POST", "/api/events/{pattern}/ticket"),
    ("GET", "/live/topic/{convo}"),
    ("GET", "/ws/{convo}"),
    ("POST", "/api/topics/{topic}/records"),
    ("POST", "/api/topics/{topic}/request"),
    ("POST", "/api/topics/{topic}/republish"),
    ("POST", "/api/groups/{topic}/{group}/ack"),
    ("POST", "/api/groups/{topic}/{group}/pull"),
    ("POST", "/api/groups/{topic}/{group}/nack"),
    ("POST", "/api/groups/{topic}/{group}/extend"),
    ("POST", "/api/groups/{topic}/{group}/reject"),
    ("GET", "/api/topics/{topic}/delayed"),
    ("POST", "/api/fn/history"),
    ("POST", "/api/fn/publish"),
    ("POST", "/dm/{convo}"),
    ("POST", "/api/batch"),
    ("DELETE", "/api/topics/{topic}/delayed/{message_id}"),
];

/// Returns the lowest role that may send a request. `route` is the pattern that the router has matched. Without one,
/// the answer is a file of the page or 404.
pub(super) fn needed(method: &Method, route: Option<&str>) -> UserRole {
    let method = if method == Method::HEAD {
        "GET"
    } else {
        method.as_str()
    };
    // A server function needs the role of its route.
    let (method, route) = route
        .and_then(function_route)
        .map_or((method, route), |(method, route)| (method, Some(route)));
    match route {
        None => UserRole::Look,
        Some(route) if LOOK.contains(&(method, route)) => UserRole::Look,
        Some(route) if PUBLISH.contains(&(method, route)) => UserRole::Publish,
        Some(_) => UserRole::Operate,
    }
}

/// Fails with a sentence for the user if `role` may not send the request. See [`needed`] for `route`.
pub(super) fn require(role: UserRole, method: &Method, route: Option<&str>) -> Result<(), String> {
    let needed = needed(method, route);
    if role >= needed {
        return Ok(());
    }
    Err(format!(
        "The role {} may not do this. Use a token of the role {}.",
        role.name(),
        needed.name()
    ))
}
