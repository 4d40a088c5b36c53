//! Finds out whether all users are refused, and why. A load balancer asks `/healthz`. The metrics and the page get the result from the port's figures.
//! `wiber status` and other gateways get it from a node, because they do not know this gateway.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use wiber_protocol::{
    VERSION,
    chat::calls::{Request, Response},
    gateway::{Refusing, UserOutage},
    upkeep::OLDEST_SERVED_FORMAT,
};

use super::Store;
use crate::{app_figures::Health, app_port::limits::Limits, app_queue::AppQueueState};

/// The port counts as full for this long after it has refused a socket.
const REFUSED_SOCKET_MEMORY: Duration = Duration::from_secs(10);
/// How long the gateway reports a missing right after a node has denied a message. A stored message ends the report.
const DENIED_SEND_MEMORY: Duration = Duration::from_mins(3);
/// The cluster counts as unavailable only after this time, which is longer than a start or an election takes.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(3);
/// The health check waits this long, which is more than an election takes.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
const NO_MAJORITY: &str = "This gateway does not reach a majority of the nodes, or they refuse its login.";
const OLD_FORMAT: &str = "The nodes' log format is older than this gateway needs. Upgrade the nodes.";
const NO_STATUS: &str =
    "This gateway stores no message, because it gets no status from the nodes' admin ports.";
const NO_APP_QUEUE: &str =
    "This gateway has not set up its --app-queue yet. If that lasts, its log has the reason.";
const NO_SOCKET: &str = "This gateway has as many sockets as its limit of open files allows.";

/// The times of the failures that no node's status shows.
#[derive(Default)]
pub(super) struct Failures {
    refused_socket: Option<Instant>,
    pub denied_send: Option<Instant>,
    unavailable_since: Option<Instant>,
}

impl Store {
    /// Fails with the reason if this gateway cannot serve a further user. A full disk does not count: users can still read,
    /// and no other gateway would do better.
    pub(crate) async fn check_ready(&self) -> Result<(), &'static str> {
        self.check_nodes()?;
        // Any strong read needs a majority, so make an arbitrary one: ask whether the user `-` was removed.
        let (call, until) = (Request::Removal("-".to_owned()), Instant::now() + READY_TIMEOUT);
        match Box::pin(self.client.call(call, until, &mut 0, Response::removal)).await {
            Err(_) => Err(self.why_no_answer()),
            Ok(_) if self.free_capacity().is_none() => Err(NO_STATUS),
            Ok(_) if *self.app_queue.borrow() != AppQueueState::Begun => Err(NO_APP_QUEUE),
            Ok(_) if self.has_most_sockets() => Err(NO_SOCKET),
            Ok(_) => Ok(()),
        }
    }

    /// Fails with the reason if it is known, without asking the nodes, that no user can connect.
    pub(crate) fn check_nodes(&self) -> Result<(), &'static str> {
        if self.people.is_stale() {
            Err(self.why_no_answer())
        } else {
            Ok(())
        }
    }

    fn why_no_answer(&self) -> &'static str {
        // A new cluster of this version also has an old format, but only for a moment.
        let (are_old, _) = self.cluster.map_live_voters(|status| {
            status.version.as_deref() != Some(VERSION)
                && status
                    .log_format
                    .is_some_and(|format| format < OLDEST_SERVED_FORMAT)
        });
        if are_old.contains(&true) {
            OLD_FORMAT
        } else {
            NO_MAJORITY
        }
    }

    fn has_most_sockets(&self) -> bool {
        self.figures.sockets() >= self.figures.max_sockets.load(Relaxed)
    }

    pub(crate) fn note_refused_socket(&self) {
        self.failures.lock().refused_socket = Some(Instant::now());
    }

    /// Updates the figures, logs each change, and tells a node within `patience`.
    pub(crate) async fn report_health(&self, limits: &Limits, patience: Duration) {
        let health = self.health(limits, Instant::now());
        let outages = health.outages.clone();
        let earlier = std::mem::replace(&mut *self.figures.health.lock(), health).outages;
        for outage in outages.iter().filter(|outage| !earlier.contains(outage)) {
            tracing::warn!("{}", outage.warning());
        }
        if outages.is_empty() && !earlier.is_empty() {
            tracing::info!("users are served again");
        }
        let tell = async |outage| {
            let answer = timeout(patience, Box::pin(self.client.report_refusing(Refusing(outage)))).await;
            tracing::debug!(?answer, ?outage, "reporting to a node that all users are refused");
        };
        join_all(outages.into_iter().map(tell)).await;
    }

    fn health(&self, limits: &Limits, now: Instant) -> Health {
        let (room, of_news) = (self.free_capacity(), self.people.outage());
        let app_queue = *self.app_queue.borrow();
        let is_denied = app_queue == AppQueueState::Denied
            || of_news == Some(UserOutage::Rights)
            || room.is_none() && self.cluster.denial_reason().is_some();
        let (shortages, _) = self
            .cluster
            .map_live_voters(|status| !status.short_of_memory.is_empty());
        let mut failures = self.failures.lock();
        failures.unavailable_since = (!is_denied
            && (room.is_none() || of_news.is_some() || app_queue != AppQueueState::Begun))
            .then(|| failures.unavailable_since.unwrap_or(now));
        let is_within = |at: Option<Instant>, span| at.is_some_and(|at| now < at + span);
        let causes = [
            (UserOutage::Disk, room.is_some_and(|room| room.bytes == 0)),
            (UserOutage::Topics, room.is_some_and(|room| room.topics == 0)),
            (UserOutage::Memory, shortages.contains(&true)),
            (
                UserOutage::Check,
                self.policy
                    .check
                    .as_ref()
                    .is_some_and(|check| check.is_failing(now)),
            ),
            (
                UserOutage::Unavailable,
                failures
                    .unavailable_since
                    .is_some_and(|at| now >= at + UNAVAILABLE_AFTER),
            ),
            (
                UserOutage::Connections,
                self.has_most_sockets() || is_within(failures.refused_socket, REFUSED_SOCKET_MEMORY),
            ),
            (
                UserOutage::Rights,
                is_denied || is_within(failures.denied_send, DENIED_SEND_MEMORY),
            ),
        ];
        let free_bytes = room.map(|room| room.bytes).filter(|bytes| *bytes < u64::MAX);
        Health {
            outages: causes
                .into_iter()
                .filter_map(|(outage, holds)| holds.then_some(outage))
                .collect(),
            free_bytes,
            budget_bytes: free_bytes.map(|bytes| limits.bytes_per_day(bytes)),
        }
    }
}
