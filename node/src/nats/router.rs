//! Keeps the subscriptions of this node's clients and of the other nodes, and puts each message into the right outboxes.
//! Does no I/O.
//!
//! Another node subscribes like a client, once for each subject and queue group that its clients want. It gets each
//! message at most once, and passes it only to its own clients.

mod delivery;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use wiber_broker::{budget::output::OutputBudget, observe::counters::Counters};
use wiber_protocol::{ids::RaftId, pattern::Pattern};

use super::{
    outbox::{Memory, Outbox},
    subjects::Patterns,
};

/// Maximum number of subscriptions of this node's clients, and the maximum total size of their subjects, queue groups
/// and ids. Further subscriptions are refused.
const MAX_SUBSCRIPTIONS: usize = 100_000;
const MAX_SUBSCRIPTION_BYTES: usize = 16 << 20;
/// A client with a larger backlog is disconnected as a slow consumer.
const MAX_CLIENT_BACKLOG: usize = 64 << 20;
/// While another node has a larger backlog, messages for it are dropped. Changes of subscriptions must not be dropped,
/// so at twice this size the connection is closed, and the next one repeats all subscriptions.
const MAX_NODE_BACKLOG: usize = 32 << 20;
/// After this much work, a connection lets other tasks run: the subscribers' writers, and the node's heartbeats. Each
/// copy of a message counts with its size and [`COPY_WORK_BYTES`].
const TURN_WORK_BYTES: usize = 2 << 20;
const COPY_WORK_BYTES: usize = 256;

/// Identifies the connection of a client, or one on which another node sends.
pub(super) type ConnectionId = u64;
/// Identifies a subscription: its connection, and the id that the subscriber chose.
type Key = (ConnectionId, Arc<str>);

/// The options of a client's `CONNECT`.
#[derive(Clone, Copy, Debug, serde::Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the protocol defines these switches"
)]
pub(super) struct Options {
    /// Whether each operation is confirmed with `+OK`.
    pub verbose: bool,
    /// Whether a message to an invalid subject causes an error.
    pub pedantic: bool,
    /// Whether the client receives its own messages.
    pub echo: bool,
    pub headers: bool,
    /// Whether a request without subscribers gets the status 503.
    pub no_responders: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            verbose: true,
            pedantic: false,
            echo: true,
            headers: false,
            no_responders: false,
        }
    }
}

/// The other end of a connection.
enum Party {
    Client(Arc<Outbox>, Options),
    Node(RaftId),
}

struct Connection {
    party: Party,
    subscriptions: BTreeMap<Arc<str>, Subscription>,
}

struct Subscription {
    pattern: Pattern,
    queue: Arc<str>,
    delivered: u64,
    /// The subscription ends when `delivered` reaches this number.
    max: u64,
}

impl Subscription {
    fn size_bytes(&self, sid: &str) -> usize {
        self.pattern.as_str().len() + self.queue.len() + sid.len()
    }
}

/// The subscriptions to one pattern in one queue group.
#[derive(Default)]
struct Subscribers {
    clients: BTreeSet<Key>,
    nodes: BTreeSet<Key>,
    /// The id under which the other nodes know of `clients`.
    announced: u64,
}

/// This node has too many subscriptions.
pub(super) struct TooMany;

pub(super) struct Router {
    /// The subscribers by pattern and queue group. The empty name stands for no queue group.
    subscribers: Patterns<BTreeMap<Arc<str>, Subscribers>>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The outboxes of the connections on which this node sends to other nodes.
    nodes: BTreeMap<RaftId, Arc<Outbox>>,
    /// The number and the total size of the clients' subscriptions.
    subscribed: (usize, usize),
    last_id: u64,
    /// The work since a connection last yielded, see [`TURN_WORK_BYTES`].
    work_bytes: usize,
    memory: Memory,
    counters: Arc<Counters>,
}

impl Router {
    pub(super) fn new(budget: Arc<OutputBudget>) -> Self {
        Self {
            subscribers: Patterns::default(),
            connections: BTreeMap::new(),
            nodes: BTreeMap::new(),
            subscribed: (0, 0),
            last_id: 0,
            work_bytes: 0,
            counters: budget.counters.clone(),
            memory: Memory(budget),
        }
    }

    pub(super) fn add_client(&mut self) -> (ConnectionId, Arc<Outbox>) {
        let outbox = Outbox::new(self.memory.clone());
        self.memory.0.register(Arc::<Outbox>::downgrade(&outbox));
        (
            self.add(Party::Client(outbox.clone(), Options::default())),
            outbox,
        )
    }

