//! The admin port, `port + 100`: the node's state over HTTP.
//!
//! ```text
//! /healthz  200 while the process lives
//! /readyz   200 if a majority answers and the disk does not fail
//! /status   the status as a JSON document
//! /log      the log entries and segments around ?index=, without message bodies
//! /events   status changes and the trace, as server-sent events
//! /metrics  all metrics, in Prometheus' text format
//! /topics   an overview of the topics
//! /groups   the consumer groups of a topic, with their members
//! /group-list  the groups of all topics
//! /queue-list  all queues, with their counts
//! /progress how the 100 worst off or busiest groups get on
//! /life     what the groups have done with one message
//! /people   the people and rooms whose names contain ?find=
//! /person   what the cluster keeps of ?name=
//! /clients  who is connected
//! /nats/tail, /nats/request  POST: subscribe and ask like a NATS client
//! /members  the members of the cluster; POST: changes them
//! /backup   a backup of the cluster, as `wiber backup` stores it
//! /backup/entries  the log entries that continue a backup; POST /backup/news says how far one has come
//! /import   POST: a step of `wiber import --from`
//! /restore  POST: a step of `wiber restore --topic`
//! /switch-format POST: switches the cluster to a newer log format
//! /reload   POST: reads the configuration and the certificates again
//! /clean    how far deleted records have left the disk; POST: makes them leave, until POST /clean/cancel
//! /faults/clock  POST: injects a clock fault, if the node runs with --allow-faults
//! /faults/set    POST: likewise, a fault of a link or of the disk
//! /faults/allow  POST: switches faults on, with the key of `wiber up`
//! /faults/heal   POST: ends all injected faults
//! ```
//! All paths accept GET and change nothing, unless the list says otherwise. Web pages of other sites cannot read the
//! answers, because the node sends no CORS header and refuses requests for a foreign host name.

mod access;
mod audit;
mod backup;
pub(crate) mod clients;
mod events;
mod faults;
mod http;
mod import;
mod log;
mod login;
mod members;
mod metrics;
mod people;
mod post;
mod prometheus;
mod restore;
mod switch_format;
#[cfg(test)]
mod tests;
mod topics;
pub(crate) mod upkeep;

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::Session;
use wiber_net::listening::Listener;
use wiber_protocol::status::NodeStatus;

use self::{events::Events, login::MonitorAccess};
use crate::security::Gate;

/// The HTTP status and the reason for refusing a request.
pub(crate) type Refusal = (StatusCode, String);

#[derive(Clone)]
struct Admin {
    /// A session without rights, for answering the health probes.
    node: Session,
    events: Arc<Events>,
    gate: Arc<Gate>,
}

/// Serves the admin port to the clients that `gate` admits, until `shutdown` is cancelled. Then closes every
/// connection. The `Host` header of a request must contain one of `host_names` (this node's names in the
/// configuration), an IP address, or `localhost`.
pub(crate) async fn serve(
    listener: Listener,
    gate: Arc<Gate>,
    host_names: Vec<String>,
    node: Session,
    upkeep: Router,
    shutdown: CancellationToken,
) {
    let events = Arc::new(Events::new(shutdown.clone()));
    let router = router(
        Admin {
            node,
            events: Arc::clone(&events),
            gate: Arc::clone(&gate),
        },
        upkeep,
        host_names,
    );
    tokio::join!(events.run(), http::serve(listener, gate, router, shutdown));
}

/// Serves the routes in `documents` on a separate port, with the same rights check as the admin port. Also accepts
/// private-network names in the `Host` header, because monitoring tools connect by service name.
pub(crate) async fn serve_monitoring_routes(
    listener: Listener,
    gate: Arc<Gate>,
    host_names: Vec<String>,
    documents: Router,
    shutdown: CancellationToken,
) {
    let check =
        axum::middleware::from_fn_with_state(Arc::<[String]>::from(host_names), access::check_service_host);
    let documents = documents.layer(axum::middleware::from_fn(login::monitor_unless_probe));
    // Wrap the router in an outer router, so that `collapse_leading_slashes` runs before routing. As a middleware of
    // the inner router, it would run only after a route was chosen.
    let documents = Router::new()
        .fallback_service(documents.layer(check))
        .layer(axum::middleware::map_request(collapse_leading_slashes));
    http::serve(listener, gate, documents, shutdown).await;
}

/// Turns a path like `//varz` into `/varz`. The NATS exporter sends such paths, because the NATS Helm chart gives it a
/// base URL that ends in a slash.
async fn collapse_leading_slashes(mut request: axum::extract::Request) -> axum::extract::Request {
    let target = request
        .uri()
        .path_and_query()
        .map_or("", |target| target.as_str());
    if let Some(Ok(uri)) = target
        .starts_with("//")
        .then(|| format!("/{}", target.trim_start_matches('/')).parse())
    {
        *request.uri_mut() = uri;
    }
    request
}

fn router(admin: Admin, upkeep: Router, host_names: Vec<String>) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/status", get(status))
        .route("/log", get(log::handle))
        .route("/topics", get(topics::overview))
        .route("/groups", get(topics::groups))
        .route("/group-list", get(topics::group_list))
        .route("/queue-list", get(topics::queue_list))
        .route("/progress", get(topics::progress))
        .route("/life", get(topics::life))
        .route("/people", get(people::search))
        .route("/person", get(people::facts))
        .route("/faults/allow", post(faults::allow))
        .route("/events", get(events::handle))
        .route("/metrics", get(prometheus::handle))
        .route("/members", get(members::get).post(members::post))
        .route("/switch-format", post(switch_format::post))
        .route("/backup", get(backup::handle))
        .route("/backup/entries", get(backup::entries))
        .route("/backup/news", post(backup::news))
        .route("/import", post(import::post))
        .route("/restore", post(restore::post))
        .route("/faults/clock", post(faults::clock))
        .route("/faults/set", post(faults::set))
        .route("/faults/heal", post(faults::heal))
        .with_state(admin)
        .merge(upkeep)
        .layer(axum::middleware::from_fn(audit::log))
        .layer(axum::middleware::from_fn_with_state(
            Arc::<[String]>::from(host_names),
            access::check_host_header,
        ))
}

async fn readyz(State(admin): State<Admin>) -> Response {
    match admin.node.why_not_ready().await {
        None => "ready\n".into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

async fn status(MonitorAccess(report): MonitorAccess) -> Json<NodeStatus> {
    Json(report.status())
}
