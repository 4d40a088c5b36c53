//! Counts the open connections from each peer. Failover can begin when the leader's last connection has closed.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::watch;
use wiber_protocol::ids::RaftId;

/// The number of open connections of each peer. Peers without a connection have no entry.
type ConnectionCounts = BTreeMap<RaftId, usize>;

/// The peers with an open connection to this node. Clones share the state.
#[derive(Clone)]
pub(crate) struct InboundConnections(Arc<watch::Sender<ConnectionCounts>>);

impl Default for InboundConnections {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(ConnectionCounts::new())))
    }
}

impl InboundConnections {
    /// Counts a connection from `peer` until the returned value is dropped.
    pub(crate) fn register(&self, peer: RaftId) -> InboundConnection {
        self.0.send_modify(|counts| *counts.entry(peer).or_default() += 1);
        InboundConnection {
            peer,
            inbound: self.clone(),
        }
    }

    /// Waits until no connection from `peer` is open.
    pub(crate) async fn await_none_from(&self, peer: RaftId) {
        let mut counts = self.0.subscribe();
        // `wait_for` fails only after the sender is dropped, and `self` contains the sender.
        drop(counts.wait_for(|counts| !counts.contains_key(&peer)).await);
    }
}

/// An open connection from a peer.
pub(crate) struct InboundConnection {
    pub(crate) peer: RaftId,
    inbound: InboundConnections,
}

impl Drop for InboundConnection {
    fn drop(&mut self) {
        self.inbound.0.send_modify(|counts| {
            if let Some(count) = counts.get_mut(&self.peer) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(&self.peer);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_peer_is_connected_until_its_last_connection_is_closed() {
        let inbound = InboundConnections::default();
        let is_gone = || inbound.await_none_from(RaftId(1)).now_or_never().is_some();
        assert!(is_gone());
        let first = inbound.register(RaftId(1));
        let second = inbound.register(RaftId(1));
        drop(first);
        assert!(!is_gone());
        drop(second);
        assert!(is_gone());
    }
}
