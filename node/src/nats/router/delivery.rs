//! Chooses the receivers of a message.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt as _, seq::IteratorRandom as _};
use wiber_broker::{
    jetstream::config::is_subject, observe::counters::increment, platform::runtime, streams::AllowedMessage,
};
use wiber_protocol::ids::RaftId;

use super::{
    COPY_WORK_BYTES, ConnectionId, Key, OBSERVER_GROUP_PREFIX, Options, RemoteEnd, Router, Subscribers,
};
use crate::nats::op::{MAX_NODE_BODY_BYTES, Message};

/// The receivers of one message.
#[derive(Default)]
struct Receivers<'a> {
    clients: Vec<Key>,
    /// Each node that receives the message, with a list of queue groups. The node delivers the message to one member of
    /// each listed group.
    nodes: Vec<(RaftId, Vec<&'a str>)>,
    /// Whether at least one receiver is a real subscriber, rather than an observer that only gets copies.
    is_wanted: bool,
}

impl<'a> Receivers<'a> {
    fn add_node(&mut self, node: RaftId, queue: Option<&'a str>) {
        match self.nodes.iter_mut().find(|(known, _)| *known == node) {
            Some((_, queues)) => queues.extend(queue),
            None => self.nodes.push((node, Vec::from_iter(queue))),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Anybody,
    /// A client that does not want its own messages.
    Deaf(ConnectionId),
    /// The sender is a push consumer. In a queue group, its messages preferably go to a member on this node, because
    /// the consumer cannot see the backlog of members on other nodes.
    Consumer,
}

impl Router {
    /// Delivers a client's message to the subscribers on this node, and forwards it to the other nodes that have
    /// subscribers. In each queue group, one member in the whole cluster receives the message, and every member is
    /// equally likely. Returns whether the message has a receiver other than an observer.
    pub(in crate::nats) fn publish(
        &mut self,
        from: ConnectionId,
        options: Options,
        message: &AllowedMessage<'_>,
    ) -> bool {
        if !message.is_public() {
            return false;
        }
        increment(&self.counters.nats_messages);
        if let Some(client) = self.connections.get_mut(&from) {
            client.traffic.in_msgs += 1;
            client.traffic.in_bytes += message.body.len() as u64;
        }
        self.route(
            message.subject,
            message,
            if options.echo {
                Sender::Anybody
            } else {
                Sender::Deaf(from)
            },
        )
    }

    /// Sends a message that this node itself publishes to the subject's subscribers and stream. Does nothing if the
    /// subject is empty.
    pub(in crate::nats) fn send(&mut self, message: &Message<'_>) {
        if is_subject(message.subject) {
            self.store(message.subject, message);
            self.send_to_subscribers(message);
        }
    }

    pub(in crate::nats) fn send_to_subscribers(&mut self, message: &Message<'_>) {
        self.route(message.subject, message, Sender::Anybody);
    }

    /// Adds the cost of looking up a message's receivers to `work_bytes`, even if none were found. Each pattern test
    /// counts as 64 bytes, because it takes about as long as copying that many.
    fn count_lookup(&mut self) {
        self.work_bytes += 64 * self.subscribers.lookup_steps();
    }

    fn receivers(&self, to: &str, sender: Sender) -> Receivers<'_> {
        let mut receivers = Receivers::default();
        let queues = self.visit_plain(to, |found| {
            receivers.clients.extend(
                found
                    .clients
                    .iter()
                    .filter(|key| sender != Sender::Deaf(key.0))
                    .cloned(),
            );
            found
                .nodes
                .keys()
                .filter_map(|key| self.node_of(key))
                .for_each(|node| receivers.add_node(node, None));
        });
        receivers.is_wanted = !receivers.clients.is_empty() || !receivers.nodes.is_empty();
        for (queue, all) in queues {
            let mut clients = all
                .iter()
                .flat_map(|found| &found.clients)
                .filter(|key| sender != Sender::Deaf(key.0));
            let nodes = all.iter().flat_map(|found| &found.nodes);
            let mut nodes = nodes.filter_map(|(key, members)| Some((self.node_of(key)?, *members)));

            let here = clients.clone().count();
            receivers.is_wanted |=
                !queue.starts_with(OBSERVER_GROUP_PREFIX) && (here > 0 || nodes.clone().next().is_some());
            let may_leave = here == 0 || sender != Sender::Consumer;
            let (mut members, mut chosen) = (here, None);
            for (node, weight) in nodes.clone().filter(|(node, weight)| {
                may_leave && *weight > 0 && self.links.link_with_space(*node).is_some()
            }) {
                members += weight;
                if runtime::rng().random_range(0..members) < weight {
                    chosen = Some(node);
                }
            }
            if chosen.is_none() && here > 0 {
                receivers
                    .clients
                    .extend(clients.nth(runtime::rng().random_range(0..here)).cloned());
            } else if let Some(node) = chosen.or_else(|| Some(nodes.next()?.0)) {
                receivers.add_node(node, Some(queue));
            }
        }
        receivers
    }

    /// Sends a message to the subscribers of `to`. Returns whether there are any.
    pub(super) fn route(&mut self, to: &str, message: &Message<'_>, sender: Sender) -> bool {
        self.count_lookup();
        let Receivers {
            clients,
            nodes,
            is_wanted,
        } = self.receivers(to, sender);
        if clients.is_empty() && nodes.is_empty() {
            return false;
        }
        let shared = self.memory.shared_copy_if_large(message.body);
        for (node, queues) in nodes {
            let link = self
                .links
                .link_with_space(node)
                .filter(|_| message.body.len() <= MAX_NODE_BODY_BYTES);
            let Some(outbox) = link.map(|link| &link.outbox) else {
                increment(&self.counters.nats_dropped);
                continue;
            };
            for queue in queues {
                outbox.push(&format!("QUEUE {queue}\r\n"));
            }
            if to != message.subject {
                outbox.push(&format!("TO {to}\r\n"));
            }
            outbox.push_message(message, None, shared.as_ref());
        }
        self.deliver(&clients, message, shared.as_ref());
        is_wanted
    }

    /// Delivers a message from another node on this node: to every subscriber that is not in a queue group, and to one
    /// member of each group in `queues`.
    pub(in crate::nats) fn receive(&mut self, to: Option<&str>, message: &Message<'_>, queues: &[String]) {
        self.count_lookup();
        let mut clients = Vec::new();
        let by_queue = self.visit_plain(to.unwrap_or(message.subject), |found| {
            clients.extend(found.clients.iter().cloned());
        });
        let clients_in = |queue: &str| {
            by_queue
                .get(queue)
                .into_iter()
                .flatten()
                .flat_map(|found| &found.clients)
        };

        for queue in queues {
            match clients_in(queue).choose(&mut runtime::rng()) {
                Some(client) => clients.push(client.clone()),
                None if queue.starts_with(OBSERVER_GROUP_PREFIX) => {}
                // Count the message as dropped: the queue group's last member on this node left while the message was
                // on its way.
                None => increment(&self.counters.nats_dropped),
            }
        }
        self.deliver(
            &clients,
            message,
            self.memory.shared_copy_if_large(message.body).as_ref(),
        );
    }

    /// Finds the subscribers of `subject`. Calls `plain` for the subscribers that are not in a queue group. Returns the
    /// remaining subscribers by queue group. A queue group can be subscribed through several patterns.
    pub(super) fn visit_plain<'a>(
        &'a self,
        subject: &str,
        mut plain: impl FnMut(&'a Subscribers),
    ) -> BTreeMap<&'a str, Vec<&'a Subscribers>> {
        let mut by_queue: BTreeMap<&str, Vec<&Subscribers>> = BTreeMap::new();
        for (queue, subscribers) in self.subscribers.matching(subject).flatten() {
            if queue.is_empty() {
                plain(subscribers);
            } else {
                by_queue.entry(queue).or_default().push(subscribers);
            }
        }
        by_queue
    }

    pub(super) fn node_of(&self, (id, _): &Key) -> Option<RaftId> {
        match self.connections.get(id)?.party {
            RemoteEnd::Node(node) => Some(node),
            RemoteEnd::Client(..) => None,
        }
    }

    /// Answers a request with the status 503 (no responders), if the requesting client has subscribed to the request's
    /// reply subject.
    pub(in crate::nats) fn send_no_responders(&mut self, from: ConnectionId, request: &Message<'_>) {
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

    pub(super) fn deliver(&mut self, clients: &[Key], message: &Message<'_>, shared: Option<&Bytes>) {
        self.work_bytes += (clients.len() + 1) * (message.body.len() + COPY_WORK_BYTES);
        for (id, sid) in clients {
            let Some(connection) = self.connections.get_mut(id) else {
                continue;
            };
            let (RemoteEnd::Client(outbox, options), Some(subscription)) =
                (&connection.party, connection.subscriptions.get_mut(sid))
            else {
                continue;
            };
            let understood = if options.headers {
                *message
            } else {
                Message {
                    header_bytes: 0,
                    body: message.payload(),
                    ..*message
                }
            };
            outbox.push_message(&understood, Some(sid), shared);
            subscription.delivered += 1;
            connection.traffic.out_msgs += 1;
            connection.traffic.out_bytes += understood.body.len() as u64;
            let (outbox, is_last) = (outbox.clone(), subscription.delivered >= subscription.max);
            self.limit_backlog(&outbox);
            if is_last {
                self.unsubscribe(*id, sid, 0);
            }
        }
    }
}
