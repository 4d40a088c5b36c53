//! Finds out whether all users are refused, and why. The metrics and the page get the result from the port's figures.
//! `wiber status` and other gateways get it from a node, because they do not know this gateway.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use wiber_protocol::gateway::{Refusing, UserOutage};

use super::Store;
use crate::{app_figures::Health, app_port::limits::Limits};

/// The port counts as full for this long after it has refused a socket.
const REFUSED_SOCKET_MEMORY: Duration = Duration::from_secs(10);
/// How long the gateway reports a missing right after a node has denied a message. A stored message ends the report.
const DENIED_SEND_MEMORY: Duration = Duration::from_mins(3);
/// The cluster counts as unavailable only after this time, which is longer than a start or an election takes.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(3);

/// The times of the failures that no node's status shows.
#[derive(Default)]
pub(super) struct Failures {
    refused_socket: Option<Instant>,
    pub denied_send: Option<Instant>,
    unavailable_since: Option<Instant>,
}

impl Store {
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
        let is_denied =
            of_news == Some(UserOutage::Rights) || room.is_none() && self.cluster.denial_reason().is_some();
        let mut failures = self.failures.lock();
        failures.unavailable_since = (!is_denied && (room.is_none() || of_news.is_some()))
            .then(|| failures.unavailable_since.unwrap_or(now));
        let is_within = |at: Option<Instant>, span| at.is_some_and(|at| now < at + span);
        let causes = [
            (UserOutage::Disk, room.is_some_and(|room| room.bytes == 0)),
            (UserOutage::Topics, room.is_some_and(|room| room.topics == 0)),
            (
                UserOutage::Unavailable,
                failures
                    .unavailable_since
                    .is_some_and(|at| now >= at + UNAVAILABLE_AFTER),
            ),
            (
                UserOutage::Connections,
                self.figures.sockets() >= self.figures.max_sockets.load(Relaxed)
                    || is_within(failures.refused_socket, REFUSED_SOCKET_MEMORY),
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
