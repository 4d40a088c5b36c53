//! The routes `/api/healthz` and `/api/metrics`, and the middleware that counts requests.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use axum::{
    Json,
    extract::{MatchedPath, Request, State},
    http::{StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use wiber_feeds::Feeds;
use wiber_telemetry::metrics::{CONTENT_TYPE, Histogram, Kind, Page, render_process};

use crate::{
    app_figures::AppFigures,
    cluster::Cluster,
    connections::Connections,
    notices::Notices,
    openapi::{Routes, Section},
    request::ApiError,
};

/// The label for all unknown paths and methods, so that clients cannot create new series.
const OTHER_LABEL: &str = "other";

/// The sources of the gateway's metrics.
pub(super) struct Metrics {
    cluster: Cluster,
    connections: Arc<Connections>,
    feeds: Arc<Feeds>,
    notices: Arc<Notices>,
    app_figures: Option<Arc<AppFigures>>,
    /// The answered requests by route and method.
    requests: Mutex<BTreeMap<(String, &'static str), Requests>>,
}

#[derive(Default)]
struct Requests {
    by_status: BTreeMap<StatusCode, u64>,
    times: Histogram,
}

pub(super) fn routes<S>(metrics: Arc<Metrics>) -> Routes<S> {
    Routes::new(Section::Gateway)
        .for_look("GET /api/healthz", health)
        .summary("get_health", "Check the gateway")
        .details("Answers 200 while the gateway runs, even if no node does.")
        .for_look("GET /api/metrics", prometheus)
        .summary("get_metrics", "Get the metrics")
        .details("The gateway's own metrics, for Prometheus. Each node has its own `/metrics`.")
        .with_description_part(|operation| operation.add_answer("text/plain", &json!({"type": "string"})))
        .with_state(metrics)
}

/// The answer of a running gateway.
#[derive(Serialize, JsonSchema)]
struct Health {
    /// Always `ok`.
    status: &'static str,
}

async fn health() -> Json<Health> {
    Json(Health { status: "ok" })
}

async fn prometheus(State(metrics): State<Arc<Metrics>>) -> Result<Response, ApiError> {
    let text = tokio::task::spawn_blocking(move || metrics.render())
        .await
        .map_err(|error| {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("Cannot collect the metrics: {error}."),
            )
        })?;
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response())
}

/// Counts a request, and measures the time until the head of its answer is ready.
pub(super) async fn count_request(
    State(metrics): State<Arc<Metrics>>,
    request: Request,
    next: Next,
) -> Response {
    let route = request
        .extensions()
        .get()
        .map_or(OTHER_LABEL, MatchedPath::as_str)
        .to_owned();
    let method = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"]
        .into_iter()
        .find(|known| request.method() == *known);
    let started = Instant::now();
    let response = next.run(request).await;
    let mut all = metrics.requests.lock();
    let requests = all.entry((route, method.unwrap_or(OTHER_LABEL))).or_default();
    *requests.by_status.entry(response.status()).or_default() += 1;
    requests.times.record(started.elapsed());
    response
}

impl Metrics {
    pub(super) fn new(
        cluster: Cluster,
        connections: Arc<Connections>,
        feeds: Arc<Feeds>,
        notices: Arc<Notices>,
        app_figures: Option<Arc<AppFigures>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            connections,
            feeds,
            notices,
            app_figures,
            requests: Mutex::default(),
        })
    }

    fn render(&self) -> String {
        let mut page = Page::default();
        page.gauge("wiber_gateway_info", "Always 1. The label names the version.");
        page.sample("wiber_gateway_info", &[("version", env!("CARGO_PKG_VERSION"))], 1);
        if let Some(expires_s) = wiber_net::expiry::earliest_s(&self.notices.expiries()) {
            let name = "wiber_certificate_expiry_timestamp_seconds";
            page.gauge(
                name,
                "When the first of the gateway's certificate, its chain and the nodes' CAs expires.",
            );
            page.sample(name, &[], expires_s);
        }
        let view = self.cluster.view();
        page.gauge(
            "wiber_gateway_node_up",
            "1 while the gateway receives the node's events.",
        );
        for node in &view.nodes {
            page.sample(
                "wiber_gateway_node_up",
                &[("node", &node.id)],
                u8::from(node.live),
            );
        }
        page.write_single_metric(
            Kind::Gauge,
            "wiber_gateway_has_leader",
            "1 if the gateway sees a leader.",
            u8::from(view.leader().is_some()),
        );
        self.connections.render_metrics(&mut page);
        let (feeds, bytes) = self.feeds.size();
        page.write_single_metric(
            Kind::Gauge,
            "wiber_gateway_feeds",
            "Subscriptions that sockets and event streams share.",
            feeds,
        );
        page.write_single_metric(
            Kind::Gauge,
            "wiber_gateway_feed_bytes",
            "Memory of the recent records of these subscriptions.",
            bytes,
        );
        if let Some(figures) = &self.app_figures {
            figures.render_metrics(&mut page);
        }
        self.render_requests(&mut page);
        render_process(&mut page);
        page.text
    }

    fn render_requests(&self, page: &mut Page) {
        let all = self.requests.lock();
        let name = "wiber_gateway_requests_total";
        page.counter(name, "Answered HTTP requests.");
        for ((route, method), requests) in &*all {
            for (status, count) in &requests.by_status {
                page.sample(
                    name,
                    &[("route", route), ("method", method), ("status", status.as_str())],
                    count,
                );
            }
        }
        let name = "wiber_gateway_request_duration_seconds";
        page.write_metric_header(
            Kind::Histogram,
            name,
            "Time until the answer to an HTTP request begins.",
        );
        for ((route, method), requests) in &*all {
            requests
                .times
                .render(page, name, &[("route", route), ("method", method)]);
        }
    }
}