    /// Adds a connection on which another node sends. Removes its earlier one, whose messages would arrive out of order.
    pub(super) fn add_node(&mut self, node: RaftId) -> ConnectionId {
        let is_earlier =
            |(_, known): &(_, &Connection)| matches!(known.party, Party::Node(other) if other == node);
        if let Some((earlier, _)) = self.connections.iter().find(is_earlier) {
            self.remove(*earlier);
        }
        self.add(Party::Node(node))
    }

    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.connections.contains_key(&id)
    }

    /// Returns whether the caller must yield before its next operation.
    pub(super) fn ends_turn(&mut self) -> bool {
        let is_over = self.work_bytes >= TURN_WORK_BYTES;
        if is_over {
            self.work_bytes = 0;
        }
        is_over
    }

    fn add(&mut self, party: Party) -> ConnectionId {
        self.last_id += 1;
        let subscriptions = BTreeMap::new();
        self.connections
            .insert(self.last_id, Connection { party, subscriptions });
        self.last_id
    }

    pub(super) fn set_options(&mut self, id: ConnectionId, options: Options) {
        if let Some(Party::Client(_, old)) = self.connections.get_mut(&id).map(|client| &mut client.party) {
            *old = options;
        }
    }

    /// Removes a connection and its subscriptions.
    pub(super) fn remove(&mut self, id: ConnectionId) {
        let subscriptions = self.connections.get(&id).map(|known| &known.subscriptions);
        let sids: Vec<Arc<str>> = subscriptions
            .into_iter()
            .flat_map(BTreeMap::keys)
            .cloned()
            .collect();
        for sid in sids {
            self.unsubscribe(id, &sid, 0);
        }
        self.connections.remove(&id);
    }

    /// Returns the outbox for a new connection to `node`. It begins with all subscriptions of this node's clients.
    pub(super) fn open_to(&mut self, node: RaftId) -> Arc<Outbox> {
        let outbox = Outbox::new(self.memory.clone());
        for (pattern, queues) in self.subscribers.iter() {
            for (queue, subscribers) in queues.iter().filter(|(_, found)| !found.clients.is_empty()) {
                outbox.push(&subscribe_line(pattern, queue, subscribers.announced));
            }
        }
        self.nodes.retain(|_, outbox| !outbox.is_closed());
        self.nodes.insert(node, outbox.clone());
        outbox
    }

    /// Adds a subscription. Does nothing if the connection already has one with this `sid`.
    pub(super) fn subscribe(
        &mut self,
        id: ConnectionId,
        pattern: Pattern,
        queue: &str,
        sid: &str,
    ) -> Result<(), TooMany> {
        let connection = self.connections.get_mut(&id);
        let Some(connection) = connection.filter(|known| !known.subscriptions.contains_key(sid)) else {
            return Ok(());
        };
        let subscription = Subscription {
            pattern,
            queue: queue.into(),
            delivered: 0,
            max: u64::MAX,
        };
        let is_client = matches!(connection.party, Party::Client(..));
        if is_client {
            let (number, bytes) = (
                self.subscribed.0 + 1,
                self.subscribed.1 + subscription.size_bytes(sid),
            );
            if number > MAX_SUBSCRIPTIONS || bytes > MAX_SUBSCRIPTION_BYTES {
                return Err(TooMany);
            }
            self.subscribed = (number, bytes);
        }
        let (sid, pattern): (Arc<str>, _) = (sid.into(), &subscription.pattern);
        self.subscribers.change(pattern, |queues| {
            let subscribers = queues.entry(subscription.queue.clone()).or_default();
            if is_client && subscribers.clients.is_empty() {
                self.last_id += 1;
                subscribers.announced = self.last_id;
                announce(&self.nodes, &subscribe_line(pattern, queue, self.last_id));
            }
            let keys = if is_client {
                &mut subscribers.clients
            } else {
                &mut subscribers.nodes
            };
            keys.insert((id, sid.clone()));
            true
        });
        connection.subscriptions.insert(sid, subscription);
        Ok(())
    }

    /// Ends a subscription as soon as it has received `max` messages since its start.
    pub(super) fn unsubscribe(&mut self, id: ConnectionId, sid: &str, max: u64) {
        let Some(Connection { subscriptions, .. }) = self.connections.get_mut(&id) else {
            return;
        };
        if let Some(subscription) = subscriptions.get_mut(sid).filter(|known| known.delivered < max) {
            subscription.max = max;
            return;
        }
        let Some((sid, subscription)) = subscriptions.remove_entry(sid) else {
            return;
        };
        let size_bytes = subscription.size_bytes(&sid);
        self.subscribers.change(&subscription.pattern, |queues| {
            let subscribers = queues.entry(subscription.queue.clone()).or_default();
            let key = (id, sid);
            subscribers.nodes.remove(&key);
            if subscribers.clients.remove(&key) {
                self.subscribed = (self.subscribed.0 - 1, self.subscribed.1 - size_bytes);
                if subscribers.clients.is_empty() {
                    announce(&self.nodes, &format!("UNSUB {}\r\n", subscribers.announced));
                }
            }
            if subscribers.clients.is_empty() && subscribers.nodes.is_empty() {
                queues.remove(&subscription.queue);
            }
            !queues.is_empty()
        });
    }

    /// Disconnects slow consumers until the backlog of `outbox` and the output of all ports are within their limits.
    pub(super) fn limit_backlog(&self, outbox: &Outbox) {
        if outbox.backlog() > MAX_CLIENT_BACKLOG {
            self.memory.0.disconnect(outbox);
        }
        self.memory.0.enforce();
    }

    pub(super) fn count_dropped(&self, messages: u64) {
        self.counters.nats_dropped.fetch_add(messages, Relaxed);
    }
}

fn subscribe_line(pattern: &Pattern, queue: &str, sid: u64) -> String {
    format!("SUB {} {queue} {sid}\r\n", pattern.as_str())
}

/// Tells all other nodes of a change in the subscriptions.
fn announce(nodes: &BTreeMap<RaftId, Arc<Outbox>>, line: &str) {
    for outbox in nodes.values() {
        outbox.push(line);
        if outbox.backlog() > 2 * MAX_NODE_BACKLOG {
            outbox.close();
        }
    }
}
