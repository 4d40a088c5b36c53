//! Logs in the user of each request (HTTP Basic authentication). A handler declares the access that it needs through an
//! argument of the type [`MonitorAccess`] or [`OperatorAccess`].

use axum::{
    extract::{FromRequestParts, Request, State},
    http::{HeaderValue, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use wiber_broker::{Controls, Report, Session};
use wiber_net::tls::Credentials;

use crate::security::{Caller, Login};

/// An extractor for the node's reports. It succeeds only if the request's user has the right to monitor the node.
pub(super) struct MonitorAccess(pub Report);

/// An extractor for the node's controls. It succeeds only if the request's user has the right to operate the cluster.
pub(super) struct OperatorAccess(pub Controls);

pub(super) fn is_probe(request: &Request) -> bool {
    matches!(request.uri().path(), "/healthz" | "/readyz")
}

pub(super) async fn authenticate_request(
    State(caller): State<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let sent = request.headers().get(header::AUTHORIZATION);
    let sent = sent.map(|value| Credentials::from_header(value.as_bytes()));
    let mut response = if is_probe(&request) {
        next.run(request).await
    } else {
        match caller.session(sent.map_or(Login::None, Login::Password)).await {
            Ok(session) => {
                request.extensions_mut().insert(session);
                next.run(request).await
            }
            Err(reason) => refuse(StatusCode::UNAUTHORIZED, &reason.to_string()),
        }
    };
    if !caller.is_authenticated() {
        // Tell the client not to reuse the connection. The node soon closes connections that have not logged in, which
        // could make a later health probe on this one fail.
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Refuses users without the right to monitor, but lets health probes through. Stores the [`Report`] in the request's
/// extensions, for the monitoring routes that are served on another port.
pub(super) async fn monitor_unless_probe(mut request: Request, next: Next) -> Response {
    match request.extensions().get().map(Session::report) {
        Some(Err(error)) => return forbidden(error),
        Some(Ok(report)) => drop(request.extensions_mut().insert(report)),
        None => {}
    }
    next.run(request).await
}

pub(super) fn forbidden(error: impl std::fmt::Display) -> Response {
    refuse(StatusCode::FORBIDDEN, &error.to_string())
}

fn refuse(status: StatusCode, reason: &str) -> Response {
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"wiber\"")];
    (status, challenge, format!("{reason}\n")).into_response()
}

fn session(request: &Parts) -> &Session {
    request
        .extensions
        .get()
        .expect("every request but a probe has logged in")
}

impl<S: Sync> FromRequestParts<S> for MonitorAccess {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Response> {
        session(request).report().map(Self).map_err(forbidden)
    }
}

impl<S: Sync> FromRequestParts<S> for OperatorAccess {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Response> {
        session(request).controls().map(Self).map_err(forbidden)
    }
}
