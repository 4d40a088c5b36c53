//! The HTTP server of the gateway: the HTTP API, the WebSocket routes, and the web page with its files.
//!
//! Every request passes three middlewares, in this order: [`headers`] sets the security headers of the response,
//! [`access`] rejects requests from other machines and other sites, and [`body`] limits the size of the request.

mod access;
mod body;
mod headers;
mod listing;
mod message_headers;
mod page;
mod records;
mod rest;
mod serve;
mod site;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware::{from_fn, from_fn_with_state},
};

pub(crate) use self::{page::options as leptos_options, serve::serve, site::page_files};
use crate::{
    request::GatewayState,
    ws::{self, Sockets},
};

/// Returns the router with all routes and middlewares. `own_port` is the port that the gateway listens on.
pub(crate) fn router(gateway: GatewayState, sockets: Sockets, own_port: u16) -> Router {
    page::routes(&gateway)
        .merge(rest::routes())
        .merge(records::routes())
        .merge(listing::routes())
        .merge(ws::routes(gateway.clone(), sockets))
        .method_not_allowed_fallback(rest::wrong_method)
        // Turns off axum's own limit of 2 MB, which is too small for a large message in JSON. `body::limit` sets a
        // higher one.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn(body::limit))
        .layer(from_fn_with_state(own_port, access::check))
        .layer(from_fn(headers::set))
        .with_state(gateway)
}
