//! The path prefix of a gateway behind a proxy. For example, `--public-url https://example.org/wiber` gives the prefix
//! `/wiber`. Every link, form, WebSocket and server function of the page must include the prefix.

use leptos::prelude::*;

/// The URL path prefix under which the gateway serves the app, passed to the app as a Leptos context. It is either
/// empty, or has a leading slash and no trailing slash.
#[cfg(feature = "ssr")]
#[derive(Clone)]
pub struct Prefix(pub String);

/// Passes the prefix from the server to the browser, and returns it. Must run before any component is created.
pub fn share_prefix() -> String {
    let prefix = SharedValue::new_str(prefix as fn() -> String).into_inner();
    #[cfg(feature = "hydrate")]
    leptos::server_fn::client::set_server_url(prefix.clone().leak());
    prefix
}

/// Prepends the gateway's prefix to `path`, so that a browser can request the result.
pub fn prefixed(path: &str) -> String {
    prefix() + path
}

#[cfg(feature = "ssr")]
fn prefix() -> String {
    use_context().map_or_else(String::new, |Prefix(prefix)| prefix)
}

#[cfg(not(feature = "ssr"))]
fn prefix() -> String {
    leptos::server_fn::client::get_server_url().to_owned()
}
