//! The HTTP server of the gateway: the HTTP API, the WebSocket routes, and the web page with its files.
//!
//! Every request passes three middlewares, in this order: [`headers`] sets the security headers of the response,
//! [`access`] checks the origin, the token and the role, and [`body`] limits the size of the request.

mod access;
mod body;
mod headers;
mod listing;
mod message_headers;
mod page;
mod prefix;
mod records;
mod rest;
mod serve;
mod site;
mod unread_body;

use std::sync::Arc;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware::{from_fn, from_fn_with_state},
};

pub(crate) use self::{access::Access, page::options as leptos_options, serve::serve, site::page_files};
use crate::{
    request::GatewayState,
    ws::{self, Sockets},
};

/// Returns the router with all routes and middlewares.
pub(crate) fn router(gateway: GatewayState, sockets: Sockets, access: Access) -> Router {
    let prefix = access.reach.prefix().to_owned();
    let routes = page::routes(&gateway)
        .merge(rest::routes())
        .merge(records::routes())
        .merge(listing::routes())
        .merge(ws::routes(gateway.clone(), sockets))
        .method_not_allowed_fallback(rest::wrong_method)
        // Turns off axum's own limit of 2 MB, which is too small for a large message in JSON. `body::limit` sets a
        // higher one.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn(body::limit))
        .layer(from_fn_with_state(Arc::new(access), access::check))
        .layer(from_fn(headers::set))
        .with_state(gateway);
    prefix::mount(routes, &prefix)
}
