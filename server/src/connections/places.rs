//! Limits the number of long-lived connections. They can never use up all connections, so there is always room for ordinary
//! requests.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wiber_api::service::ServiceError;
use wiber_telemetry::metrics::{Kind, Page};

/// Maximum number of long-lived clients of each costly kind (see `Waiting`). A kind is costly if it uses memory or
/// processor time that the gateway's budget does not count.
const MAX_COSTLY_CLIENTS: usize = 512;
/// Maximum number of long-lived clients of each kind that needs its own channel to a node. A node allows 16,384
/// channels per user.
const MAX_CLIENTS_WITH_CHANNELS: usize = 12_000;

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    Stream,
    /// A WebSocket for records.
    Socket,
    Pull,
    /// A WebSocket for the cluster's view or for a log.
    Dashboard,
    Download,
    /// The reply to a request.
    Reply,
    JobResult,
}

impl Waiting {
    const ALL: [Self; 7] = [
        Self::Stream,
        Self::Socket,
        Self::Pull,
        Self::Dashboard,
        Self::Download,
        Self::Reply,
        Self::JobResult,
    ];

    /// Returns `(label for metrics, name for error messages)`.
    fn label_and_name(self) -> (&'static str, &'static str) {
        match self {
            Self::Stream => ("stream", "event streams"),
            Self::Socket => ("socket", "WebSockets"),
            Self::Pull => ("pull", "waiting pulls"),
            Self::Dashboard => ("dashboard", "WebSockets of dashboards and logs"),
            Self::Download => ("download", "downloads"),
            Self::Reply => ("reply", "requests that wait for a reply"),
            Self::JobResult => ("result", "requests that wait for a result"),
        }
    }
}

/// `(limit, remaining places)`.
struct Pool(usize, Arc<Semaphore>);

impl Pool {
    fn new(limit: usize) -> Self {
        Self(limit, Arc::new(Semaphore::new(limit)))
    }

    fn take(&self) -> Option<OwnedSemaphorePermit> {
        self.1.clone().try_acquire_owned().ok()
    }

    fn used(&self) -> usize {
        self.0 - self.1.available_permits()
    }
}

pub(super) struct WaitingPlaces {
    all: Pool,
    by_kind: [Pool; Waiting::ALL.len()],
    refused: AtomicU64,
}

impl WaitingPlaces {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            all: Pool::new(limit),
            by_kind: Waiting::ALL.map(|kind| match kind {
                Waiting::Stream | Waiting::Socket => Pool::new(limit),
                Waiting::Pull | Waiting::JobResult => Pool::new(limit.min(MAX_CLIENTS_WITH_CHANNELS)),
                Waiting::Dashboard | Waiting::Download | Waiting::Reply => {
                    Pool::new(limit.min(MAX_COSTLY_CLIENTS))
                }
            }),
            refused: AtomicU64::new(0),
        }
    }

    pub(super) fn take_any(&self) -> Option<OwnedSemaphorePermit> {
        self.all.take()
    }

    pub(super) fn take(&self, kind: Waiting) -> Result<[OwnedSemaphorePermit; 2], ServiceError> {
        let of_kind = &self.by_kind[kind as usize];
        let refusal = |what: &str, Pool(limit, _): &Pool| {
            self.refused.fetch_add(1, Relaxed);
            let detail =
                format!("Too many {what}: {limit} are open. Try again later, or use another gateway.");
            ServiceError::Unavailable(detail)
        };
        let all = "event streams, WebSockets, waiting pulls and downloads";
        Ok([
            self.all.take().ok_or_else(|| refusal(all, &self.all))?,
            of_kind
                .take()
                .ok_or_else(|| refusal(kind.label_and_name().1, of_kind))?,
        ])
    }

    pub(super) fn render_metrics(&self, page: &mut Page) {
        let used = |kind: Waiting| self.by_kind[kind as usize].used();
        let name = "wiber_gateway_waiting_clients";
        page.gauge(name, "Clients that keep their connection, by what they wait for.");
        for kind in Waiting::ALL {
            page.sample(name, &[("kind", kind.label_and_name().0)], used(kind));
        }
        for (name, help, value) in [
            (
                "waiting_used",
                "Places that waiting clients take, with their log files.",
                self.all.used(),
            ),
            (
                "waiting_max",
                "Limit of the places for waiting clients.",
                self.all.0,
            ),
            (
                "websockets_open",
                "Open WebSockets and event streams.",
                used(Waiting::Socket) + used(Waiting::Dashboard) + used(Waiting::Stream),
            ),
            ("websockets_max", "Limit of open WebSockets.", self.all.0),
        ] {
            page.write_single_metric(Kind::Gauge, &format!("wiber_gateway_{name}"), help, value);
        }
        let help = "Clients that were refused a place to wait.";
        page.write_single_metric(
            Kind::Counter,
            "wiber_gateway_waiting_refused_total",
            help,
            self.refused.load(Relaxed),
        );
    }
}
