//! Checks the user of each request (HTTP Basic authentication), and the user's right to the path.

use axum::{
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use wiber_broker::rights::ClusterRight;
use wiber_net::tls::Credentials;

use crate::security::Caller;

pub(super) async fn check(State(caller): State<Caller>, request: Request, next: Next) -> Response {
    let mut response = match authorize(&caller, &request) {
        Ok(()) => next.run(request).await,
        Err((status, reason)) => (
            status,
            [(header::WWW_AUTHENTICATE, "Basic realm=\"wiber\"")],
            format!("{reason}\n"),
        )
            .into_response(),
    };
    if !caller.is_authenticated() {
        // The gate ends this connection soon, so a health probe must not use it again.
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn authorize(caller: &Caller, request: &Request) -> Result<(), (StatusCode, String)> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let needed = match request.uri().path() {
        "/healthz" | "/readyz" => return Ok(()),
        "/status" | "/log" | "/events" | "/metrics" | "/members" | "/topics" | "/groups" if is_read => {
            ClusterRight::Monitor
        }
        "/backup" => ClusterRight::Backup,
        _ => ClusterRight::Operate,
    };
    let sent = request
        .headers()
        .get(header::AUTHORIZATION)
        .map(HeaderValue::as_bytes);
    let rights = caller
        .rights(sent, Credentials::from_header)
        .map_err(|reason| (StatusCode::UNAUTHORIZED, reason.to_owned()))?;
    rights
        .check_cluster(needed)
        .map_err(|reason| (StatusCode::FORBIDDEN, reason))
}
