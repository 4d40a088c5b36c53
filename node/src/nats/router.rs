//! Keeps the subscriptions of this node's clients and of the other nodes, and puts each message into the right
//! outboxes. Does no I/O.
//!
//! Another node subscribes like a client, with one subscription for each pair of subject and queue group that its
//! clients use. That node receives each message at most once, and delivers the message only to its own clients.

mod consumers;
mod delivery;
mod links;
mod report;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::sync::Notify;
use wiber_broker::{budget::output::OutputBudget, observe::counters::Counters, streams::AllowedPattern};
use wiber_protocol::{
    ids::RaftId,
    pattern::{Pattern, PatternMap},
};

use self::links::Links;
pub(super) use self::report::{Profile, Traffic};
use super::outbox::{Outbox, OutboxMemory};

/// Maximum number of subscriptions of this node's clients, and the maximum total size of their subjects, queue groups
/// and ids. Further subscriptions are refused.
const MAX_SUBSCRIPTIONS: usize = 100_000;
const MAX_SUBSCRIPTION_BYTES: usize = 16 << 20;
/// Maximum number of bytes that may wait to be sent to a client. Above this, the client is disconnected as a slow
/// consumer.
pub(super) const MAX_CLIENT_BACKLOG: usize = 64 << 20;

/// A connection's task yields after this much routing work, so that the subscribers' writers and the node's heartbeats
/// can run. Work is measured in bytes: each copy of a message counts as its size plus [`COPY_WORK_BYTES`].
const TURN_WORK_BYTES: usize = 2 << 20;
const COPY_WORK_BYTES: usize = 256;

/// A queue group with this prefix only observes: it gets copies of messages. It does not count as a listener for a
/// request, or for the messages of a pull.
pub(super) const OBSERVER_GROUP_PREFIX: &str = "$OBSERVER.";

/// Identifies a connection: either a client's, or an incoming connection from another node.
pub(super) type ConnectionId = u64;
/// Identifies a subscription: its connection, and the id that the subscriber chose.
type Key = (ConnectionId, Arc<str>);

/// Identifies a watch: the watched subject, and a unique id for the watcher.
pub(super) type Watch = (String, u64);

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
    /// The protocol version. From version 1 on, the client accepts further `INFO` lines.
    pub protocol: i64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            verbose: true,
            pedantic: false,
            echo: true,
            headers: false,
            no_responders: false,
            protocol: 0,
        }
    }
}

/// The other end of a connection.
enum RemoteEnd {
    Client(Arc<Outbox>, Options),
    Node(RaftId),
}

struct Connection {
    party: RemoteEnd,
    subscriptions: BTreeMap<Arc<str>, Subscription>,
    profile: Option<Box<Profile>>,
    traffic: Traffic,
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
    /// The subscriptions of other nodes, each with the number of clients on that node that it represents.
    nodes: BTreeMap<Key, usize>,
    /// The id (`sid`) of the single subscription that stands for all of `clients` on the other nodes.
    announced: u64,
}

/// The error when this node has reached its limit of subscriptions.
pub(super) struct TooManySubscriptions;

pub(super) struct Router {
    /// The subscribers by pattern and queue group. The empty name stands for no queue group.
    subscribers: PatternMap<BTreeMap<Arc<str>, Subscribers>>,
    connections: BTreeMap<ConnectionId, Connection>,
    links: Links,
    /// The watchers to notify when a client unsubscribes from a subject.
    watches: BTreeMap<Watch, Arc<Notify>>,
    /// The nodes that take precedence over this node for push consumers. If one of these nodes also has a subscriber
    /// for a consumer, this node leaves the delivery to that node.
    pub seniors: BTreeSet<RaftId>,
    pub is_leader: bool,
    /// The subjects that streams store.
    pub stored: PatternMap<()>,
    /// The messages that this node itself publishes to streams. Each is preceded by an [`super::op::Op::To`] with its
    /// subject.
    pub sink: Arc<Outbox>,
    /// The total traffic of the clients that have disconnected, and the number of those clients.
    past: (Traffic, u64),
    /// The number and the total size of the clients' subscriptions.
    subscribed: (usize, usize),
    last_id: u64,
    /// The routing work done since a connection's task last yielded. See [`TURN_WORK_BYTES`].
    work_bytes: usize,
    memory: OutboxMemory,
    counters: Arc<Counters>,
}

impl Router {
    pub(super) fn new(budget: Arc<OutputBudget>) -> Self {
        Self {
            subscribers: PatternMap::default(),
            connections: BTreeMap::new(),
            links: Links::default(),
            watches: BTreeMap::new(),
            seniors: BTreeSet::new(),
            is_leader: false,
            stored: PatternMap::default(),
            sink: Outbox::new(OutboxMemory(budget.clone())),
            past: Default::default(),
            subscribed: (0, 0),
            last_id: 0,
            work_bytes: 0,
            counters: budget.counters.clone(),
            memory: OutboxMemory(budget),
        }
    }

