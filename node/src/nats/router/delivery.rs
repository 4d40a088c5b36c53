//! Chooses the receivers of a message.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::seq::IteratorRandom as _;
use wiber_broker::{observe::counters::count, platform::runtime};
use wiber_protocol::{ids::RaftId, record::MAX_BODY_BYTES};

use super::{COPY_WORK_BYTES, ConnectionId, Key, MAX_NODE_BACKLOG, Options, Party, Router, Subscribers};
use crate::nats::{op::Message, subjects};

/// The receivers of one message.
#[derive(Default)]
struct Receivers<'a> {
    clients: Vec<Key>,
    /// Each node, with the queue groups that it must serve.
    nodes: BTreeMap<RaftId, Vec<&'a str>>,
}

impl Router {
    /// Delivers a client's message on this node, and sends it to the other nodes that want it. A queue group gets it
    /// once in the cluster, on this node if it has a member here. Returns whether anybody wants the message.
    pub(in crate::nats) fn publish(
        &mut self,
        from: ConnectionId,
        options: Options,
        message: &Message<'_>,
    ) -> bool {
        count(&self.counters.nats_messages);
        self.route(message, (!options.echo).then_some(from))
    }

    /// Sends a message of the node itself. An empty subject reaches nobody.
    pub(in crate::nats) fn send(&mut self, message: &Message<'_>) {
        if !subjects::is_valid(message.subject) {
            return;
        }
        // Other nodes would refuse so large a message.
        if message.body.len() > MAX_BODY_BYTES {
            return self.send_local(message.subject, message);
        }
        self.route(message, None);
    }

    /// Delivers a message to this node's subscribers of `to`, which need not be the message's subject.
    pub(in crate::nats) fn send_local(&mut self, to: &str, message: &Message<'_>) {
        let mut clients = Vec::new();
        for (queue, all) in self.by_queue(to) {
            let members = all.iter().flat_map(|found| &found.clients).cloned();
            if queue.is_empty() {
                clients.extend(members);
            } else {
                clients.extend(members.choose(&mut runtime::rng()));
            }
        }
        self.deliver(&clients, message, None);
    }

    /// Returns the smallest backlog among this node's subscribers of `subject`, or `None` if there is none. So a slow
    /// observer with a wildcard pauses no consumer.
    pub(in crate::nats) fn backlog_of(&self, subject: &str) -> Option<usize> {
        let all = self.subscribers.matching(subject).flat_map(BTreeMap::values);
        let parties = all
            .flat_map(|found| &found.clients)
            .filter_map(|(id, _)| self.connections.get(id));
        let backlogs = parties.filter_map(|connection| match &connection.party {
            Party::Client(outbox, _) => (!outbox.is_closed()).then(|| outbox.backlog()),
            Party::Node(_) => None,
        });
        backlogs.min()
    }

    /// Returns whether a client has subscribed to exactly this subject in this queue group, on this node or `anywhere`.
    pub(in crate::nats) fn has_subscriber(&self, subject: &str, queue: &str, anywhere: bool) -> bool {
        let found = self
            .subscribers
            .literal(subject)
            .and_then(|queues| queues.get(queue));
        found.is_some_and(|found| anywhere || !found.clients.is_empty())
    }

    /// Returns whether anybody wants the message. The connection `except` does not get it.
    fn route(&mut self, message: &Message<'_>, except: Option<ConnectionId>) -> bool {
        let mut receivers = Receivers::default();
        let is_wanted = |key: &&Key| Some(key.0) != except;
        for (queue, all) in self.by_queue(message.subject) {
            let clients = all.iter().flat_map(|found| &found.clients).filter(is_wanted);
            let nodes = all
                .iter()
                .flat_map(|found| &found.nodes)
                .filter_map(|key| self.node_of(key));
            if queue.is_empty() {
                receivers.clients.extend(clients.cloned());
                nodes.for_each(|node| _ = receivers.nodes.entry(node).or_default());
            } else if let Some(client) = clients.choose(&mut runtime::rng()) {
                receivers.clients.push(client.clone());
            } else if let Some(node) = (nodes.clone().filter(|node| self.has_space(*node)))
                .choose(&mut runtime::rng())
                .or_else(|| nodes.clone().next())
            {
                receivers.nodes.entry(node).or_default().push(queue);
            }
        }
        let Receivers { clients, nodes } = receivers;
        if clients.is_empty() && nodes.is_empty() {
            return false;
        }
        let shared = self.memory.share(message.body);
        for (node, queues) in nodes {
            let Some(outbox) = self.nodes.get(&node).filter(|_| self.has_space(node)) else {
                count(&self.counters.nats_dropped);
                continue;
            };
            for queue in queues {
                outbox.push(&format!("QUEUE {queue}\r\n"));
            }
            outbox.push_message(message, None, shared.as_ref());
        }
        self.deliver(&clients, message, shared.as_ref());
        true
    }

