//! The receivers of a consumer's messages: subscribers, and streams.

use std::sync::Arc;

use rand::seq::IteratorRandom as _;
use tokio::sync::Notify;
use wiber_broker::{observe::counters::increment, platform::runtime};

use super::{
    OBSERVER_GROUP_PREFIX, RemoteEnd, Router, Subscribers, Watch, delivery::Sender, links::MAX_NODE_BACKLOG,
};
use crate::nats::op::Message;

impl Router {
    /// Delivers a message to this node's subscribers of `to`, which need not be the message's subject.
    pub(in crate::nats) fn send_local(&mut self, to: &str, message: &Message<'_>) {
        let mut clients = Vec::new();
        let queues = self.visit_plain(to, |found| clients.extend(found.clients.iter().cloned()));
        for all in queues.values() {
            clients.extend(
                all.iter()
                    .flat_map(|found| &found.clients)
                    .choose(&mut runtime::rng())
                    .cloned(),
            );
        }
        self.deliver(&clients, message, None);
    }

    /// Like [`Self::send_local`], for the subscribers on all nodes.
    pub(in crate::nats) fn send_everywhere(&mut self, to: &str, message: &Message<'_>) {
        self.route(to, message, Sender::Consumer);
    }

    /// Returns whether a message that this node itself publishes to `subject` is stored in a stream. Replies to
    /// `_INBOX.` subjects are never stored.
    pub(in crate::nats) fn is_stored(&self, subject: &str) -> bool {
        !subject.starts_with("_INBOX.") && self.stored.matching(subject).next().is_some()
    }

    /// Queues a message that this node itself publishes, so that the stream for the subject `to` stores it. Does
    /// nothing if no stream stores that subject.
    pub(in crate::nats) fn store(&self, to: &str, message: &Message<'_>) {
        if !self.is_stored(to) {
            return;
        }
        if self.sink.backlog() > MAX_NODE_BACKLOG
            || message.body.len() > wiber_protocol::record::LARGEST_BODY_BYTES
        {
            return increment(&self.counters.nats_dropped);
        }
        self.sink.push(&format!("TO {to}\r\n"));
        self.sink.push_message(message, None, None);
    }

    /// Returns how many bytes wait to be sent to the receivers of `subject` on this node, or `None` if there is no
    /// receiver. With several subscribers, uses the smallest backlog, so that a slow observer with a wildcard
    /// subscription cannot pause a consumer.
    pub(in crate::nats) fn backlog_of(&self, subject: &str) -> Option<usize> {
        let all = self.subscribers.matching(subject).flatten();
        let parties = all
            .filter(|(queue, _)| !queue.starts_with(OBSERVER_GROUP_PREFIX))
            .flat_map(|(_, found)| &found.clients)
            .filter_map(|(id, _)| self.connections.get(id));
        let backlogs = parties.filter_map(|connection| match &connection.party {
            RemoteEnd::Client(outbox, _) => (!outbox.is_closed()).then(|| outbox.backlog()),
            RemoteEnd::Node(_) => None,
        });
        backlogs
            .min()
            .max(self.is_stored(subject).then(|| self.sink.backlog()))
    }

    /// Registers `watcher` to be notified when `subject` loses a subscriber. A notification can be spurious, so the
    /// watcher must check for itself.
    pub(in crate::nats) fn watch(&mut self, subject: &str, watcher: Arc<Notify>) -> Watch {
        self.last_id += 1;
        let watch = (subject.to_owned(), self.last_id);
        self.watches.insert(watch.clone(), watcher);
        watch
    }

    pub(in crate::nats) fn unwatch(&mut self, watch: &Watch) {
        self.watches.remove(watch);
    }

    fn exact_subscribers(&self, subject: &str, queue: &str) -> Option<&Subscribers> {
        self.subscribers.literal(subject)?.get(queue)
    }

    /// Returns whether exactly this subject, in this queue group, has a receiver: a subscribed client on any node, or a
    /// stream that stores the subject.
    pub(in crate::nats) fn is_bound(&self, subject: &str, queue: &str) -> bool {
        self.exact_subscribers(subject, queue).is_some()
            || (queue.is_empty() && self.stored.literal(subject).is_some())
    }

    /// Like [`Self::backlog_of`], for a push consumer. Returns `None` if another node must deliver.
    ///
    /// With a NATS queue group, each node delivers to the members that are connected to it. Without a queue group,
    /// every subscriber must get every message in order. So only one node delivers, even if the consumer exists on all
    /// nodes (`is_shared`).
    pub(in crate::nats) fn backlog_of_push(
        &self,
        subject: &str,
        queue: &str,
        is_shared: bool,
    ) -> Option<usize> {
        let Some(found) = self.exact_subscribers(subject, queue) else {
            return self
                .backlog_of(subject)
                .filter(|_| self.is_bound(subject, queue) && (self.is_leader || !is_shared));
        };
        let others = found
            .nodes
            .keys()
            .filter(|_| queue.is_empty())
            .filter_map(|key| self.node_of(key));
        if found.clients.is_empty() || (is_shared && others.clone().any(|node| self.seniors.contains(&node)))
        {
            return None;
        }
        let links = others.filter_map(|node| self.links.link_with_space(node));
        Some(
            links
                .map(|link| link.outbox.backlog())
                .fold(self.backlog_of(subject)?, usize::max),
        )
    }
}
