//! Access control. Every request passes these steps:
//!
//! 1. [`source`] rejects requests of other sites' pages, and decides whether the request needs a token.
//! 2. [`credentials`] finds the token. [`login`] exchanges a token for a cookie.
//! 3. The token must have the role with which the route was added to [`crate::openapi::Routes`]. The table in
//!    `docs/reference/rights.md` states the same roles, and a test checks each of its cells.
//!
//! Rendering a page calls server functions without a request of their own. [`restricted`] checks those calls.

mod credentials;
mod denied;
mod login;
mod login_page;
pub(super) mod origins;
mod restricted;

mod source;
pub(super) mod tickets;

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, Extension, MatchedPath, Request, State},
    http::{Extensions, HeaderValue, Method, StatusCode, header, request, uri::Authority},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use tokio_util::sync::CancellationToken;
use wiber_api::role::UserRole;

use self::{
    credentials::Cookie,
    denied::{Denied, require_role},
    login::Login,
    source::{RequestOrigin, RequestSource},
};
use crate::{
    connections::Connection,
    openapi::{Route, Security},
    reach::{Grant, Keyring, PublicUrl, ReachOptions},
    request::ApiError,
};

pub(super) use self::restricted::provide_service;

/// A request extension that signals a successful login. Its token is cancelled as soon as any request on the same
/// connection presents valid credentials.
#[derive(Clone)]
pub(crate) struct Authenticated(pub(crate) CancellationToken);

/// The settings of the access control.
pub(crate) struct Access {
    pub(crate) reach: ReachOptions,
    pub(crate) keyring: Arc<Keyring>,
    /// The port that the gateway listens on.
    pub(crate) own_port: u16,
    /// Whether a request from this machine has the role `operate` without a token. A proxy makes every visitor look like
    /// such a request, so this is only for a gateway that has no login and no users.
    pub(crate) trusts_own_machine: bool,
}

/// Whether a request comes from the gateway’s own machine.
#[derive(Clone, Copy)]
pub(super) struct IsLocal(pub(super) bool);

impl Access {
    /// Returns the access settings that the OpenAPI document describes.
    pub(super) fn security(&self) -> Security<'_> {
        let public = self.reach.public_url.as_ref();
        let port = public.map_or(Some(self.own_port), |public| public.url().port());
        Security {
            prefix: self.reach.prefix(),
            cookie_name: Cookie::new(&self.reach, port).name,
            trusts_loopback: self.trusts_own_machine,
        }
    }
}

/// Answers an unsupported method on `/login` or `/logout` with 405. `methods` becomes the `Allow` header.
async fn method_not_allowed(methods: &'static str) -> Response {
    ([(header::ALLOW, methods)], super::rest::wrong_method().await).into_response()
}

/// Answers with 401 or 403 if the access rules reject a request. An accepted request gets its [`UserRole`] as an
/// extension, and its [`Grant`] if it has a token.
pub(super) async fn check(
    State((access, routes)): State<(Arc<Access>, Arc<[Route]>)>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let ticket = tickets::grant(&access.keyring, &mut request).await;
    let source = RequestSource {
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
        Err(denied) => return refusal(&request, &denied).into_response(),
    };
    let cookie = Cookie::new(&access.reach, source.visible_port());
    let tokens = credentials::tokens(
        request.headers(),
        (place != RequestOrigin::OtherOrigin).then_some(&cookie),
    );
    let has_token = !tokens.is_empty();
    let grant = tokens.iter().find_map(|token| {
        access
            .keyring
            .grant(token)
            .or_else(|| access.keyring.session(token))
    });
    // Check a ticket even if the request comes from the gateway's own machine and so needs no credentials. Developers
    // test their tickets on that machine, and must see the same restrictions as remote clients.
    let grant = match grant.map(Ok).or(ticket).transpose() {
        Ok(grant) => grant,
        Err(denied) => {
            super::audit::record_role(&request, None);
            return with_challenge(refusal(&request, &denied).into_response());
        }
    };
    if let (Some(_), Some(Authenticated(connection))) = (&grant, request.extensions().get()) {
        connection.cancel();
    }
    let login = Login {
        access: &access,
        sent: tokens.into_iter().map(str::to_owned).collect(),
        cookie,
        role: grant.as_ref().map(|grant| grant.role),
    };
    if let Some((token, next)) = Login::parse_token_link(&request)
        && let Some(redirect) = login.log_in(&token, &next).await
    {
        return redirect;
    }
    match (request.method(), request.uri().path()) {
        (&Method::GET, "/login") => return login.page(StatusCode::OK, None, "/"),
        (&Method::POST, "/login") => return login.submit(request).await,
        (&Method::POST, "/logout") => return login.log_out().await,
        (_, "/login") => return method_not_allowed("GET,POST").await,
        (_, "/logout") => return method_not_allowed("POST").await,
        _ => {}
    }
    let judged = if access.trusts_own_machine {
        &place
    } else {
        &RequestOrigin::Remote
    };
    let role = role_of(judged, grant.as_ref(), has_token);
    super::audit::record_role(&request, role.as_ref().ok().copied());
    match role.and_then(|role| require_role(role, needed_role(&routes, &request)).map(|()| role)) {
        Ok(role) => {
            request.extensions_mut().insert(role);
            request
                .extensions_mut()
                .insert(IsLocal(place == RequestOrigin::Local));
            if let Some(grant) = grant {
                request.extensions_mut().insert(grant);
            }
            next.run(request).await
        }
        Err(denied) if accepts_html(&request) => login.refuse(&request, &denied),
        Err(denied) => {
            let mut error = refusal(&request, &denied);
            // Add the HTTP status to the body, because the page reads the status of a server function's error from the
            // body. Without it, the page would retry a refused publish.
            let path = request.uri().path();
            let is_derived = |route: &Route| route.path == path && route.rest.is_some();
            if path.starts_with("/api/fn/") && !routes.iter().any(is_derived) {
                error = error.with("status", denied.status().as_u16());
            }
            with_challenge(error.into_response())
        }
    }
}

