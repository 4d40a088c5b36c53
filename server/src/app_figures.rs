//! The counters of the app port (the port for an application's end users). The metrics and the dashboard show them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use wiber_telemetry::metrics::{Kind, Page};

/// Why the port has refused a command or closed a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    BadRequest,
    InvalidToken,
    ExpiredToken,
    RemovedUser,
    Permission,
    Sockets,
    Subscriptions,
    Messages,
    Reads,
    Size,
    Conversations,
    Connections,
    Topics,
    Disk,
    Slow,
    Unavailable,
}

/// The label of each [`Cause`], in the order of the variants.
const LABELS: [&str; Cause::Unavailable as usize + 1] = [
    "bad_request",
    "invalid_token",
    "expired_token",
    "removed_user",
    "permission",
    "sockets",
    "subscriptions",
    "messages",
    "reads",
    "size",
    "conversations",
    "connections",
    "topics",
    "disk",
    "slow",
    "unavailable",
];

#[derive(Default)]
pub(crate) struct AppFigures {
    pub(crate) users: AtomicUsize,
    pub(crate) sockets: AtomicUsize,
    pub(crate) max_sockets: AtomicUsize,
    pub(crate) subscriptions: AtomicUsize,
    pub(crate) messages: AtomicU64,
    refusals: [AtomicU64; LABELS.len()],
}

impl AppFigures {
    pub(crate) fn users(&self) -> usize {
        self.users.load(Relaxed)
    }

    pub(crate) fn sockets(&self) -> usize {
        self.sockets.load(Relaxed)
    }

    pub(crate) fn subscriptions(&self) -> usize {
        self.subscriptions.load(Relaxed)
    }

    pub(crate) fn count_refusal(&self, cause: Cause) {
        self.refusals[cause as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of refusals since the start, for every cause.
    pub(crate) fn refusals(&self) -> Vec<(&'static str, u64)> {
        let counts = self.refusals.iter().map(|count| count.load(Relaxed));
        LABELS.into_iter().zip(counts).collect()
    }

    pub(crate) fn render_metrics(&self, page: &mut Page) {
        for (name, help, value) in [
            ("users", "Connected users of applications.", self.users()),
            ("sockets", "Sockets of these users.", self.sockets()),
            (
                "sockets_max",
                "Limit of these sockets.",
                self.max_sockets.load(Relaxed),
            ),
            (
                "subscriptions",
                "Subscriptions of these users.",
                self.subscriptions(),
            ),
        ] {
            page.write_single_metric(Kind::Gauge, &format!("wiber_gateway_app_{name}"), help, value);
        }
        let (name, help) = (
            "wiber_gateway_app_messages_total",
            "Messages that users have sent.",
        );
        page.write_single_metric(Kind::Counter, name, help, self.messages.load(Relaxed));
        let name = "wiber_gateway_app_refusals_total";
        page.counter(name, "Refused commands and closed sockets of users.");
        for (cause, count) in self.refusals() {
            page.sample(name, &[("cause", cause)], count);
        }
    }
}