    /// Delivers another node's message to this node's subscribers without a queue group, and to one member of each of
    /// `queues`.
    pub(in crate::nats) fn receive(&mut self, message: &Message<'_>, queues: &[String]) {
        let by_queue = self.by_queue(message.subject);
        let clients_in = |queue: &str| {
            by_queue
                .get(queue)
                .into_iter()
                .flatten()
                .flat_map(|found| &found.clients)
        };
        let mut clients: Vec<Key> = clients_in("").cloned().collect();
        for queue in queues {
            match clients_in(queue).choose(&mut runtime::rng()) {
                Some(client) => clients.push(client.clone()),
                // The last member left while the message was on its way.
                None => count(&self.counters.nats_dropped),
            }
        }
        self.deliver(&clients, message, self.memory.share(message.body).as_ref());
    }

    /// Returns the subscribers of `subject` by queue group. One group may subscribe to several patterns.
    fn by_queue(&self, subject: &str) -> BTreeMap<&str, Vec<&Subscribers>> {
        let mut by_queue: BTreeMap<&str, Vec<&Subscribers>> = BTreeMap::new();
        for (queue, subscribers) in self.subscribers.matching(subject).flatten() {
            by_queue.entry(queue).or_default().push(subscribers);
        }
        by_queue
    }

    fn node_of(&self, (id, _): &Key) -> Option<RaftId> {
        match self.connections.get(id)?.party {
            Party::Node(node) => Some(node),
            Party::Client(..) => None,
        }
    }

    /// Returns whether a message can be sent to `node` now.
    fn has_space(&self, node: RaftId) -> bool {
        let outbox = self.nodes.get(&node);
        outbox.is_some_and(|outbox| !outbox.is_closed() && outbox.backlog() <= MAX_NODE_BACKLOG)
    }

    /// Answers a request with the status 503, if its sender has subscribed to the reply.
    pub(in crate::nats) fn tell_no_responders(&mut self, from: ConnectionId, request: &Message<'_>) {
        let own = (self.subscribers.matching(request.reply))
            .flat_map(BTreeMap::values)
            .flat_map(|found| &found.clients)
            .find(|key| key.0 == from)
            .cloned();
        let headers = format!("NATS/1.0 503\r\nNats-Subject: {}\r\n\r\n", request.subject);
        let status = Message {
            subject: request.reply,
            reply: "",
            header_bytes: headers.len(),
            body: headers.as_bytes(),
        };
        self.deliver(own.as_slice(), &status, None);
    }

    fn deliver(&mut self, clients: &[Key], message: &Message<'_>, shared: Option<&Bytes>) {
        self.work_bytes += (clients.len() + 1) * (message.body.len() + COPY_WORK_BYTES);
        for (id, sid) in clients {
            let Some(connection) = self.connections.get_mut(id) else {
                continue;
            };
            let (Party::Client(outbox, options), Some(subscription)) =
                (&connection.party, connection.subscriptions.get_mut(sid))
            else {
                continue;
            };
            let understood = if options.headers {
                *message
            } else {
                message.without_headers()
            };
            outbox.push_message(&understood, Some(sid), shared);
            subscription.delivered += 1;
            let (outbox, is_last) = (outbox.clone(), subscription.delivered >= subscription.max);
            self.limit_backlog(&outbox);
            if is_last {
                self.unsubscribe(*id, sid, 0);
            }
        }
    }
}
