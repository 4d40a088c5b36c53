//! The monitoring port. It serves the same reports as `nats-server`, for health probes, autoscalers and metrics
//! exporters.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use axum::{
    Extension, Json, Router,
    extract::{Query, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use wiber_broker::{Report, jetstream::times::time_text, platform::runtime};

use super::{Port, Transport, jetstream::Details};

/// Maximum number of connections on a page of `/connz`. Also the maximum number of subjects listed for each connection.
const CONNZ_PAGE_SIZE: usize = 1_024;

struct Monitor {
    port: Arc<Port>,
    start_us: i64,
    max_connections: usize,
    /// Allows only one `/jsz` document to be built at a time, because the document can be large.
    turn: Semaphore,
}

type MonitorState = State<Arc<Monitor>>;
/// Gives a handler access to the node's reports. The extension is present only if the request's user has the `monitor`
/// right.
type MonitorAccess = Extension<Report>;
type Options = Query<BTreeMap<String, String>>;

pub(crate) fn router(port: Arc<Port>, max_connections: usize) -> Router {
    let monitor = Monitor {
        start_us: port.node.session.now_us(),
        port,
        max_connections,
        turn: Semaphore::new(1),
    };
    Router::new()
        .route("/healthz", get(healthz))
        .route("/varz", get(varz))
        .route("/connz", get(connz))
        .route("/routez", get(routez))
        .route("/subsz", get(subsz))
        .route("/jsz", get(jsz))
        .fallback(async || {
            (
                StatusCode::NOT_FOUND,
                "this port has /healthz, /varz, /connz, /routez, /subsz and /jsz\n",
            )
        })
        .with_state(Arc::new(monitor))
}

fn is_set(options: &Options, name: &str) -> bool {
    options
        .get(name)
        .is_some_and(|value| matches!(value.to_lowercase().as_str(), "1" | "t" | "true"))
}

fn merged(mut document: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut document, more) {
        fields.extend(more);
    }
    document
}

fn unavailable(reason: &str) -> Response {
    (
        StatusCode::SERVICE_UNAVAILABLE,
        Json(json!({ "status": "unavailable", "error": reason })),
    )
        .into_response()
}

impl Monitor {
    /// Adds the fields that every document has.
    fn document(&self, fields: Value) -> Value {
        let now = time_text(Some(self.port.node.session.now_us()));
        merged(
            fields,
            json!({ "server_id": self.port.info.fields["server_id"], "now": now }),
        )
    }

    /// Returns the JSON fields that report the uptime since `start_us`.
    fn uptime_fields(&self, start_us: i64) -> Value {
        let seconds = (self.port.node.session.now_us() - start_us).max(0) / 1_000_000;
        let parts = [
            (seconds / 86_400, 'd'),
            (seconds / 3_600 % 24, 'h'),
            (seconds / 60 % 60, 'm'),
            (seconds % 60, 's'),
        ];
        let parts = parts
            .into_iter()
            .skip_while(|(count, unit)| *count == 0 && *unit != 's');
        let uptime: Vec<_> = parts.map(|(count, unit)| format!("{count}{unit}")).collect();
        json!({ "start": time_text(Some(start_us)), "uptime": uptime.concat() })
    }
}

/// Answers the health probes of the NATS Helm chart. The query option selects the check:
///
/// - `js-enabled-only`: whether the process is alive.
/// - `js-server-only`: whether the node accepts clients.
/// - no option: whether the node can store messages.
async fn healthz(State(monitor): MonitorState, options: Options) -> Response {
    let port = &monitor.port;
    let fault = if is_set(&options, "js-enabled-only") || is_set(&options, "js-enabled") {
        None
    } else if port.info.is_configured && port.info.own.address.is_none() && port.info.own.websocket.is_none()
    {
        Some("another program has this node's NATS port".to_owned())
    } else if let Some(reason) = port.node.standing.refusal() {
        Some(reason.to_owned())
    } else if is_set(&options, "js-server-only") && !port.info.lame_duck.is_cancelled() {
        port.node
            .session
            .check_serving()
            .err()
            .map(|error| error.to_string())
    } else {
        port.node.session.why_not_ready().await
    };
    fault.map_or_else(
        || Json(json!({ "status": "ok" })).into_response(),
        |reason| unavailable(&reason),
    )
}

async fn varz(State(monitor): MonitorState, report: MonitorAccess) -> Json<Value> {
    let port = &monitor.port;
    let (usage, urls) = (
        port.jetstream.usage(report.session()),
        port.connect_urls(Transport::Tcp),
    );
    let memory = wiber_telemetry::metrics::resident_bytes();
    let router = port.hub.router.lock();
    let (traffic, total) = router.totals();
    let mut figures = json!({
        "max_connections": monitor.max_connections,
        "connections": router.clients().count(),
        "total_connections": total,
        "subscriptions": router.subscription_count(),
        "routes": router.node_count(),
        "remotes": router.node_count(),
        "leafnodes": 0,
        "slow_consumers": report.counters().nats_slow_consumers.load(Relaxed),
        "slow_consumer_stats": { "clients": report.counters().nats_slow_consumers.load(Relaxed) },
        "max_pending": super::router::MAX_CLIENT_BACKLOG,
        "max_control_line": super::op::MAX_LINE_BYTES,
        "cores": std::thread::available_parallelism().map_or(1, usize::from),
        "mem": memory.unwrap_or(0),
        "connect_urls": urls,
        "cluster": { "name": "wiber" },
        "jetstream": { "config": usage["config"], "meta": usage["meta_cluster"], "stats": usage },
    });
    figures["jetstream"]["meta"]["cluster_size"] = json!(port.node.session.followers().len() + 1);
    let parts = [figures, json!(traffic), monitor.uptime_fields(monitor.start_us)];
    Json(monitor.document(parts.into_iter().fold(port.info_fields(), merged)))
}

