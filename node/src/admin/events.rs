//! `/events`: streams the node's status and its trace as server-sent events.
//!
//! A single task creates the status documents for all listeners. It creates at most ten a second, but reports a new
//! role or term at once. A slow listener gets only the newest document. It may also miss trace events, and is told how
//! many.
//!
//! All nodes create their documents on the same beat of cluster time, so that a reader can compare their log positions.

use std::{convert::Infallible, sync::Arc, time::Duration};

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

use wiber_protocol::status::Role;

use super::{Admin, StatusSource};

/// Maximum number of listeners of `/events`. At this limit, a new listener gets HTTP 503.
pub(super) const MAX_LISTENERS: usize = 32;
/// A change is reported when cluster time is next a multiple of this. A new role or term is reported at once.
const BEAT_US: i64 = 100_000;
/// Maximum time between two status documents. The ages and percentiles in a document change even if nothing happens.
const STATUS_REFRESH: Duration = Duration::from_secs(1);
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The state that all listeners of `/events` share.
pub(super) struct Events {
    source: Arc<dyn StatusSource>,
    /// The newest status document, as JSON.
    status: watch::Sender<Arc<str>>,
    listeners: Arc<Semaphore>,
    new_listener: Notify,
    shutdown: CancellationToken,
}

impl Events {
    pub(super) fn new(source: Arc<dyn StatusSource>, shutdown: CancellationToken) -> Self {
        let status = watch::Sender::new(Arc::from(""));
        Self {
            source,
            status,
            listeners: Arc::new(Semaphore::new(MAX_LISTENERS)),
            new_listener: Notify::new(),
            shutdown,
        }
    }

    /// Creates a status document whenever one is due and there are listeners. Runs until the shutdown.
    pub(super) async fn run(&self) {
        let mut changed = self.source.changed();
        let mut sent_at = Instant::now();
        let mut sent_state = self.source.role_and_term();
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => return,
                () = self.next_reason(&mut changed, sent_at, sent_state) => {}
            }
            sent_at = Instant::now();
            sent_state = self.source.role_and_term();
            if self.status.receiver_count() > 0 {
                self.status.send_replace(self.document());
            }
        }
    }

    /// Waits until the next status document is due.
    async fn next_reason(
        &self,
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
        let until_beat_us = BEAT_US - self.source.cluster_us().rem_euclid(BEAT_US);
        let beat = Instant::now() + Duration::from_micros(until_beat_us.unsigned_abs());
        loop {
            // The timer fires up to a millisecond late, and a busy cluster commits several entries in that time. So the
            // first change after the beat ends the wait, too.
            if Instant::now() >= beat || self.source.role_and_term() != sent_state {
                return;
            }
            tokio::select! {
                () = sleep_until(beat) => return,
                Ok(()) = changed.changed() => {}
            }
        }
    }

    fn document(&self) -> Arc<str> {
        match serde_json::to_string(&self.source.status()) {
            Ok(text) => text.into(),
            Err(e) => {
                tracing::error!(target: "admin", "cannot encode the status as JSON: {e}");
                "null".into()
            }
        }
    }
}

pub(super) async fn handle(State(admin): State<Admin>) -> Response {
    let Ok(permit) = Arc::clone(&admin.events.listeners).try_acquire_owned() else {
        let refusal =
            format!("all {MAX_LISTENERS} places for readers of /events are taken; try again later\n");
        return (StatusCode::SERVICE_UNAVAILABLE, refusal).into_response();
    };
    Sse::new(listen(admin.events, permit))
        .keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
        .into_response()
}

fn listen(
    events: Arc<Events>,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, Infallible>> {
    // The listener subscribes before its first document is created, so that it misses no change.
    let mut status = events.status.subscribe();
    events.new_listener.notify_one();
    let earlier_roles = events.source.trace().earlier_roles();
    let mut trace = events.source.trace().subscribe();
    stream! {
        let _permit = permit;
        yield Ok(status_event(&events.document()));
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
