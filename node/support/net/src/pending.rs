//! Limits the number of connections whose clients have not authenticated yet, so that such clients cannot use up all
//! connections of a port.
//!
//! At the limit, a new connection evicts an old one: the oldest connection of the IP address that has the most
//! unauthenticated connections. Refusing the new connection instead would let idle, unauthenticated clients lock
//! everybody out.

use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// Timeout for the TLS handshake and the login together.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The unauthenticated connections of one port.
pub struct PendingLogins {
    limit: usize,
    /// The peer address and the cancellation token of each connection, oldest first. A connection whose token is
    /// cancelled no longer counts towards the limit.
    connections: Mutex<Vec<(IpAddr, CancellationToken)>>,
}

/// Counts as an unauthenticated connection until it is dropped.
pub struct PendingSlot {
    ended: CancellationToken,
    deadline: Instant,
}

impl PendingLogins {
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            connections: Mutex::default(),
        }
    }

    pub fn add(&self, client: IpAddr) -> PendingSlot {
        let mut connections = self.connections.lock();
        // Remove the ended connections only when the list is full. Scanning it for every new connection would take
        // quadratic time when many clients log in at once.
        if connections.len() >= self.limit {
            connections.retain(|(_, ended)| !ended.is_cancelled());
        }
        if connections.len() >= self.limit {
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            for (address, _) in connections.iter() {
                *counts.entry(*address).or_default() += 1;
            }
            if let Some((_, evicted)) = connections
                .iter()
                .min_by_key(|(address, _)| Reverse(counts[address]))
            {
                evicted.cancel();
            }
        }
        let ended = CancellationToken::new();
        connections.push((client, ended.clone()));
        PendingSlot {
            ended,
            deadline: Instant::now() + LOGIN_TIMEOUT,
        }
    }
}

impl PendingSlot {
    /// Runs `step`. Returns `None` if the connection is evicted or times out first.
    pub async fn run<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        timeout_at(self.deadline, self.ended.run_until_cancelled(step))
            .await
            .ok()?
    }

    /// Completes if the connection must be closed, because it was evicted or its login timed out.
    ///
    /// After a successful login, the caller cancels `authenticated`. The connection then stops counting as
    /// unauthenticated, and this future never completes.
    pub async fn await_expiry(self, authenticated: CancellationToken) {
        self.run(authenticated.cancelled()).await;
        drop(self);
        if authenticated.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for PendingSlot {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_with_the_most_connections_loses_its_oldest_one() {
        let pending = PendingLogins::new(3);
        let add = |last| pending.add([127, 0, 0, last].into());
        drop([1, 1].map(add));
        let slots = [1, 2, 2, 2, 3].map(add);
        assert_eq!(
            slots.each_ref().map(|slot| slot.ended.is_cancelled()),
            [false, true, true, false, false]
        );
    }

    #[tokio::test]
    async fn a_silent_connection_ends_at_its_deadline() {
        let mut slot = PendingLogins::new(1).add([127, 0, 0, 1].into());
        slot.deadline -= LOGIN_TIMEOUT;
        assert_eq!(slot.run(std::future::pending::<()>()).await, None);
    }
}
