//! The HTTP server of the gateway: the HTTP API, the WebSocket routes, and the web page with its files.
//!
//! Every request passes these middlewares, in this order: [`headers`] sets the security headers of the response,
//! [`monitoring`] counts the request, [`error_codes`] adds the code of an error,
//! [`audit`] logs changes, [`access`] checks the origin, the token and the role, and [`body`] limits the size of the request.

mod access;
mod answer_body;
pub(crate) mod audit;
mod batch;
mod board;
mod body;
mod chat;
mod chats;
mod clients;
mod conversations;
mod download;
mod error_codes;
mod faults;
mod functions;
mod goals;
mod groups;
mod headers;
mod inspect;
mod job_search;
mod jobs;
mod keys;
mod lanes;
mod large_head;
mod listing;
mod looking;
mod message;
mod monitoring;
mod outage;
mod overview;
mod page;
mod page_data;
mod people;
mod prefix;
mod queue_jobs;
mod queues;
mod receipt_errors;
mod recording;
mod records;
mod rest;
mod results;
mod rooms;
mod sample;
mod schedules;
mod search;
mod serve;
mod simple;
mod site;
mod steering;
mod topic_params;
mod topics;
mod trace;
mod trace_context;
mod unread_body;
mod users;
mod values;

use std::sync::Arc;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware::{from_fn, from_fn_with_state},
};

pub use self::site::EmbeddedFile;
pub(crate) use self::{
    access::{Access, Authenticated},
    page::options as leptos_options,
    serve::{Liveness, listen, serve},
    site::{embed, page_files},
};
use crate::{
    connections::Connections,
    openapi,
    request::GatewayState,
    ws::{self, Sockets},
};

/// Returns the router with all routes and middlewares.
pub(crate) fn router(
    gateway: GatewayState,
    sockets: Sockets,
    connections: &Arc<Connections>,
    access: Access,
) -> Router {
    let access = Arc::new(access);
    let prefix = access.reach.prefix().to_owned();
    let metrics = monitoring::Metrics::new(
        gateway.cluster.clone(),
        connections.clone(),
        gateway.messages.feeds.clone(),
        gateway.notices.clone(),
        gateway.app_figures.clone(),
    );
    let mut api = records::routes()
        .merge(conversations::routes())
        .merge(chat::routes())
        .merge(chats::routes())
        .merge(rooms::routes())
        .merge(users::routes())
        .merge(people::routes())
        .merge(batch::routes())
        .merge(results::routes())
        .merge(trace::routes())
        .merge(recording::routes())
        .merge(faults::routes())
        .merge(goals::routes())
        .merge(search::routes())
        .merge(keys::routes())
        .merge(values::routes())
        .merge(clients::routes())
        .merge(sample::routes())
        .merge(schedules::routes())
        .merge(listing::routes())
        .merge(groups::routes())
        .merge(jobs::routes())
        .merge(steering::routes())
        .merge(lanes::routes())
        .merge(board::routes(gateway.clone()))
        .merge(queues::routes())
        .merge(queue_jobs::routes())
        .merge(job_search::routes(gateway.clone()))
        .merge(overview::routes(gateway.clone()))
        .merge(topics::routes())
        .merge(rest::routes())
        .merge(simple::routes())
        .merge(inspect::routes())
        .merge(access::tickets::routes(access.keyring.clone()))
        .merge(ws::routes(gateway.clone(), sockets))
        .merge(monitoring::routes(metrics.clone()));
    let functions = api.derive_functions();
    let (api, table) = openapi::with_description(api, &access.security());
    let inner = api
        .clone()
        .layer(from_fn_with_state(table.clone(), access::check_role))
        .with_state(gateway.clone());
    let audited = audit::AuditConfig::new(access.keyring.audit.clone(), &table);
    let routes = functions::routes(functions, &inner)
        .merge(page::routes(&gateway, inner))
        .merge(api)
        .method_not_allowed_fallback(rest::wrong_method)
        // Turns off axum's own limit of 2 MB, which is too small for a large message in JSON. `body::limit` sets a
        // higher one.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn_with_state(
            body::Bodies::new(connections.max_message_bytes),
            body::limit,
        ))
        .layer(from_fn_with_state((access.clone(), table), access::check))
        .layer(from_fn_with_state(audited, audit::log))
        .layer(from_fn(error_codes::add_error_code))
        .layer(from_fn_with_state(access, access::origins::add_cors_headers))
        .layer(from_fn_with_state(metrics, monitoring::count_request))
        .layer(from_fn(headers::set_security_headers))
        .with_state(gateway);
    prefix::mount(routes, &prefix)
}