    pub(super) fn add_client(&mut self) -> (ConnectionId, Arc<Outbox>) {
        let outbox = Outbox::new(self.memory.clone());
        self.memory.0.register(Arc::<Outbox>::downgrade(&outbox));
        (
            self.add(RemoteEnd::Client(outbox.clone(), Options::default())),
            outbox,
        )
    }

    /// Adds an incoming connection from `node`. Removes any earlier connection from `node`, because messages from two
    /// connections could arrive out of order.
    pub(super) fn add_node(&mut self, node: RaftId) -> ConnectionId {
        let is_earlier =
            |(_, known): &(_, &Connection)| matches!(known.party, RemoteEnd::Node(other) if other == node);
        if let Some((earlier, _)) = self.connections.iter().find(is_earlier) {
            self.remove(*earlier);
        }
        self.add(RemoteEnd::Node(node))
    }

    pub(super) fn has_connection(&self, id: ConnectionId) -> bool {
        self.connections.contains_key(&id)
    }

    /// Returns whether the caller must yield before its next operation.
    pub(super) fn should_yield(&mut self) -> bool {
        let is_over = self.work_bytes >= TURN_WORK_BYTES;
        if is_over {
            self.work_bytes = 0;
        }
        is_over
    }

    fn add(&mut self, party: RemoteEnd) -> ConnectionId {
        self.last_id += 1;
        let subscriptions = BTreeMap::new();
        self.connections.insert(
            self.last_id,
            Connection {
                party,
                subscriptions,
                profile: None,
                traffic: Traffic::default(),
            },
        );
        self.last_id
    }

    pub(super) fn set_options(&mut self, id: ConnectionId, options: Options) {
        if let Some(RemoteEnd::Client(_, old)) = self.connections.get_mut(&id).map(|client| &mut client.party)
        {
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
        if let Some(Connection {
            party: RemoteEnd::Client(..),
            traffic,
            ..
        }) = self.connections.remove(&id)
        {
            self.past = (self.past.0 + traffic, self.past.1 + 1);
        }
    }

    /// Adds a client's subscription. Does nothing if the connection already has one with this `sid`.
    pub(super) fn subscribe(
        &mut self,
        id: ConnectionId,
        allowed: AllowedPattern,
        queue: &str,
        sid: &str,
    ) -> Result<(), TooManySubscriptions> {
        self.add_subscription(id, allowed.into(), queue, sid)
    }

    /// Adds a subscription from another node. No rights are checked here, because that node has already checked its
    /// clients' rights.
    pub(super) fn subscribe_node(&mut self, id: ConnectionId, pattern: Pattern, queue: &str, sid: &str) {
        if let Some(RemoteEnd::Node(_)) = self.connections.get(&id).map(|known| &known.party) {
            // Ignore the result. Adding cannot fail here, because the limit on subscriptions applies only to clients.
            _ = self.add_subscription(id, pattern, queue, sid);
        }
    }

    fn add_subscription(
        &mut self,
        id: ConnectionId,
        pattern: Pattern,
        queue: &str,
        sid: &str,
    ) -> Result<(), TooManySubscriptions> {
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
        let is_client = matches!(connection.party, RemoteEnd::Client(..));
        if is_client {
            let (number, bytes) = (
                self.subscribed.0 + 1,
                self.subscribed.1 + subscription.size_bytes(sid),
            );
            if number > MAX_SUBSCRIPTIONS || bytes > MAX_SUBSCRIPTION_BYTES {
                return Err(TooManySubscriptions);
            }
            self.subscribed = (number, bytes);
        }
        let (sid, pattern): (Arc<str>, _) = (sid.into(), &subscription.pattern);
        self.subscribers.change(pattern, |queues| {
            let subscribers = queues.entry(subscription.queue.clone()).or_default();
            if is_client && subscribers.clients.is_empty() {
                self.last_id += 1;
                subscribers.announced = self.last_id;
                self.links
                    .announce(&links::subscribe_line(pattern, queue, self.last_id));
            }
            if is_client {
                subscribers.clients.insert((id, sid.clone()));
                self.links.announce_group_size(queue, subscribers);
            } else {
                subscribers.nodes.insert((id, sid.clone()), 1);
            }
            true
        });
        connection.subscriptions.insert(sid, subscription);
        Ok(())
    }

    /// Makes a subscription end once it has received `max` messages in total.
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
        let prefix = subscription.pattern.prefix();
        for (_, watcher) in self
            .watches
            .range((prefix.to_owned(), 0)..)
            .take_while(|((subject, _), _)| subject.starts_with(prefix))
        {
            watcher.notify_one();
        }
        let size_bytes = subscription.size_bytes(&sid);
        self.subscribers.change(&subscription.pattern, |queues| {
            let subscribers = queues.entry(subscription.queue.clone()).or_default();
            let key = (id, sid);
            subscribers.nodes.remove(&key);
            if subscribers.clients.remove(&key) {
                self.subscribed = (self.subscribed.0 - 1, self.subscribed.1 - size_bytes);
                if subscribers.clients.is_empty() {
                    self.links
                        .announce(&format!("UNSUB {}\r\n", subscribers.announced));
                } else {
                    self.links.announce_group_size(&subscription.queue, subscribers);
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
