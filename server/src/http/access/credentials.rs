//! Finds the token of a request in its `Authorization` header or its cookie, and writes the cookie.

use axum::http::{HeaderMap, header};

use crate::reach::{ReachOptions, SESSION_LIFETIME};

/// The browser's session cookie.
pub(super) struct Cookie {
    pub(super) name: String,
    attributes: String,
}

impl Cookie {
    /// `port` is the port in the browser's address bar. It goes into the cookie's name, because browsers share cookies
    /// among all ports of a host. Without it, two gateways on one host could overwrite each other's cookies.
    pub(super) fn new(reach: &ReachOptions, port: Option<u16>) -> Self {
        let scheme = reach
            .public_url
            .as_ref()
            .map_or(reach.scheme(), |public| public.url().scheme());
        let (secure, default_port) = if scheme == "https" {
            ("; Secure", 443)
        } else {
            ("", 80)
        };
        let path = if reach.prefix().is_empty() {
            "/"
        } else {
            reach.prefix()
        };
        Self {
            name: format!("wiber-{}", port.unwrap_or(default_port)),
            attributes: format!("Path={path}; HttpOnly; SameSite=Lax{secure}"),
        }
    }

    /// Returns the value of a `Set-Cookie` header that stores a session.
    pub(super) fn set(&self, session: &str) -> String {
        format!(
            "{}={session}; Max-Age={}; {}",
            self.name,
            SESSION_LIFETIME.as_secs(),
            self.attributes
        )
    }

    /// Returns the value of a `Set-Cookie` header that deletes the cookie.
    pub(super) fn delete(&self) -> String {
        format!("{}=; Max-Age=0; {}", self.name, self.attributes)
    }
}

/// Returns a request's tokens from the first of these places that has any: the bearer token, the WebSocket
/// subprotocols, the cookie.
///
/// The cookie can have several values if one gateway's path is nested in another's. `Authorization` schemes other than
/// bearer are ignored, because a proxy might use them.
pub(super) fn tokens<'a>(headers: &'a HeaderMap, cookie: Option<&Cookie>) -> Vec<&'a str> {
    let authorization = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    if let Some((scheme, token)) = authorization
        && scheme.eq_ignore_ascii_case("bearer")
    {
        return vec![token.trim()];
    }
    let protocols = headers
        .get(header::SEC_WEBSOCKET_PROTOCOL)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    if let Some(token) = protocols
        .split(',')
        .find_map(|protocol| protocol.trim().strip_prefix("token."))
    {
        return vec![token];
    }
    // The header is split as bytes, because the cookies of other programs on the host need not be text.
    headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
        .filter_map(|(name, value)| (name == cookie?.name).then_some(value))
        .collect()
}
