//! Serves the gateway under the path prefix of `--public-url`. Some proxies remove the prefix and others pass it on, so
//! every path is accepted with and without it. The routes see paths without the prefix.

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderValue, Uri, header, request::Parts},
    middleware::{Next, from_fn_with_state},
    response::Response,
};
use leptos::context::{provide_context, use_context};
use leptos_router::location::RequestUrl;
use wiber_app::prefix::Prefix;

/// Returns a router that removes `prefix` from each path before `routes` see it.
pub(super) fn mount(routes: Router, prefix: &str) -> Router {
    if prefix.is_empty() {
        return routes;
    }
    Router::new()
        .fallback_service(routes)
        .layer(from_fn_with_state(Prefix(prefix.to_owned()), strip))
}

async fn strip(State(prefix): State<Prefix>, mut request: Request, next: Next) -> Response {
    if let Some(uri) = without_prefix(request.uri(), &prefix.0) {
        *request.uri_mut() = uri;
    }
    request.extensions_mut().insert(prefix.clone());
    let mut response = next.run(request).await;
    // Add the prefix to a redirect to `/`. Leptos redirects a form there if the browser sent no `Referer`.
    if let Some(location) = response.headers_mut().get_mut(header::LOCATION)
        && *location == "/"
        && let Ok(start) = HeaderValue::try_from(prefix.0 + "/")
    {
        *location = start;
    }
    response
}

fn without_prefix(uri: &Uri, prefix: &str) -> Option<Uri> {
    let target = uri.path_and_query()?.as_str();
    let rest = target
        .strip_prefix(prefix)
        .filter(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
    // Reduce the leading slashes to one. A proxy that replaces `/wiber` with `/` turns `/wiber/api` into `//api`.
    let target = format!("/{}", rest.unwrap_or(target).trim_start_matches('/'));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// Puts the path prefix into the Leptos context. Also sets `RequestUrl` to the path with the prefix, so that the app's
/// router sees the same path as the browser.
pub(super) fn provide_prefix() {
    if let Some(parts) = use_context::<Parts>()
        && let Some(prefix) = parts.extensions.get::<Prefix>()
        && let Some(target) = parts.uri.path_and_query()
    {
        provide_context(RequestUrl::new(&format!("{}{target}", prefix.0)));
        provide_context(prefix.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_prefix_is_removed_and_only_once() {
        for (sent, routed) in [
            ("/wiber", "/"),
            ("/wiber?a=b", "/?a=b"),
            ("/wiber/dm/a%2Fb", "/dm/a%2Fb"),
            ("/wiber/wiber", "/wiber"),
            ("/wibers", "/wibers"),
            ("/time", "/time"),
            ("//time", "/time"),
        ] {
            assert_eq!(without_prefix(&sent.parse().unwrap(), "/wiber").unwrap(), routed);
        }
    }
}
