//! Access control. Every request passes these steps:
//!
//! 1. [`source`] rejects requests of other sites' pages, and decides whether the request needs a token.
//! 2. [`credentials`] finds the token. [`login`] exchanges a token for a cookie.
//! 3. [`rights`] says which role the route needs.
//!
//! Rendering a page calls server functions without a request of their own. [`restricted`] checks those calls.

mod credentials;
mod login;
mod login_page;
pub(super) mod origins;
mod restricted;
mod rights;
mod source;
pub(super) mod tickets;

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, Extension, MatchedPath, Request, State},
    http::{HeaderValue, Method, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use tokio_util::sync::CancellationToken;
use wiber_api::role::UserRole;

use self::{
    credentials::Cookie,
    login::Login,
    source::{Place, Source},
};
use crate::{
    openapi::{Security, function_route},
    reach::{Grant, Keyring, PublicUrl, ReachOptions},
    request::ApiError,
};

pub(super) use self::restricted::provide_service;

const INVALID_TOKEN: &str =
    "This token is not valid. It may be incomplete, or it was replaced, or its session has ended.";

/// An extension of each request. It is cancelled when a request on the same connection has a valid token.
#[derive(Clone)]
pub(super) struct Authenticated(pub(super) CancellationToken);

/// The settings of the access control.
pub(crate) struct Access {
    pub(crate) reach: ReachOptions,
    pub(crate) keyring: Arc<Keyring>,
    /// The port that the gateway listens on.
    pub(crate) own_port: u16,
}

/// Whether a request comes from the gateway’s own machine.
#[derive(Clone, Copy)]
pub(super) struct IsLocal(pub(super) bool);

impl Access {
    /// Returns these rules for the description of the API.
    pub(super) fn security(&self) -> Security<'_> {
        let public = self.reach.public_url.as_ref();
        let port = public.map_or(Some(self.own_port), |public| public.url().port());
        Security {
            prefix: self.reach.prefix(),
            cookie_name: Cookie::new(&self.reach, port).name,
            trusts_loopback: public.is_none(),
            needed_role: rights::needed,
        }
    }
}

/// Answers a method that a path of the login does not support.
async fn only(methods: &'static str) -> Response {
    ([(header::ALLOW, methods)], super::rest::wrong_method().await).into_response()
}

/// Answers with 401 or 403 if the access rules reject a request. An accepted request gets its [`UserRole`] as an
/// extension, and its [`Grant`] if it has a token.
pub(super) async fn check(
    State(access): State<Arc<Access>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let ticket = tickets::grant(&access.keyring, &mut request).await;
    let source = Source {
        allowed_origins: &access.reach.allow_origin,
        peer: peer.ip(),
        method: request.method(),
        target_host: request.uri().authority().map(Authority::as_str),
        headers: request.headers(),
        own_scheme: access.reach.scheme(),
        own_port: access.own_port,
        public_url: access.reach.public_url.as_ref().map(PublicUrl::url),
    };
    let place = match source.check() {
        Ok(place) => place,
        Err(reason) => return refusal(&request, StatusCode::FORBIDDEN, &reason).into_response(),
    };
    let cookie = Cookie::new(&access.reach, source.visible_port());
    let tokens = credentials::tokens(
        request.headers(),
        Some(&cookie).filter(|_| place != Place::OtherOrigin),
    );
    let has_token = !tokens.is_empty();
    let grant = tokens.iter().find_map(|token| {
        access
            .keyring
            .grant(token)
            .or_else(|| access.keyring.session(token))
    });
    let grant = grant.or(ticket);
    if let (Some(_), Some(Authenticated(connection))) = (&grant, request.extensions().get()) {
        connection.cancel();
    }
    let login = Login {
        access: &access,
        sent: tokens.into_iter().map(str::to_owned).collect(),
        cookie,
        role: grant.as_ref().map(|grant| grant.role),
    };
    if let Some((token, next)) = Login::link(&request)
        && let Some(redirect) = login.log_in(&token, &next).await
    {
        return redirect;
    }
    match (request.method(), request.uri().path()) {
        (&Method::GET, "/login") => return login.page(StatusCode::OK, None, "/"),
        (&Method::POST, "/login") => return login.submit(request).await,
        (&Method::POST, "/logout") => return login.log_out().await,
        (_, "/login") => return only("GET,POST").await,
        (_, "/logout") => return only("POST").await,
        _ => {}
    }
    match authorize(&request, &place, grant.as_ref(), has_token) {
        Ok(role) => {
            request.extensions_mut().insert(role);
            request.extensions_mut().insert(IsLocal(place == Place::Local));
            if let Some(grant) = grant {
                request.extensions_mut().insert(grant);
            }
            // An earlier version has stored the token itself in the browser.
            let is_browser = accepts_html(&request) && !request.headers().contains_key(header::AUTHORIZATION);
            let old = login
                .sent
                .iter()
                .find(|sent| is_browser && access.keyring.grant(sent).is_some());
            let cookie = match old {
                Some(token) => login.change_session(token).await,
                None => None,
            };
            (
                cookie.map(|cookie| [(header::SET_COOKIE, cookie)]),
                next.run(request).await,
            )
                .into_response()
        }
        Err((status, reason)) if accepts_html(&request) => login.refuse(&request, status, &reason, has_token),
        Err((status, reason)) => {
            let mut error = refusal(&request, status, &reason);
            // The page reads a server function's status from the body. Without the status, it would retry a publish.
            let path = request.uri().path();
            if path.starts_with("/api/fn/") && function_route(path).is_none() {
                error = error.with("status", status.as_u16());
            }
            with_challenge(error.into_response())
        }
    }
}

