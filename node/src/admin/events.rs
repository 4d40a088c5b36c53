//! `/events`: streams the node's status and its trace as server-sent events.
//!
//! A single task creates the status documents for all listeners. It creates one to ten a second ([`pace`]), but reports a new
//! role or term at once. A slow listener gets only the newest document. A slow listener may also miss trace events, and
//! is told how many.
//!
//! All nodes create their documents at the same instants of cluster time, so that a reader can compare their log
//! positions.

mod pace;

use std::{
    convert::Infallible,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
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
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::Report;
use wiber_protocol::status::Role;

use self::pace::{BEAT_US, News, Pace};
use super::{Admin, login::MonitorAccess};

/// Maximum number of listeners of `/events`. At this limit, a new listener gets HTTP 503.
pub(super) const MAX_LISTENERS: usize = 32;
/// Trace events are sent at the next multiple of this interval in cluster time, or with an earlier status. Those of
/// heartbeats and read indexes wait for other events or a status.
const TRACE_INTERVAL_US: i64 = 50_000;
/// Replaces [`TRACE_INTERVAL_US`] while the node is busy.
const BUSY_TRACE_INTERVAL_US: i64 = 250_000;
/// For this time before a beat, each flush wakes the task that creates the documents. A timer alone fires up to a
/// millisecond late, and a busy cluster commits several entries in that time.
const FINAL_APPROACH: Duration = Duration::from_millis(3);
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The state that all listeners of `/events` share.
pub(super) struct Events {
    /// The source of the status documents, cloned from the first listener's request. One handle is enough, because
    /// every listener is allowed to see the same status.
    report: OnceLock<Report>,
    /// The newest status document, as JSON.
    status: watch::Sender<Arc<str>>,
    /// A copy of [`Pace::is_busy`].
    is_busy: AtomicBool,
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
            is_busy: AtomicBool::new(false),
            listeners: Arc::new(Semaphore::new(MAX_LISTENERS)),
            new_listener: Notify::new(),
            shutdown,
        }
    }

    /// Creates a status document whenever one is due and there are listeners. Runs until the shutdown.
    pub(super) async fn run(&self) {
        self.shutdown.run_until_cancelled(self.create_documents()).await;
    }

    async fn create_documents(&self) {
        self.new_listener.notified().await;
        let Some(report) = self.report.get() else { return };
        let mut watcher = StatusWatcher {
            report,
            changed: report.changed(),
            progress: report.progress(),
            role_and_term: report.role_and_term(),
            pace: Pace::default(),
        };
        loop {
            while self.status.receiver_count() == 0 {
                self.new_listener.notified().await;
            }
            if watcher.await_beat().await {
                watcher.role_and_term = report.role_and_term();
                self.status.send_replace(document(report));
            }
            self.is_busy.store(watcher.pace.is_busy(), Relaxed);
        }
    }

    /// Returns when a new trace event must be sent.
    fn trace_deadline(&self, report: &Report) -> Instant {
        let interval_us = if self.is_busy.load(Relaxed) {
            BUSY_TRACE_INTERVAL_US
        } else {
            TRACE_INTERVAL_US
        };
        instant_after(interval_us - report.cluster_us().rem_euclid(interval_us))
    }
}

fn instant_after(us: i64) -> Instant {
    Instant::now() + Duration::from_micros(us.unsigned_abs())
}

/// Watches the node for reasons to send a status.
struct StatusWatcher<'a> {
    report: &'a Report,
    changed: watch::Receiver<u64>,
    progress: watch::Receiver<u64>,
    /// The role and the term in the last document.
    role_and_term: (Role, u64),
    pace: Pace,
}

impl StatusWatcher<'_> {
    fn next_beat(&self, news: News) -> (Instant, i64) {
        let now_us = self.report.cluster_us();
        let beat = self.pace.next_beat(now_us, news);
        (instant_after(beat * BEAT_US - now_us), beat)
    }

    /// Waits for a new role or term, or for the next beat at which a status can be due. Returns whether it is due.
    async fn await_beat(&mut self) -> bool {
        let mut news = News::Nothing;
        let (mut deadline, mut beat) = self.next_beat(news);
        while Instant::now() < deadline {
            let rest_end = deadline - FINAL_APPROACH;
            let ignores_progress = news > News::Nothing && Instant::now() < rest_end;
            let latest = tokio::select! {
                biased;
                Ok(()) = self.changed.changed() => News::Change,
                Ok(()) = self.progress.changed(), if !ignores_progress => News::Progress,
                () = sleep_until(rest_end), if ignores_progress => continue,
                () = sleep_until(deadline) => break,
            };
            if latest == News::Change && self.report.role_and_term() != self.role_and_term {
                // Report at the next beat too, together with the other nodes.
                self.changed.mark_changed();
                return true;
            }
            if latest > news {
                news = latest;
                (deadline, beat) = self.next_beat(news).min((deadline, beat));
            }
        }
        self.pace.decide(beat, news, *self.progress.borrow())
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
        let mut trace_due = Some(Instant::now());
        loop {
            tokio::select! {
                () = events.shutdown.cancelled() => return,
                Ok(()) = status.changed() => {
                    let document = Arc::clone(&status.borrow_and_update());
                    yield Ok(status_event(&document));
                }
                () = trace.await_notable(), if trace_due.is_none() => {
                    trace_due = Some(events.trace_deadline(&report));
                    continue;
                }
                () = sleep_until(trace_due.unwrap_or_else(Instant::now)), if trace_due.is_some() => {}
            }
            let batch = trace.take_batch();
            trace_due = trace.has_events().then(Instant::now);
            if !batch.events.is_empty() {
                // `Event::json_data` is much slower, because it searches each token for line breaks.
                match serde_json::to_string(&batch) {
                    Ok(text) => yield Ok(Event::default().event("trace").data(text)),
                    Err(e) => tracing::error!(target: "admin", "cannot encode the trace as JSON: {e}"),
                }
            }
        }
    }
}

fn status_event(document: &str) -> Event {
    Event::default().event("status").data(document)
}
