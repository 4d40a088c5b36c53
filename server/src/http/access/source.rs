//! Decides where a request comes from, and rejects requests of other sites' pages.
//!
//! Any web page can make a browser send requests to the gateway, from this machine or with a user's cookie. Two rules
//! stop such requests:
//!
//! - A request counts as local only if its `Host` is a loopback name. So a page that rebinds its DNS name to the
//!   gateway needs a token, and the browser has no cookie for that name.
//! - A request from a web page must come from the gateway's own page. Other sites may only link to the gateway.
//!   Browsers name the page's site in the headers `Origin` and `Sec-Fetch-Site`. Scripts send neither header and are
//!   accepted.
//!
//! See RFC 6454 and the W3C's Fetch Metadata.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, Method, header};
use url::Url;

use super::Denied;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// The headers that proxies use to report the client's address. Their values are never trusted.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// The properties of a request and of the gateway that decide where the request comes from.
pub(super) struct RequestSource<'a> {
    pub(super) peer: IpAddr,
    pub(super) method: &'a Method,
    /// The host in the request line, if the line contains a whole URL. It overrides the `Host` header (RFC 9112,
    /// section 3.2.2).
    pub(super) target_host: Option<&'a str>,
    pub(super) headers: &'a HeaderMap,
    pub(super) own_scheme: &'a str,
    pub(super) own_port: u16,
    pub(super) public_url: Option<&'a Url>,
    pub(super) allowed_origins: &'a [String],
}

/// Where a request comes from.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestOrigin {
    /// From this machine, directly or through a forwarded port. Needs no token if the gateway trusts its machine.
    Local,
    /// From this machine, but addressed to the given host name, which is not a loopback name. Needs a token, because
    /// the request could be a DNS rebinding attack.
    ForeignHost(String),
    /// From another machine or through a proxy. Needs a token.
    Remote,
    /// From a page of another site that is on the list of allowed origins. Needs a token, and a cookie is not enough.
    OtherOrigin,
}

impl RequestSource<'_> {
    /// Returns where the request comes from, or the reason why it is rejected even with a token.
    pub(super) fn check(&self) -> Result<RequestOrigin, Denied> {
        let (name, port) = self.host()?;
        if let Some(url) = self.public_url
            && !url
                .host_str()
                .is_some_and(|public| public.eq_ignore_ascii_case(name))
            && !is_loopback_name(name)
            && ip_address(name).is_none()
        {
            return Err(Denied::NotPublicHost(name.to_owned(), url.to_string()));
        }
        if let Ok(Some(origin)) = single_header(self.headers, &header::ORIGIN)
            && self.allowed_origins.iter().any(|allowed| allowed == origin)
            && !self.is_own_origin(origin, name, port)
        {
            return Ok(RequestOrigin::OtherOrigin);
        }
        let is_upgrade = self.headers.contains_key(header::UPGRADE);
        let is_read = matches!(*self.method, Method::GET | Method::HEAD | Method::OPTIONS) && !is_upgrade;
        if !is_read
            && let Some(origin) = single_header(self.headers, &header::ORIGIN)?
            && !self.is_own_origin(origin, name, port)
        {
            return Err(Denied::ForeignOrigin(origin.to_owned()));
        }
        let site = single_header(self.headers, &SEC_FETCH_SITE)?;
        let is_foreign = site.is_some_and(|site| !matches!(site, "same-origin" | "none"));
        if is_foreign && !(is_read && is_navigation(self.headers)) {
            return Err(Denied::ForeignSite);
        }
        let is_proxied =
            self.public_url.is_some() || PROXY_HEADERS.iter().any(|name| self.headers.contains_key(*name));
        Ok(if is_proxied || !self.peer.to_canonical().is_loopback() {
            RequestOrigin::Remote
        } else if is_loopback_name(name) {
            RequestOrigin::Local
        } else {
            RequestOrigin::ForeignHost(name.to_owned())
        })
    }

    /// Returns the port in the browser's address bar, if there is one.
    pub(super) fn visible_port(&self) -> Option<u16> {
        self.public_url.map_or_else(|| self.host().ok()?.1, Url::port)
    }

    fn host(&self) -> Result<(&str, Option<u16>), Denied> {
        let host = match self.target_host {
            Some(host) => host,
            None => single_header(self.headers, &header::HOST)?.ok_or(Denied::NoHost)?,
        };
        split_port(host).ok_or_else(|| Denied::InvalidHost(host.to_owned()))
    }

    /// Returns whether `origin` matches the public URL, or the request's own `host` and `host_port`.
    fn is_own_origin(&self, origin: &str, host: &str, host_port: Option<u16>) -> bool {
        if let Some(url) = self.public_url {
            if origin == url.origin().ascii_serialization() {
                return true;
            }
            // With a public URL, do not compare the origin with a `Host` that has no port, because a proxy may have
            // removed it. The comparison would assume port 80, and so could accept another site on the same host.
            if host_port.is_none() {
                return false;
            }
        }
        let authority = origin
            .strip_prefix(self.own_scheme)
            .and_then(|rest| rest.strip_prefix("://"));
        let Some((name, port)) = authority.and_then(split_port) else {
            return false;
        };
        let default_port = if self.own_scheme == "https" { 443 } else { 80 };
        let port = port.unwrap_or(default_port);
        let is_same = name.eq_ignore_ascii_case(host) && port == host_port.unwrap_or(default_port);
        // On the gateway's own port, treat all loopback names as equal, for example `localhost` and `127.0.0.1`.
        let is_own_port = port == self.own_port && host_port.is_none_or(|host_port| host_port == port);
        is_same || (is_own_port && is_loopback_name(name) && is_loopback_name(host))
    }
}

/// Returns whether the request opens a page in the browser, for example after a click on a link. Such requests are safe
/// to accept from other sites, which cannot read the opened page.
fn is_navigation(headers: &HeaderMap) -> bool {
    let says = |name: &HeaderName, value: &str| headers.get(name).is_some_and(|found| found == value);
    says(&SEC_FETCH_MODE, "navigate") && says(&SEC_FETCH_DEST, "document")
}

/// Returns the value of a header. Fails if the header occurs twice, because it would be unclear which value counts.
fn single_header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Denied> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(Denied::RepeatedHeader(name.clone()));
    }
    let text = first.map(|value| value.to_str()).transpose();
    text.map_err(|_| Denied::BinaryHeader(name.clone()))
}

/// Returns whether `name` always refers to the client's own machine, regardless of DNS.
fn is_loopback_name(name: &str) -> bool {
    name.eq_ignore_ascii_case("localhost")
        || ip_address(name).is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

fn ip_address(name: &str) -> Option<IpAddr> {
    name.trim_matches(['[', ']']).parse().ok()
}

/// Splits `name`, `name:port` or `[v6]:port` into name and port. Returns `None` if the port is invalid.
fn split_port(text: &str) -> Option<(&str, Option<u16>)> {
    let name_end = match text.strip_prefix('[') {
        Some(_) => text.find(']')? + 1,
        None => text.find(':').unwrap_or(text.len()),
    };
    let (name, rest) = text.split_at(name_end);
    if rest.is_empty() {
        return Some((name, None));
    }
    let digits = rest
        .strip_prefix(':')
        .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    Some((name, Some(digits.parse().ok()?)))
}

#[cfg(test)]
mod tests;
