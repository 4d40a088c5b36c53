//! The path prefix under which a proxy publishes the gateway: `/wiber` for `--public-url https://example.org/wiber`.
//! Every link, form, WebSocket and server function of the page has to include it.

use leptos::prelude::*;

/// The context with which the gateway passes the prefix to the app. The prefix is empty, or it starts with a slash and
/// does not end with one.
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

/// Returns the path under which a browser reaches the gateway's `path`.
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
