//! Exchanges a token for a cookie. The token comes from a link with `?token=` or from the form of the login page.

use std::time::Duration;

use axum::{
    body::to_bytes,
    extract::Request,
    http::{Method, StatusCode, Uri, header},
    response::{IntoResponse as _, Redirect, Response},
};
use tokio::time::timeout;
use url::form_urlencoded;
use wiber_api::role::UserRole;

use super::{Access, Denied, credentials::Cookie, login_page::LoginPage, with_challenge};

/// Maximum size of the login form. A larger form gets 413.
const MAX_FORM_BYTES: usize = 16 << 10;
/// Timeout for receiving the login form.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// The login state of one request.
pub(super) struct Login<'a> {
    pub(super) access: &'a Access,
    pub(super) cookie: Cookie,
    /// The sessions or tokens in the request.
    pub(super) sent: Vec<String>,
    /// The browser's current role, if it is already logged in.
    pub(super) role: Option<UserRole>,
}

impl Login<'_> {
    /// If the request is a link with a token, returns the token and the address without it.
    pub(super) fn parse_token_link(request: &Request) -> Option<(String, String)> {
        if request.method() != Method::GET || request.headers().contains_key(header::UPGRADE) {
            return None;
        }
        Some((token_of_link(request.uri())?, without_token(request.uri())))
    }

    /// Answers the login form. Users may paste a whole link instead of its token.
    pub(super) async fn submit(&self, request: Request) -> Response {
        let form = match timeout(FORM_TIMEOUT, to_bytes(request.into_body(), MAX_FORM_BYTES)).await {
            Ok(Ok(form)) => form,
            Ok(Err(_)) => {
                return self.page(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    Some("This is too long for a token."),
                    "/",
                );
            }
            Err(_) => {
                return self.page(
                    StatusCode::REQUEST_TIMEOUT,
                    Some("The form arrived too slowly."),
                    "/",
                );
            }
        };
        let next = form_field(&form, "next").unwrap_or_default();
        let typed = form_field(&form, "token").unwrap_or_default();
        let in_link = typed.trim().parse().ok().and_then(|link| token_of_link(&link));
        self.log_in(in_link.as_deref().unwrap_or(typed.trim()), &next)
            .await
            .unwrap_or_else(|| {
                self.page(
                    StatusCode::UNAUTHORIZED,
                    Some(&Denied::InvalidToken.to_string()),
                    &next,
                )
            })
    }

    pub(super) async fn log_out(&self) -> Response {
        self.change_session("").await;
        self.redirect("/", self.cookie.delete())
    }

    /// Shows the login page instead of the requested page. On a first visit without a token, the login page shows no
    /// error message.
    pub(super) fn refuse(&self, request: &Request, denied: &Denied) -> Response {
        let problem = if token_of_link(request.uri()).is_some() {
            Some(&Denied::InvalidToken)
        } else {
            Some(denied).filter(|denied| **denied != Denied::NoToken)
        };
        let problem = problem.map(Denied::to_string);
        let next = (request.method() == Method::GET).then(|| without_token(request.uri()));
        self.page(
            denied.status(),
            problem.as_deref(),
            next.as_deref().unwrap_or("/"),
        )
    }

    pub(super) fn page(&self, status: StatusCode, problem: Option<&str>, next: &str) -> Response {
        let page = LoginPage {
            prefix: self.access.reach.prefix(),
            role: self.role,
            problem,
            next,
        };
        with_challenge((status, page).into_response())
    }

    pub(super) async fn log_in(&self, token: &str, next: &str) -> Option<Response> {
        let redeemed = self.access.keyring.redeem(token);
        let token = redeemed.as_deref().unwrap_or(token);
        self.access.keyring.grant(token)?;
        Some(self.redirect(next, self.change_session(token).await?))
    }

    /// Ends the browser's session. If `token` is valid, starts a new session and returns its `Set-Cookie` value.
    async fn change_session(&self, token: &str) -> Option<String> {
        let (keyring, sent, token) = (self.access.keyring.clone(), self.sent.clone(), token.to_owned());
        // The blocking task fails only during a shutdown.
        let session = tokio::task::spawn_blocking(move || keyring.change_session(&sent, &token))
            .await
            .ok()??;
        Some(self.cookie.set(&session))
    }

    fn redirect(&self, next: &str, cookie: String) -> Response {
        let path = if is_own_path(next) { next } else { "/" };
        let location = format!("{}{path}", self.access.reach.prefix());
        ([(header::SET_COOKIE, cookie)], Redirect::to(&location)).into_response()
    }
}

/// Returns whether a redirect to `path` stays on this host. Browsers read `//host` and `/\host` as another host.
fn is_own_path(path: &str) -> bool {
    path.strip_prefix('/')
        .is_some_and(|rest| !rest.starts_with(['/', '\\']))
        && path.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(super) fn form_field(form: &[u8], wanted: &str) -> Option<String> {
    form_urlencoded::parse(form).find_map(|(name, value)| (name == wanted).then(|| value.into_owned()))
}

fn token_of_link(link: &Uri) -> Option<String> {
    form_field(link.query()?.as_bytes(), "token")
}

/// Returns the path and the query of a link, without its token.
fn without_token(link: &Uri) -> String {
    let pairs = link.query().into_iter().flat_map(|query| query.split('&'));
    let kept: Vec<&str> = pairs
        .filter(|pair| form_field(pair.as_bytes(), "token").is_none())
        .collect();
    if kept.is_empty() {
        link.path().to_owned()
    } else {
        format!("{}?{}", link.path(), kept.join("&"))
    }
}
