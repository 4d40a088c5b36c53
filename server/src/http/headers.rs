//! Sets the security headers of every response.
//!
//! The web page has its own content security policy ([`page_policy`]). All other responses, such as JSON and files, get
//! a policy that allows nothing.

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, HeaderValue, header},
    middleware::Next,
    response::Response,
};

const SET_ON_EVERY_ANSWER: [(HeaderName, &str); 5] = [
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // Let browsers send the `Referer` header to the gateway. When a page without wasm submits a form, the gateway uses
    // this header to redirect the browser back to that page.
    (header::REFERRER_POLICY, "same-origin"),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
];

const DENY_ALL_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

/// The WebSockets that cargo-leptos uses to reload the page. The content security policy allows them only during
/// development.
const RELOAD_SOURCES: &str = " ws://127.0.0.1:* ws://localhost:*";

/// Adds the security headers to a response. Does not overwrite an existing content security policy or `Cache-Control`
/// header.
pub(super) async fn set_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in SET_ON_EVERY_ANSWER {
        headers.insert(name, HeaderValue::from_static(value));
    }
    set_default(headers, header::CONTENT_SECURITY_POLICY, DENY_ALL_POLICY);
    set_default(
        headers,
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-store"),
    );
    response
}

fn set_default(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    headers.entry(name).or_insert(value);
}

/// Returns the content security policy of the web page. Inline scripts must have this `nonce`. Style attributes are
/// allowed, because components use them for positions.
pub(super) fn page_policy(nonce: &str) -> Option<HeaderValue> {
    let reload = if std::env::var_os("LEPTOS_WATCH").is_some() {
        RELOAD_SOURCES
    } else {
        ""
    };
    let policy = format!(
        "default-src 'none'; script-src 'self' 'nonce-{nonce}' 'wasm-unsafe-eval'; style-src 'self'; \
         style-src-attr 'unsafe-inline'; img-src 'self' data:; font-src 'self'; connect-src 'self'{reload}; \
         manifest-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    );
    HeaderValue::from_str(&policy).ok()
}
