//! The client details and statistics that the monitoring port reports.

use std::net::SocketAddr;

use serde::Serialize;

use super::{Connection, ConnectionId, RemoteEnd, Router};

/// The details that identify a client.
#[derive(Clone)]
pub(in crate::nats) struct Profile {
    pub address: SocketAddr,
    pub is_websocket: bool,
    /// The cluster time at which the client connected, in microseconds since the Unix epoch.
    pub start_us: i64,
    /// The client's user, and the descriptive fields of its `CONNECT`.
    pub labels: Vec<(&'static str, String)>,
}

/// Counts of the messages from and to clients.
#[derive(Clone, Copy, Default, Serialize)]
pub(in crate::nats) struct Traffic {
    pub in_msgs: u64,
    pub in_bytes: u64,
    pub out_msgs: u64,
    pub out_bytes: u64,
}

impl std::ops::Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            in_msgs: self.in_msgs + other.in_msgs,
            in_bytes: self.in_bytes + other.in_bytes,
            out_msgs: self.out_msgs + other.out_msgs,
            out_bytes: self.out_bytes + other.out_bytes,
        }
    }
}

pub(in crate::nats) struct ClientReport<'a> {
    pub id: ConnectionId,
    pub profile: &'a Profile,
    pub traffic: Traffic,
    pub backlog: usize,
    connection: &'a Connection,
}

impl ClientReport<'_> {
    pub(in crate::nats) fn subjects(&self) -> impl ExactSizeIterator<Item = &str> {
        self.connection
            .subscriptions
            .values()
            .map(|subscription| subscription.pattern.as_str())
    }
}

impl Router {
    pub(in crate::nats) fn profile(&mut self, id: ConnectionId) -> Option<&mut Option<Box<Profile>>> {
        self.connections.get_mut(&id).map(|client| &mut client.profile)
    }

    pub(in crate::nats) fn clients(&self) -> impl Iterator<Item = ClientReport<'_>> {
        self.connections.iter().filter_map(|(&id, connection)| {
            let RemoteEnd::Client(outbox, _) = &connection.party else {
                return None;
            };
            Some(ClientReport {
                id,
                profile: connection.profile.as_deref()?,
                traffic: connection.traffic,
                backlog: outbox.backlog(),
                connection,
            })
        })
    }

    /// Returns `(total traffic, number)` of all clients since the node's start.
    pub(in crate::nats) fn totals(&self) -> (Traffic, u64) {
        self.clients().fold(self.past, |(traffic, count), client| {
            (traffic + client.traffic, count + 1)
        })
    }

    pub(in crate::nats) fn subscription_count(&self) -> usize {
        self.subscribed.0
    }

    /// Counts the other nodes that send to this one.
    pub(in crate::nats) fn node_count(&self) -> usize {
        self.connections
            .values()
            .filter(|known| matches!(known.party, RemoteEnd::Node(_)))
            .count()
    }
}
