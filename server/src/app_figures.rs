//! The counters of the app port (the port for an application's end users). The metrics and the dashboard show them.

mod minute;
mod usage;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_api::{console::RefusalCount, people::ChatHealth};
use wiber_protocol::gateway::UserOutage;
use wiber_telemetry::metrics::{Kind, Page};

use self::{minute::LastMinute, usage::DailyUsage};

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
    Bytes,
    Conversations,
    Connections,
    Topics,
    Disk,
    Memory,
    Slow,
    /// The backend has refused a record.
    Check,
    /// The same, with an answer that is not JSON.
    CheckPage,
    CheckFailed,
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
    "bytes",
    "conversations",
    "connections",
    "topics",
    "disk",
    "memory",
    "slow",
    "check",
    "check_not_json",
    "check_failed",
    "unavailable",
];

/// Whether the port can serve users, as last checked.
#[derive(Clone, Default)]
pub(crate) struct Health {
    pub(crate) outages: Vec<UserOutage>,
    /// The bytes that all users together may still store, if a node reports its disk.
    pub(crate) free_bytes: Option<u64>,
    /// The bytes that one user may store in a day.
    pub(crate) budget_bytes: Option<u64>,
}

#[derive(Default)]
pub(crate) struct AppFigures {
    pub(crate) health: Mutex<Health>,
    pub(crate) usage: Mutex<DailyUsage>,
    pub(crate) stored_bytes: AtomicU64,
    pub(crate) users: AtomicUsize,
    pub(crate) sockets: AtomicUsize,
    pub(crate) max_sockets: AtomicUsize,
    pub(crate) subscriptions: AtomicUsize,
    /// The queue of `--app-reports`.
    pub(crate) reports: Option<String>,
    messages: AtomicU64,
    refusals: [AtomicU64; LABELS.len()],
    last_minute: Mutex<LastMinute>,
}

/// Lists the causes that have refusals, the most frequent one first.
fn refusal_counts(counts: [u64; LABELS.len()]) -> Vec<RefusalCount> {
    let counted = LABELS.into_iter().zip(counts).filter(|(_, count)| *count > 0);
    let mut listed: Vec<_> = counted
        .map(|(cause, count)| RefusalCount {
            cause: cause.to_owned(),
            count,
        })
        .collect();
    listed.sort_by_key(|refusals| std::cmp::Reverse(refusals.count));
    listed
}

impl AppFigures {
    pub(crate) fn new(reports: Option<String>) -> Self {
        Self {
            reports,
            ..Self::default()
        }
    }

    pub(crate) fn users(&self) -> usize {
        self.users.load(Relaxed)
    }

    pub(crate) fn sockets(&self) -> usize {
        self.sockets.load(Relaxed)
    }

    pub(crate) fn subscriptions(&self) -> usize {
        self.subscriptions.load(Relaxed)
    }

    /// Counts a stored message, which has `arrived` at that time.
    pub(crate) fn count_message(&self, arrived: Instant) {
        self.messages.fetch_add(1, Relaxed);
        self.last_minute.lock().count_message(arrived, Instant::now());
    }

    pub(crate) fn count_refusal(&self, cause: Cause) {
        self.refusals[cause as usize].fetch_add(1, Relaxed);
        self.last_minute.lock().count_refusal(cause, Instant::now());
    }

    /// Returns the refusals since the start.
    pub(crate) fn refusals(&self) -> Vec<RefusalCount> {
        refusal_counts(self.refusals.each_ref().map(|count| count.load(Relaxed)))
    }

    pub(crate) fn chat_health(&self) -> ChatHealth {
        let sum = self.last_minute.lock().sum(Instant::now());
        ChatHealth {
            users: self.users() as u64,
            messages: sum.messages,
            mean_delay_us: sum.delay_us.checked_div(sum.messages).unwrap_or(0),
            max_delay_us: sum.max_delay_us,
            refusals: refusal_counts(sum.refusals),
        }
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
        let (name, help) = (
            "wiber_gateway_app_stored_bytes_total",
            "Bytes that count towards the users' budgets.",
        );
        page.write_single_metric(Kind::Counter, name, help, self.stored_bytes.load(Relaxed));
        let health = self.health.lock().clone();
        if let Some(bytes) = health.free_bytes {
            let help = "Bytes that all users together may still store.";
            page.write_single_metric(Kind::Gauge, "wiber_gateway_app_free_bytes", help, bytes);
        }
        let name = "wiber_gateway_app_refusing_all";
        page.write_metric_header(Kind::Gauge, name, "1 while all users are refused for this cause.");
        for outage in UserOutage::ALL {
            page.sample(
                name,
                &[("cause", outage.word())],
                u8::from(health.outages.contains(outage)),
            );
        }
        let name = "wiber_gateway_app_refusals_total";
        page.counter(name, "Refused commands and closed sockets of users.");
        for (cause, count) in LABELS.into_iter().zip(&self.refusals) {
            page.sample(name, &[("cause", cause)], count.load(Relaxed));
        }
    }
}