async fn routez(State(monitor): MonitorState, _: MonitorAccess) -> Json<Value> {
    let (name, count) = (
        &monitor.port.info.fields["server_name"],
        monitor.port.hub.router.lock().node_count(),
    );
    Json(monitor.document(json!({ "server_name": name, "num_routes": count, "routes": [] })))
}

async fn subsz(State(monitor): MonitorState, _: MonitorAccess) -> Json<Value> {
    let count = monitor.port.hub.router.lock().subscription_count();
    Json(monitor.document(json!({ "num_subscriptions": count })))
}

async fn connz(
    State(monitor): MonitorState,
    _: MonitorAccess,
    options: Options,
) -> Result<Json<Value>, (StatusCode, String)> {
    let invalid = |text: String| (StatusCode::BAD_REQUEST, text + "\n");
    let number = |name: &str| {
        options
            .get(name)
            .map_or(Ok(0), |text| text.parse::<usize>())
            .map_err(|_| invalid(format!("{name} must be a whole number")))
    };
    let (offset, cid) = (number("offset")?, number("cid")? as u64);
    let limit = Some(number("limit")?)
        .filter(|limit| (1..CONNZ_PAGE_SIZE).contains(limit))
        .unwrap_or(CONNZ_PAGE_SIZE);
    if options.get("state").is_some_and(|state| state != "open") {
        return Err(invalid("Wiber lists only open connections".to_owned()));
    }
    let orders = [
        "cid",
        "start",
        "subs",
        "pending",
        "msgs_to",
        "msgs_from",
        "bytes_to",
        "bytes_from",
    ];
    let order = options
        .get("sort")
        .filter(|sort| !sort.is_empty())
        .map_or(Some(0), |sort| orders.iter().position(|order| order == sort));
    let order = order.ok_or_else(|| invalid(format!("sort must be one of {}", orders.join(", "))))?;

    let router = monitor.port.hub.router.lock();
    let mut clients: Vec<_> = router
        .clients()
        .filter(|client| cid == 0 || client.id == cid)
        .collect();
    clients.sort_by_key(|client| {
        let (of, subjects) = (client.traffic, client.subjects().len() as u64);
        Reverse(
            [
                0,
                0,
                subjects,
                client.backlog as u64,
                of.out_msgs,
                of.in_msgs,
                of.out_bytes,
                of.in_bytes,
            ][order],
        )
    });
    let rows = clients.iter().skip(offset).take(limit).map(|client| {
        let profile = client.profile;
        let mut row = json!({
            "cid": client.id,
            "kind": "Client",
            "type": if profile.is_websocket { "websocket" } else { "nats" },
            "ip": profile.address.ip().to_canonical(),
            "port": profile.address.port(),
            "pending_bytes": client.backlog,
            "subscriptions": client.subjects().len(),
        });
        for (name, text) in profile
            .labels
            .iter()
            .filter(|(name, _)| *name != "authorized_user" || is_set(&options, "auth"))
        {
            row[name] = json!(text);
        }
        if is_set(&options, "subs") {
            row["subscriptions_list"] = client.subjects().take(CONNZ_PAGE_SIZE).collect();
        }
        merged(
            merged(row, json!(client.traffic)),
            monitor.uptime_fields(profile.start_us),
        )
    });
    let rows: Vec<_> = rows.collect();
    let mut page =
        json!({ "num_connections": rows.len(), "total": clients.len(), "offset": offset, "limit": limit });
    page["connections"] = rows.into();
    Ok(Json(monitor.document(page)))
}

async fn jsz(State(monitor): MonitorState, report: MonitorAccess, options: Options) -> Response {
    let (jetstream, _turn) = (&monitor.port.jetstream, monitor.turn.acquire().await);
    let account = options.get("acc").filter(|name| !name.is_empty());
    let details = match () {
        () if account.is_some_and(|name| name != "$G") => None,
        () if is_set(&options, "consumers") => Some(Details::Consumers),
        () if is_set(&options, "streams") => Some(Details::Streams),
        () => (account.is_some() || is_set(&options, "accounts")).then_some(Details::Account),
    };
    let mut document = monitor.document(jetstream.usage(report.session()));
    if let Some(details) = details {
        match Box::pin(jetstream.account_details(report.session(), details, is_set(&options, "config"))).await
        {
            Ok(account) => document["account_details"] = vec![account].into(),
            Err(reason) => return unavailable(&reason),
        }
    }
    match runtime::blocking(move || document.to_string()).await {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(error) => unavailable(&error.to_string()),
    }
}