/// Checks the role of a request that the gateway sends to itself, for a page or a server function.
pub(super) async fn check_role(
    Extension(role): Extension<UserRole>,
    request: Request,
    next: Next,
) -> Response {
    let route = request.extensions().get().map(MatchedPath::as_str);
    match rights::require(role, request.method(), route) {
        Ok(()) => next.run(request).await,
        Err(reason) => refusal(&request, StatusCode::FORBIDDEN, &reason).into_response(),
    }
}

/// Returns the role of the request's sender if it is sufficient, and otherwise the status and reason of the refusal.
fn authorize(
    request: &Request,
    place: &Place,
    grant: Option<&Grant>,
    has_token: bool,
) -> Result<UserRole, (StatusCode, String)> {
    let role = match (grant, place) {
        (Some(grant), _) => grant.role,
        (None, Place::Local) => UserRole::Operate,
        (None, _) if has_token => return Err((StatusCode::UNAUTHORIZED, INVALID_TOKEN.to_owned())),
        (None, Place::ForeignHost(name)) => {
            let reason = format!(
                "`{name}` is not a host name of this gateway that works without a token; use `localhost` or a token."
            );
            return Err((StatusCode::FORBIDDEN, reason));
        }
        (None, Place::Remote | Place::OtherOrigin) => {
            let reason = "This request needs a token: log in, or send `Authorization: Bearer <token>`. \
                          `wiber-gateway --show-tokens` prints the tokens.";
            return Err((StatusCode::UNAUTHORIZED, reason.to_owned()));
        }
    };
    let route = request.extensions().get().map(MatchedPath::as_str);
    rights::require(role, request.method(), route).map_err(|reason| (StatusCode::FORBIDDEN, reason))?;
    Ok(role)
}

/// Returns whether a page is the right answer. Some HTTP libraries, such as Java's, accept `text/html` and `*/*` by habit.
pub(super) fn accepts_html(request: &Request) -> bool {
    let has = |name, text| {
        request
            .headers()
            .get(name)
            .is_some_and(|value| value.to_str().is_ok_and(|value| value.contains(text)))
    };
    let is_script =
        has(header::CONTENT_TYPE, "json") || has(header::ACCEPT, "*/*") && !has(header::ACCEPT, "xhtml");
    has(header::ACCEPT, "text/html") && !(is_script && request.uri().path().starts_with("/api/"))
}

/// Logs a refusal and returns its error answer.
fn refusal(request: &Request, status: StatusCode, reason: &str) -> ApiError {
    // The query is not logged, because it may contain a token.
    let path = request.uri().path();
    tracing::debug!(method = %request.method(), path, reason, "request rejected");
    ApiError::new(status, reason)
}

/// Adds the header that RFC 9110 requires of every answer with the status 401.
fn with_challenge(mut response: Response) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Bearer realm=\"Wiber\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}