/// Checks the role of a request that the gateway sends to itself, for a page or a server function.
pub(super) async fn check_role(
    State(routes): State<Arc<[Route]>>,
    Extension(role): Extension<UserRole>,
    request: Request,
    next: Next,
) -> Response {
    match require_role(role, needed_role(&routes, &request)) {
        Ok(()) => next.run(request).await,
        Err(denied) => refusal(&request, &denied).into_response(),
    }
}

/// Builds a request that the gateway sends to itself on behalf of a user. `user` holds the extensions of that user's
/// original request.
pub(super) fn inner_request(user: &Extensions) -> Option<request::Builder> {
    let (role, is_local) = (*user.get::<UserRole>()?, *user.get::<IsLocal>()?);
    let connection = user.get::<Arc<Connection>>()?.clone();
    Some(
        Request::builder()
            .extension(role)
            .extension(is_local)
            .extension(connection),
    )
}

/// Returns the lowest role that may send a request. Only `operate` may use a route or a method that is not in `routes`.
fn needed_role(routes: &[Route], request: &Request) -> UserRole {
    let Some(path) = request.extensions().get().map(MatchedPath::as_str) else {
        // No route matches, so the answer is a static file or 404. The lowest role may see both.
        return UserRole::Look;
    };
    let is_head = request.method() == Method::HEAD;
    let method = if is_head { &Method::GET } else { request.method() };
    let is_asked = |route: &&Route| route.path == path && (route.method == method || route.rest.is_some());
    routes
        .iter()
        .find(is_asked)
        .map_or(UserRole::Operate, |route| route.role)
}

/// Returns the role of a request's sender.
fn role_of(place: &RequestOrigin, grant: Option<&Grant>, has_token: bool) -> Result<UserRole, Denied> {
    match (grant, place) {
        (Some(grant), _) => Ok(grant.role),
        (None, RequestOrigin::Local) => Ok(UserRole::Operate),
        (None, _) if has_token => Err(Denied::InvalidToken),
        (None, RequestOrigin::ForeignHost(name)) => Err(Denied::ForeignHost(name.clone())),
        (None, RequestOrigin::Remote | RequestOrigin::OtherOrigin) => Err(Denied::NoToken),
    }
}

/// Returns whether to answer with an HTML page, which requires `Accept: text/html`.
///
/// Some HTTP libraries, such as Java's, send that by default. So under `/api/`, two kinds of clients get no HTML: those
/// that send a JSON body, and those that accept `*/*` but not XHTML.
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
fn refusal(request: &Request, denied: &Denied) -> ApiError {
    // The query is not logged, because it may contain a token.
    let (path, reason) = (request.uri().path(), denied.to_string());
    tracing::debug!(method = %request.method(), path, reason, "request rejected");
    ApiError::new(denied.status(), reason)
}

/// Adds the header that RFC 9110 requires of every answer with the status 401.
fn with_challenge(mut response: Response) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Bearer realm=\"Wiber\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}
