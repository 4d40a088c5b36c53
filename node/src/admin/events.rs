//! `/events`: streams the node's status and its trace as server-sent events.
//!
//! A single task creates the status documents for all listeners. It creates at most ten a second, but reports a new
//! role or term at once. A slow listener gets only the newest document. A slow listener may also miss trace events, and
//! is told how many.
//!
//! All nodes create their documents at the same instants of cluster time, so that a reader can compare their log
//! positions.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_stream::stream;
use axum::{
    extract::State,
    http::StatusCode,
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures_util::Stream;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep_until, timeout_at},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::Report;
use wiber_protocol::status::Role;

use super::{Admin, login::MonitorAccess};

/// Maximum number of listeners of `/events`. At this limit, a new listener gets HTTP 503.
pub(super) const MAX_LISTENERS: usize = 32;
/// A change is reported at the next multiple of this interval in cluster time. A new role or term is reported at once.
const REPORT_INTERVAL_US: i64 = 100_000;
/// Maximum time between two status documents. The ages and percentiles in a document change even if nothing happens.
const STATUS_REFRESH: Duration = Duration::from_secs(1);
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The state that all listeners of `/events` share.
pub(super) struct Events {
    /// The source of the status documents, cloned from the first listener's request. One handle is enough, because
    /// every listener is allowed to see the same status.
    report: OnceLock<Report>,
    /// The newest status document, as JSON.
    status: watch::Sender<Arc<str>>,
    listeners: Arc<Semaphore>,
    new_listener: Notify,
    shutdown: CancellationToken,
}

impl Events {
    pub(super) fn new(shutdown: CancellationToken) -> Self {
        let status = watch::Sender::new(Arc::from(""));
        Self {
            report: OnceLock::new(),
            status,
            listeners: Arc::new(Semaphore::new(MAX_LISTENERS)),
            new_listener: Notify::new(),
            shutdown,
        }
    }

    /// Creates a status document whenever one is due and there are listeners. Runs until the shutdown.
    pub(super) async fn run(&self) {
        self.shutdown
            .run_until_cancelled(self.new_listener.notified())
            .await;
        let Some(report) = self.report.get() else { return };
        let mut changed = report.changed();
        let mut sent_at = Instant::now();
        let mut sent_state = report.role_and_term();
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => return,
                () = self.await_next_status_due(report, &mut changed, sent_at, sent_state) => {}
            }
            sent_at = Instant::now();
            sent_state = report.role_and_term();
            if self.status.receiver_count() > 0 {
                self.status.send_replace(document(report));
            }
        }
    }

    /// Waits until the next status document is due.
    async fn await_next_status_due(
        &self,
        report: &Report,
        changed: &mut watch::Receiver<u64>,
        sent_at: Instant,
        sent_state: (Role, u64),
    ) {
        while self.status.receiver_count() == 0 {
            self.new_listener.notified().await;
        }
        if timeout_at(sent_at + STATUS_REFRESH, changed.changed())
            .await
            .is_err()
        {
            return;
        }
        let until_beat_us = REPORT_INTERVAL_US - report.cluster_us().rem_euclid(REPORT_INTERVAL_US);
        let beat = Instant::now() + Duration::from_micros(until_beat_us.unsigned_abs());
        loop {
            // Compare the time with the deadline `beat` after every status change, instead of relying on the timer
            // alone. The timer fires up to a millisecond late, and a busy cluster commits several entries in that time.
            if Instant::now() >= beat || report.role_and_term() != sent_state {
                return;
            }
            tokio::select! {
                () = sleep_until(beat) => return,
                Ok(()) = changed.changed() => {}
            }
        }
    }
}

fn document(report: &Report) -> Arc<str> {
    match serde_json::to_string(&report.status()) {
        Ok(text) => text.into(),
        Err(e) => {
            tracing::error!(target: "admin", "cannot encode the status as JSON: {e}");
            "null".into()
        }
    }
}

pub(super) async fn handle(State(admin): State<Admin>, MonitorAccess(report): MonitorAccess) -> Response {
    let Ok(permit) = Arc::clone(&admin.events.listeners).try_acquire_owned() else {
        let refusal =
            format!("all {MAX_LISTENERS} places for readers of /events are taken; try again later\n");
        return (StatusCode::SERVICE_UNAVAILABLE, refusal).into_response();
    };
    Sse::new(listen(admin.events, report, permit))
        .keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
        .into_response()
}

fn listen(
    events: Arc<Events>,
    report: Report,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, Infallible>> {
    // Subscribe before building the first status document, so that no change in between is missed.
    let mut status = events.status.subscribe();
    events.report.get_or_init(|| report.clone());
    events.new_listener.notify_one();
    let (earlier_roles, mut trace) = report.trace();
    stream! {
        let _permit = permit;
        yield Ok(status_event(&document(&report)));
        if !earlier_roles.is_empty() {
            match Event::default().event("earlier_roles").json_data(&earlier_roles) {
                Ok(event) => yield Ok(event),
                Err(e) => tracing::error!(target: "admin", "cannot encode the role events as JSON: {e}"),
            }
        }
        loop {
            tokio::select! {
                () = events.shutdown.cancelled() => return,
                Ok(()) = status.changed() => {
                    let document = Arc::clone(&status.borrow_and_update());
                    yield Ok(status_event(&document));
                }
                batch = trace.next_batch() => match Event::default().event("trace").json_data(&batch) {
                    Ok(event) => yield Ok(event),
                    Err(e) => tracing::error!(target: "admin", "cannot encode the trace as JSON: {e}"),
                },
            }
        }
    }
}

fn status_event(document: &str) -> Event {
    Event::default().event("status").data(document)
}
