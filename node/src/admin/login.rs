//! Checks the user of each request (HTTP Basic authentication), and the user's right to the path.

use axum::{
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use wiber_broker::rights::ClusterRight;
use wiber_net::tls::Credentials;

use crate::security::{Caller, Login};

pub(super) async fn check(State(caller): State<Caller>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let mut response = match authorize(&caller, &head).await {
        Ok(rights) => {
            if let Some(rights) = rights {
                head.extensions.insert(rights);
            }
            next.run(Request::from_parts(head, body)).await
        }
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

async fn authorize(
    caller: &Caller,
    request: &Parts,
) -> Result<Option<wiber_broker::rights::Rights>, (StatusCode, String)> {
    let is_read = matches!(request.method, Method::GET | Method::HEAD);
    let needed = match request.uri.path() {
        "/healthz" | "/readyz" => return Ok(None),
        "/status" | "/log" | "/events" | "/metrics" | "/members" | "/topics" | "/groups" | "/group-list"
        | "/clients" | "/life" | "/varz" | "/connz" | "/jsz"
            if is_read =>
        {
            ClusterRight::Monitor
        }
        "/nats/tail" => ClusterRight::Monitor,
        "/backup" => ClusterRight::Backup,
        _ => ClusterRight::Operate,
    };
    let sent = request
        .headers
        .get(header::AUTHORIZATION)
        .map(HeaderValue::as_bytes);
    let rights = caller
        .rights(
            sent.map(Credentials::from_header)
                .map_or(Login::None, Login::Password),
        )
        .await
        .map_err(|reason| (StatusCode::UNAUTHORIZED, reason.to_owned()))?;
    rights
        .check_cluster(needed)
        .map_err(|reason| (StatusCode::FORBIDDEN, reason.to_string()))?;
    Ok(Some(rights))
}
