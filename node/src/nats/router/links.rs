//! This node's outgoing connections to the other nodes. They carry messages, and announcements of this node's client
//! subscriptions.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{ids::RaftId, pattern::Pattern};

use super::{ConnectionId, Router, Subscribers};
use crate::nats::outbox::Outbox;

/// Maximum backlog for another node, in bytes. Above this size, messages for that node are dropped, but subscription
/// changes are still queued. At twice this size the connection is closed, and the next connection resends all
/// subscriptions.
pub(super) const MAX_NODE_BACKLOG: usize = 32 << 20;

pub(super) struct Link {
    pub outbox: Arc<Outbox>,
}

#[derive(Default)]
pub(super) struct Links {
    all: BTreeMap<RaftId, Link>,
    /// This node's last `NODE` line.
    presence: String,
}

pub(super) fn subscribe_line(pattern: &Pattern, queue: &str, sid: u64) -> String {
    format!("SUB {} {queue} {sid}\r\n", pattern.as_str())
}

fn weight_line(subscribers: &Subscribers) -> String {
    format!(
        "WEIGHT {} {}\r\n",
        subscribers.announced,
        subscribers.clients.len()
    )
}

impl Link {
    fn send_line(&self, line: &str) {
        self.outbox.push(line);
        if self.outbox.backlog() > 2 * MAX_NODE_BACKLOG {
            self.outbox.close();
        }
    }
}

impl Links {
    /// Returns the link to `node`, if a message can be sent there now.
    pub(super) fn link_with_space(&self, node: RaftId) -> Option<&Link> {
        self.all
            .get(&node)
            .filter(|link| !link.outbox.is_closed() && link.outbox.backlog() <= MAX_NODE_BACKLOG)
    }

    /// Tells all other nodes of a change in the subscriptions.
    pub(super) fn announce(&self, line: &str) {
        self.all.values().for_each(|link| link.send_line(line));
    }

    /// Tells the other nodes how many members a queue group has here.
    pub(super) fn announce_group_size(&self, queue: &str, subscribers: &Subscribers) {
        if !queue.is_empty() {
            self.announce(&weight_line(subscribers));
        }
    }
}

impl Router {
    /// Returns the outbox for a new connection to `node`. The outbox is prefilled with all subscriptions of this node's
    /// clients.
    pub(in crate::nats) fn open_link_to(&mut self, node: RaftId) -> Arc<Outbox> {
        let outbox = Outbox::new(self.memory.clone());
        outbox.push(&self.links.presence);
        for (pattern, queues) in self.subscribers.iter() {
            for (queue, subscribers) in queues.iter().filter(|(_, found)| !found.clients.is_empty()) {
                outbox.push(&subscribe_line(pattern, queue, subscribers.announced));
                if !queue.is_empty() {
                    outbox.push(&weight_line(subscribers));
                }
            }
        }
        self.links.all.retain(|_, link| !link.outbox.is_closed());
        self.links.all.insert(
            node,
            Link {
                outbox: outbox.clone(),
            },
        );
        outbox
    }

    /// Sends this node's description (`json`) to the other nodes, now and on each new connection.
    pub(in crate::nats) fn set_presence(&mut self, json: &str) {
        let line = format!("NODE {json}\r\n");
        if line != self.links.presence {
            self.links.announce(&line);
            self.links.presence = line;
        }
    }

    /// Records how many queue-group members another node's subscription `sid` represents.
    pub(in crate::nats) fn set_weight(&mut self, id: ConnectionId, sid: &str, members: usize) {
        if let Some((sid, subscription)) = self
            .connections
            .get(&id)
            .and_then(|node| node.subscriptions.get_key_value(sid))
        {
            self.subscribers.change(&subscription.pattern, |queues| {
                let nodes = &mut queues.entry(subscription.queue.clone()).or_default().nodes;
                nodes.insert((id, sid.clone()), members.min(super::MAX_SUBSCRIPTIONS));
                true
            });
        }
    }
}
